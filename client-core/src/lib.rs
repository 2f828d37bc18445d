//! The Rust client of Annulet, a distributed key-value store whose consistency is chosen per bucket
//! and per request.
//!
//! ```
//! #[tokio::main]
//! async fn main() -> annulet::Result<()> {
//!     # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
//!     let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
//!     let profiles = client.bucket("default");
//!     profiles.put("user:1", "Ada").await?;
//!     let entry = profiles.get("user:1").await?;
//!     assert_eq!(entry.map(|entry| entry.value), Some("Ada".into()));
//!     client.close().await;
//!     Ok(())
//! }
//! ```
//!
//! Connect one [`Client`] per program and reuse it. It caches the cluster view, selects replicas,
//! counts quorums, hedges reads, merges responses and performs read repair. It runs on the tokio
//! runtime in which it was connected. Dropping the future of a call cancels the call.
//!
//! # Common tasks
//! - Connect from a URL or the environment, lazily, or through a tunnel: [`ConnectOptions`]
//! - Read and write a key: [`Bucket::get`], [`Bucket::put`], [`Bucket::delete`], [`Bucket::exists`]
//! - Renew a TTL without resending the value: [`Bucket::touch`]
//! - Work on many keys at once: [`Bucket::get_many`], [`Bucket::put_many`],
//!   [`Bucket::delete_many`]
//! - Store text and JSON: [`Entry::text`], and with the feature `json`, `Bucket::put_json` and
//!   `Entry::json`
//! - Iterate over keys, or delete them by prefix: [`Bucket::scan`], [`Bucket::delete_prefix`],
//!   [`Bucket::clear`]
//! - Count, lock or compare-and-set in a [`Mode::Strong`] bucket: [`Bucket::increment`],
//!   [`Bucket::lock`], [`Bucket::put_if_version`], [`Bucket::put_if_absent`], [`Bucket::update`]
//! - Keep and merge concurrent writes in a [`Mode::Siblings`] bucket: [`Entry::context`],
//!   [`Bucket::get_merged`]
//! - Follow the changes of a key: [`Bucket::watch`]
//! - Read your own writes at any consistency level: [`Client::session`]
//! - Choose the consistency level: [`ReadOptions::level`], [`WriteOptions::level`], [`Level`]
//! - Manage buckets: [`Client::create_bucket_with`], [`Client::set_bucket`],
//!   [`Client::delete_bucket`]
//! - Administer the cluster, with the types in [`admin`]: [`Client::members`], [`Client::plan`],
//!   [`Client::set_member`], [`Client::remove_member`], [`Client::set_list_length`]
//!
//! # Errors
//! Every call fails with the same [`Error`] type. Its [kind](Error::kind) tells the caller how to
//! react, its [outcome](Error::outcome) whether a failed write may have taken effect, and
//! [`Error::is_retryable`] whether the same call may succeed later. Where a retry is safe, the
//! client retries automatically until the call's deadline.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> annulet::Result<()> {
//! # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
//! # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
//! # let profiles = client.bucket("default");
//! use annulet::{ErrorKind, Outcome};
//!
//! match profiles.put("user:2", "Grace").await {
//!     Ok(written) => println!("stored as {}", written.version),
//!     Err(error) if error.outcome() == Some(Outcome::NotApplied) => println!("not stored"),
//!     Err(error) if error.kind() == ErrorKind::Timeout => println!("perhaps stored: {error}"),
//!     Err(error) => return Err(error),
//! }
//! # Ok(()) }
//! ```
//!
//! # Features
//! `json` adds `Bucket::put_json` and `Entry::json`. `tower-sessions` adds the module
//! `tower_sessions`, a session store for axum. `faults` injects deliberate bugs to check Annulet's
//! own tests; never enable it in an application.
//!
//! # Versions
//! **A program that follows the previous release's documentation keeps working.** A release breaks
//! such a program only where its users gain, and the changelog then gives the upgrade step. The
//! text of error and log messages can change in any release.
//!
//! **Stored data opens whole in every later release.** Clients and servers of consecutive releases
//! work together, so a cluster and its applications can be upgraded one at a time and in either
//! order.
//!
//! Types evolve by these rules:
//! - `#[non_exhaustive]` types may gain fields or variants. To build an [`Entry`] in a test, start
//!   from `Entry::default()` and set its fields.
//! - The option structs that implement `Default` may gain fields: [`Config`], [`ConnectOptions`],
//!   [`ReadOptions`], [`WriteOptions`], [`ScanOptions`], [`IncrementOptions`], [`LockOptions`],
//!   [`FillOptions`], [`BucketChanges`], [`admin::BucketSpec`] and [`admin::MemberChanges`]. Build
//!   them with `..Default::default()`, as below, so that a new field breaks nothing.
//! - All other exhaustive structs and enums, such as [`Written`], [`BucketOptions`] and
//!   [`BucketPolicy`], are frozen. New types are added beside them.
//!
//! ```
//! use annulet::{Level, ReadOptions};
//!
//! let options = ReadOptions {
//!     level: Some(Level::One),
//!     ..Default::default()
//! };
//! assert!(!options.stale);
//! ```
//!
//! The hidden modules `core` and `facade`, and the other `annulet-*` crates, are unstable and
//! exempt from these promises. They serve the simulator and the language bindings, and can change
//! in any release. Types that this crate documents as its own are covered, wherever they are
//! defined.
//!
//! The oldest tested Rust version is the manifest's `rust-version`, 1.100. Raising it is not a
//! breaking change.
//!
//! # Layout
//! - [`Client`], [`Bucket`], [`Session`], [`Scan`], [`Profile`], [`Config`], [`Error`]: the data
//!   API
//! - [`admin`]: cluster administration
//! - `core` (hidden): the `annulet-coordinator` crate, which holds the replication logic as
//!   synchronous state machines
//! - `driver` (private): runs those state machines on tokio
//! - `net` (private): connections, message batching and view fetching
//! - `platform` (private): the code that differs between Unix and Windows
//! - `facade` (hidden): the API in plain types, for the language bindings
#![forbid(unsafe_code)]
#![warn(missing_docs)]

/// The hidden start of an example that has a `client`. It runs only beside a test cluster.
macro_rules! connected {
    () => {
        r#" # #[tokio::main(flavor = "current_thread")]
 # async fn main() -> annulet::Result<()> {
 # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
 # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;"#
    };
}

// Ahead of the others: documentation lists methods in the order of the modules.
mod client;

mod bucket;

pub mod admin;
mod config;
mod connect;
mod driver;
#[doc(hidden)]
pub mod facade;
mod files;
mod net;
mod options;
mod pem;
mod platform;
mod profile;
mod scan;
mod session;
mod statistics;
mod system;
#[cfg(test)]
mod testing;
#[cfg(feature = "tower-sessions")]
pub mod tower_sessions;
mod watch;

pub use admin::buckets::{BucketChanges, BucketOptions};
#[doc(hidden)]
pub use annulet_coordinator as core;
#[doc(inline)]
pub use annulet_coordinator::strong::Resolved;
#[doc(inline)]
pub use annulet_coordinator::strong::increment::Count;
#[doc(inline)]
pub use annulet_coordinator::{Error, ErrorKind, OpId, Outcome, Reason, Result};
#[doc(inline)]
pub use annulet_protocol::bucket::{Bucket as BucketPolicy, Durability, Mode};
#[doc(inline)]
pub use annulet_protocol::level::Level;
#[doc(inline)]
pub use annulet_protocol::siblings::merges::{Counter, Merge, MergeError, Set, Writers};
pub use bucket::{
    Bucket, Committed, FillOptions, IncrementOptions, Lock, LockOptions, Merging, Update,
};
/// The type of keys and values in results, from the `bytes` crate.
#[doc(no_inline)]
pub use bytes::Bytes;
pub use client::Client;
pub use config::Config;
pub use connect::ConnectOptions;
pub use options::{Context, Entry, ReadOptions, Ttl, WriteOptions, Written};
pub use pem::Pem;
pub use profile::{PROFILE_VARIABLE, Profile};
pub use scan::{Scan, ScanEntry, ScanOptions, ScanPage};
pub use session::Session;
pub use statistics::Statistics;
pub use watch::{Watch, WatchEvent, WatchOptions};

/// The examples of the READMEs are compiled with the documentation tests.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
#[doc = include_str!("../README.md")]
struct Readme;
