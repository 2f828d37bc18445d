//! Pinned encodings of every message, which older nodes and clients must be able to read.
#![allow(clippy::unwrap_used)] // In a test, a panic is the report.

mod bucket_move;
mod bucket_settings;
mod copy;
mod data;
mod epochs;
mod fixtures;
mod groups;
mod many;
mod members;
mod recovery;
mod repair;
mod session;
mod siblings;
mod size_limit;
mod status;
mod strong;

use annulet_protocol::codec::{DecodeError, encode};
use serde::Serialize;
use std::fmt::Debug;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Asserts that `message` encodes to `expected` and decodes back to itself.
#[track_caller]
fn pin<M: Serialize + PartialEq + Debug>(
    message: &M,
    decode: impl Fn(&[u8]) -> Result<M, DecodeError>,
    expected: &str,
) {
    let bytes = encode(message);
    assert_eq!(hex(&bytes), expected.replace(char::is_whitespace, ""));
    assert_eq!(decode(&bytes).as_ref(), Ok(message));
}
