//! Tests on real node processes. They share one binary, so the client is built and linked once.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod access;
mod audit;
mod auto_remove;
mod backup;
mod bucket_moves;
mod buckets;
mod burst;
mod check;
mod conformance;
mod connecting;
mod corruption;
#[cfg(target_os = "linux")]
mod disk;
#[cfg(target_os = "linux")]
mod dns;
mod example;
mod findings;
mod gathered;
mod gossip;
mod group_limit;
mod group_repair;
mod groups;
mod hints;
#[cfg(target_os = "linux")]
mod homes;
mod hostile;
mod loss;
mod members;
#[cfg(target_os = "linux")]
mod migration;
mod multi_key;
mod near_cache;
mod outage;
mod plan;
#[cfg(target_os = "linux")]
mod power;
mod primitives;
mod promises;
mod purge;
mod quarantine;
mod recover;
mod rediscovery;
mod refounding;
#[cfg(target_os = "linux")]
mod regions;
mod relay;
mod repair;
mod repair_commands;
mod restamp;
mod rolling;
mod scan;
mod sessions;
mod siblings;
mod size_limit;
mod space;
mod stale_view;
mod strong;
mod torn;
mod tower;
mod transport;
mod wire;
