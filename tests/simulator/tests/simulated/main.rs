//! The real core in one thread: whole clusters and single protocols from seeds, and models that try
//! every course of few operations. With the feature `faults`, also rules broken on purpose.

mod ballot_floor_model;
mod batch;
mod clocks;
mod control;
mod elastic;
#[cfg(feature = "faults")]
mod faults;
mod floor_model;
mod metadata_model;
mod recoveries;
mod repair;
mod ring_model;
mod siblings_model;
mod simulator;
mod size_limits;
mod strong_model;
mod strong_rounds;

/// A tenth of the time of ten thousand seeds.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;
