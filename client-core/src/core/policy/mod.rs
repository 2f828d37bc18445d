//! Decisions that stand alone: each is a small piece of data and a function over it.

pub mod apart;
pub mod hedge;
pub mod missed;
pub mod replicas;
pub mod retry;
pub mod throttle;
pub mod waiting;
