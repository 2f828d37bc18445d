//! The program as users run it.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod access;
mod backup;
mod cert;
mod cluster;
mod consistency;
mod gateway;
mod generate;
mod groups;
mod import_keys;
mod init;
mod members;
mod misreadings;
mod operators;
mod plan;
mod primitives;
mod saved_files;
mod serve;
mod support;
mod top;
mod transfer;
mod ui;
mod usage;
mod watch;
