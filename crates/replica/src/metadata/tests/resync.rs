//! Tests of recovering the metadata log after a torn write-ahead log.

use super::recovery::{accept, recover, replicate, seal, servers, take};
use super::*;
use crate::metadata::resync::{Report, mark};
use annulet_ring::metadata::recovery::Outcome as Ended;
use std::assert_matches;

/// Restarts a node as after a torn tail, without losing any further data.
fn tear(server: &mut Server) {
    server.store.write(vec![mark()]).unwrap();
    server.store.sync().unwrap();
    server.reopen();
}

/// Runs a few recovery rounds with the peers at the indices `there`. Returns whether it finished.
fn resync(servers: &mut [Server], at: usize, there: &[usize]) -> bool {
    for _ in 0..4 {
        let Some(probe) = servers[at].log.probe() else {
            break;
        };
        let mut reports = Vec::new();
        for node in probe.peers {
            let peer = node.0 as usize - 1;
            if there.contains(&peer) {
                let questions = probe.questions.iter().cloned();
                let answers = questions.map(|asked| servers[peer].ask(asked).answer);
                let answers = answers.collect();
                reports.push(Report { node, answers });
            }
        }
        let Server { log, store, .. } = &mut servers[at];
        let step = log.handle_reports(store, probe.of, &reports).unwrap();
        store.write(step.batch).unwrap();
        store.sync().unwrap();
    }
    let is_over = !servers[at].log.is_recovering();
    servers[at].reopen();
    assert_eq!(servers[at].log.is_recovering(), !is_over);
    is_over
}

fn prepare(server: &mut Server, number: u64) -> MetadataAnswer {
    let of = server.log.newest();
    let ballot = ballot(number);
    let question = MetadataQuestion::Prepare(Prepare { of, ballot });
    server.ask(question).answer
}

#[test]
fn a_recovering_node_counts_in_no_quorum_but_stores_decided_records() {
    let mut servers = servers(3);
    let record = create(&servers[0].file, "a");
    let server = &mut servers[0];
    tear(server);
    let answers = [
        prepare(server, 1),
        accept(server, 1, &record),
        server.offer(&[record], 2).answer,
    ];
    let is_refused = |answer: &MetadataAnswer| matches!(answer, MetadataAnswer::Refused(_));
    assert!(answers.iter().all(is_refused), "{answers:?}");
    assert_eq!(server.log.view().epoch, 2);
}

#[test]
fn recovery_needs_a_voter_from_every_majority() {
    // The last of six nodes is not a voter.
    for (count, at, needed) in [(1, 0, 0), (2, 0, 0), (3, 0, 2), (5, 0, 3), (6, 5, 3)] {
        let mut servers = servers(count);
        tear(&mut servers[at]);
        let peers: Vec<_> = (1..=needed).collect();
        if let Some((_, too_few)) = peers.split_last() {
            assert!(!resync(&mut servers, at, too_few), "{count} nodes");
        }
        assert!(resync(&mut servers, at, &peers), "{count} nodes");
    }
}

/// Nodes 1 and 2 accept a record at ballot 5 and promise ballot 7, and node 1 loses both votes.
/// Node 1 recovers as soon as it can, first trying node 3 alone. Returns whether it regains them.
fn regains_its_votes(break_rule: impl FnOnce(&mut MetadataLog)) -> bool {
    let mut servers = servers(3);
    let record = create(&servers[0].file, "a");
    accept(&mut servers[1], 5, &record);
    prepare(&mut servers[1], 7);
    tear(&mut servers[0]);
    break_rule(&mut servers[0].log);
    assert!(resync(&mut servers, 0, &[2]) || resync(&mut servers, 0, &[1, 2]));
    let promised = MetadataAnswer::Promised(Promised {
        ballot: ballot(5),
        record: Some(record),
    });
    prepare(&mut servers[0], 6) == MetadataAnswer::Rejected(ballot(7))
        && prepare(&mut servers[0], 8) == promised
}

#[test]
fn lost_votes_are_regained() {
    assert!(regains_its_votes(|_| {}));
}

#[cfg(feature = "faults")]
#[test]
fn recovering_from_one_voter_too_few_forgets_votes() {
    let fault = Some(Fault::RecoversEarly);
    assert!(!regains_its_votes(|log| log.fault = fault));
}

#[test]
fn a_lost_epoch_is_in_effect_again_when_the_recovery_ends() {
    for at in [0, 5] {
        let mut servers = servers(6);
        let record = create(&servers[0].file, "a");
        take(&mut servers[1..3], &record);
        tear(&mut servers[at]);
        assert!(resync(&mut servers, at, &[2, 3, 4]));
        assert_eq!(servers[at].log.view().epoch, 2);
    }
}

#[test]
fn all_voters_recover_from_each_other_even_with_an_unsettled_record() {
    let mut servers = servers(3);
    let record = create(&servers[0].file, "a");
    servers[2].offer(&[record], 1);
    servers.iter_mut().for_each(tear);
    for at in 0..3 {
        assert!(resync(&mut servers, at, &[0, 1, 2]));
        assert_eq!(servers[at].log.view().epoch, 2);
    }
}

#[test]
fn a_lost_fence_is_regained() {
    let mut servers = servers(3);
    seal(&mut servers[1], 1);
    tear(&mut servers[0]);
    assert!(resync(&mut servers, 0, &[1, 2]));
    assert!(servers[0].log.is_sealed());
}

#[test]
fn forced_reconfiguration_unblocks_recovery_when_too_few_voters_survive() {
    for there in [&[0][..], &[0, 1]] {
        let mut servers = servers(3);
        tear(&mut servers[0]);
        let needless = recover(&mut servers, 0, &[0, 1, 2], None, true).outcome;
        assert_matches!(needless, Ended::Refused(_));
        assert!(!resync(&mut servers, 0, there));
        let begun = recover(&mut servers, 0, there, None, true).outcome;
        assert_matches!(begun, Ended::Begun(..));
        replicate(&mut servers, 0, there);
        assert!(resync(&mut servers, 0, there));
        assert_eq!(servers[0].log.view().tip.generation, 1);
    }
}
