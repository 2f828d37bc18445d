//! What the packages of other languages are made of: the whole API in plain types.
//!
//! A binding translates and decides nothing. It takes what its language gives, hands it on as one
//! of the flat options here, lets an operation run by [`begin`], [`spawn`] or [`wait`], and makes
//! its language's own values or errors of what comes back. Levels, durations and names of modes are
//! read here, so that every language takes the same ones and says the same of a wrong one. What is
//! not given is left to the core: a binding knows no default.
//!
//! # Layout
//! - [`Client`], [`Session`], [`Bucket`], [`Lock`], [`Watch`]: handles;
//!   an operation is a future that owns all it needs
//! - [`Scan`], [`Update`], [`Merging`]: operations in steps, for languages that cannot pass a
//!   function or a loop
//! - [`counter_add`], [`set_of`] and their like: values of buckets that merge by themselves
//! - [`ReadOptions`] and its like: options as languages without types for them give them
//! - [`begin`], [`spawn`], [`wait`]: three ways to let an operation run, each on the runtime that
//!   all clients of a process share; [`Get`], [`Put`]: the first of them for calls that go
//!   together; [`Completions`]: results on their way to another language's thread, many with one
//!   wake-up
//! - [`RawEntry`]: a value of a multi-get, for a language that has no use for an entry of Rust's
//! - [`VALUE_BYTES_MAX`]: no longer value needs to be copied, since no cluster takes it
//! - errors: [`crate::Error`], whose kind, message, outcome and name of a write are plain already

mod auto_batch;
mod bucket;
mod client;
mod completions;
mod connect;
mod lock;
mod merges;
mod options;
mod origin;
mod process;
mod runtime;
mod steps;
mod watch;

pub use crate::bucket::RawEntry;
pub use crate::{Count, WatchEvent};
#[doc(inline)]
pub use annulet_protocol::limits::VALUE_BYTES_MAX;
pub use auto_batch::{Get, Put};
pub use bucket::Bucket;
pub use client::{Client, Session, connect_with};
pub use completions::Completions;
pub use lock::Lock;
pub use merges::{counter_add, counter_total, set_elements, set_of};
pub use options::{
    BucketChanges, BucketOptions, BucketPolicy, ConnectOptions, IncrementOptions, LockOptions,
    ReadOptions, ScanOptions, WriteOptions, op_id,
};
pub use origin::Origin;
pub use process::{count_forks, forked, process};
pub use runtime::{Call, Task, begin, go, spawn, wait};
pub use steps::{Committed, Merging, NumberedPage, Scan, Update};
pub use watch::{Next, NumberedEvent, Watch};
