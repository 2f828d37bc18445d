//! Encodes results in the format that `values.cjs` decodes.

use crate::parcel::Parcel;
use annulet::facade;
use bytes::Bytes;
use napi::bindgen_prelude::*;

/// A result that can be encoded for JavaScript.
pub(crate) trait Show: Send + 'static {
    fn show(self, parcel: &mut Parcel);
}

/// Encodes the result of a synchronous call as its own parcel.
pub(crate) fn shown<T: Show>(env: &Env, shown: T) -> Result<Vec<Unknown<'_>>> {
    let mut parcel = Parcel::default();
    shown.show(&mut parcel);
    parcel.hand_over(env)
}

impl Show for annulet::Error {
    fn show(self, parcel: &mut Parcel) {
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
impl<T: Show> Show for annulet::Result<T> {
    fn show(self, parcel: &mut Parcel) {
        parcel.flag(self.is_ok());
        match self {
            Ok(shown) => shown.show(parcel),
            Err(error) => error.show(parcel),
        }
    }
}

impl Show for annulet::Entry {
    fn show(self, parcel: &mut Parcel) {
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

impl Show for facade::RawEntry {
    /// Uses the same encoding as `Entry`.
    fn show(self, parcel: &mut Parcel) {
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
            Self::Whole(entry) => entry.show(parcel),
        }
    }
}

fn milliseconds(parcel: &mut Parcel, ms: u64) {
    parcel.number(ms as f64);
}

impl Show for annulet::Written {
    fn show(self, parcel: &mut Parcel) {
        parcel.text(&self.version);
        parcel.flag(self.superseded);
        parcel.maybe(self.context, |parcel, context| {
            parcel.bytes(&context.to_bytes())
        });
        parcel.count(self.siblings);
    }
}

impl Show for annulet::ScanEntry {
    fn show(self, parcel: &mut Parcel) {
        parcel.bytes(&self.key);
        parcel.maybe(self.value.as_ref(), Parcel::bytes);
        parcel.list(self.siblings.iter(), Parcel::bytes);
        parcel.text(&self.version);
        parcel.maybe(self.expires_at_ms, milliseconds);
        parcel.flag(self.is_merged);
    }
}

impl Show for facade::NumberedPage {
    /// The page number and, unless the scan has finished, the entries and the next cursor.
    fn show(self, parcel: &mut Parcel) {
        // No scan has 2^32 pages, so the number fits.
        parcel.count(self.number as usize);
        parcel.maybe(self.page, |parcel, page| {
            page.entries.show(parcel);
            parcel.maybe(page.cursor.as_deref(), Parcel::text);
        });
    }
}

impl Show for facade::BucketPolicy {
    fn show(self, parcel: &mut Parcel) {
        parcel.text(&self.name);
        parcel.text(&self.mode);
        parcel.count(self.replicas.into());
        parcel.text(&self.durability);
        parcel.text(&self.read_level);
        parcel.text(&self.write_level);
        parcel.maybe(self.ttl_ms, milliseconds);
        parcel.maybe(self.merge.as_deref(), Parcel::text);
        milliseconds(parcel, self.grace_ms);
        self.max_bytes.show(parcel);
        parcel.flag(self.evict);
        parcel.list(self.regions.iter().map(String::as_str), Parcel::text);
    }
}

impl Show for facade::Committed {
    /// The result of the write, if the update has finished.
    fn show(self, parcel: &mut Parcel) {
        let done = match self {
            Self::Done(written) => Some(written),
            Self::Again => None,
        };
        done.show(parcel);
    }
}

impl Show for annulet::Resolved {
    /// The outcome, and the version if the write was applied.
    fn show(self, parcel: &mut Parcel) {
        let (outcome, version) = match self {
            Self::Applied { version } => ("applied", Some(version)),
            Self::NotApplied => ("not_applied", None),
            Self::Forgotten => ("forgotten", None),
        };
        parcel.text(outcome);
        parcel.maybe(version.as_deref(), Parcel::text);
    }
}

impl Show for annulet::Statistics {
    /// Names and counts.
    fn show(self, parcel: &mut Parcel) {
        parcel.list(self.by_name().into_iter(), |parcel, (name, count)| {
            parcel.text(name);
            parcel.number(count as f64);
        });
    }
}

impl Show for Bytes {
    fn show(self, parcel: &mut Parcel) {
        parcel.bytes(&self);
    }
}

impl Show for i64 {
    /// Exact up to 2^53.
    fn show(self, parcel: &mut Parcel) {
        parcel.number(self as f64);
    }
}

impl Show for u64 {
    /// A number of keys or bytes, which stays below 2^53.
    fn show(self, parcel: &mut Parcel) {
        parcel.number(self as f64);
    }
}

impl Show for facade::Count {
    fn show(self, parcel: &mut Parcel) {
        parcel.integer(self.value);
        parcel.maybe(self.expires_at_ms, milliseconds);
    }
}

impl Show for bool {
    fn show(self, parcel: &mut Parcel) {
        parcel.flag(self);
    }
}

impl Show for () {
    fn show(self, _: &mut Parcel) {}
}

impl<T: Show> Show for Option<T> {
    fn show(self, parcel: &mut Parcel) {
        parcel.maybe(self, |parcel, shown| shown.show(parcel));
    }
}

impl<T: Show> Show for Vec<T> {
    fn show(self, parcel: &mut Parcel) {
        parcel.list(self.into_iter(), |parcel, shown| shown.show(parcel));
    }
}
