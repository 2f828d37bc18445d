use super::*;
use bytes::Bytes;
use proptest::prelude::*;

const LOGINS: Flow = Flow::Bucket(1);
const CRAWLER: Flow = Flow::Bucket(2);
const PUT: Size = Size::new(1, 1_000);

fn with_clients(buckets: &[u32]) -> Turns {
    let mut turns = Turns::new(BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN);
    for bucket in buckets {
        turns.record_client(*bucket, 0);
    }
    turns
}

fn round<J>(queue: &mut FairQueue<J>, turns: &Turns) -> Vec<J> {
    let mut batch = Vec::new();
    let take = |job| {
        batch.push(job);
        true
    };
    queue.round(|flow| turns.turn(flow, 0), take);
    batch
}

/// The puts of each flow in 100 batches, of `batch_us` each, if it always has more.
fn shares<const N: usize>(flows: [Flow; N], mut turns: Turns, batch_us: u64) -> [usize; N] {
    let mut queue = FairQueue::default();
    for flow in flows.repeat(2_000) {
        queue.push(flow, PUT, flow);
    }
    let mut served = Vec::new();
    for _ in 0..100 {
        let mut written = Size::default();
        for flow in round(&mut queue, &turns) {
            queue.push(flow, PUT, flow);
            served.push(flow);
            if matches!(flow, Flow::Bucket(_)) {
                written += PUT;
            }
        }
        turns.record_batch(written, batch_us, 100);
    }
    flows.map(|flow| served.iter().filter(|other| **other == flow).count())
}

#[test]
fn a_flow_that_is_alone_gets_whole_batches() {
    assert_eq!(shares([CRAWLER], with_clients(&[2]), 0), [102_400]);
    assert_eq!(shares([Flow::Bulk], with_clients(&[]), 0), [102_400]);
    assert_eq!(with_clients(&[1, 2]).turn(CRAWLER, 1_000), Size::BATCH);
}

#[test]
fn a_light_flow_waits_for_one_small_turn_of_each_other() {
    let mut queue = FairQueue::default();
    for flow in [CRAWLER, Flow::Bulk, Flow::Maintenance].repeat(5_000) {
        queue.push(flow, PUT, flow);
    }
    queue.push(LOGINS, PUT, LOGINS);
    let batch = round(&mut queue, &with_clients(&[1, 2, 2, 2]));
    assert_eq!((batch.len(), batch.last()), (3 * 32 + 1, Some(&LOGINS)));
}

#[test]
fn maintenance_gets_a_fifth_beside_busy_clients_and_a_rebuild_more() {
    let [clients, maintenance] = shares([LOGINS, Flow::Maintenance], with_clients(&[1]), 0);
    assert_eq!((clients as f64 / maintenance as f64).round(), 4.0);
    let [clients, rebuild] = shares([LOGINS, Flow::Rebuild], with_clients(&[1]), 0);
    assert!(rebuild > clients / 2, "{rebuild} beside {clients}");
    for buckets in [&[][..], &[1]] {
        let mut turns = with_clients(buckets);
        turns.record_rebuild(0);
        let [rebuild, other] = shares([Flow::Rebuild, Flow::Maintenance], turns, 0);
        assert!(other > 0 && rebuild >= 4 * other, "{rebuild}, {other}");
    }
}

#[test]
fn maintenance_and_rebuilds_keep_their_minimum_rates() {
    // The batches take four seconds.
    for (flow, megabytes) in [(Flow::Maintenance, 16), (Flow::Rebuild, 64)] {
        let [_, _, puts] = shares([LOGINS, CRAWLER, flow], with_clients(&[1, 2]), 40_000);
        assert!(puts >= megabytes * 990, "{flow:?}: {puts}");
    }
    let mut turns = with_clients(&[1]);
    let flows = [Flow::Bulk, Flow::Maintenance, Flow::Rebuild];
    assert_eq!(flows.map(|flow| turns.pages(flow, 0)), [1, 1, 4]);
    turns.record_page(200_000);
    assert_eq!(flows.map(|flow| turns.pages(flow, 0)), [1, 4, 13]);
}

#[test]
fn turns_grow_on_a_slow_disk_but_not_after_one_slow_sync() {
    let mut turns = with_clients(&[1]);
    turns.record_batch(PUT, 0, 250_000);
    assert_eq!(turns.turn(CRAWLER, 0).records, 32);
    (0..2).for_each(|_| turns.record_batch(PUT, 0, 4_000));
    assert_eq!(turns.turn(CRAWLER, 0).records, 320);
}

#[test]
fn a_large_value_passes_and_uses_up_later_turns() {
    let turns = with_clients(&[1, 2]);
    let mut queue = FairQueue::default();
    (0..2).for_each(|_| queue.push(CRAWLER, Size::new(1, 16 << 20), CRAWLER));
    assert_eq!(round(&mut queue, &turns), [CRAWLER]);
    for _ in 0..10 {
        queue.push(LOGINS, PUT, LOGINS);
        assert_eq!(round(&mut queue, &turns), [LOGINS]);
    }
    assert_eq!(round(&mut queue, &turns), [CRAWLER]);
}

#[test]
fn the_heaviest_flow_is_refused_first() {
    let fill = |backlog: &mut Backlog, flow, is_contended| {
        let admits = |_: &usize| backlog.admit(flow, PUT, 1_000, is_contended).is_ok();
        (0..200).take_while(admits).count()
    };
    let limit = Size::new(100, usize::MAX);
    assert_eq!(fill(&mut Backlog::new(limit), CRAWLER, false), 100);
    let mut backlog = Backlog::new(limit);
    assert_eq!(fill(&mut backlog, CRAWLER, true), 50);
    backlog.release(CRAWLER, PUT, 501);
    let refused = backlog.admit(CRAWLER, PUT, 1_000, true);
    assert_eq!(refused, Err(Overload::Slow(501)));
    assert_eq!(fill(&mut backlog, LOGINS, true), 26);
}

#[test]
fn when_few_writes_are_queued_after_a_slow_sync_one_with_enough_time_is_admitted() {
    let mut backlog = Backlog::of_writes(Size::new(1_000, usize::MAX));
    backlog.release(CRAWLER, Size::default(), 800);
    let mut admit = |left_us| backlog.admit(CRAWLER, PUT, left_us, false);
    assert_eq!(admit(1_000), Ok(()));
    assert_eq!(admit(799), Err(Overload::Slow(800)));
    assert_eq!((0..1_000).take_while(|_| admit(1_000).is_ok()).count(), 127);
    assert_eq!(admit(1_600), Ok(()));
}

#[test]
fn a_write_is_divided_only_if_each_task_concerns_one_record() {
    let record = Mutation::Task(Task::Remove { key: Bytes::new() });
    let turn = Size::new(2, 1_000);
    let mut pieces = Pieces::new(vec![record.clone(); 3]);
    let sizes = std::iter::from_fn(|| pieces.next(turn)).map(|piece| piece.len());
    assert_eq!(Vec::from_iter(sizes), [2, 1]);
    let removal = Mutation::Task(Task::RemoveBucket { bucket: 1 });
    let mut whole = Pieces::new([vec![record; 4], vec![removal]].concat());
    assert_eq!(whole.next(turn).unwrap().len(), 5);
}

proptest! {
    #[test]
    fn every_job_is_taken_once_in_the_order_of_its_flow(
        steps in prop::collection::vec((0..5u32, 1..2_000usize, 0..25u32), 0..100)
    ) {
        let turns = with_clients(&[1, 2]);
        let mut queue = FairQueue::default();
        let mut pushed = Vec::new();
        let mut taken = Vec::new();
        for (number, (bucket, records, bits)) in steps.into_iter().enumerate() {
            if bucket == 0 {
                taken.extend(round(&mut queue, &turns));
            } else {
                queue.push(Flow::Bucket(bucket), Size::new(records, 1 << bits), (bucket, number));
                pushed.push((bucket, number));
            }
        }
        while !queue.is_empty() {
            let batch = round(&mut queue, &turns);
            prop_assert!(!batch.is_empty());
            taken.extend(batch);
        }
        pushed.sort_unstable();
        taken.sort_by_key(|(bucket, _)| *bucket);
        prop_assert_eq!(taken, pushed);
    }
}
