//! Encodes results in the format that `values.cjs` decodes.

use crate::parcel::Parcel;
use annulet::facade;
use bytes::Bytes;
use napi::bindgen_prelude::*;

/// A result that can be encoded for JavaScript.
pub(crate) trait Encode: Send + 'static {
    fn encode_into(self, parcel: &mut Parcel);
}

/// Encodes the result of a synchronous call as its own parcel.
pub(crate) fn encoded<T: Encode>(env: &Env, value: T) -> Result<Vec<Unknown<'_>>> {
    let mut parcel = Parcel::default();
    value.encode_into(&mut parcel);
    parcel.into_js(env)
}

impl Encode for annulet::Error {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.text(self.kind().as_str());
        parcel.text(self.message());
        parcel.maybe(self.outcome(), |parcel, outcome| {
            parcel.text(outcome.as_str())
        });
        parcel.flag(self.is_retryable());
        parcel.maybe(self.op_id(), |parcel, op_id| {
            parcel.text(&op_id.to_string())
        });
    }
}

/// A success flag, then the value or the error.
impl<T: Encode> Encode for annulet::Result<T> {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.flag(self.is_ok());
        match self {
            Ok(value) => value.encode_into(parcel),
            Err(error) => error.encode_into(parcel),
        }
    }
}

impl Encode for annulet::Entry {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.bytes(&self.value);
        parcel.text(&self.version);
        parcel.maybe(self.expires_at_ms, milliseconds);
        parcel.flag(self.is_merged);
        // Usually the only sibling is the value, which is encoded as an empty list.
        let one = self.siblings.len() == 1 && self.siblings.first() == Some(&self.value);
        let siblings = if one { &[][..] } else { &self.siblings };
        parcel.list(siblings.iter(), Parcel::bytes);
        parcel.bytes(&self.context.to_bytes());
    }
}

impl Encode for facade::RawEntry {
    /// Uses the same encoding as `Entry`.
    fn encode_into(self, parcel: &mut Parcel) {
        match self {
            Self::Plain {
                value,
                version,
                expires_at_ms,
            } => {
                parcel.bytes(&value);
                parcel.ascii(&version.text());
                parcel.maybe(expires_at_ms, milliseconds);
                // It is merged, and has neither other siblings nor a context.
                parcel.flag(true);
                parcel.count(0);
                parcel.count(0);
            }
            Self::Whole(entry) => entry.encode_into(parcel),
        }
    }
}

fn milliseconds(parcel: &mut Parcel, ms: u64) {
    parcel.number(ms as f64);
}

impl Encode for annulet::Written {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.text(&self.version);
        parcel.flag(self.superseded);
        parcel.maybe(self.context, |parcel, context| {
            parcel.bytes(&context.to_bytes())
        });
        parcel.count(self.siblings);
    }
}

impl Encode for annulet::ScanEntry {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.bytes(&self.key);
        parcel.maybe(self.value.as_ref(), Parcel::bytes);
        parcel.list(self.siblings.iter(), Parcel::bytes);
        parcel.text(&self.version);
        parcel.maybe(self.expires_at_ms, milliseconds);
        parcel.flag(self.is_merged);
    }
}

impl Encode for facade::NumberedPage {
    /// The page number and, unless the scan has finished, the entries and the next cursor.
    fn encode_into(self, parcel: &mut Parcel) {
        // No scan has 2^32 pages, so the number fits.
        parcel.count(self.number as usize);
        parcel.maybe(self.page, |parcel, page| {
            page.entries.encode_into(parcel);
            parcel.maybe(page.cursor.as_deref(), Parcel::text);
        });
    }
}

impl Encode for facade::BucketPolicy {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.text(&self.name);
        parcel.text(&self.mode);
        parcel.count(self.replicas.into());
        parcel.text(&self.durability);
        parcel.text(&self.read_level);
        parcel.text(&self.write_level);
        parcel.maybe(self.ttl_ms, milliseconds);
        parcel.maybe(self.merge.as_deref(), Parcel::text);
        milliseconds(parcel, self.grace_ms);
        self.max_bytes.encode_into(parcel);
        parcel.flag(self.evict);
        parcel.list(self.regions.iter().map(String::as_str), Parcel::text);
    }
}

impl Encode for facade::Committed {
    /// The result of the write, if the update has finished.
    fn encode_into(self, parcel: &mut Parcel) {
        let done = match self {
            Self::Done(written) => Some(written),
            Self::Again => None,
        };
        done.encode_into(parcel);
    }
}

impl Encode for annulet::Resolved {
    /// The outcome, and the version if the write was applied.
    fn encode_into(self, parcel: &mut Parcel) {
        let (outcome, version) = match self {
            Self::Applied { version } => ("applied", Some(version)),
            Self::NotApplied => ("not_applied", None),
            Self::Forgotten => ("forgotten", None),
        };
        parcel.text(outcome);
        parcel.maybe(version.as_deref(), Parcel::text);
    }
}

impl Encode for annulet::Statistics {
    /// Names and counts.
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.list(self.by_name().into_iter(), |parcel, (name, count)| {
            parcel.text(name);
            parcel.number(count as f64);
        });
    }
}

impl Encode for Bytes {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.bytes(&self);
    }
}

impl Encode for i64 {
    /// Exact up to 2^53.
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.number(self as f64);
    }
}

impl Encode for u64 {
    /// A number of keys or bytes, which stays below 2^53.
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.number(self as f64);
    }
}

impl Encode for facade::Count {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.integer(self.value);
        parcel.maybe(self.expires_at_ms, milliseconds);
    }
}

impl Encode for bool {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.flag(self);
    }
}

impl Encode for () {
    fn encode_into(self, _: &mut Parcel) {}
}

impl<T: Encode> Encode for Option<T> {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.maybe(self, |parcel, value| value.encode_into(parcel));
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode_into(self, parcel: &mut Parcel) {
        parcel.list(self.into_iter(), |parcel, value| value.encode_into(parcel));
    }
}
