//! The Redis protocol and commands, without I/O. The gateway runs them against the client.
//!
//! # Layout
//! - [`resp`]: the wire format; [`session`]: the state of a connection; [`reply`]: replies
//! - [`command`]: parses a data command into operations on single keys
//! - [`operation`]: each operation, as a function of a key's value and expiry time
//! - [`plan`]: groups operations by key, and chooses the native call for each group
//! - [`script`]: Lua scripts and their cache, without the interpreter
//! - [`value`]: the stored format; [`number`], [`pattern`], [`cursor`]: argument types
#![forbid(unsafe_code)]

pub mod command;
pub mod cursor;
pub mod number;
pub mod operation;
pub mod pattern;
pub mod plan;
pub mod reply;
pub mod resp;
pub mod script;
pub mod session;
pub mod value;

pub use command::Command;
pub use reply::{Reason, Reply};
