//! HEADER

pub mod controller;
pub mod plan;
pub mod reconcile;
pub mod safe_to_stop;
