//! The whole client API in plain types, on which the language bindings are built.
//!
//! A binding only translates. It converts its arguments to the plain types here, runs the
//! operation with [`begin`], [`spawn`] or [`wait`], and converts the result or error. Levels,
//! durations and mode names are parsed here, so that all languages accept the same input and report
//! the same errors. Bindings define no defaults.
//!
//! # Layout
//! - [`Client`], [`Session`], [`Bucket`], [`Lock`], [`Watch`]: handles; an operation is a future
//!   that owns its inputs
//! - [`Scan`], [`Update`], [`Merging`], [`Fill`]: stepwise operations, for languages that cannot
//!   pass a closure
//! - [`collect_logs`], [`take_logs`]: the core's events, for the application's log
//! - [`counter_add`], [`set_of`] and others: values of buckets with a built-in merge
//! - [`Request`], [`Reply`]: the arguments and result of [`Bucket::call`] and [`Client::call`]
//! - [`Fields`]: fills a [`Request`] or [`ConnectOptions`] by the names of their fields
//! - [`ReadOptions`], [`WriteOptions`]: options of gets, puts and multi-key calls, which have
//!   direct paths
//! - [`begin`], [`spawn`], [`wait`]: run an operation with a callback, as a future, or blocking, on
//!   the runtime that all clients of a process share
//! - [`Get`], [`Put`]: [`begin`] with automatic batching
//! - [`Completions`]: passes many results to a binding's thread with one wake-up
//! - [`RawEntry`]: a multi-get result, for a binding that builds its own entry type
//! - [`check_prefix`]: whether a bucket's key groups suit a framework adapter
//! - [`VALUE_BYTES_MAX`]: no cluster accepts a larger value, so a binding need not copy one
//! - errors: [`crate::Error`], whose kind, message, outcome and op id are already plain

mod auto_batch;
mod bucket;
mod calls;
mod client;
mod completions;
mod connect;
mod fields;
mod fill;
mod lock;
mod log;
mod merges;
mod options;
mod origin;
pub(crate) mod prefix;
mod process;
mod request;
mod runtime;
mod steps;
mod watch;

pub use crate::admin::BucketMoveStatus;
pub use crate::bucket::RawEntry;
pub use crate::bucket::text::check_merged;
pub use crate::{Count, WatchEvent};
#[doc(inline)]
pub use annulet_protocol::limits::VALUE_BYTES_MAX;
pub use auto_batch::{Get, Put};
pub use bucket::Bucket;
pub use calls::Reply;
pub use client::{Client, Session, connect_with};
pub use completions::Completions;
pub use connect::ConnectOptions;
pub use fields::{Field, Fields};
pub use fill::Fill;
pub use lock::Lock;
pub use log::{LogRecord, collect_logs, take_logs};
pub use merges::{counter_add, counter_total, set_elements, set_of};
pub use options::{BucketPolicy, ReadOptions, WatchOptions, WriteOptions};
pub use origin::Origin;
pub use prefix::{check_prefix, find_bucket};
pub use process::{count_forks, forked, process};
pub use request::Request;
pub use runtime::{Call, Task, begin, go, spawn, wait};
pub use steps::{Committed, Merging, NumberedPage, Scan, Update};
pub use watch::{Next, NumberedEvent, Watch};
