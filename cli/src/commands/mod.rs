//! One module for each command, or family of commands.

pub(crate) mod bench;
pub(crate) mod bucket;
pub(crate) mod cert;
pub(crate) mod check;
pub(crate) mod clear;
pub(crate) mod cluster;
pub(crate) mod data;
pub(crate) mod dev;
pub(crate) mod gateway;
pub(crate) mod generate;
pub(crate) mod health;
pub(crate) mod init;
pub(crate) mod many;
mod membership;
pub(crate) mod node;
mod redundancy;
pub(crate) mod scan;
pub(crate) mod serve;
pub(crate) mod space;
pub(crate) mod top;
pub(crate) mod watch;
