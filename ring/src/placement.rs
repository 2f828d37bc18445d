//! HEADER

pub mod loss;
pub mod planner;
pub mod replicas;
