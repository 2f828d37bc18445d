//! Tests of in-process nodes, with real connections and data directories.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod background;
mod certificates;
mod connections;
mod data_directory;
mod heartbeats;
mod https;
mod identities;
mod layout;
mod lost_data;
mod members;
mod metadata;
mod space;
mod starting;
mod storage;
mod support;
mod wal;
