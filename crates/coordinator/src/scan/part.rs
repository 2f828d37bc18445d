//! Buffers the entries that a scan has read from one part of a bucket but has not yet returned.
//!
//! In a session, an entry must be at least as new as what the session has seen when the entry is
//! returned. The session may have seen more since the part was read. A key that the scan found in
//! an older version, or did not find, is then read individually, like any other read in the
//! session.

use super::{Order, ScanDone, Scanned, position};
use crate::agreement::Agreed;
use crate::session::{Placed, Session};
use annulet_protocol::group::KeyHasher;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::view::View;
use bytes::Bytes;
use std::collections::VecDeque;

/// The buffered entries of one part of a bucket, in the order of the scan.
#[derive(Debug, Default)]
pub struct Part {
    hasher: KeyHasher,
    order: Order,
    entries: VecDeque<Scanned>,
    /// The cursor after which the part starts.
    after: Bytes,
    /// The key that was returned last.
    last: Option<Bytes>,
    /// The cursor of the next part, or `None` if this is the last.
    end: Option<Bytes>,
    prefix: Bytes,
}

impl Scanned {
    /// Whether the key is known to have no value at `now_ms`.
    pub fn is_gone(&self, now_ms: u64) -> bool {
        let state = self.state.as_ref();
        state.is_some_and(|state| !state.is_live(now_ms))
    }
}

impl Part {
    /// Buffers the page that was read.
    pub fn new(view: &View, done: ScanDone) -> Self {
        Self {
            hasher: view.hasher(done.bucket),
            order: done.order,
            entries: done.entries.into(),
            after: done.after,
            last: None,
            end: done.cursor,
            prefix: Bytes::new(),
        }
    }

    /// Keeps only the keys that start with `prefix`. A page may have been requested without it.
    #[must_use]
    pub fn with_prefix(mut self, prefix: Bytes) -> Self {
        self.entries.retain(|one| one.key.starts_with(&prefix));
        Self { prefix, ..self }
    }

    /// Drops the keys after this hash.
    pub fn end_at(&mut self, last: KeyHash) {
        self.entries.retain(|one| one.position <= last);
    }

    /// Drops the keys up to and with this hash.
    pub fn skip_to(&mut self, last: KeyHash) {
        self.entries.retain(|one| one.position > last);
    }

    /// Drops keys that their own reads have found dead.
    pub fn forget(&mut self, is_dead: impl Fn(&Bytes) -> bool) {
        self.entries.retain(|one| !is_dead(&one.key));
    }

    /// Whether all entries have been returned.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The cursor up to which entries have been returned.
    pub fn returned(&self) -> Bytes {
        let last = self.last.as_ref();
        last.map_or_else(|| self.after.clone(), |key| self.hasher.storage_key(key))
    }

    /// The remaining entries, in the order of the scan.
    pub fn iter(&self) -> impl Iterator<Item = &Scanned> {
        self.entries.iter()
    }

    /// Drops the keys that have no value at `now_ms`, which only a session needs.
    pub fn forget_gone(&mut self, now_ms: u64) {
        self.apply_time(now_ms, true);
        self.entries.retain(|one| !one.is_gone(now_ms));
    }

    /// Marks keys for an individual read if their entries cannot be returned at `now_ms`: a wanted
    /// value is missing, or a register has expired since its page arrived, which needs a round.
    pub fn apply_time(&mut self, now_ms: u64, keys_only: bool) {
        for one in &mut self.entries {
            one.state.take_if(|state| {
                matches!(state, Agreed::Register(head, _) if head.is_expired(now_ms))
                    || !keys_only && state.lacks_value(now_ms)
            });
        }
    }

    /// Marks keys for an individual read if the scan missed them or may have found an older version
    /// than the session has seen. That read enforces the session's guarantees.
    pub fn apply_session(&mut self, session: &Session) {
        let returned = self.returned();
        let last = self.end.as_deref().map_or(KeyHash(u64::MAX), position);
        let token_range = match self.hasher.group(&self.prefix) {
            Some(group) => (group, group),
            None => (position(&returned), last),
        };
        for seen in session.seen(self.hasher, token_range) {
            let Some(key) = seen.key.cloned().or_else(|| self.key_of(seen)) else {
                // Keys known only by identity were already checked when the page was read.
                continue;
            };
            let at = self.hasher.storage_key(&key);
            let is_after = |cursor: &Bytes| self.order.precedes(cursor, &at);
            let is_within = is_after(&returned) && !self.end.as_ref().is_some_and(is_after);
            if !is_within || !key.starts_with(&self.prefix) {
                continue;
            }
            let position = position(&at);
            let compare = |one: &Scanned| {
                self.order
                    .compare((one.position, &one.key), (position, &key))
            };
            match self.entries.binary_search_by(compare) {
                Ok(index) => {
                    let state = &mut self.entries[index].state;
                    state.take_if(|state| !state.shows(seen.known));
                }
                Err(index) => {
                    let state = None;
                    let unread = Scanned {
                        position,
                        key,
                        state,
                    };
                    self.entries.insert(index, unread);
                }
            }
        }
    }

    /// The buffered key that has the identity of a session's entry.
    fn key_of(&self, seen: Placed<'_>) -> Option<Bytes> {
        let first = self
            .entries
            .partition_point(|one| one.position < seen.position);
        let next = self.entries.range(first..);
        let mut same = next.take_while(|one| one.position == seen.position);
        let found = same.find(|one| self.hasher.id(&one.key) == seen.id);
        found.map(|one| one.key.clone())
    }

    /// Removes the first entry as returned, and records it in `session`. A key that was read
    /// individually is already recorded.
    pub fn pass(&mut self, session: Option<&mut Session>) -> Option<Scanned> {
        let next = self.entries.pop_front()?;
        if let (Some(session), Some(state)) = (session, &next.state) {
            let id = self.hasher.id_at(next.position, &next.key);
            session.pass(id, state.known());
            session.place(id, self.hasher, &next.key);
        }
        self.last = Some(next.key.clone());
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{BUCKET, WALL_MS, view};
    use annulet_protocol::ballot::Ballot;
    use annulet_protocol::hash::KeyId;
    use annulet_protocol::ids::{Incarnation, OpId};
    use annulet_protocol::record::{Kind, Origin, Record, Version};
    use annulet_protocol::register::{Head, Register};
    use annulet_protocol::session::Known;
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
        let head = Record::seal(BUCKET, name.as_bytes(), origin, value.clone(), None).head;
        with_state(name, Some(Agreed::Record(head, value)))
    }

    fn with_state(name: &'static str, state: Option<Agreed>) -> Scanned {
        Scanned {
            position: view(1).hash(BUCKET, name.as_bytes()),
            key: name.into(),
            state,
        }
    }

    fn part(mut done: ScanDone) -> Part {
        done.bucket = BUCKET;
        done.entries.sort_by_key(|one| one.position);
        Part::new(&view(1), done)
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
        let unread = part.iter().filter(|one| one.state.is_none());
        let unread = unread.map(|one| std::str::from_utf8(&one.key).expect("text"));
        let mut unread: Vec<_> = unread.collect();
        unread.sort_unstable();
        unread
    }

    #[test]
    fn omitted_value_is_read_unless_the_scan_is_keys_only() {
        for (keys_only, expected) in [(false, &["long"][..]), (true, &[][..])] {
            let mut long = scanned("long", 1, true);
            if let Some(Agreed::Record(_, value)) = &mut long.state {
                *value = None;
            }
            let mut part = part(ScanDone {
                entries: vec![scanned("short", 1, true), long, scanned("gone", 1, false)],
                ..ScanDone::default()
            });
            part.apply_time(WALL_MS, keys_only);
            assert_eq!(unread(&part), expected);
            assert_eq!(part.iter().count(), 3);
        }
    }

    fn register(name: &'static str, number: u64, expires_at_ms: Option<u64>) -> Scanned {
        let head = Head {
            kind: Kind::Value,
            version: Ballot::last_of(number),
            expires_at_ms,
            ..Register::unwritten(BUCKET, name.as_bytes()).head
        };
        with_state(name, Some(Agreed::Register(head, Some(Bytes::new()))))
    }

    #[test]
    fn register_that_expires_in_the_buffer_needs_its_own_read() {
        let mut found = part(ScanDone {
            entries: vec![register("brief", 1, Some(7)), register("lasting", 1, None)],
            ..ScanDone::default()
        });
        found.apply_time(6, true);
        assert_eq!(unread(&found), [] as [&str; 0]);
        found.forget_gone(7);
        assert_eq!(unread(&found), ["brief"]);
    }

    #[test]
    fn registers_are_compared_with_the_session_and_recorded_in_it() {
        let mut found = part(ScanDone {
            entries: vec![register("older", 1, None), register("newer", 3, None)],
            ..ScanDone::default()
        });
        let known = |number| Known::Register(Ballot::last_of(number));
        let mut session = session(&["older", "newer"], &known(2));
        found.apply_session(&session);
        assert_eq!(unread(&found), ["older"]);
        while found.pass(Some(&mut session)).is_some() {}
        assert_eq!(session.floor(id("newer")), Some(&known(3)));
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

        let absent = |name| with_state(name, Some(Agreed::Absent));
        let mut found = part(ScanDone {
            entries: vec![absent("seen"), absent("unseen")],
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
        let seen = shown.state.as_ref().and_then(Agreed::known).unwrap();
        let mut found = part(ScanDone {
            entries: vec![shown, with_state("read", None)],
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
            entries: vec![with_state("absent", Some(Agreed::Absent))],
            ..ScanDone::default()
        });
        found.pass(Some(&mut session));
        assert!(!session.may_ask_few(id("absent")));
    }
}
