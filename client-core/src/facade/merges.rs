//! Counters and sets, for buckets with a built-in merge. The functions take an entry's value, or
//! `None` for an absent key. Put an updated value under the same key with the entry's context.

use super::process::process;
use crate::system;
use annulet_coordinator::{Error, Result};
use annulet_protocol::siblings::merges::{Counter, Set, Writers};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;

/// This process's counter writers, with its process number so that a forked child gets its own.
/// Python holds one lock for both counting and forking, so no child finds this mutex locked.
static WRITERS: Mutex<Option<(u32, Writers)>> = Mutex::new(None);

/// The total of a value in a bucket with merge `counter`; 0 for `None`.
///
/// # Errors
/// `InvalidInput` if the value is not a counter.
pub fn counter_total(value: Option<&[u8]>) -> Result<i64> {
    Ok(counter(value)?.total())
}

/// Returns the counter with `amount` added, which may be negative. Concurrent additions all count
/// once their results have been put. A counter supports 256 writers over its lifetime, and each
/// process that adds to it uses at least one.
///
/// # Errors
/// `InvalidInput` if the value is not a counter, or has reached its limit of writers.
pub fn counter_add(value: Option<&[u8]>, amount: i64) -> Result<Bytes> {
    let mut counter = counter(value)?;
    let process = process();
    let mut ours = WRITERS.lock();
    let (_, writers) = match ours.take().filter(|(owner, _)| *owner == process) {
        Some(known) => ours.insert(known),
        None => ours.insert((process, Writers::new(system::incarnation()?))),
    };
    writers.add(&mut counter, amount).map_err(Error::of_merge)?;
    drop(ours);
    counter.encode().map_err(Error::of_merge)
}

/// The distinct, sorted elements of a value in a bucket with merge `union`; empty for `None`.
///
/// # Errors
/// `InvalidInput` if the value is not a set.
pub fn set_elements(value: Option<&[u8]>) -> Result<Vec<Bytes>> {
    let set = value
        .map(Set::decode)
        .transpose()
        .map_err(Error::of_merge)?;
    Ok(set.unwrap_or_default().0.into_iter().collect())
}

/// Encodes a set of up to 65,536 elements.
///
/// # Errors
/// `InvalidInput` if there are more.
pub fn set_of(elements: Vec<Bytes>) -> Result<Bytes> {
    Set(elements.into_iter().collect())
        .encode()
        .map_err(Error::of_merge)
}

fn counter(value: Option<&[u8]>) -> Result<Counter> {
    let counter = value
        .map(Counter::decode)
        .transpose()
        .map_err(Error::of_merge)?;
    Ok(counter.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_coordinator::ErrorKind;

    #[test]
    fn counters_and_sets_round_trip() {
        let two = counter_add(None, 2).unwrap();
        let one = counter_add(Some(&two), -1).unwrap();
        assert_eq!(counter_total(Some(&one)), Ok(1));
        assert_eq!(counter_total(None), Ok(0));
        let elements = ["b", "a", "b"].map(Bytes::from).to_vec();
        let set = set_of(elements).unwrap();
        assert_eq!(set_elements(Some(&set)), Ok(vec!["a".into(), "b".into()]));
        assert_eq!(set_elements(None), Ok(Vec::new()));
    }

    #[test]
    fn a_plain_value_is_refused_with_advice() {
        let refusals = [
            counter_total(Some(b"7")).map(|_| ()),
            counter_add(Some(b"7"), 1).map(|_| ()),
            set_elements(Some(b"a")).map(|_| ()),
        ];
        for refusal in refusals {
            let error = refusal.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidInput);
            assert!(error.message().contains("store only values"), "{error}");
        }
    }
}
