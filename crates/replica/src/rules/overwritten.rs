//! Remembers which versions of `lww` records a replica has stored and then replaced.
//!
//! A write that arrives below the stored version may have come earlier by another path, such as a
//! read repair. Its client must know that, because a reader may then have seen it.
//!
//! The table is set-associative, and a full set drops its oldest version. So each set is complete
//! above its lowest timestamp, and keys that are seldom written displace nothing recent.

use super::{Decided, RequestContext};
use annulet_protocol::limits::SKEW_MS_MAX;
use annulet_protocol::message::{Answer, WasStored};
use annulet_protocol::record::Version;
use annulet_protocol::sync::Mutex;
use annulet_protocol::time::client::CLOSE_MS;
use annulet_protocol::timestamp::Stamp;

/// The sets of a node: 4 MiB, for about 260,000 versions.
pub const SETS: usize = 1 << 16;

/// Timestamps and checksums. A checksum covers the bucket, the key and the whole version.
type Set = [(Stamp, u64); 4];

/// The newest of the versions that a node has replaced since it started.
#[derive(Debug)]
pub struct Overwritten(Mutex<Vec<Set>>);

/// What a write batch adds to [`Overwritten`], and asks of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Overwrites {
    pub(super) replaced: Vec<Version>,
    /// The writes that found a higher version, each with the index of its answer.
    pub(super) superseded: Vec<(usize, Version)>,
}

impl Overwritten {
    /// An empty table of this many sets, at least one.
    pub fn new(sets: usize) -> Self {
        Self(Mutex::new(vec![Set::default(); sets]))
    }

    /// Whether the node has ever stored this version, which is below the one that it stores now.
    pub fn was_stored(&self, context: RequestContext<'_>, version: &Version) -> WasStored {
        let sets = self.0.lock();
        let set = &sets[version.checksum as usize % sets.len()];
        if set.contains(&(version.stamp, version.checksum)) {
            return WasStored::Yes;
        }
        // A clock that is further ahead can make this wrong, but a false denial loses no write.
        let is_since_start = version.stamp.millis() > context.started_ms + CLOSE_MS;
        let is_complete = set.iter().any(|(stamp, _)| *stamp < version.stamp);
        if is_since_start && is_complete {
            WasStored::No
        } else {
            WasStored::Unsure
        }
    }

    fn record(&self, context: RequestContext<'_>, replaced: &[Version]) {
        // Timestamps that wrong clocks have left must not occupy the table until their time comes.
        let future = Stamp::at(context.now_ms + SKEW_MS_MAX);
        let rank = |stamp: Stamp| (stamp <= future, stamp);
        let mut sets = self.0.lock();
        for version in replaced {
            let at = version.checksum as usize % sets.len();
            let lowest = sets[at].iter_mut().min_by_key(|(stamp, _)| rank(*stamp));
            if let Some(entry) = lowest.filter(|(old, _)| *old < version.stamp || *old > future) {
                *entry = (version.stamp, version.checksum);
            }
        }
    }
}

impl Overwrites {
    /// Notes that a record of version `new` takes the place of one of version `old`.
    pub(super) fn replace(&mut self, old: Option<Version>, new: &Version) {
        self.replaced.extend(old.filter(|old| old != new));
    }
}

impl Decided {
    /// Records the versions that the batch replaces, and tells each superseded write whether it
    /// was stored earlier. Call it before the batch is written.
    pub fn recall(&mut self, overwritten: &Overwritten, context: RequestContext<'_>) {
        overwritten.record(context, &self.overwrites.replaced);
        for (at, version) in &self.overwrites.superseded {
            if let Answer::Written(written) = &mut self.answers[*at] {
                written.was_stored = Some(overwritten.was_stored(context, version));
            }
        }
    }
}
