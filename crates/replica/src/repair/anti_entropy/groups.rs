//! Narrows a difference down within a large key group, by comparing runs of its blocks.
//!
//! A run is skipped only if both replicas have its fingerprint and the two are equal. Any other run
//! is divided, compared once more, and finally listed. The later looks also filter out the writes
//! that were in flight.

use super::pull::{Keys, Probe};
use crate::repair::fingerprints::{Fingerprints, GroupId};
use crate::storage::Slice;
use annulet_protocol::hash::{KeyHash, parse_storage_key};
use annulet_protocol::repair::{Blocks, RepairQuestion};
use bytes::Bytes;

/// The keys of a group after one storage key and up to another. An empty key is no bound.
#[derive(Debug)]
pub(super) struct Run {
    group: GroupId,
    after: Bytes,
    last: Bytes,
    /// The ends of its parts, which are filled in when the question is asked.
    ends: Vec<Bytes>,
}

/// The probes that replace a listing of keys, if blocks can spare a part of it.
///
/// A listing that is under way asks again before each page, because a replica that had no blocks
/// is building them.
pub(super) fn divide(fingerprints: &Fingerprints, bucket: u32, keys: &Keys) -> Option<Vec<Probe>> {
    if keys.is_narrowed {
        return None;
    }
    let (from, until) = keys.token_range;
    let reached = position_of(&keys.after).unwrap_or(from);
    let position = fingerprints.first_divided(bucket, (reached, until))?;
    let list = |token_range, after: &Bytes| {
        let after = after.clone();
        let keys = Keys::all(token_range);
        Probe::list(Keys { after, ..keys }, None)
    };
    if from != until {
        let mut probes = Vec::new();
        if position < until {
            probes.push(list((KeyHash(position.0 + 1), until), &Bytes::new()));
        }
        if reached < position {
            probes.push(list((position, position), &Bytes::new()));
            probes.push(list((from, KeyHash(position.0 - 1)), &keys.after));
        } else {
            probes.push(list((position, position), &keys.after));
        }
        return Some(probes);
    }
    let group = (bucket, position);
    if keys.after.is_empty() {
        return Some(vec![Run::probe(group, &keys.after, &keys.last)]);
    }
    let start = fingerprints.next_block_end(group, &keys.after);
    let start = start.filter(|start| keys.last.is_empty() || *start < keys.last)?;
    let mut probes = vec![Run::probe(group, &start, &keys.last)];
    probes.extend((start > keys.after).then(|| narrowed(position, &keys.after, &start)));
    Some(probes)
}

/// The position of a group that fills a whole page, and so is worth dividing.
pub(super) fn filling(page: &Slice) -> Option<KeyHash> {
    let first = position_of(&page.entries.first()?.0)?;
    (page.cut && position_of(&page.entries.last()?.0)? == first).then_some(first)
}

impl Run {
    pub(super) fn question(&mut self, fingerprints: &Fingerprints) -> RepairQuestion {
        let (bucket, position) = self.group;
        self.ends = fingerprints.block_ends(self.group, &self.after, &self.last);
        RepairQuestion::Blocks(Blocks {
            bucket,
            position,
            after: self.after.clone(),
            ends: self.ends.clone(),
        })
    }

    /// The probes of the parts that may differ. `None`: the answer does not fit the question.
    pub(super) fn narrow(
        &self,
        fingerprints: &Fingerprints,
        theirs: &[Option<u64>],
    ) -> Option<Vec<Probe>> {
        if theirs.len() != self.ends.len() {
            return None;
        }
        let own = fingerprints.of_blocks(self.group, &self.after, &self.ends);
        let mut probes = Vec::new();
        let mut after = &self.after;
        // Each fingerprint includes the earlier parts, so an equal part leaves their difference.
        let mut earlier = Some(0);
        for (index, end) in self.ends.iter().enumerate() {
            let difference = own[index]
                .zip(theirs[index])
                .map(|(own, other)| own ^ other);
            let is_last = index + 1 == self.ends.len();
            if difference.is_none() && !is_last {
                continue;
            }
            if difference != earlier {
                probes.push(if is_last && *after == self.after {
                    narrowed(self.group.1, after, end)
                } else {
                    Self::probe(self.group, after, end)
                });
            }
            after = end;
            earlier = difference;
        }
        Some(probes)
    }

    fn probe(group: GroupId, after: &Bytes, last: &Bytes) -> Probe {
        Probe::Blocks(Self {
            group,
            after: after.clone(),
            last: last.clone(),
            ends: Vec::new(),
        })
    }
}

fn narrowed(position: KeyHash, after: &Bytes, last: &Bytes) -> Probe {
    let keys = Keys {
        token_range: (position, position),
        after: after.clone(),
        last: last.clone(),
        is_narrowed: true,
    };
    Probe::list(keys, None)
}

fn position_of(key: &[u8]) -> Option<KeyHash> {
    parse_storage_key(key).map(|(position, ..)| position)
}
