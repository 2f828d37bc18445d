//! Finds the records of one range in which another replica differs from this one.
//!
//! Differing fingerprints are narrowed down to the leaves that both replicas have. Under load, most
//! differences are writes in flight, so a part is compared twice before its keys are listed. The
//! second look comes just before the listing, so that hints that arrive meanwhile spare the reads.

use super::Local;
use super::forwarded::Skipped;
use super::groups::{self, Run};
use crate::repair::digest::Digest;
use crate::repair::fingerprints::{LEAVES, Totals, listing, part_of};
use crate::storage::{Family, Store};
use annulet_protocol::hash::KeyHash;
use annulet_protocol::repair::{FANOUT, List, Listed, Parts, RangeId, RepairQuestion};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// The records of this node that one [`List`] covers, and their bytes.
const PAGE: (usize, usize) = (256, 256 << 10);
/// The position bits that select one of the parts.
const PART_BITS: u32 = FANOUT.ilog2();
/// If this many parts differ, their parent is listed as a whole.
const MOSTLY: u32 = 24;

type TokenRange = (KeyHash, KeyHash);

/// A token range that may differ.
#[derive(Debug)]
pub(super) enum Probe {
    /// Compare its parts. `suspects` has a bit for each part that differed at the first look.
    Parts {
        token_range: TokenRange,
        /// It is one of 2^`bits` equal parts of the range.
        bits: u32,
        suspects: Option<u32>,
    },
    /// Compare the blocks of a large key group.
    Blocks(Run),
    /// List its keys. `own` is filled in when the question is asked.
    List {
        keys: Keys,
        own: BTreeMap<Bytes, Digest>,
        /// The other replica's fingerprint of it, if that is known.
        theirs: Option<u64>,
    },
}

/// The keys of a token range between two storage keys.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    pub(super) token_range: TokenRange,
    /// Empty: from the first position.
    pub(super) after: Bytes,
    /// Empty: up to the last position. Otherwise the token range is one position.
    pub(super) last: Bytes,
    /// Blocks could not narrow them down, so the next page must be listed.
    pub(super) is_narrowed: bool,
}

impl Keys {
    pub(super) fn all(token_range: TokenRange) -> Self {
        Self {
            token_range,
            after: Bytes::new(),
            last: Bytes::new(),
            is_narrowed: false,
        }
    }
}

impl Probe {
    pub(super) fn list(keys: Keys, theirs: Option<u64>) -> Self {
        let own = BTreeMap::new();
        Self::List { keys, own, theirs }
    }
}

/// A record to fetch.
#[derive(Debug)]
pub(super) struct Wanted {
    /// Its storage key.
    pub(super) key: Bytes,
    fingerprint: u64,
}

/// The progress of pulling one range from one replica.
#[derive(Debug)]
pub(super) struct Pull {
    range: RangeId,
    /// Both replicas have at least 2^`leaf_bits` leaves. If one of them gets fewer meanwhile, it
    /// cannot give the finest parts, and the pull fails.
    leaf_bits: u32,
    /// One of 2^`listed_bits` parts of the range is not worth dividing further.
    listed_bits: u32,
    /// The token ranges that are left, the next one last.
    pub(super) probes: Vec<Probe>,
    pub(super) wanted: VecDeque<Wanted>,
    /// Some record could not be pulled.
    pub(super) failed: bool,
    /// If set, it also fetches the dropped values that have not expired at this time.
    restores_at_ms: Option<u64>,
    /// The records that are left to forwarding.
    pub(super) skipped: Option<Skipped>,
    /// The range is not served until it has been pulled.
    pub(super) recovering: bool,
}

impl Pull {
    pub(super) fn new<S>(
        local: &Local<'_, S>,
        range: RangeId,
        own: &Totals,
        peer_depth: u8,
        restores_at_ms: Option<u64>,
    ) -> Self {
        let token_range = KeyHash::token_range(range.partition, local.partitions());
        let listed_bits = local.fingerprints.sizing().listed_bits(own);
        let probe = if listed_bits == 0 || restores_at_ms.is_some() {
            Probe::list(Keys::all(token_range), None)
        } else {
            Probe::Parts {
                token_range,
                bits: 0,
                suspects: None,
            }
        };
        Self {
            range,
            leaf_bits: LEAVES.ilog2() + u32::from(own.depth.min(peer_depth)),
            listed_bits,
            probes: vec![probe],
            wanted: VecDeque::new(),
            failed: false,
            restores_at_ms,
            skipped: None,
            recovering: false,
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.probes.is_empty() && self.wanted.is_empty()
    }

    /// The next record to fetch. It skips those that have arrived since they were listed, as most
    /// do while another region forwards its writes.
    pub(super) fn next_wanted(&mut self, store: &impl Store) -> Option<Wanted> {
        let restores = self.restores_at_ms.is_some();
        let is_missing = |Wanted { key, fingerprint }: &Wanted| {
            let own = store.get(Family::Records, key).ok().flatten();
            let own = own.and_then(|entry| Digest::of(key, &entry).ok());
            restores || own.is_none_or(|own| own.fingerprint != *fingerprint)
        };
        std::iter::from_fn(|| self.wanted.pop_front()).find(is_missing)
    }

    /// Ends the pull. The next pass finds whatever is still missing.
    pub(super) fn abort(&mut self) {
        self.failed = true;
        self.probes.clear();
        self.wanted.clear();
    }

    /// The question for a probe. `None`: this node has come to equal the other replica there,
    /// cannot read its own records, or has replaced the probe. `read_bytes` counts what it reads.
    pub(super) fn question(
        &mut self,
        local: &Local<'_, impl Store>,
        read_bytes: &mut u64,
        probe: &mut Probe,
    ) -> Option<RepairQuestion> {
        let bucket = self.range.bucket;
        let partitions = local.partitions();
        let (keys, own) = match probe {
            &mut Probe::Parts {
                token_range: (from, until),
                ..
            } => {
                return Some(RepairQuestion::Parts(Parts {
                    bucket,
                    from,
                    until,
                }));
            }
            Probe::Blocks(run) => return Some(run.question(local.fingerprints)),
            Probe::List { keys, own, theirs } => {
                let is_equal = |theirs| {
                    local
                        .fingerprints
                        .of_leaves(partitions, self.range, keys.token_range)
                        == Some(theirs)
                };
                if theirs.is_some_and(is_equal) {
                    return None;
                }
                (&*keys, own)
            }
        };
        // Fingerprints do not show the values that a pull has to restore.
        let uses_blocks =
            local.context.view.groups(bucket).is_some() && self.restores_at_ms.is_none();
        if uses_blocks && let Some(probes) = groups::divide(local.fingerprints, bucket, keys) {
            self.probes.extend(probes);
            return None;
        }
        let (from, until) = keys.token_range;
        let span = listing(partitions, bucket, keys.token_range, PAGE);
        let span = span.after(&keys.after).through(&keys.last);
        let Ok(page) = local.store.range(Family::Records, &span) else {
            self.failed = true;
            return None;
        };
        *read_bytes += page.bytes() as u64;
        if uses_blocks && let Some(position) = groups::filling(&page) {
            local.fingerprints.want_blocks((bucket, position));
        }
        let last = page.entries.last().filter(|_| page.cut);
        let last = last.map_or(&keys.last, |(key, _)| key).clone();
        let digests = page.entries.into_iter();
        own.extend(digests.map(|(key, entry)| (key.clone(), Digest::or_corrupt(&key, &entry))));
        if let Some(now_ms) = self.restores_at_ms {
            own.retain(|_, digest| !digest.is_dropped_early(now_ms));
        }
        Some(RepairQuestion::List(List {
            bucket,
            from,
            until,
            after: keys.after.clone(),
            last,
            digest: own.values().fold(0, |all, one| all ^ one.fingerprint),
            recovering: self.recovering,
        }))
    }

    /// Handles the other replica's fingerprints of the parts of a token range.
    pub(super) fn take_parts(
        &mut self,
        local: &Local<'_, impl Store>,
        token_range: TokenRange,
        bits: u32,
        suspects: Option<u32>,
        theirs: &[u64; FANOUT],
    ) {
        let fingerprints = local.fingerprints;
        let Some(own) = fingerprints.parts(local.partitions(), self.range.bucket, token_range)
        else {
            return self.abort();
        };
        let differing = (0..FANOUT).filter(|part| own[*part] != theirs[*part]);
        let differing = differing.fold(0, |mask, part| mask | 1 << part);
        let differing: u32 = differing & suspects.unwrap_or(u32::MAX);
        if bits + PART_BITS < self.leaf_bits.min(self.listed_bits) {
            return self.divide(token_range, bits, differing);
        }
        if suspects.is_none() && differing != 0 {
            let suspects = Some(differing);
            return self.probes.push(Probe::Parts {
                token_range,
                bits,
                suspects,
            });
        }
        if differing.count_ones() >= MOSTLY {
            let whole = theirs.iter().fold(0, |all, part| all ^ part);
            return self
                .probes
                .push(Probe::list(Keys::all(token_range), Some(whole)));
        }
        for part in (0..FANOUT).filter(|part| differing >> part & 1 == 1) {
            let keys = Keys::all(part_of(token_range, part));
            self.probes.push(Probe::list(keys, Some(theirs[part])));
        }
    }

    /// Compares the parts of each differing part. A question must cover [`FANOUT`] leaves, so parts
    /// with fewer go together with their neighbours.
    fn divide(&mut self, token_range: TokenRange, bits: u32, differing: u32) {
        let next_bits = (bits + PART_BITS).min(self.leaf_bits - PART_BITS);
        let count = FANOUT >> (next_bits - bits);
        for first in (0..FANOUT).step_by(count) {
            if (first..first + count).any(|part| differing >> part & 1 == 1) {
                let (from, _) = part_of(token_range, first);
                let (_, until) = part_of(token_range, first + count - 1);
                self.probes.push(Probe::Parts {
                    token_range: (from, until),
                    bits: next_bits,
                    suspects: None,
                });
            }
        }
    }

    /// Handles the other replica's keys, and queues those whose records may be newer than `own`.
    pub(super) fn take_list(
        &mut self,
        takes_values: bool,
        keys: Keys,
        own: &BTreeMap<Bytes, Digest>,
        listed: Listed,
    ) {
        for theirs in listed.keys {
            // A corrupt record is listed without a timestamp, and may be the newer one.
            let is_older = |own: &Digest| theirs.stamp.0 > 0 && theirs.stamp < own.stamp;
            let held = match own.get(&theirs.key) {
                Some(own) => own.fingerprint == theirs.digest || is_older(own),
                None => theirs.digest == 0,
            };
            let version = own.get(&theirs.key).map(|own| own.stamp);
            let is_forwarded = |skipped: Skipped| skipped.contains(&theirs, version);
            let is_skipped = held || self.skipped.is_some_and(is_forwarded);
            match (is_skipped, takes_values || theirs.empty) {
                (true, _) => {}
                (false, true) => self.wanted.push_back(Wanted {
                    key: theirs.key,
                    fingerprint: theirs.digest,
                }),
                (false, false) => self.failed = true,
            }
        }
        match listed.reached {
            Some(reached) if !keys.last.is_empty() && reached == keys.last => {}
            Some(after) if after > keys.after => {
                let rest = Keys {
                    after,
                    is_narrowed: false,
                    ..keys
                };
                self.probes.push(Probe::list(rest, None));
            }
            Some(_) => self.abort(),
            None => {}
        }
    }
}
