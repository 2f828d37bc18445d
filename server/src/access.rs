//! Access control beyond the three plain roles: certificates that are limited to some buckets, and
//! roles for the certificates of other issuers.

mod identity;

pub use crate::tls::role::revocation_entry;
pub use identity::Identity;
pub(crate) use identity::{IDENTITIES_MAX, Names};

use annulet_protocol::bucket::check_name;
use annulet_protocol::message::{Operation, Refusal, RefusalKind};
use annulet_protocol::view::View;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::collections::BTreeSet;

/// The buckets that a certificate with role `scoped` can use, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    read: BTreeSet<String>,
    write: BTreeSet<String>,
}

impl Scope {
    /// A scope that can read the buckets in `read`, and read and write those in `write`. The name
    /// `*` stands for every bucket.
    ///
    /// # Errors
    /// If there are no names or too many, or one cannot be a bucket's.
    pub fn new(read: &[String], write: &[String]) -> Result<Self, String> {
        let count = read.len() + write.len();
        if !(1..=SCOPE_BUCKETS_MAX).contains(&count) {
            return Err(format!(
                "the scope names {count} buckets; it must name 1 to {SCOPE_BUCKETS_MAX}"
            ));
        }
        let mut names = read.iter().chain(write);
        names.try_for_each(|name| check_name(name))?;
        Ok(Self {
            read: read.iter().cloned().collect(),
            write: write.iter().cloned().collect(),
        })
    }

    /// The scope as the query of a certificate's URI name, such as `read=prices&write=carts`.
    pub fn to_query(&self) -> String {
        let read = self.read.iter().map(|name| ("read", name));
        let write = self.write.iter().map(|name| ("write", name));
        let pair = |(access, name): (&str, &String)| {
            format!("{access}={}", utf8_percent_encode(name, ESCAPED))
        };
        read.chain(write).map(pair).collect::<Vec<_>>().join("&")
    }

    /// The inverse of [`Scope::to_query`]. An unknown parameter is an error, because it could be a
    /// restriction that a later version adds.
    pub(crate) fn from_query(query: &str) -> Result<Self, String> {
        let mut read = Vec::new();
        let mut write = Vec::new();
        for pair in query.split('&') {
            let (list, name) = match pair.split_once('=') {
                Some(("read", name)) => (&mut read, name),
                Some(("write", name)) => (&mut write, name),
                _ => return Err(format!("`{pair}` is not `read=BUCKET` or `write=BUCKET`")),
            };
            let decoded = percent_decode_str(name).decode_utf8();
            let decoded = decoded.map_err(|_| format!("`{name}` is not UTF-8"))?;
            list.push(decoded.into_owned());
        }
        Self::new(&read, &write)
    }

    /// The refusal of an operation that this scope does not permit.
    pub(crate) fn refusal(&self, view: &View, operation: &Operation) -> Option<Refusal> {
        let Some(number) = operation.bucket() else {
            // The pipeline refuses an unknown operation, and the others are for peers.
            let why = "this operation requires role peer";
            let is_known = !matches!(operation, Operation::Unknown);
            return is_known.then(|| Refusal::new(RefusalKind::Forbidden, why));
        };
        // It is refused here, because the bucket could exist by the time the operation runs.
        let Some(bucket) = view.bucket(number) else {
            let kind = if view.had_bucket(number) {
                RefusalKind::UnknownBucket
            } else {
                RefusalKind::Behind
            };
            let why = format!("bucket number {number} was deleted, or is not known here yet");
            return Some(Refusal::new(kind, why));
        };
        let name = &bucket.name;
        let why = if covers(&self.write, name) {
            return None;
        } else if !covers(&self.read, name) {
            format!("the certificate does not permit access to bucket `{name}`")
        } else if is_read(operation) {
            return None;
        } else {
            format!("the certificate permits only reading in bucket `{name}`")
        };
        Some(Refusal::new(RefusalKind::Forbidden, why))
    }

    pub(crate) fn can_read(&self, bucket: &str) -> bool {
        covers(&self.read, bucket) || covers(&self.write, bucket)
    }

    /// The numbers of these operations' buckets that the scope cannot write to.
    pub(crate) fn read_only(&self, view: &View, operations: &[Operation]) -> Vec<u32> {
        let numbers: BTreeSet<u32> = operations.iter().filter_map(Operation::bucket).collect();
        let buckets = numbers.into_iter().filter_map(|number| view.bucket(number));
        let read_only = buckets.filter(|bucket| !covers(&self.write, &bucket.name));
        read_only.map(|bucket| bucket.number).collect()
    }
}

fn covers(names: &BTreeSet<String>, bucket: &str) -> bool {
    names.contains(bucket) || names.contains(EVERY_BUCKET)
}

/// Whether the sender of an operation has no say in what is stored.
#[deny(clippy::wildcard_enum_match_arm)]
fn is_read(operation: &Operation) -> bool {
    match operation {
        Operation::Read(_)
        | Operation::ReadMany(_)
        | Operation::ReadRegister(_)
        | Operation::Scan(_)
        | Operation::Pull(_)
        | Operation::Settle(_) => true,
        Operation::Write(_)
        | Operation::WriteMany(_)
        | Operation::Hint(_)
        | Operation::Touch(_)
        | Operation::AssignDot(_)
        | Operation::Merge(_)
        | Operation::Compare(_)
        | Operation::Replicated(_)
        | Operation::Prepare(_)
        | Operation::Accept(_)
        | Operation::Learn(_)
        | Operation::Queue(_)
        | Operation::StreamRange(_)
        | Operation::Repair(_)
        | Operation::Unknown => false,
    }
}

const EVERY_BUCKET: &str = "*";
/// The most bucket names in one scope.
const SCOPE_BUCKETS_MAX: usize = 64;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'*');

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bucket_name_survives_the_query() {
        let read = ["a&write=b", "ü /?#%41+", "*"].map(String::from);
        let scope = Scope::new(&read, &["carts".into()]).unwrap();
        let query = scope.to_query();
        assert!(query.is_ascii() && query.ends_with("&write=carts"));
        assert_eq!(Scope::from_query(&query), Ok(scope));
    }

    #[test]
    fn a_query_that_is_not_understood_completely_is_refused() {
        let too_many = vec!["read=a"; SCOPE_BUCKETS_MAX + 1].join("&");
        for query in [
            "",
            "read",
            "read=",
            "read=a&prefix=b",
            "read=%ff",
            &too_many,
        ] {
            assert!(Scope::from_query(query).is_err(), "{query}");
        }
    }
}
