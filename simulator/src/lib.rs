//! HEADER

pub mod metadata_model;
mod mixed;
mod origins;
pub mod recoveries;
pub mod ring_model;
pub mod rounds;
pub mod seeds;
pub mod siblings_model;
pub mod sim;
pub mod versions;
