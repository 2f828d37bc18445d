//! Deterministic simulation and model checking of Annulet. A simulation runs the real replication
//! logic in one thread, and its seed reproduces it exactly. A model checker explores every
//! interleaving of a few operations.
//!
//! # Layout
//! - [`sim`]: simulates whole clusters, with the real coordinators and replica rules
//! - [`clocks`]: simulates wrong clocks on nodes and clients, over hours
//! - [`control`]: simulates heartbeats, gossip, surveys and automatic removal, at any size
//! - [`wan`]: simulates forwarding over a thin or lossy link, and checks its progress
//! - [`rounds`]: simulates clients that contend for one key of a strong bucket
//! - [`order`]: simulates clients that contend for one key of an `lww` bucket
//! - [`recoveries`]: simulates forced reconfigurations of the metadata log
//! - [`ring_model`]: model of one key during a rebalance
//! - [`siblings_model`]: model of the concurrent values of one key
//! - [`floor_model`]: model of purging one key of an `lww` bucket
//! - [`ballot_floor_model`]: model of purging one key of a `strong` bucket
//! - [`metadata_model`]: model of the metadata log and its voters
//! - [`search`]: the exhaustive search that the models share
//! - [`seeds`]: runs many seeds, or replays one
//! - [`versions`]: builds messages as older and newer releases would write them
//! - `mixed`, `origins`: the hasher and the trace reconstruction that the models share

pub mod ballot_floor_model;
pub mod clocks;
pub mod control;
pub mod floor_model;
pub mod metadata_model;
mod mixed;
pub mod order;
pub mod pins;
pub mod recoveries;
pub mod ring_model;
pub mod rounds;
pub mod search;
pub mod seeds;
pub mod siblings_model;
pub mod sim;
pub mod tier;
pub mod versions;
pub mod wan;
