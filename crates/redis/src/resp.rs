//! The wire format: requests as arrays or inline commands, and replies in RESP2 or RESP3.

mod buffer;
mod inline;
mod parser;
#[cfg(test)]
mod tests;

pub use self::buffer::Buffer;
pub use self::parser::{Limits, Parser, ProtocolError, Request, arguments_bytes};
use crate::Reply;
use core::fmt::NumBuffer;

/// The version of the replies, which `HELLO` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Resp2 = 2,
    Resp3 = 3,
}

/// Appends a reply to `output`.
pub fn encode(reply: Reply, protocol: Protocol, output: &mut Buffer) {
    let is_resp3 = protocol == Protocol::Resp3;
    match reply {
        Reply::Status(text) => line(b'+', text, output),
        Reply::CustomStatus(text) => line(b'+', &text.replace(['\r', '\n'], " "), output),
        Reply::Error(text) | Reply::Refusal(_, text) => {
            line(b'-', &text.replace(['\r', '\n'], " "), output);
        }
        Reply::Integer(value) => {
            let prefix: &[u8] = if value < 0 { b":-" } else { b":" };
            header(prefix, value.unsigned_abs(), output);
        }
        Reply::Bulk(value) => {
            header(b"$", value.len() as u64, output);
            output.append(value);
            output.extend(b"\r\n");
        }
        Reply::Text(text) if is_resp3 => {
            header(b"=", text.len() as u64 + 4, output);
            output.extend(format!("txt:{text}\r\n").as_bytes());
        }
        Reply::Text(text) => encode(Reply::bulk(text), protocol, output),
        Reply::Null | Reply::NullArray if is_resp3 => output.extend(b"_\r\n"),
        Reply::Null => output.extend(b"$-1\r\n"),
        Reply::NullArray => output.extend(b"*-1\r\n"),
        Reply::Set(items) if is_resp3 => encode_items(items, b"~", protocol, output),
        Reply::Array(items) | Reply::Set(items) => encode_items(items, b"*", protocol, output),
        Reply::Map(pairs) if is_resp3 => {
            header(b"%", pairs.len() as u64, output);
            encode_pairs(pairs, b"", protocol, output);
        }
        Reply::Pairs(pairs) if is_resp3 => {
            header(b"*", pairs.len() as u64, output);
            encode_pairs(pairs, b"*2\r\n", protocol, output);
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            header(b"*", 2 * pairs.len() as u64, output);
            encode_pairs(pairs, b"", protocol, output);
        }
    }
}

fn encode_items(items: Vec<Reply>, kind: &[u8], protocol: Protocol, output: &mut Buffer) {
    header(kind, items.len() as u64, output);
    for item in items {
        encode(item, protocol, output);
    }
}

fn encode_pairs(
    pairs: Vec<(Reply, Reply)>,
    prefix: &[u8],
    protocol: Protocol,
    output: &mut Buffer,
) {
    for (first, second) in pairs {
        output.extend(prefix);
        encode(first, protocol, output);
        encode(second, protocol, output);
    }
}

fn line(kind: u8, text: &str, output: &mut Buffer) {
    output.extend(&[kind]);
    output.extend(text.as_bytes());
    output.extend(b"\r\n");
}

fn header(prefix: &[u8], number: u64, output: &mut Buffer) {
    output.extend(prefix);
    output.extend(number.format_into(&mut NumBuffer::new()).as_bytes());
    output.extend(b"\r\n");
}
