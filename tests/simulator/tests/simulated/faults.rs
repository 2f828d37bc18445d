//! Injected protocol faults. Each must be detected, which proves that the oracles can fail.

mod lists;
mod members;
mod repair;
mod rules;
