//! Tests of batch writes, and of their equivalence to unbatched writes.

use super::*;
use crate::batch::collected::Collected;
use crate::client::Call;
use crate::error::Outcome;
use crate::testing::*;
use annulet_protocol::batch::{WrittenMany, unfold};
use annulet_protocol::level::Level;
use annulet_protocol::message::{RefusalKind, Written};
use annulet_protocol::placement::Joint;
use annulet_protocol::record::Origin;
use annulet_ring::quorum::Side;
use proptest::prelude::*;

/// Writes of values of these lengths, where 0 is a delete. Each key ends in its index.
fn writes(core: &mut Core, level: Level, lengths: &[usize]) -> Vec<Result<Box<WriteOperation>>> {
    let write = |(place, length): (usize, &usize)| {
        let call = Call {
            bucket: "b",
            key: format!("key {place}").into(),
            level: Some(level),
            timeout_ms: TIMEOUT_MS,
        };
        let ctx = core.begin(NOW, Side::Write, call)?;
        let origin = Origin {
            stamp: core.next_stamp(ctx.key_id, NOW),
            op: ctx.op,
        };
        let value = (*length > 0).then(|| vec![1; *length].into());
        WriteOperation::new(ctx, origin, value, None).map(Box::new)
    };
    lengths.iter().enumerate().map(write).collect()
}

fn taking_long_values(view: &View) -> Core {
    core_of(Arc::new(View {
        value_bytes_max: 1 << 20,
        ..view.clone()
    }))
}

fn scatter(
    mut core: Core,
    level: Level,
    lengths: &[usize],
) -> Rig<Collected<BatchWrite, WriteDone>> {
    let writes = writes(&mut core, level, lengths);
    Rig::new(
        core,
        Collected::new(|callback| BatchWrite::new(writes.into_iter(), callback)),
    )
}

/// The number of writes in each message to this node.
fn counts(rig: &Rig<Collected<BatchWrite, WriteDone>>, node: u64) -> Vec<usize> {
    let sent = rig.sent.iter().filter(|send| send.node == NodeId(node));
    sent.map(|send| send.operation.count()).collect()
}

/// The behavior of a mock node.
#[derive(Clone, Debug)]
enum MockNode {
    /// The code of the answer for each key, indexed by its last digit. Further keys get code 0.
    Says(Vec<u8>),
    Fails(crate::SendFailure),
    Silent,
}

const HEALTHY: MockNode = MockNode::Says(Vec::new());

impl MockNode {
    fn respond(&self, send: &Outgoing) -> Option<Response> {
        let says = match self {
            Self::Silent => return None,
            Self::Fails(failure) => return Some(Err(failure.clone())),
            Self::Says(says) => says,
        };
        let answer = |operation: &Operation| {
            let Operation::Write(Write { key, .. }) = operation else {
                return WRITTEN;
            };
            let superseded = Some(record(9, None).head.version);
            match says.get(usize::from(key[key.len() - 1] - b'0')) {
                None | Some(0) => WRITTEN,
                Some(1) => Answer::Written(Written::new(superseded)),
                Some(2) => refusal(RefusalKind::Full),
                Some(_) => refusal(RefusalKind::SkewedClock),
            }
        };
        let mut operations = vec![send.operation.clone()];
        let folds = unfold(&mut operations);
        let answers = operations.iter().map(answer).collect();
        folds.fold(answers).pop().map(Ok)
    }
}

/// Delivers responses in node id order and advances time until the operation finishes.
/// Returns the operations that the nodes received.
fn serve<C: Coordinator>(rig: &mut Rig<C>, servers: &[MockNode]) -> Vec<String> {
    let mut waiting = Vec::<Outgoing>::new();
    let mut seen = 0;
    let mut incoming = Vec::new();
    while !rig.machine.is_finished() {
        waiting.extend_from_slice(&rig.sent[seen..]);
        seen = rig.sent.len();
        waiting.sort_by_key(|send| send.node);
        if waiting.is_empty() {
            assert!(
                rig.now.mono_ms < NOW.mono_ms + TIMEOUT_MS,
                "the write did not finish"
            );
            rig.pass(1);
            continue;
        }
        let send = waiting.remove(0);
        let response = servers[send.node.0 as usize - 1].respond(&send);
        let mut operations = vec![send.operation.clone()];
        unfold(&mut operations);
        let results = |operation| format!("{} {operation:?}", send.node);
        incoming.extend(operations.into_iter().map(results));
        if let Some(response) = response {
            rig.respond_to(send.node.0, send.attempt, 1, response);
        }
    }
    incoming.sort_unstable();
    incoming
}

fn servers() -> impl Strategy<Value = Vec<MockNode>> {
    let says = || prop::collection::vec(0..4u8, 0..6);
    let server = prop_oneof![
        4 => says().prop_map(MockNode::Says),
        1 => Just(MockNode::Fails(unanswered())),
        1 => Just(MockNode::Fails(not_sent())),
        1 => Just(MockNode::Silent),
    ];
    prop::collection::vec(server, 6)
}

proptest! {
    #[test]
    fn batched_and_unbatched_writes_have_the_same_operations_and_results(
        level in prop::sample::select(vec![Level::One, Level::Quorum, Level::All]),
        lengths in prop::collection::vec(prop::sample::select(vec![0, 1, 9, 2_000]), 1..6),
        is_joint: bool,
        servers in servers(),
    ) {
        let view = if is_joint { wide_joint_view() } else { wide_view() };
        let mut core = core_of(Arc::clone(&view));
        let unbatched = writes(&mut core, level, &lengths);
        let unbatched = Collected::new(|callback| Batch::new(unbatched.into_iter(), callback));
        let mut unbatched = Rig::new(core, unbatched);
        let mut together = scatter(core_of(view), level, &lengths);
        prop_assert_eq!(serve(&mut together, &servers), serve(&mut unbatched, &servers));
        prop_assert_eq!(together.done, unbatched.done);
    }
}

#[test]
fn small_writes_share_one_message_per_replica() {
    let lengths = [1, 0, VALUE_BYTES_MAX + 1, VALUE_BYTES_MAX];
    let mut rig = scatter(taking_long_values(&view(1)), Level::All, &lengths);
    serve(&mut rig, &[HEALTHY; 3]);
    assert!((1..=3).all(|node| counts(&rig, node) == [3, 1]));
    let done = rig
        .done
        .expect("the batch did not finish")
        .expect("the batch failed");
    assert!(done.iter().all(Result::is_ok));
    let one = scatter(core(), Level::All, &[1]);
    assert_eq!(one.sent_since(0), [1, 2, 3].map(|node| (node, "write")));
}

#[test]
fn batch_message_is_limited_in_writes_and_bytes() {
    let rig = scatter(core(), Level::Quorum, &[1; 2 * WRITES_MAX + 2]);
    assert_eq!(counts(&rig, 1), [WRITES_MAX, WRITES_MAX, 2]);
    let core = taking_long_values(&view(1));
    let rig = scatter(core, Level::Quorum, &[VALUE_BYTES_MAX; 20]);
    assert_eq!(counts(&rig, 1), [15, 5]);
}

#[test]
fn writes_that_need_an_epoch_the_node_lacks_are_sent_separately() {
    let mut view = View::clone(&view(1));
    view.epoch = 2;
    view.table.partitions = 2;
    let lists = [0, 1, 2, 0, 1, 2];
    view.table.regions[0] = annulet_protocol::placement::RegionTable::new("", 3, 4, lists);
    let next = Joint {
        partition: 0,
        region: String::new(),
        next: vec![0, 1, 3],
    };
    view.table.open(next, 2);
    let mut core = core_of(Arc::new(view));
    core.peers.record_epoch(NodeId(1), 1);
    core.peers.record_epoch(NodeId(2), 2);
    let rig = scatter(core, Level::Quorum, &[1; 20]);
    let epochs = |node| {
        let sent = rig.sent.iter().filter(|send| send.node == NodeId(node));
        let mut epochs: Vec<_> = sent.map(|send| send.epoch).collect();
        epochs.sort_unstable();
        epochs
    };
    assert_eq!((epochs(1), epochs(2)), (vec![1, 2], vec![2]));
}

#[test]
fn batch_message_is_awaited_until_its_last_write_is_cancelled() {
    let mut rig = scatter(core(), Level::Quorum, &[1; 2]);
    let node = rig.sent[0].node;
    let attempt = rig.sent[0].attempt;
    assert!(!rig.machine.awaits(NodeId(4), attempt));
    for (place, is_awaited) in [(0, true), (1, false)] {
        rig.machine.cancel_part(&mut rig.core, place);
        assert_eq!(rig.machine.awaits(node, attempt), is_awaited);
    }
}

#[test]
fn mismatched_response_leaves_every_outcome_unknown() {
    let too_few = Answer::WrittenMany(WrittenMany::new(&[WRITTEN]));
    for answer in [too_few, WRITTEN] {
        let mut rig = scatter(core(), Level::One, &[1; 2]);
        (1..=3).for_each(|node| rig.answer(node, answer.clone()));
        for done in rig
            .done
            .expect("the batch did not finish")
            .expect("a result per write")
        {
            let outcome = done
                .expect_err("no replica acknowledged the write")
                .outcome();
            assert_eq!(outcome, Some(Outcome::Unknown));
        }
    }
}
