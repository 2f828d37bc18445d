//! Tests that compare batched operations with the same operations run individually.

use super::collected::Collected;
use super::*;
use crate::SendFailure;
use crate::lww::write::WriteOperation;
use crate::read::{ReadDone, ReadOperation};
use crate::testing::*;
use annulet_protocol::level::Level;
use annulet_protocol::message::{Absent, Answer, RefusalKind};
use annulet_protocol::record::Origin;
use annulet_protocol::timestamp::Stamp;
use annulet_ring::quorum::Side;
use proptest::prelude::*;
use std::fmt::Debug;

/// An input to the operations under test.
#[derive(Clone, Debug)]
enum Event {
    /// The sent message with this index gets a response or fails.
    Answer(usize, Response),
    Pass(u64),
    View(u64),
    /// The caller cancels the part with this index.
    Cancel(usize),
    /// The client is about to close.
    Closing,
}

fn answers() -> impl Strategy<Value = Response> {
    let found = (0..3u64).prop_map(|stamp_ms| Ok(Answer::Found(record(stamp_ms, None))));
    let head = (0..3u64).prop_map(|stamp_ms| Ok(Answer::FoundHead(record(stamp_ms, None).head)));
    let absent = Just(Ok(Answer::Absent(Absent { floor: Stamp(0) })));
    let refused = prop::sample::select(vec![
        RefusalKind::StaleEpoch,
        RefusalKind::Overloaded,
        RefusalKind::NotReplica,
        RefusalKind::TooLate,
    ]);
    let refused = refused.prop_map(|kind| Ok(refusal(kind)));
    let silent = prop::sample::select(vec![unanswered(), not_sent()]);
    let silent = silent.prop_map(Err::<Answer, SendFailure>);
    prop_oneof![
        4 => found,
        1 => head,
        1 => absent,
        3 => Just(Ok(WRITTEN)),
        1 => refused,
        1 => silent,
    ]
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let answer = (any::<prop::sample::Index>(), answers())
        .prop_map(|(place, response)| Event::Answer(place.index(1_000), response));
    let pass = prop::sample::select(vec![1, 30, 150, 400]).prop_map(Event::Pass);
    let view = (1..=2u64).prop_map(Event::View);
    let cancel = (0..12usize).prop_map(Event::Cancel);
    let event =
        prop_oneof![8 => answer, 1 => pass, 1 => view, 1 => cancel, 1 => Just(Event::Closing)];
    prop::collection::vec(event, 0..40)
}

/// A batch, and the same operations run individually.
struct Both<C: Coordinator> {
    now: Now,
    core: Core,
    many: Collected<Batch<C>, C::Done>,
    received: Option<Vec<Result<C::Done>>>,
    other: Core,
    alone: Vec<C>,
    wanted: Vec<u64>,
    results: Vec<Option<Result<C::Done>>>,
    /// The messages sent so far, which are the same for both.
    sent: Vec<(NodeId, Attempt)>,
}

impl<C: Coordinator> Both<C>
where
    C::Done: Clone + PartialEq + Debug + Send + 'static,
{
    fn start(machines: impl Fn(&mut Core) -> Vec<C>) -> Self {
        let (mut core, mut other) = (core(), core());
        let parts = machines(&mut core).into_iter().map(Box::new).map(Ok);
        let many = Collected::new(|callback| Batch::new(parts, callback));
        let alone = machines(&mut other);
        let mut both = Self {
            now: NOW,
            core,
            many,
            received: None,
            other,
            wanted: vec![0; alone.len()],
            results: alone.iter().map(|_| None).collect(),
            alone,
            sent: Vec::new(),
        };
        let together = both.many.start(&mut both.core, both.now);
        let each = both.each(|_, _| true, |part, core, now| part.start(core, now));
        both.agree(together, each);
        both
    }

    /// Calls one individual operation, and returns its effects numbered as in the batch.
    fn one(
        &mut self,
        number: usize,
        call: impl FnOnce(&mut C, &mut Core, Now) -> Effects<C::Done>,
    ) -> Vec<Effect<()>> {
        let mut all = Vec::new();
        for effect in call(&mut self.alone[number], &mut self.other, self.now) {
            all.push(match effect {
                Effect::Send(mut send) => {
                    send.attempt.part = number as u16;
                    Effect::Send(send)
                }
                Effect::Cancel(node, attempt) => Effect::Cancel(node, of_part(attempt, number)),
                Effect::NeedView(epoch) => {
                    self.wanted[number] = self.wanted[number].max(epoch);
                    Effect::NeedView(epoch)
                }
                Effect::Complete(result) => {
                    assert!(self.results[number].replace(result).is_none(), "twice");
                    continue;
                }
            });
        }
        all
    }

    /// Calls each individual operation that `concerns` selects.
    fn each(
        &mut self,
        concerns: impl Fn(&Self, usize) -> bool,
        call: impl Fn(&mut C, &mut Core, Now) -> Effects<C::Done>,
    ) -> Vec<Effect<()>> {
        let mut all = Vec::new();
        for number in 0..self.alone.len() {
            if concerns(self, number) {
                all.extend(self.one(number, &call));
            }
        }
        all
    }

    /// Asserts that the batch and the individual operations have the same effects and state.
    fn agree(&mut self, together: Effects<Vec<Result<C::Done>>>, each: Vec<Effect<()>>) {
        let mut all = Vec::new();
        for effect in together {
            all.push(match effect {
                Effect::Send(send) => {
                    self.sent.push((send.node, send.attempt));
                    Effect::Send(send)
                }
                Effect::Cancel(node, attempt) => Effect::Cancel(node, attempt),
                Effect::NeedView(epoch) => Effect::NeedView(epoch),
                Effect::Complete(results) => {
                    let results = results.expect("a batch as a whole never fails");
                    assert!(self.received.replace(results).is_none(), "twice");
                    continue;
                }
            });
        }
        assert_eq!(all, each);
        let many = &self.many;
        let alone = &self.alone;
        assert_eq!(many.is_finished(), alone.iter().all(C::is_finished));
        let rests = |part: &C| part.is_finished() || part.is_idle();
        assert_eq!(many.is_idle(), alone.iter().all(rests));
        let open = alone.iter().filter(|part| !part.is_finished());
        let wake_ms = open.filter_map(C::next_wake_ms).min();
        let in_time = many.next_wake_ms().is_some_and(|ms| wake_ms >= Some(ms));
        assert!(in_time || wake_ms.is_none() || many.is_finished());
        for (node, attempt) in &self.sent {
            let (number, own) = own(*attempt);
            let awaited = alone[number].awaits(*node, own);
            assert_eq!(many.awaits(*node, *attempt), awaited);
        }
    }

    fn happens(&mut self, event: Event) {
        match event {
            Event::Answer(place, response) => {
                let (node, attempt) = self.sent[place % self.sent.len()];
                let epoch = response.is_ok().then_some(2);
                let of = (node, attempt);
                let core = &mut self.core;
                let now = self.now;
                let answer = response.clone();
                let together = self.many.handle_response(core, now, of, epoch, answer);
                let (number, own) = own(attempt);
                let each = self.one(number, |part, core, now| {
                    part.handle_response(core, now, (node, own), epoch, response)
                });
                self.agree(together, each);
            }
            Event::Pass(ms) => {
                self.now.mono_ms += ms;
                self.now.wall_ms += ms;
                let now_ms = self.now.mono_ms;
                let due = move |wake_ms: Option<u64>| wake_ms.is_some_and(|ms| ms <= now_ms);
                let together = if due(self.many.next_wake_ms()) {
                    self.many.handle_timer(&mut self.core, self.now)
                } else {
                    Effects::new()
                };
                let each = self.each(
                    |both, number| due(both.alone[number].next_wake_ms()),
                    |part, core, now| part.handle_timer(core, now),
                );
                self.agree(together, each);
            }
            Event::Cancel(number) => {
                let together = self.many.cancel_part(&mut self.core, number);
                let mut each = Vec::new();
                if self.results.get(number).is_some_and(Option::is_none) {
                    each = self.one(number, |part, core, _| {
                        let questions = part.cancel(core).into_iter();
                        let cancelled = questions.map(|(node, sent)| Effect::Cancel(node, sent));
                        cancelled
                            .chain([Effect::Complete(Err(Error::given_up()))])
                            .collect()
                    });
                }
                self.agree(together, each);
            }
            Event::Closing => {
                let together = self.many.on_closing(&mut self.core, self.now);
                let is_behind = |both: &Self, number: usize| {
                    both.results[number].is_some() && !both.alone[number].is_finished()
                };
                let each = self.each(is_behind, |part, core, now| part.on_closing(core, now));
                self.agree(together, each);
            }
            Event::View(epoch) => {
                let view = view(epoch);
                let together = self.many.handle_view(&mut self.core, self.now, &view);
                let mut each = Vec::new();
                for number in 0..self.alone.len() {
                    let wanted = self.wanted[number];
                    if wanted > 0 {
                        self.wanted[number] *= u64::from(wanted > view.ordinal());
                        let show =
                            |part: &mut C, core: &mut Core, now| part.handle_view(core, now, &view);
                        each.extend(self.one(number, show));
                    }
                }
                self.agree(together, each);
            }
        }
    }
}

/// Checks that a batch behaves like its individual operations under `events`.
fn check<C>(machines: impl Fn(&mut Core) -> Vec<C>, events: Vec<Event>)
where
    C: Coordinator,
    C::Done: Clone + PartialEq + Debug + Send + 'static,
{
    let mut both = Both::start(machines);
    for event in events {
        both.happens(event);
    }
    let results: Option<Vec<_>> = both.results.into_iter().collect();
    assert_eq!(both.received, results);
}

const LEVELS: [Level; 4] = [Level::One, Level::Quorum, Level::All, Level::Available];

proptest! {
    #[test]
    fn batched_reads_behave_like_individual_reads(
        levels in prop::collection::vec(prop::sample::select(LEVELS.to_vec()), 1..5),
        events in events(),
    ) {
        let reads = |core: &mut Core| {
            let read = |level: &Level| {
                let ctx = begin(core, Side::Read, *level);
                ReadOperation::new(ctx, false).expect("a valid read")
            };
            levels.iter().map(read).collect()
        };
        check(reads, events);
    }

    #[test]
    fn batched_writes_behave_like_individual_writes(
        levels in prop::collection::vec(prop::sample::select(LEVELS.to_vec()), 1..5),
        events in events(),
    ) {
        let writes = |core: &mut Core| {
            let write = |level: &Level| {
                let ctx = begin(core, Side::Write, *level);
                let stamp = core.next_stamp_after(&ctx, None, NOW);
                let origin = Origin { stamp, op: ctx.op };
                let value = Some(bytes::Bytes::from_static(b"v"));
                WriteOperation::new(ctx, origin, value, None).expect("a valid write")
            };
            levels.iter().map(write).collect()
        };
        check(writes, events);
    }
}

#[test]
fn each_result_is_delivered_as_soon_as_it_is_ready() {
    let mut core = core();
    let reads = [Level::One; 2].map(|level| {
        let ctx = begin(&mut core, Side::Read, level);
        Box::new(ReadOperation::new(ctx, false).expect("a valid read"))
    });
    let (sender, results) = std::sync::mpsc::channel();
    let callback = move |number: usize, result: Result<ReadDone>| {
        let results = (number, result.map(|done| done.live));
        sender.send(results).expect("an open channel");
    };
    let mut many = Batch::new(reads.into_iter().map(Ok), Box::new(callback));
    let asked = many.start(&mut core, NOW).into_iter();
    let asked = asked.map(|effect| match effect {
        Effect::Send(send) => (send.node, send.attempt),
        other => panic!("{other:?}"),
    });
    let asked: Vec<(NodeId, Attempt)> = asked.collect();
    let found = Ok(Answer::Found(record(0, None)));
    let effects = many.handle_response(&mut core, NOW, asked[1], Some(1), found);
    assert_eq!((results.try_recv(), effects.len()), (Ok((1, Ok(true))), 0));
    let absent = Ok(Answer::Absent(Absent::default()));
    let effects = many.handle_response(&mut core, NOW, asked[0], Some(1), absent);
    assert_eq!(results.try_recv(), Ok((0, Ok(false))));
    assert!(matches!(&effects[..], [Effect::Complete(Ok(()))]));
}

#[test]
fn cancelling_a_batch_drops_its_callback_immediately() {
    let mut core = core();
    let ctx = begin(&mut core, Side::Read, Level::One);
    let read = Box::new(ReadOperation::new(ctx, false).expect("a valid read"));
    let (sender, results) = std::sync::mpsc::channel();
    let callback = move |number: usize, _: Result<ReadDone>| {
        sender.send(number).expect("an open channel");
    };
    let mut many = Batch::new([Ok(read)].into_iter(), Box::new(callback));
    assert_eq!(many.start(&mut core, NOW).len(), 1);
    assert_eq!(
        many.cancel(&mut core).len(),
        1,
        "the pending request should be cancelled"
    );
    let nothing = std::sync::mpsc::TryRecvError::Disconnected;
    assert_eq!(results.try_recv(), Err(nothing));
}

#[test]
fn large_response_delays_failover_only_for_its_own_part() {
    let mut core = core();
    let reads = [Level::One; 2].map(|level| {
        let ctx = begin(&mut core, Side::Read, level);
        Box::new(ReadOperation::new(ctx, false).expect("a valid read"))
    });
    let mut rig = Rig::new(
        core,
        Batch::new(reads.into_iter().map(Ok), Box::new(|_, _| {})),
    );
    let from = (rig.sent[1].node, rig.sent[1].attempt);
    rig.machine.handle_arrival(rig.now, from, 1_000_000);
    rig.pass(150);
    let again: Vec<_> = rig.sent[2..].iter().map(|s| s.attempt.part).collect();
    assert_eq!(again, [0]);
}

#[test]
fn response_for_an_unknown_part_is_ignored() {
    let mut core = core();
    let ctx = begin(&mut core, Side::Read, Level::One);
    let read = ReadOperation::new(ctx, false).expect("a valid read");
    let mut many = Batch::new([Ok(Box::new(read))].into_iter(), Box::new(|_, _| {}));
    many.start(&mut core, NOW);
    let stray = Attempt {
        part: 7,
        ..Attempt::default()
    };
    assert!(!many.awaits(annulet_protocol::ids::NodeId(1), stray));
    let from = (annulet_protocol::ids::NodeId(1), stray);
    let effects = many.handle_response(&mut core, NOW, from, None, Err(not_sent()));
    assert!(effects.is_empty());
    many.cancel(&mut core);
    assert!(many.is_finished());
}
