//! Runs the real core in one thread: seeded simulations of whole clusters and single protocols, and
//! exhaustive model checks of a few operations. The `faults` feature adds tests of injected faults.

mod ballot_floor_model;
mod batch;
mod bucket_moves;
mod clocks;
mod control;
mod degraded;
mod elastic;
#[cfg(feature = "faults")]
mod faults;
mod floor_model;
mod locks;
mod metadata_model;
mod order;
mod recoveries;
mod regions;
mod repair;
mod ring_model;
mod siblings_model;
mod simulator;
mod size_limit;
mod strong_model;
mod strong_rounds;

/// Simulations allocate so much that the system's allocator slows them down.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
