//! HEADER

pub mod touch;
pub mod write;
