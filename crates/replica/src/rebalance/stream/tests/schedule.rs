//! Which sources get the page requests.

use super::super::schedule::PAGES_PER_SOURCE_MAX;
use super::*;

#[test]
fn page_requests_use_all_sources_within_the_per_source_limit() {
    for (replicas, most) in [
        (&[0][..], PAGES_PER_SOURCE_MAX),
        (&[0, 1, 2], UNDER_WAY_MAX),
    ] {
        let mut cluster = Cluster::new();
        cluster.view.table.regions[0].set(0, replicas);
        cluster.open(&[0, 1, 3]);
        (0..5).for_each(|_| cluster.view.table.halve());
        assert_eq!(cluster.view.table.joint.len(), 32);
        let mut copier = Streamer::default();
        copier.follow(&cluster.view, NodeId(4));
        let mut asked = BTreeMap::<_, usize>::new();
        while let Some(request) = copier.next(NodeId(4), &[], NOW_MS) {
            *asked.entry(request.source).or_default() += 1;
        }
        assert_eq!(asked.values().sum::<usize>(), most, "{asked:?}");
        assert_eq!(asked.len(), replicas.len(), "{asked:?}");
        let few = |pages: &usize| *pages <= PAGES_PER_SOURCE_MAX;
        assert!(asked.values().all(few), "{asked:?}");
    }
}

#[test]
fn new_replica_streams_from_its_own_region_first() {
    let before = two_regions(vec![Bucket::new(LWW, "lww")]);
    let mut view = opened_in("south", &before, &[3, 4, 6]);
    (0..4).for_each(|_| view.table.halve());
    let mut copier = Streamer::default();
    copier.follow(&view, NodeId(7));
    let next = || copier.next(NodeId(7), &[], NOW_MS);
    let asked: Vec<_> = std::iter::from_fn(next).map(|e| e.source.0).collect();
    assert_eq!(asked.len(), UNDER_WAY_MAX);
    assert!(
        asked.iter().all(|replica| (4..=6).contains(replica)),
        "{asked:?}"
    );
}

#[test]
fn remote_region_is_asked_only_after_the_local_source_fails() {
    let mut before = two_regions(vec![Bucket::new(LWW, "lww")]);
    before.table.regions[1].set(0, &[3]);
    let mut view = opened_in("south", &before, &[3, 6]);
    (0..4).for_each(|_| view.table.halve());
    let next = |copier: &mut Streamer| -> Vec<PageRequest> {
        std::iter::from_fn(|| copier.next(NodeId(7), &[], NOW_MS)).collect()
    };
    for fails in [true, false] {
        let mut copier = Streamer::default();
        copier.follow(&view, NodeId(7));
        let near = next(&mut copier);
        assert_eq!(near.len(), PAGES_PER_SOURCE_MAX);
        assert!(near.iter().all(|request| request.source == NodeId(4)));
        if fails {
            copier.handle_failure(&near[0])
        } else {
            copier.put_off(&near[0], NOW_MS)
        }
        let mut after = next(&mut copier);
        after.sort_by_key(|request| request.source != NodeId(4));
        assert_eq!(after[0].source, NodeId(4), "expected another range");
        // A source that is merely busy sends no values across regions.
        let far = Vec::from_iter(after[1..].iter().map(|far| (far.source, far.asked.from)));
        assert_eq!(far.len(), usize::from(fails), "{after:?}");
        let is_failed_range = |&(source, from)| source != NodeId(4) && from == near[0].asked.from;
        assert!(far.iter().all(is_failed_range), "{after:?}");
    }
}

#[test]
fn the_sources_of_a_remote_region_share_a_window_that_none_can_take_whole() {
    let mut before = two_regions(vec![Bucket::new(LWW, "lww")]);
    before.table.regions[1].set(0, &[]);
    let mut view = opened_in("south", &before, &[6]);
    (0..6).for_each(|_| view.table.halve());
    let mut streamer = Streamer::default();
    streamer.follow(&view, NodeId(7));
    let mut hung = Vec::new();
    let mut page_bytes = 0;
    for _ in 0..12 {
        let next = || streamer.next(NodeId(7), &[], NOW_MS);
        let (asked, lost): (Vec<_>, Vec<_>) =
            std::iter::from_fn(next).partition(|request| request.source != NodeId(1));
        hung.extend(lost);
        assert!(asked.len() >= hung.len(), "{asked:?}");
        for request in &asked {
            page_bytes = request.asked.bytes_max;
            streamer.handle_arrival(request, page_bytes as usize, 70);
        }
        let reached = Some(Bytes::from_static(b"key"));
        for request in &asked {
            let (entries, reached) = (Vec::new(), reached.clone());
            let tasks = streamer.handle_answer(request, Copied { entries, reached });
            streamer.handle_done(request, &tasks, &[Answer::Written(Default::default())]);
        }
    }
    assert!(!hung.is_empty());
    assert!(page_bytes > 500_000, "{page_bytes}");
}
