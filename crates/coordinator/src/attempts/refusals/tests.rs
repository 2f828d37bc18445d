//! Every kind of operation against replicas 1, 2 and 3, of which one is down.

use crate::attempts::READ_OVERDUE_MS;
use crate::client::Core;
use crate::lww::write::WriteOperation;
use crate::read::ReadOperation;
use crate::scan::{PageLimits, ScanOperation, Selection};
use crate::siblings::put::SiblingsPut;
use crate::strong::{StrongOperation, Task};
use crate::testing::*;
use crate::{Coordinator, Error, ErrorKind, Outcome, Reason, Response, SendFailure};
use annulet_protocol::bucket::Mode;
use annulet_protocol::ids::NodeId;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Answer, Refusal, RefusalKind, Written};
use annulet_protocol::record::Origin;
use annulet_protocol::register::{Change, Condition};
use annulet_protocol::siblings::Write;
use annulet_protocol::view::View;
use annulet_ring::quorum::Side;
use bytes::Bytes;
use std::sync::Arc;

/// The state of the replica that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// Its connections are refused.
    Killed,
    /// It never answers, which the client does not know yet.
    Silent,
    /// It never answers, and has failed an earlier request.
    KnownSilent,
}

#[derive(Clone, Debug)]
struct Case {
    down: u64,
    outage: Outage,
    level: Level,
    /// The response of the other two.
    response: Response,
    kind: ErrorKind,
}

impl Case {
    /// Each outage of each replica, at each of these levels.
    fn all(levels: &[Level], response: &Response, kind: ErrorKind) -> Vec<Self> {
        let mut all = Vec::new();
        for outage in [Outage::Killed, Outage::Silent, Outage::KnownSilent] {
            for down in 1..=3 {
                all.extend(levels.iter().map(|&level| Self {
                    down,
                    outage,
                    level,
                    response: response.clone(),
                    kind,
                }));
            }
        }
        all
    }

    fn of_writes(levels: &[Level]) -> Vec<Self> {
        let refusals = [
            (RefusalKind::Quota, ErrorKind::Overloaded),
            (RefusalKind::Full, ErrorKind::Overloaded),
            (RefusalKind::TooLarge, ErrorKind::InvalidInput),
        ];
        let of = |(refused, kind)| Self::all(levels, &Ok(refusal(refused)), kind);
        let all = refusals.into_iter().flat_map(of);
        all.chain(Self::of_reads(levels)).collect()
    }

    fn of_reads(levels: &[Level]) -> Vec<Self> {
        let revoked = Error::new(ErrorKind::Unauthorized, "the certificate is revoked");
        let responses = [
            Ok(refusal(RefusalKind::Forbidden)),
            Err(SendFailure::Rejected(revoked, None)),
        ];
        let of = |response| Self::all(levels, response, ErrorKind::Unauthorized);
        responses.iter().flat_map(of).collect()
    }

    fn core(&self, mode: Mode) -> Core {
        let mut view = View::clone(&view(1));
        view.buckets[0].mode = mode;
        let mut core = core_of(Arc::new(view));
        if self.outage == Outage::KnownSilent {
            core.record_failure(NodeId(self.down));
        }
        core
    }

    /// Runs the operation in virtual time. It must fail with the refusal, and retry at most once.
    fn check<C: Coordinator>(&self, core: Core, machine: C) -> Error {
        let mut rig = Rig::new(core, machine);
        let mut answered = 0;
        while rig.done.is_none() {
            let Some(send) = rig.sent.get(answered) else {
                rig.pass(1);
                continue;
            };
            answered += 1;
            let node = send.node.0;
            if node != self.down {
                rig.respond_to(node, send.attempt, 1, self.response.clone());
            } else if self.outage == Outage::Killed {
                rig.respond_to(node, send.attempt, 1, Err(not_sent()));
            }
        }
        let limit_ms = match self.outage {
            Outage::Killed => 5,
            Outage::KnownSilent => READ_OVERDUE_MS,
            Outage::Silent => TIMEOUT_MS * 2 / 3,
        };
        let took_ms = rig.now.mono_ms - NOW.mono_ms;
        assert!(took_ms <= limit_ms, "{took_ms} ms for {self:?}");
        let error = rig.done.and_then(Result::err).expect("a failure");
        assert_eq!(error.kind(), self.kind, "{self:?}: {error}");
        let reasons = [
            (RefusalKind::Quota, Reason::Quota),
            (RefusalKind::Full, Reason::NodeFull),
            (RefusalKind::Forbidden, Reason::OutOfScope),
        ];
        let is_sent = |(kind, _): &(RefusalKind, Reason)| self.response == Ok(refusal(*kind));
        let reason = reasons.into_iter().find(is_sent).map(|(_, reason)| reason);
        assert_eq!(error.reason(), reason, "{self:?}: {error}");
        error
    }

    /// A write that no replica can have received is also known not to be applied.
    fn check_write<C: Coordinator>(&self, core: Core, machine: C) -> Option<Outcome> {
        let outcome = self.check(core, machine).outcome();
        if self.outage == Outage::Killed {
            assert_eq!(outcome, Some(Outcome::NotApplied), "{self:?}");
        }
        outcome
    }
}

const LEVELS: &[Level] = &[Level::One, Level::Quorum, Level::All];

fn put(core: &mut Core, level: Level) -> WriteOperation {
    let ctx = begin(core, Side::Write, level);
    let origin = Origin {
        stamp: core.next_stamp(ctx.key_id, NOW),
        op: ctx.op,
    };
    WriteOperation::new(ctx, origin, Some("v".into()), None).expect("a valid write")
}

#[test]
fn refused_lww_put_does_not_wait_for_a_replica_that_is_down() {
    for case in Case::of_writes(LEVELS) {
        let mut core = case.core(Mode::Lww);
        let machine = put(&mut core, case.level);
        let outcome = case.check_write(core, machine);
        if case.outage != Outage::Killed {
            assert_eq!(outcome, Some(Outcome::Unknown), "{case:?}");
        }
    }
}

#[test]
fn refused_siblings_put_does_not_wait_for_a_replica_that_is_down() {
    for case in Case::of_writes(LEVELS) {
        let mut core = case.core(Mode::Siblings);
        let ctx = begin(&mut core, Side::Write, case.level);
        let write = Write::seal(BUCKET, KEY, ctx.op, "v".into(), None);
        let machine = SiblingsPut::put(ctx, write, Bytes::new()).expect("a valid put");
        case.check_write(core, machine);
    }
}

#[test]
fn refused_strong_put_does_not_wait_for_a_replica_that_is_down() {
    for case in Case::of_writes(&[Level::Quorum]) {
        let mut core = case.core(Mode::Strong);
        let ctx = begin(&mut core, Side::Write, case.level);
        let task = Task::Write(Change::Set {
            value: "v".into(),
            expires_at_ms: None,
            condition: Condition::Always,
        });
        case.check_write(core, StrongOperation::new(ctx, task).expect("a valid task"));
    }
}

#[test]
fn refused_reads_and_scans_do_not_wait_for_a_replica_that_is_down() {
    for case in Case::of_reads(LEVELS) {
        let mut core = case.core(Mode::Lww);
        let ctx = begin(&mut core, Side::Read, case.level);
        case.check(core, ReadOperation::new(ctx, false).expect("a valid read"));
        let mut core = case.core(Mode::Lww);
        let ctx = core.begin_scan(NOW, "b", Some(case.level), TIMEOUT_MS);
        let limits = PageLimits {
            entries: 10,
            bytes: 1_000,
            value_bytes: 100,
        };
        let scan = ScanOperation::new(
            ctx.expect("a valid call"),
            Bytes::new(),
            &Selection::default(),
            limits,
        );
        case.check(core, scan.expect("a valid scan"));
    }
}

#[test]
fn a_single_refusal_does_not_stop_the_retries_that_can_reach_a_quorum() {
    for second in [Ok(WRITTEN), Err(not_sent())] {
        let mut core = core();
        let machine = put(&mut core, Level::Quorum);
        let mut rig = Rig::new(core, machine);
        rig.answer(1, refusal(RefusalKind::Quota));
        for _ in 0..4 {
            rig.respond(2, 1, second.clone());
            rig.respond(3, 1, Err(not_sent()));
            rig.pass(50);
        }
        rig.answer(2, WRITTEN);
        rig.answer(3, WRITTEN);
        assert!(matches!(rig.done, Some(Ok(_))), "{:?}", rig.done);
    }
}

#[test]
fn a_full_disk_is_named_even_if_another_replica_is_down() {
    for is_killed in [true, false] {
        let mut core = core_of(view(1));
        let machine = put(&mut core, Level::Quorum);
        let mut rig = Rig::new(core, machine);
        let mut answered = 0;
        while rig.done.is_none() {
            let Some(send) = rig.sent.get(answered) else {
                rig.pass(1);
                continue;
            };
            answered += 1;
            let response = match send.node.0 {
                1 => Ok(refusal(RefusalKind::Full)),
                2 => Ok(Answer::Written(Written::new(None))),
                _ if is_killed => Err(not_sent()),
                _ => continue,
            };
            rig.respond_to(send.node.0, send.attempt, 1, response);
        }
        let error = rig.done.and_then(Result::err).expect("a failure");
        assert_eq!(error.reason(), Some(Reason::NodeFull), "{error}");
    }
}

#[test]
fn the_reason_of_the_only_reachable_replica_is_reported_whichever_fails_last() {
    for reachable in 1..=3 {
        for is_silent in [false, true] {
            let mut core = core();
            let ctx = begin(&mut core, Side::Read, Level::One);
            let mut rig = Rig::new(core, ReadOperation::new(ctx, false).expect("a valid read"));
            let mut answered = 0;
            while rig.done.is_none() {
                let Some(send) = rig.sent.get(answered) else {
                    rig.pass(1);
                    continue;
                };
                answered += 1;
                let (node, attempt) = (send.node.0, send.attempt);
                if node == reachable {
                    let refusal = Refusal::new(RefusalKind::Behind, "the reason");
                    rig.respond_to(node, attempt, 1, Ok(Answer::Refused(refusal)));
                } else if !is_silent {
                    rig.respond_to(node, attempt, 1, Err(not_sent()));
                }
            }
            let error = rig.done.and_then(Result::err).expect("a failure");
            assert!(error.message().contains("the reason"), "{error}");
        }
    }
}
