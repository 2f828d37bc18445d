//! Encodes results in the format that `values.cjs` decodes.

use crate::result_buffer::ResultBuffer;
use annulet::facade;
use bytes::Bytes;
use napi::bindgen_prelude::*;

/// A result that can be encoded for JavaScript.
pub(crate) trait Encode: Send + 'static {
    fn encode_into(self, buffer: &mut ResultBuffer);
}

/// Encodes the result of a synchronous call in its own result buffer.
pub(crate) fn encoded<T: Encode>(env: &Env, value: T) -> Result<Vec<Unknown<'_>>> {
    let mut buffer = ResultBuffer::default();
    value.encode_into(&mut buffer);
    buffer.into_js(env)
}

impl Encode for annulet::Error {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.text(self.kind().as_str());
        buffer.text(self.message());
        buffer.maybe(self.outcome(), |buffer, outcome| {
            buffer.text(outcome.as_str())
        });
        buffer.flag(self.is_retryable());
        buffer.maybe(self.reason(), |buffer, reason| buffer.text(reason.as_str()));
        buffer.maybe(self.op_id(), |buffer, op_id| {
            buffer.text(&op_id.to_string())
        });
    }
}

/// A success flag, then the value or the error.
impl<T: Encode> Encode for annulet::Result<T> {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.flag(self.is_ok());
        match self {
            Ok(value) => value.encode_into(buffer),
            Err(error) => error.encode_into(buffer),
        }
    }
}

impl Encode for annulet::Entry {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.bytes(&self.value);
        buffer.text(&self.version);
        buffer.maybe(self.expires_at_ms, milliseconds);
        buffer.flag(self.is_merged);
        // Usually the only sibling is the value, which is encoded as an empty list.
        let one = self.siblings.len() == 1 && self.siblings.first() == Some(&self.value);
        let siblings = if one { &[][..] } else { &self.siblings };
        buffer.list(siblings.iter(), ResultBuffer::bytes);
        buffer.bytes(&self.context.to_bytes());
    }
}

impl Encode for facade::RawEntry {
    /// Uses the same encoding as `Entry`.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        match self {
            Self::Plain {
                value,
                version,
                expires_at_ms,
            } => {
                buffer.bytes(&value);
                buffer.ascii(&version.text());
                buffer.maybe(expires_at_ms, milliseconds);
                // It is merged, and has neither other siblings nor a context.
                buffer.flag(true);
                buffer.count(0);
                buffer.count(0);
            }
            Self::Whole(entry) => entry.encode_into(buffer),
        }
    }
}

fn milliseconds(buffer: &mut ResultBuffer, ms: u64) {
    buffer.number(ms as f64);
}

impl Encode for annulet::Written {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.text(&self.version);
        buffer.flag(self.superseded);
        buffer.maybe(self.context, |buffer, context| {
            buffer.bytes(&context.to_bytes())
        });
        buffer.count(self.siblings);
    }
}

fn scan_entry(buffer: &mut ResultBuffer, entry: &annulet::ScanEntry) {
    buffer.bytes(&entry.key);
    buffer.maybe(entry.value.as_ref(), ResultBuffer::bytes);
    buffer.list(entry.siblings.iter(), ResultBuffer::bytes);
    buffer.text(&entry.version);
    buffer.maybe(entry.expires_at_ms, milliseconds);
    buffer.flag(entry.is_merged);
}

impl Encode for facade::NumberedPage {
    /// The page number, the entries, the next cursor, and whether the scan has ended.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        // No scan has 2^32 pages, so the number fits.
        buffer.count(self.number as usize);
        let page = self.page.unwrap_or_default();
        buffer.list(page.entries.iter(), scan_entry);
        buffer.maybe(page.cursor.as_deref(), ResultBuffer::text);
        buffer.flag(self.is_last);
    }
}

impl Encode for facade::BucketPolicy {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.text(&self.name);
        buffer.text(&self.mode);
        buffer.count(self.replicas.into());
        buffer.text(&self.durability);
        buffer.text(&self.read_level);
        buffer.text(&self.write_level);
        buffer.maybe(self.ttl_ms, milliseconds);
        buffer.maybe(self.merge.as_deref(), ResultBuffer::text);
        milliseconds(buffer, self.grace_ms);
        self.max_bytes.encode_into(buffer);
        buffer.flag(self.evict);
        texts(buffer, &self.regions);
        buffer.maybe(self.group_by.as_deref(), ResultBuffer::text);
        self.group_max_bytes.encode_into(buffer);
    }
}

impl Encode for facade::BucketMoveStatus {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.maybe(self.bucket.as_deref(), ResultBuffer::text);
        buffer.text(self.phase.as_str());
        buffer.flag(self.is_cancelled);
        buffer.count(self.replicas.into());
        texts(buffer, &self.regions);
        buffer.count(self.partitions as usize);
        buffer.count(self.partitions_left as usize);
        texts(buffer, &self.waits_for);
        texts(buffer, &self.unreachable);
        texts(buffer, &self.unconfirmed);
        buffer.count(self.unconfirmed_count as usize);
    }
}

fn texts(buffer: &mut ResultBuffer, all: &[String]) {
    buffer.list(all.iter().map(String::as_str), ResultBuffer::text);
}

impl Encode for facade::Committed {
    /// The result of the write, if the update has finished.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        let done = match self {
            Self::Done(written) => Some(written),
            Self::Again => None,
        };
        done.encode_into(buffer);
    }
}

impl Encode for annulet::Resolved {
    /// The outcome, and the version if the write was applied.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        let (outcome, version) = match self {
            Self::Applied { version } => ("applied", Some(version)),
            Self::NotApplied => ("not_applied", None),
            Self::Forgotten => ("forgotten", None),
        };
        buffer.text(outcome);
        buffer.maybe(version.as_deref(), ResultBuffer::text);
    }
}

impl Encode for annulet::Statistics {
    /// Names and counts.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.list(self.by_name().into_iter(), |buffer, (name, count)| {
            buffer.text(name);
            buffer.number(count as f64);
        });
    }
}

impl Encode for Bytes {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.bytes(&self);
    }
}

impl Encode for i64 {
    /// Exact up to 2^53.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.number(self as f64);
    }
}

impl Encode for u64 {
    /// A number of keys or bytes, which stays below 2^53.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.number(self as f64);
    }
}

impl Encode for facade::Count {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.integer(self.value);
        buffer.maybe(self.expires_at_ms, milliseconds);
    }
}

impl Encode for bool {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.flag(self);
    }
}

impl Encode for () {
    fn encode_into(self, _: &mut ResultBuffer) {}
}

impl<T: Encode> Encode for Option<T> {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.maybe(self, |buffer, value| value.encode_into(buffer));
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.list(self.into_iter(), |buffer, value| value.encode_into(buffer));
    }
}
