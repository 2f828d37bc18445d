//! The oracle for sessions: a read never returns anything older than the session has written or
//! read.

use super::causal::CheckResult;
use super::oracle::KeyId;
use super::world::{World, key_bytes};
use annulet_coordinator::session::Session;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::hash;
use annulet_protocol::level::Level;
use annulet_protocol::record::Version;
use annulet_protocol::session::{Known, Token};
use annulet_protocol::siblings::Siblings;
use annulet_protocol::timestamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};

/// The history of one session, as tracked by both the oracle and the client.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    pub(crate) memory: Session,
    versions: BTreeMap<KeyId, Version>,
    /// The puts that the session has seen live, and those that it has seen removed.
    live: BTreeMap<KeyId, BTreeSet<u64>>,
    gone: BTreeMap<KeyId, BTreeSet<u64>>,
    registers: BTreeMap<KeyId, Registers>,
}

/// The newest versions of a key of a strong bucket that a session has seen.
#[derive(Clone, Copy, Debug, Default)]
struct Registers {
    /// The newest committed version.
    agreed: Ballot,
    /// The newest version returned. A value from a single replica may never commit.
    shown: Ballot,
}

/// The lower bound for a read in a session.
#[derive(Clone, Debug, Default)]
pub(crate) struct Floor {
    pub(crate) known: Option<Known>,
    version: Option<Version>,
    pub(crate) live: BTreeSet<u64>,
    gone: BTreeSet<u64>,
    register: Registers,
}

/// An operation's effect on a session's knowledge of siblings.
#[derive(Clone, Debug)]
pub(crate) enum News {
    /// The puts in `live` are live. All others known at the start of the read are removed.
    Read {
        known: BTreeSet<u64>,
        live: BTreeSet<u64>,
    },
    /// The put in `log_position`, if any, is live. The puts that the write had seen are removed.
    Written {
        log_position: Option<u64>,
        seen: BTreeSet<u64>,
    },
}

impl Steps {
    /// Records that the session has seen this version.
    pub(crate) fn saw(&mut self, key: KeyId, version: Version) {
        let seen = self.versions.entry(key).or_insert(version);
        *seen = version.max(*seen);
    }

    pub(crate) fn saw_siblings(&mut self, key: KeyId, news: News) {
        let before = self.live.entry(key).or_default();
        let gone = self.gone.entry(key).or_default();
        match news {
            News::Read { known, live } => {
                let missing: Vec<_> = known.difference(&live).collect();
                gone.extend(missing);
                before.extend(live);
                before.retain(|put| !gone.contains(put));
            }
            News::Written { log_position, seen } => {
                gone.extend(seen.intersection(before));
                before.retain(|put| !seen.contains(put));
                before.extend(log_position);
            }
        }
    }

    pub(crate) fn saw_register(&mut self, key: KeyId, version: Ballot, stale: bool) {
        let seen = self.registers.entry(key).or_default();
        seen.shown = version.max(seen.shown);
        if !stale {
            seen.agreed = version.max(seen.agreed);
        }
    }
}

impl World {
    /// Whether a client uses a session.
    pub(crate) fn has_session(&self, client: usize) -> bool {
        self.scenario.sessions && client % 2 == 1
    }

    /// Whether a client also uses its session for scans.
    pub(crate) fn scans_in_session(&self, client: usize) -> bool {
        self.scenario.scans_in_sessions && self.has_session(client)
    }

    /// The lower bound for the client's next read of this key.
    pub(crate) fn session_floor(
        &mut self,
        client: usize,
        key: KeyId,
        key_id: hash::KeyId,
    ) -> Floor {
        if !self.has_session(client) {
            return Floor::default();
        }
        let steps = self.steps.entry(client).or_default();
        let of = |writes: &BTreeMap<KeyId, BTreeSet<u64>>| writes.get(&key).cloned();
        Floor {
            known: steps.memory.floor(key_id).cloned(),
            version: steps.versions.get(&key).copied(),
            live: of(&steps.live).unwrap_or_default(),
            gone: of(&steps.gone).unwrap_or_default(),
            register: steps.registers.get(&key).copied().unwrap_or_default(),
        }
    }

    /// A session has seen or written this version.
    pub(crate) fn session_saw(
        &mut self,
        client: usize,
        key: KeyId,
        version: Version,
        level: Level,
    ) {
        let known = Known::Version(version);
        if self.session_notes(client, key, known, level) {
            self.steps.entry(client).or_default().saw(key, version);
        }
    }

    /// Records that a session has seen this `siblings` record. `news` names its live puts.
    pub(crate) fn session_saw_siblings(
        &mut self,
        client: usize,
        key: KeyId,
        record: &Siblings,
        level: Level,
        news: News,
    ) {
        let known = Known::Siblings(record.bare());
        if self.session_notes(client, key, known, level) {
            let steps = self.steps.entry(client).or_default();
            steps.saw_siblings(key, news);
        }
    }

    /// Records that a session has read or written this version in a `strong` bucket. `stale` means
    /// that it came from a single replica.
    pub(crate) fn session_saw_register(
        &mut self,
        client: usize,
        key: KeyId,
        version: Ballot,
        stale: bool,
    ) {
        let level = if stale { Level::One } else { Level::Quorum };
        if self.session_notes(client, key, Known::Register(version), level) {
            let steps = self.steps.entry(client).or_default();
            steps.saw_register(key, version, stale);
        }
    }

    fn session_notes(&mut self, client: usize, key: KeyId, known: Known, level: Level) -> bool {
        let there = self.has_session(client);
        if there {
            let view = self.clients[client].core.view();
            let bytes = key_bytes(key.1);
            let hasher = view.hasher(key.0);
            let key_id = hasher.id(&bytes);
            let steps = self.steps.entry(client).or_default();
            let settled = level == Level::Quorum;
            steps.memory.observe(key_id, known, settled);
            steps.memory.place(key_id, hasher, &bytes);
        }
        there
    }

    /// Replaces a client's process. The new process resumes the session from its token.
    pub(crate) fn session_moves(&mut self, client: usize) {
        let cluster = self.clients[client].core.view().cluster;
        if let Some(steps) = self.steps.get_mut(&client) {
            let token = steps.memory.token(cluster);
            let token = token.expect("few keys fit");
            let mut token = Token::decode(&token).expect("just encoded");
            // As if half of the keys did not fit.
            for seen in token.entries.iter_mut().filter(|seen| seen.id.0 % 2 == 0) {
                seen.key = None;
            }
            steps.memory = Session::from_token(token);
            self.coverage.hit("path", "session_transferred");
        }
    }
}

impl Floor {
    /// Checks a read's result against the session's state at the start of the read.
    /// An absent key counts as a version at the bucket's purge floor.
    pub(crate) fn check(&self, op: u64, shown: Option<Version>, purged: Stamp) -> CheckResult {
        let is_purged = shown.is_none() && self.version.is_some_and(|seen| seen.stamp <= purged);
        if shown < self.version && !is_purged {
            let seen = self.version;
            let why = format!("read {op} shows {shown:?}, its session had seen {seen:?}");
            return Err(("session", why));
        }
        Ok(())
    }

    /// Like `check`, for a `strong` bucket. `stale` means that a single replica answered.
    pub(crate) fn check_register(&self, op: u64, shown: Ballot, stale: bool) -> CheckResult {
        let Registers {
            agreed,
            shown: before,
        } = self.register;
        if shown < agreed || stale && shown < before {
            let why = format!("read {op} shows {shown}, its session had seen {before}");
            return Err(("session", why));
        }
        Ok(())
    }

    /// Like `check`, for siblings. `shown` holds the puts in the record, and `returned` those
    /// returned to the application. `is_over` reports whether a value may be gone by now.
    pub(crate) fn check_siblings(
        &self,
        op: u64,
        shown: &BTreeSet<u64>,
        returned: &BTreeSet<u64>,
        is_over: impl Fn(u64) -> bool,
    ) -> CheckResult {
        // An expired value leaves no trace, so a late duplicate may be assigned a new dot. The
        // value is then in the record, but is never returned.
        let again = self.gone.intersection(returned).next();
        let lost = self.live.difference(shown).find(|put| !is_over(**put));
        if let Some(put) = again.or(lost) {
            let why = format!("read {op} shows {shown:?}, which contradicts its session on {put}");
            return Err(("session", why));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The oracle, if any, that rejects a read in a session that saw put 1 removed and put 2 live.
    fn checked(shown: &[u64], returned: &[u64]) -> Option<&'static str> {
        let floor = Floor {
            gone: BTreeSet::from([1]),
            live: BTreeSet::from([2]),
            ..Floor::default()
        };
        let puts = |numbers: &[u64]| numbers.iter().copied().collect::<BTreeSet<_>>();
        let shown = puts(shown);
        let returned = puts(returned);
        let read = floor.check_siblings(3, &shown, &returned, |_| false);
        read.err().map(|(oracle, _)| oracle)
    }

    #[test]
    fn removed_sibling_may_reappear_in_the_record_but_not_in_a_read() {
        assert_eq!(checked(&[1, 2], &[2]), None);
        assert_eq!(checked(&[1, 2], &[1, 2]), Some("session"));
        assert_eq!(checked(&[1], &[]), Some("session"));
    }
}
