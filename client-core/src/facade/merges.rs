//! Values of buckets that merge by themselves. Each function is from plain types to plain types: it
//! takes what an entry holds, or nothing where there is no entry, and gives what to put under the
//! same key, together with the entry's context.

use super::process::process;
use crate::system;
use annulet_coordinator::{Error, Result};
use annulet_protocol::siblings::merges::{Counter, Set, Writers};
use bytes::Bytes;
use std::sync::{Mutex, PoisonError};

/// Who counts in this process, and which one that is: a forked child counts for itself.
/// Python counts and forks under one lock of its own, so no child finds this one held.
static WRITERS: Mutex<Option<(u32, Writers)>> = Mutex::new(None);

/// What a value of a bucket with merge `counter` comes to; nothing comes to 0.
///
/// # Errors
/// `InvalidInput` if the value is no counter.
pub fn counter_total(value: Option<&[u8]>) -> Result<i64> {
    Ok(counter(value)?.total())
}

/// The value with an amount added, which may be negative. Any number of tasks and processes may add
/// to the same value at the same time: when all have put what they were given, all counts.
///
/// # Errors
/// `InvalidInput` if the value is no counter, or too many have counted there.
pub fn counter_add(value: Option<&[u8]>, amount: i64) -> Result<Bytes> {
    let mut counter = counter(value)?;
    let process = process();
    let mut ours = WRITERS.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, writers) = match ours.take().filter(|(owner, _)| *owner == process) {
        Some(known) => ours.insert(known),
        None => ours.insert((process, Writers::new(system::incarnation()?))),
    };
    writers.add(&mut counter, amount).map_err(Error::of_merge)?;
    drop(ours);
    counter.encode().map_err(Error::of_merge)
}

/// The elements of a value of a bucket with merge `union`, each once, in order; nothing has none.
///
/// # Errors
/// `InvalidInput` if the value is no set.
pub fn set_elements(value: Option<&[u8]>) -> Result<Vec<Bytes>> {
    let set = value
        .map(Set::decode)
        .transpose()
        .map_err(Error::of_merge)?;
    Ok(set.unwrap_or_default().0.into_iter().collect())
}

/// The value that holds these elements, up to 65,536.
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
    fn what_was_counted_and_collected_is_read_again() {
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
