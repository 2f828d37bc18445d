//! One module for each command, or family of commands.

pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod clear;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod dev;
pub(crate) mod export;
pub(crate) mod gateway;
pub(crate) mod generate;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod many;
mod membership;
pub(crate) mod node;
pub(crate) mod restore;
pub(crate) mod scan;
pub(crate) mod serve;
pub(crate) mod top;
pub(crate) mod ui;
pub(crate) mod watch;
