//! The rules for strong buckets. Each replica of a key is a Paxos acceptor for it, and makes
//! promises and accepts durable before it answers.
//!
//! A forgotten promise would break consensus, so an acceptor whose record is corrupt refuses all
//! requests for that key.
//!
//! The range's `closed` mark is a promise for every key in it. An absent key reads as unwritten, so
//! a read needs no round and stores nothing. In a round, it is a tombstone accepted at the floor
//! whose log starts there, because an earlier operation may have been purged with it.

use super::draft::Draft;
use super::{
    AHEAD_MS_MAX, Admitted, KeyLocation, Mutation, ReadAnswers, Replica, RequestContext,
    is_corruption, refusal,
};
use crate::acceptor::{Accepted, Acceptor, Rejection};
use crate::repair::digest::register_dead_at;
use crate::storage::layout::register::{self, Stored, StoredRegister};
use crate::storage::layout::{INLINE_VALUE_BYTES_MAX, StoredValue};
use crate::storage::rereads::Rereads;
use crate::storage::{Family, Store, StoreError};
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Mode;
use annulet_protocol::hash::{parse_storage_key, storage_key};
use annulet_protocol::message::{Answer, Lacking, Refusal, RefusalKind, Source, Written};
use annulet_protocol::record::Kind;
use annulet_protocol::register::message::{
    Accept, Learn, Preempted, Prepare, Promise, ReadRegister, Shown,
};
use annulet_protocol::register::{Corruption, Register};
use annulet_protocol::scan::PageKey;
use annulet_protocol::timestamp::Stamp;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

impl Replica {
    /// Answers reads of registers, each with the epoch of its request.
    pub fn read_registers<'a>(
        &self,
        store: &impl Store,
        context: RequestContext<'a>,
        reads: impl IntoIterator<Item = (u64, &'a ReadRegister)>,
    ) -> ReadAnswers {
        let mut read = ReadAnswers {
            answers: Vec::new(),
            touched: Vec::new(),
            corrupt: Vec::new(),
        };
        let mut found = Vec::new();
        let mut keys = Vec::new();
        for (epoch, asked) in reads {
            match self.place(context, (epoch, &[Mode::Strong]), asked.bucket, &asked.key) {
                Err(refusal) => read.answers.push(Answer::Refused(refusal)),
                Ok(KeyLocation {
                    hash, range_state, ..
                }) => {
                    if !fault!(self, AckBeforeSync) && !fault!(self, ReadsPassTheGate) {
                        read.touched.push(hash);
                    }
                    keys.push(storage_key(hash, asked.bucket, &asked.key));
                    found.push((read.answers.len(), asked, range_state.floor()));
                    read.answers.push(Answer::Unknown);
                }
            }
        }
        let entries = store.read(Family::Records, &keys);
        for (((at, asked, floor), key), entry) in found.into_iter().zip(keys).zip(entries) {
            let most = asked.value_bytes_max;
            read.answers[at] = match show(store, most, asked.with_log, floor, &key, entry) {
                Ok(promise) => Answer::Promise(Box::new(promise)),
                Err(error) => Answer::Refused(refusal(error)),
            };
            if is_corruption(&read.answers[at]) {
                read.corrupt.push(key);
            }
        }
        read
    }

    /// Validates an accept without reading the store.
    pub(super) fn admit_accept<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        accept: &Accept,
    ) -> Result<KeyLocation<'a>, Refusal> {
        let place = self.place(context, asked, accept.bucket, &accept.key)?;
        let Accept {
            ballot, next, head, ..
        } = accept;
        let register = Register {
            head: *head,
            log: accept.log.clone(),
        };
        let value = match accept.held {
            None => Some(&accept.value),
            Some(_) => None,
        };
        admit_register(context, accept.bucket, &accept.key, &register, value)?;
        let later = next.is_none_or(|next| next > *ballot);
        let agrees = is_made_by(*ballot, &register);
        if !agrees || !later || accept.held.is_some() && !accept.value.is_empty() {
            return Err(unsound(
                "invalid Paxos accept: no round could have produced it",
            ));
        }
        Ok(place)
    }

    /// Validates a register that another replica accepted.
    pub(super) fn admit_learn<'a>(
        &self,
        context: RequestContext<'a>,
        asked: (u64, &[Mode]),
        learn: &Learn,
    ) -> Result<KeyLocation<'a>, Refusal> {
        let place = self.place(context, asked, learn.bucket, &learn.key)?;
        let register = Register {
            head: learn.head,
            log: learn.log.clone(),
        };
        admit_register(
            context,
            learn.bucket,
            &learn.key[..],
            &register,
            Some(&learn.value),
        )?;
        if is_made_by(learn.ballot, &register) {
            Ok(place)
        } else {
            Err(unsound(
                "invalid register: no Paxos round could have produced it",
            ))
        }
    }

    /// Decides a Paxos mutation. `found` is the stored entry.
    ///
    /// # Errors
    /// [`StoreError::Failed`].
    pub(super) fn decide_register(
        &self,
        context: RequestContext<'_>,
        admitted: &Admitted<'_>,
        found: Result<Option<Bytes>, StoreError>,
        draft: &mut Draft,
    ) -> Result<Answer, StoreError> {
        let key = &admitted.storage_key;
        let current = match draft.register(key) {
            Some(stored) => Ok(stored.clone()),
            None => decode_register(found, key),
        };
        let current = match current {
            Err(failed @ StoreError::Failed(_)) => return Err(failed),
            Err(error) => return Ok(Answer::Refused(refusal(error))),
            Ok(current) => current,
        };
        let range_state = admitted.range_state(self, context);
        // Ballots have to exceed the mark, however far in the future it is.
        let now_ms = context.now_ms.max(range_state.marks.closed.millis());
        let context = RequestContext { now_ms, ..context };
        let before = unless_dead(current.clone(), range_state.floor());
        let mut acceptor = before.clone();
        let is_late =
            |ballot: Ballot| self.is_late(range_state, Source::FirstHand, Stamp(ballot.number));
        let preempted = || {
            let promised = Ballot::last_of(range_state.marks.closed.0).max(before.promised());
            Answer::Preempted(Preempted { promised })
        };
        let answer = match admitted.mutation {
            Mutation::Prepare(prepare) if is_late(prepare.ballot) => preempted(),
            Mutation::Accept(accept) if is_late(accept.ballot) => preempted(),
            // A majority that accepted it would have passed it on before it closed the ballot.
            Mutation::Learn(learn) if is_late(learn.ballot) => Answer::Written(Written::default()),
            Mutation::Prepare(prepare) => {
                self.promise(context, prepare, range_state.floor(), &mut acceptor)
            }
            Mutation::Accept(accept) => self.accept(context, accept, &mut acceptor),
            Mutation::Learn(learn) => match refuse_ballot(context, learn.ballot, &acceptor) {
                Some(refusal) => Answer::Refused(refusal),
                None => {
                    let Learn { head, log, .. } = Learn::clone(learn);
                    let register = StoredRegister::of(Register { head, log }, &learn.value);
                    acceptor.learn(learn.ballot, register);
                    Answer::Written(Written::default())
                }
            },
            // Other mutations are not routed here.
            _ => Answer::Unknown,
        };
        let forgets =
            matches!(admitted.mutation, Mutation::Prepare(_)) && fault!(self, PromisesForgotten);
        if !fault!(self, AckBeforeSync) && !forgets {
            draft.touched.extend(admitted.place.map(|place| place.hash));
        }
        invariant!(
            self,
            acceptor.promised() >= before.promised(),
            "a promise never falls"
        );
        invariant!(
            self,
            acceptor == before || !is_late(acceptor.promised()),
            "no ballot at or below the closed mark changes an acceptor"
        );
        invariant!(
            self,
            acceptor == before || !matches!(answer, Answer::Refused(_) | Answer::Preempted(_)),
            "a rejection changes no acceptor"
        );
        if acceptor != before {
            draft.needs_sync |= !fault!(self, AckBeforeSync) && !forgets;
            let value = match admitted.mutation {
                Mutation::Accept(accept) => Some(&accept.value),
                Mutation::Learn(learn) => Some(&learn.value),
                _ => None,
            };
            draft.put_register(key, &current, acceptor, value);
        }
        Ok(answer)
    }

    fn promise(
        &self,
        context: RequestContext<'_>,
        prepare: &Prepare,
        floor: Stamp,
        acceptor: &mut Stored,
    ) -> Answer {
        let over_quota = || super::quota::refuse_prepare(context, prepare, acceptor);
        if let Some(refusal) = refuse_ballot(context, prepare.ballot, acceptor).or_else(over_quota)
        {
            return Answer::Refused(refusal);
        }
        match acceptor.prepare(prepare.ballot) {
            Err(rejection) => rejected(rejection),
            Ok(()) => {
                let accepted = acceptor.accepted();
                let most = u64::from(prepare.value_bytes_max).min(INLINE_VALUE_BYTES_MAX as u64);
                let accepted = accepted.map(|accepted| shown(accepted, Some(most), true));
                let has_floor = floor.0 > 0 && !fault!(self, PurgeForgotten);
                Answer::Promise(Box::new(Promise {
                    promised: acceptor.promised(),
                    accepted: accepted.or_else(|| has_floor.then(|| purged(prepare, floor))),
                }))
            }
        }
    }

    fn accept(
        &self,
        context: RequestContext<'_>,
        accept: &Accept,
        acceptor: &mut Stored,
    ) -> Answer {
        let highest = accept.next.unwrap_or(accept.ballot);
        if let Some(refusal) = refuse_ballot(context, highest, acceptor) {
            return Answer::Refused(refusal);
        }
        let register = Register {
            head: accept.head,
            log: accept.log.clone(),
        };
        let register = match accept.held {
            None => StoredRegister::of(register, &accept.value),
            Some(held) => match held_value(acceptor, held, &register, accept.ballot) {
                Some(value) => StoredRegister { register, value },
                None => return Answer::Lacking(Lacking {}),
            },
        };
        // A round that only confirms an existing value is a repair, so it passes on a full disk.
        let is_new = accept.head.kind == Kind::Value && accept.head.version == accept.ballot;
        if context.disk_full && is_new && !fault!(self, FullDiskIgnored) {
            let why = "this node's disk is full: it accepts only deletes until space is freed";
            return Answer::Refused(Refusal::new(RefusalKind::Full, why));
        }
        if is_new && let Some(refusal) = super::quota::refuse_accept(context, accept, acceptor) {
            return Answer::Refused(refusal);
        }
        if fault!(self, AcceptUnpromised) {
            *acceptor = Acceptor::new(Ballot::default(), acceptor.accepted().cloned());
        }
        let accepted = acceptor.accept(Accepted {
            ballot: accept.ballot,
            value: register,
            next: accept.next,
        });
        match accepted {
            Ok(()) => Answer::Accepted(Default::default()),
            Err(rejection) => rejected(rejection),
        }
    }
}

/// An acceptor that the next scan will purge counts as purged already, so that replicas with the
/// same floor agree.
fn unless_dead(acceptor: Stored, floor: Stamp) -> Stored {
    if register_dead_at(&acceptor) <= floor {
        Stored::default()
    } else {
        acceptor
    }
}

/// The tombstone that stands for a key that is absent below a floor.
fn purged(prepare: &Prepare, floor: Stamp) -> Shown {
    let ballot = Ballot::last_of(floor.0);
    let Register { head, log } = Register::purged(prepare.bucket, &prepare.key, ballot);
    Shown {
        ballot,
        next: None,
        head,
        log: Some(log),
        value: Some(Bytes::new()),
    }
}

/// The stored value that an accept refers to instead of carrying it. It must have been accepted at
/// ballot `held`, or at `ballot` if the accept is a duplicate, and match the client's checksum.
fn held_value(
    acceptor: &Stored,
    held: Ballot,
    register: &Register,
    ballot: Ballot,
) -> Option<StoredValue> {
    let accepted = acceptor.accepted()?;
    let exact = accepted.ballot == held || accepted.ballot == ballot;
    let same = accepted.value.register.head.has_value_of(&register.head);
    (exact && same).then(|| accepted.value.value.clone())
}

/// Whether a round at this ballot could have produced the register: nothing in it is newer.
fn is_made_by(ballot: Ballot, register: &Register) -> bool {
    let last = register.log.iter().last().map(|entry| entry.at);
    register.head.version <= ballot && last.is_none_or(|last| last <= ballot)
}

fn rejected(rejection: Rejection) -> Answer {
    match rejection {
        Rejection::Promised(promised) => Answer::Preempted(Preempted { promised }),
        Rejection::Contradiction(ballot) => {
            let why = format!("a different register was already accepted at ballot {ballot}");
            Answer::Refused(Refusal::new(RefusalKind::Contradiction, why))
        }
    }
}

/// Refuses a ballot far ahead of this node's clock, unless one as high was promised. Safety needs
/// no clock, but a client with a wrong one could exhaust the ballots and make the key unwritable.
fn refuse_ballot(
    context: RequestContext<'_>,
    ballot: Ballot,
    acceptor: &Stored,
) -> Option<Refusal> {
    let ahead_ms = Stamp(ballot.number).millis();
    let limit_ms = context.now_ms.saturating_add(AHEAD_MS_MAX);
    let known_ms = Stamp(acceptor.promised().number).millis();
    (ahead_ms > limit_ms.max(known_ms)).then(|| {
        let why =
            "the ballot is more than a year ahead of this node's clock: correct the client's clock";
        Refusal::new(RefusalKind::SkewedClock, why)
    })
}

/// Checks a register's size and checksums, and those of its value if one is given.
fn admit_register(
    context: RequestContext<'_>,
    bucket: u32,
    key: &[u8],
    register: &Register,
    value: Option<&Bytes>,
) -> Result<(), Refusal> {
    let most = context.view.value_bytes_max;
    let length = register.head.length;
    if u64::from(length) > u64::from(most) {
        let why = format!("the value has {length} bytes; the limit is {most}");
        return Err(Refusal::new(RefusalKind::TooLarge, why));
    }
    let bad = |corruption: Corruption| unsound(&corruption.to_string());
    register.verify(bucket, key).map_err(bad)?;
    match value {
        Some(value) => register.head.verify_value(bucket, key, value).map_err(bad),
        None => Ok(()),
    }
}

fn unsound(why: &str) -> Refusal {
    Refusal::new(RefusalKind::BadChecksum, why)
}

/// Decodes an acceptor's entry. An undecodable entry is corrupt, not a fresh acceptor.
pub(super) fn decode_register(
    entry: Result<Option<Bytes>, StoreError>,
    storage_key: &[u8],
) -> Result<Stored, StoreError> {
    let Some(bytes) = entry? else {
        return Ok(Acceptor::default());
    };
    let corrupt = |why: String| StoreError::Corrupt(why);
    let (_, bucket, key) =
        parse_storage_key(storage_key).ok_or_else(|| corrupt("invalid storage key".into()))?;
    let stored = register::decode(bytes).map_err(corrupt)?;
    if let Some(accepted) = stored.accepted() {
        // Decoding computed the log's checksum, so verifying the header covers the log.
        let sound = accepted.value.register.head.verify(bucket, key);
        sound.map_err(|why| corrupt(why.to_string()))?;
    }
    Ok(stored)
}

/// The key as a page without [reads](annulet_protocol::scan::Page::reads) lists it, or `None` if
/// nothing was accepted. While a higher promise is outstanding, a tombstone may lack a quorum, so
/// the key is not reported as absent.
pub(super) fn page_key(
    key: Bytes,
    storage_key: &[u8],
    entry: Bytes,
) -> Result<Option<PageKey>, StoreError> {
    let stored = decode_register(Ok(Some(entry)), storage_key)?;
    let promised = stored.promised();
    Ok(stored.accepted().map(|accepted| {
        let Accepted {
            ballot,
            next,
            value,
        } = accepted;
        let settled = promised <= *ballot || Some(promised) == *next;
        let tombstone = value.register.head.kind == Kind::Tombstone;
        let absent = (settled && tombstone).then(|| fingerprint(*ballot));
        PageKey { key, absent }
    }))
}

fn fingerprint(ballot: Ballot) -> u64 {
    let Ballot { number, proposer } = ballot;
    xxh3_64(&[&number.to_be_bytes()[..], &proposer.0].concat())
}

/// The accepted state as a reply reports it, without any separately stored value.
fn shown(
    accepted: &Accepted<StoredRegister>,
    value_bytes_max: Option<u64>,
    with_log: bool,
) -> Shown {
    let StoredRegister {
        register: Register { head, log },
        value,
    } = &accepted.value;
    let value = match value {
        StoredValue::Inline(value) => {
            let wanted = value_bytes_max.is_none_or(|most| value.len() as u64 <= most);
            wanted.then(|| value.clone())
        }
        StoredValue::Separate(_) | StoredValue::Gone => None,
    };
    Shown {
        ballot: accepted.ballot,
        next: accepted.next,
        head: *head,
        log: with_log.then(|| log.clone()),
        value,
    }
}

/// Whether a register and its value are readable and intact.
pub(crate) fn can_read_register(store: &impl Store, storage_key: &Bytes) -> bool {
    let entry = store.get(Family::Records, storage_key);
    let read = show(store, None, false, Stamp(0), storage_key, entry);
    let (Ok(promise), Some((_, bucket, key))) = (read, parse_storage_key(storage_key)) else {
        return false;
    };
    promise.accepted.is_none_or(|shown| {
        let value = shown.value.unwrap_or_default();
        shown.head.verify_value(bucket, key, &value).is_ok()
    })
}

/// Answers a read. If the register was replaced between reading its entry and its separately stored
/// value, both reads are repeated.
pub(super) fn show(
    store: &impl Store,
    value_bytes_max: Option<u32>,
    with_log: bool,
    floor: Stamp,
    storage_key: &Bytes,
    mut entry: Result<Option<Bytes>, StoreError>,
) -> Result<Promise, StoreError> {
    let most = value_bytes_max.map(u64::from);
    let mut rereads = Rereads::default();
    loop {
        let stored = unless_dead(decode_register(entry, storage_key)?, floor);
        let promised = stored.promised();
        let accepted = stored.accepted();
        let mut promise = Promise {
            promised,
            accepted: accepted.map(|accepted| shown(accepted, most, with_log)),
        };
        let separate = accepted.is_some_and(|accepted| accepted.value.is_separate());
        let Some(shown) = promise.accepted.as_mut().filter(|shown| {
            separate && most.is_none_or(|most| u64::from(shown.head.length) <= most)
        }) else {
            return Ok(promise);
        };
        let value = store.read_value(storage_key, shown.head.length.into())?;
        let why = match value.map(|v| register::decode_value(v, &shown.head)) {
            Some(Ok(value)) => {
                shown.value = Some(value);
                return Ok(promise);
            }
            Some(Err(why)) => why,
            None => "the value of a stored register is missing".into(),
        };
        entry = rereads.next(store, storage_key, why);
    }
}
