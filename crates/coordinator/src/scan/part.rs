//! Buffers the entries that a scan has read from one part of a bucket but has not yet returned.
//!
//! In a session, an entry must be at least as new as what the session has seen when the entry is
//! returned. The session may have seen more since the part was read. A key that the scan found in
//! an older version, or did not find, is then read individually, like any other read in the
//! session.

use super::{Order, ScanDone, Scanned, position};
use crate::session::{Placed, Session};
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::record::Version;
use annulet_protocol::session::Known;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::BTreeMap;

/// What the scan found for one key.
#[derive(Clone, Debug, PartialEq)]
pub enum Found {
    /// A live entry, with its value unless the scan is keys-only.
    Whole(Scanned),
    /// The key has no value. The version is known only in `lww` buckets.
    Gone(Bytes, Option<Version>),
    /// The key must be read individually: the replicas disagree, the value was not inline, or the
    /// session has seen a newer version.
    Unread(Bytes),
}

/// The buffered entries of one part of a bucket, in the order of the scan.
#[derive(Debug, Default)]
pub struct Part {
    hasher: KeyHasher,
    order: Order,
    /// Indexed by storage key, which is ring order.
    found: BTreeMap<Bytes, Found>,
    /// The cursor up to which entries have been returned.
    returned: Bytes,
    /// The cursor of the next part, or `None` if this is the last.
    end: Option<Bytes>,
    prefix: Bytes,
}

impl Found {
    /// Expiry is evaluated at `now_ms`.
    fn new(scanned: Scanned, now_ms: u64, keys_only: bool) -> Self {
        if !scanned.head.is_live(now_ms) {
            Self::Gone(scanned.key, Some(scanned.head.version))
        } else if keys_only || scanned.value.is_some() {
            Self::Whole(scanned)
        } else {
            Self::Unread(scanned.key)
        }
    }

    fn key(&self) -> &Bytes {
        match self {
            Self::Whole(scanned) => &scanned.key,
            Self::Gone(key, _) | Self::Unread(key) => key,
        }
    }

    /// The version on which the replicas agree, if they report one.
    fn version(&self) -> Option<Version> {
        match self {
            Self::Whole(scanned) => Some(scanned.head.version),
            Self::Gone(_, version) => *version,
            Self::Unread(_) => None,
        }
    }

    /// Whether this is at least as new as `known`.
    fn shows(&self, known: &Known) -> bool {
        match (self, known) {
            // The individual read enforces the session's guarantees.
            (Self::Unread(_), _) => true,
            (_, Known::Version(seen)) => self.version() >= Some(*seen),
            (_, Known::Register(_) | Known::Siblings(_)) => false,
        }
    }
}

impl Part {
    /// Buffers the page that was read. Expiry is evaluated at `now_ms`.
    pub fn new(view: &View, done: ScanDone, now_ms: u64, keys_only: bool) -> Self {
        let hasher = view.hasher(done.bucket);
        let entries = done.entries.into_iter();
        let found = entries
            .map(|scanned| Found::new(scanned, now_ms, keys_only))
            .chain(done.absent.into_iter().map(|key| Found::Gone(key, None)))
            .chain(done.unsettled.into_iter().map(Found::Unread));
        let place = |found: Found| (hasher.storage_key(found.key()), found);
        Self {
            hasher,
            order: done.order,
            found: found.map(place).collect(),
            returned: done.after,
            end: done.cursor,
            prefix: Bytes::new(),
        }
    }

    /// Keeps only the keys that start with `prefix`. A page may have been requested without it.
    #[must_use]
    pub fn with_prefix(mut self, prefix: Bytes) -> Self {
        self.found.retain(|_, one| one.key().starts_with(&prefix));
        Self { prefix, ..self }
    }

    /// Drops the keys after this hash.
    pub fn end_at(&mut self, last: KeyHash) {
        self.found.retain(|at, _| position(at) <= last);
    }

    /// Whether all entries have been returned.
    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// The cursor up to which entries have been returned.
    pub fn returned(&self) -> &Bytes {
        &self.returned
    }

    /// The remaining entries, in the order of the scan.
    pub fn iter(&self) -> impl Iterator<Item = &Found> {
        let mut rest = self.found.values();
        std::iter::from_fn(move || match self.order {
            Order::Ring | Order::Ascending => rest.next(),
            Order::Descending => rest.next_back(),
        })
    }

    /// Drops the keys without a value, which only a session needs.
    pub fn forget_gone(&mut self) {
        self.found
            .retain(|_, found| !matches!(found, Found::Gone(..)));
    }

    /// Marks keys for an individual read if the scan missed them or may have found an older version
    /// than the session has seen.
    pub fn apply_session(&mut self, session: &Session) {
        let last = self.end.as_deref().map_or(KeyHash(u64::MAX), position);
        let token_range = match self.hasher.group(&self.prefix) {
            Some(group) => (group, group),
            None => (position(&self.returned), last),
        };
        for seen in session.seen(self.hasher, token_range) {
            let Some(key) = seen.key.cloned().or_else(|| self.key_of(seen)) else {
                // Keys known only by identity were already checked when the page was read.
                continue;
            };
            let at = self.hasher.storage_key(&key);
            let is_after = |cursor: &Bytes| self.order.precedes(cursor, &at);
            let is_within = is_after(&self.returned) && !self.end.as_ref().is_some_and(is_after);
            let is_shown = self.found.get(&at).is_some_and(|one| one.shows(seen.known));
            if is_within && !is_shown && key.starts_with(&self.prefix) {
                self.found.insert(at, Found::Unread(key));
            }
        }
    }

    /// The buffered key that has the identity of a session's entry.
    fn key_of(&self, seen: Placed<'_>) -> Option<Bytes> {
        let first = Bytes::copy_from_slice(&seen.position.0.to_be_bytes());
        let next = self.found.range(first..);
        let same = next.take_while(|(at, _)| position(at) == seen.position);
        let mut keys = same.map(|(_, found)| found.key());
        keys.find(|key| self.hasher.id(key) == seen.id).cloned()
    }

    /// Removes the first entry as returned, and records it in `session`. A key that was read
    /// individually is already recorded.
    pub fn pass(&mut self, session: Option<&mut Session>) {
        let next = match self.order {
            Order::Ring | Order::Ascending => self.found.pop_first(),
            Order::Descending => self.found.pop_last(),
        };
        let Some((at, found)) = next else {
            return;
        };
        if let (Some(session), Found::Whole(_) | Found::Gone(..)) = (session, &found) {
            let id = self.hasher.id_at(position(&at), found.key());
            session.pass(id, found.version());
            session.place(id, self.hasher, found.key());
        }
        self.returned = at;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{BUCKET, WALL_MS, view};
    use annulet_protocol::ballot::Ballot;
    use annulet_protocol::hash::KeyId;
    use annulet_protocol::ids::{Incarnation, OpId};
    use annulet_protocol::record::{Origin, Record};
    use annulet_protocol::timestamp::Stamp;

    fn id(name: &str) -> KeyId {
        view(1).key_id(BUCKET, name.as_bytes())
    }

    /// An entry on which the replicas agree. It is a tombstone unless `live`.
    fn scanned(name: &'static str, stamp: u64, live: bool) -> Scanned {
        let op = OpId {
            client: Incarnation([8; 16]),
            sequence: stamp,
            first_sent_ms: 0,
        };
        let origin = Origin {
            stamp: Stamp(stamp),
            op,
        };
        let value = live.then(|| Bytes::from_static(b"value"));
        let key = Bytes::from_static(name.as_bytes());
        let head = Record::seal(BUCKET, &key, origin, value.clone(), None).head;
        Scanned { key, head, value }
    }

    fn part(done: ScanDone) -> Part {
        let done = ScanDone {
            bucket: BUCKET,
            ..done
        };
        Part::new(&view(1), done, WALL_MS, false)
    }

    /// A session that has seen `known` for each of these keys.
    fn session(names: &[&'static str], known: &Known) -> Session {
        let mut session = Session::default();
        for name in names {
            session.observe(id(name), known.clone(), true);
            session.place(id(name), view(1).hasher(BUCKET), name.as_bytes());
        }
        session
    }

    fn version(stamp: u64) -> Known {
        Known::Version(Version {
            stamp: Stamp(stamp),
            ..Version::default()
        })
    }

    /// The keys that need their own read.
    fn unread(part: &Part) -> Vec<&str> {
        let unread = part.iter().filter_map(|found| match found {
            Found::Unread(key) => Some(std::str::from_utf8(key).expect("text")),
            Found::Whole(_) | Found::Gone(..) => None,
        });
        let mut unread: Vec<_> = unread.collect();
        unread.sort_unstable();
        unread
    }

    #[test]
    fn omitted_value_is_read_unless_the_scan_is_keys_only() {
        for (keys_only, expected) in [(false, &["long"][..]), (true, &[][..])] {
            let long = Scanned {
                value: None,
                ..scanned("long", 1, true)
            };
            let done = ScanDone {
                bucket: BUCKET,
                entries: vec![scanned("short", 1, true), long, scanned("gone", 1, false)],
                ..ScanDone::default()
            };
            let part = Part::new(&view(1), done, WALL_MS, keys_only);
            assert_eq!(unread(&part), expected);
            assert_eq!(part.iter().count(), 3);
        }
    }

    #[test]
    fn keys_older_than_the_session_need_their_own_read() {
        let entries = vec![
            scanned("same", 2, true),
            scanned("older", 1, true),
            scanned("gone", 2, false),
            scanned("gone before", 1, false),
        ];
        let mut found = part(ScanDone {
            entries,
            ..ScanDone::default()
        });
        let names = ["same", "older", "gone", "gone before", "missing"];
        found.apply_session(&session(&names, &version(2)));
        assert_eq!(unread(&found), ["gone before", "missing", "older"]);

        // Replicas report no versions for buckets of other modes.
        let absent = vec!["seen".into(), "unseen".into()];
        let mut found = part(ScanDone {
            absent,
            ..ScanDone::default()
        });
        let ballot = Known::Register(Ballot::default());
        found.apply_session(&session(&["seen"], &ballot));
        assert_eq!(unread(&found), ["seen"]);
    }

    #[test]
    fn session_check_covers_only_the_rest_of_the_page() {
        let mut names = ["a", "b", "c"];
        names.sort_by_key(|name| id(name));
        let [returned, left, next] = names;
        let mut found = part(ScanDone {
            entries: vec![scanned(returned, 1, true), scanned(left, 1, true)],
            cursor: Some(view(1).hasher(BUCKET).storage_key(left.as_bytes())),
            ..ScanDone::default()
        });
        found.pass(None);
        found.apply_session(&session(&[returned, left, next], &version(2)));
        assert_eq!(unread(&found), [left]);
    }

    #[test]
    fn session_records_the_scanned_versions() {
        let shown = scanned("shown", 2, true);
        let seen = Known::Version(shown.head.version);
        let mut found = part(ScanDone {
            entries: vec![shown],
            unsettled: vec!["read".into()],
            ..ScanDone::default()
        });
        let mut session = Session::default();
        while !found.is_empty() {
            found.pass(Some(&mut session));
        }
        assert_eq!(session.floor(id("shown")), Some(&seen));
        assert!(
            session.may_ask_few(id("read")),
            "the key's own read records it"
        );

        let mut found = part(ScanDone {
            absent: vec!["absent".into()],
            ..ScanDone::default()
        });
        found.pass(Some(&mut session));
        assert!(!session.may_ask_few(id("absent")));
    }
}
