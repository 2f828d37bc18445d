//! Splits a JSON array, or a sequence of JSON values, into its elements without loading all of it.

use crate::transfer::import::rows::source::LineCounter;
use crate::transfer::import::rows::{Broken, TOO_LONG};
use crate::transfer::record::ROW_BYTES_MAX;
use serde::de::IgnoredAny;
use std::io::BufRead;

/// Whether a file that starts with this sample has to be split by brackets, and not by lines.
pub(super) fn is_needed_for(sample: &[u8]) -> bool {
    let lines = sample.split_inclusive(|byte| *byte == b'\n');
    let remarks = lines.take_while(|line| is_remark(line.trim_ascii_start()));
    let sample = sample[remarks.map(<[u8]>::len).sum()..].trim_ascii_start();
    let first_line = sample.split(|byte| b"\r\n".contains(byte)).next();
    let first_line = first_line.unwrap_or_default();
    if sample.starts_with(b"[") || first_line.trim_ascii() == b"{" {
        return true;
    }
    let mut values = serde_json::Deserializer::from_slice(sample).into_iter::<IgnoredAny>();
    if !sample.starts_with(b"{") || !matches!(values.next(), Some(Ok(_))) {
        return false;
    }
    let (first, rest) = sample.split_at(values.byte_offset());
    let next = rest.iter().find(|byte| !b" \t\r".contains(byte));
    first.contains(&b'\n') || matches!(next, Some(b',' | b'{'))
}

/// The complete elements at the start of a file, each with its line.
pub(super) fn first_rows(mut sample: &[u8]) -> impl Iterator<Item = (u64, Vec<u8>)> {
    let mut values = Values::default();
    std::iter::from_fn(move || {
        let mut json = Vec::new();
        let line = values.read(&mut sample, &mut json).ok()??;
        Some((line, json))
    })
}

/// Whether a line is a comment or a Markdown code fence.
pub(super) fn is_remark(line: &[u8]) -> bool {
    matches!(line, [b'/', b'/', ..] | [b'#' | b'`', ..])
}

/// Removes the whitespace between the tokens of valid JSON. Numbers and escapes stay as written.
pub(super) fn compact(json: &mut Vec<u8>) {
    let mut string = InString::No;
    json.retain(|byte| {
        string = string.after(*byte);
        string != InString::No || !byte.is_ascii_whitespace()
    });
}

/// What holds the elements.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Container {
    /// Arrays, or the file itself.
    #[default]
    Sequence,
    /// A sequence of etcd's responses. Each yields the elements of its array `kvs`, and then
    /// itself with that array empty.
    Pages,
    /// An object. Each element is a name with its value.
    Map,
}

#[derive(Default)]
pub(super) struct Values {
    container: Container,
    /// The text of a page before its entries, while those are read.
    page: Option<Vec<u8>>,
    lines: LineCounter,
    /// Whether the container is open.
    in_array: bool,
    /// Open brackets of the current element.
    depth: u64,
    string: InString,
}

impl Values {
    pub(super) fn of(container: Container) -> Self {
        Self {
            container,
            ..Self::default()
        }
    }

    pub(super) fn has_pages(&self) -> bool {
        self.container == Container::Pages
    }

    /// Appends the next element to `json`, and returns the line on which it starts.
    pub(super) fn read(
        &mut self,
        text: &mut impl BufRead,
        json: &mut Vec<u8>,
    ) -> Result<Option<u64>, Broken> {
        let mut line = self.lines.line();
        loop {
            let bytes = text.fill_buf();
            let bytes = bytes.map_err(|error| Broken::unreadable(line, &error))?;
            if bytes.is_empty() {
                let is_open = self.in_array || self.depth > 0 || self.page.is_some();
                if is_open || self.string != InString::No {
                    let why = "the file ends inside a JSON array, object or string: it is \
                               truncated, or a bracket or quote is missing";
                    *self = Self::default();
                    return Err(Broken::rest(line, why));
                }
                return Ok((!json.is_empty()).then_some(line));
            }
            let end = bytes.iter().position(|byte| {
                if json.is_empty() {
                    line = self.lines.line();
                }
                self.step(*byte, json)
            });
            let used = end.map_or(bytes.len(), |end| end + 1);
            text.consume(used);
            if end.is_some() && self.string != InString::No {
                return Err(Broken::rest(
                    line,
                    "a JSON string is not closed on its line",
                ));
            } else if end.is_some() {
                return Ok(Some(line));
            } else if json.len() as u64 > ROW_BYTES_MAX {
                let why = format!("{TOO_LONG}; check for an unclosed bracket");
                return Err(Broken::rest(line, why));
            }
        }
    }

    /// Takes one byte, and returns whether the element ends with it.
    fn step(&mut self, byte: u8, json: &mut Vec<u8>) -> bool {
        self.lines.advance(byte, false);
        if !self.in_array
            && let Some(page) = self.page.take()
        {
            *json = [&page[..], b"[]"].concat();
            self.depth = 1;
        }
        if is_remark(json) {
            json.push(byte);
            return matches!(byte, b'\r' | b'\n');
        }
        let was_in_string = self.string != InString::No;
        self.string = self.string.after(byte);
        if was_in_string {
            json.push(byte);
            // After an unclosed string, no later bracket could be trusted.
            return byte == b'\n';
        }
        let is_map = self.container == Container::Map;
        let [open, close] = *if is_map { b"{}" } else { b"[]" };
        let is_outside = self.depth == 0;
        match byte {
            _ if byte == open && is_outside && !self.in_array && json.is_empty() => {
                self.in_array = true;
            }
            _ if byte == close && is_outside && self.in_array => {
                self.in_array = false;
                return !json.is_empty();
            }
            b'[' if self.is_before_entries(json) => {
                self.page = Some(std::mem::take(json));
                self.in_array = true;
                self.depth = 0;
            }
            b' ' | b'\t' | b'\r' | b'\n' if is_map && !json.is_empty() => json.push(byte),
            b',' | b' ' | b'\t' | b'\r' | b'\n' if is_outside => return !json.is_empty(),
            b'{' | b'[' => {
                json.push(byte);
                self.depth += 1;
            }
            b'}' | b']' => {
                json.push(byte);
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0 && !is_map;
            }
            _ => json.push(byte),
        }
        false
    }

    fn is_before_entries(&self, json: &[u8]) -> bool {
        let name = json.trim_ascii_end().strip_suffix(b":");
        self.container == Container::Pages
            && !self.in_array
            && self.depth == 1
            && name.is_some_and(|name| name.trim_ascii_end().ends_with(b"\"kvs\""))
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum InString {
    #[default]
    No,
    Yes,
    AfterBackslash,
}

impl InString {
    fn after(self, byte: u8) -> Self {
        match (self, byte) {
            (Self::No, b'"') | (Self::AfterBackslash, _) => Self::Yes,
            (Self::Yes, b'"') => Self::No,
            (Self::Yes, b'\\') => Self::AfterBackslash,
            (Self::No | Self::Yes, _) => self,
        }
    }
}
