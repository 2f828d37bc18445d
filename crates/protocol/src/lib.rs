//! The types that Annulet's servers and clients share: keys and their hashes, versions, records,
//! buckets, the view, and the messages with their codecs and limits.
//!
//! This crate is plain data and synchronous code, with no clock, sockets or randomness. Callers
//! pass the time as an argument, in milliseconds since the Unix epoch.
//!
//! # Layout
//! - [`limits`]: every limit on wire input
//! - [`ids`]: ids of clusters, nodes, clients and operations
//! - [`hash`]: a key's position on the ring
//! - [`timestamp`]: hybrid logical timestamps; [`time`]: cluster time and safe time
//! - [`record`]: `lww` records, with their version, expiry and checksums
//! - [`siblings`]: `siblings` records, which keep concurrent writes
//! - [`register`]: `strong` records, whose writes have a total order; [`ballot`]: Paxos ballots
//! - [`session`]: session tokens, which record what a client has seen
//! - [`bucket`]: namespaces and their policy; [`level`]: consistency levels
//! - [`bucket_settings`]: the settings that a command gives a bucket
//! - [`bucket_move`]: changing a bucket's replicas and regions; [`erasure`]: erasing a bucket
//! - [`size_limit`]: quotas and the limits of evicting buckets; [`regions`]: home regions
//! - [`view`]: the nodes, partition table and buckets of one epoch
//! - [`features`]: the cluster's feature level, and the settings that depend on it
//! - [`placement`]: the partition table; [`founding`]: the permission to found a cluster
//! - [`metadata`]: the records and messages of the metadata log; [`members`]: membership commands
//! - [`message`]: requests and replies; [`batch`]: multi-key operations; [`scan`]: range scans
//! - [`delegate`]: writes that a replica makes for a read-only client
//! - [`key_queue`]: turns on a hot strong key; [`top`]: a node's hottest and largest keys
//! - [`watch`]: change notices for watches and near caches
//! - [`revocation`]: revoked certificates; [`auto_remove`]: automatic removal of dead nodes
//! - [`survey`]: questions that reach many nodes through a tree of requests
//! - [`rebalance`]: streaming of token ranges; [`disk`]: the disk space that it may use
//! - [`hints`], [`status`], [`workers`]: a node's reports on its hints, status and workers
//! - [`findings`]: the problems that operators are shown, with their remedies
//! - [`route`]: the HTTPS routes, with their roles and messages
//! - [`sync`]: a mutex without poisoning
//! - [`codec`]: encoding and decoding; [`frame`]: framing on an upgraded connection
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod auto_remove;
pub mod ballot;
pub mod batch;
mod bounded;
pub mod bucket;
pub mod bucket_move;
pub mod bucket_settings;
pub mod codec;
pub mod delegate;
pub mod disk;
pub mod erasure;
pub mod features;
pub mod findings;
pub mod founding;
pub mod frame;
pub mod group;
pub mod hash;
pub mod hints;
pub mod ids;
pub mod key_queue;
pub mod level;
pub mod limits;
pub mod members;
pub mod message;
pub mod metadata;
mod names;
mod op_list;
pub mod placement;
pub mod rebalance;
pub mod record;
pub mod regions;
pub mod register;
pub mod repair;
pub mod revocation;
pub mod route;
pub mod scan;
pub mod session;
pub mod siblings;
pub mod size_limit;
pub mod status;
pub mod survey;
pub mod sync;
pub mod time;
pub mod timestamp;
pub mod top;
pub mod view;
pub mod watch;
pub mod workers;
