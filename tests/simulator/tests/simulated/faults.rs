//! Rules broken on purpose. Each must be noticed: a test that cannot fail shows nothing.

mod lists;
mod members;
mod repair;
mod rules;
