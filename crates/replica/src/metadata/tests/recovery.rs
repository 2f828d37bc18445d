//! Tests of forced reconfiguration: fencing, which log continues, and which nodes must exit.

use super::*;
use annulet_protocol::metadata::recovery::{LogPosition, Seal};
use annulet_ring::metadata::recovery::{Effect as Doing, Outcome as Ended, Recovery, Report};
use std::assert_matches;
use std::collections::VecDeque;

const ID: ChangeId = ChangeId([0xee; 16]);

pub(super) fn servers(count: u64) -> Vec<Server> {
    let file = view(count, |_| {});
    (1..=count).map(|node| Server::new(node, &file)).collect()
}

pub(super) fn seal(server: &mut Server, generation: u64) -> MetadataAnswer {
    let after = server.log.newest();
    server
        .ask(MetadataQuestion::Seal(Seal { generation, after }))
        .answer
}

pub(super) fn accept(server: &mut Server, number: u64, record: &Bytes) -> MetadataAnswer {
    let of = server.log.newest();
    let ballot = ballot(number);
    let record = record.clone();
    let accept = Accept { of, ballot, record };
    server.ask(MetadataQuestion::Accept(accept)).answer
}

/// Each node appends `record` and applies it.
pub(super) fn take(servers: &mut [Server], record: &Bytes) {
    let number = EpochRecord::decode(record).unwrap().number;
    for server in servers {
        server.offer(std::slice::from_ref(record), number);
    }
}

/// Runs a forced reconfiguration from the node at `at`. Only the nodes in `there` are reachable,
/// and `silent` does not answer the request to fence itself.
pub(super) fn recover(
    servers: &mut [Server],
    at: usize,
    there: &[usize],
    silent: Option<usize>,
    proceed: bool,
) -> Report {
    let own = &servers[at].log;
    let base = (View::clone(own.newest_view()), own.first());
    let mut recovery = Recovery::new(own.node, ID, base, proceed, true);
    let mut doing = VecDeque::from(recovery.start());
    while let Some(effect) = doing.pop_front() {
        match effect {
            Doing::Ask(question, asked) => {
                let to = question.node.0 as usize - 1;
                let sealing = matches!(&asked, MetadataQuestion::Seal(seal) if seal.generation > 0);
                if !there.contains(&to) || sealing && silent == Some(to) {
                    doing.extend(recovery.handle_failure(question, "it is away".into()));
                    continue;
                }
                let answer = servers[to].ask(asked).answer;
                let relation = match &answer {
                    MetadataAnswer::LogPosition(log_position) => {
                        let own = &servers[at];
                        own.log.relation(&own.store, log_position.newest).unwrap()
                    }
                    _ => Relation::Same,
                };
                doing.extend(recovery.handle_answer(question, answer, relation));
            }
            Doing::Take(records) => {
                let settled = servers[at].log.view().epoch;
                let step = servers[at].offer(&records, settled);
                assert!(matches!(step.answer, MetadataAnswer::Holds(_)), "{step:?}");
                doing.extend(recovery.handle_taken());
            }
            Doing::Done(report) => return *report,
        }
    }
    panic!("the forced reconfiguration did not finish");
}

/// Sends the pending epoch to its voters and commits it. All reachable nodes then catch up.
pub(super) fn replicate(servers: &mut [Server], at: usize, there: &[usize]) {
    let Some(Unfinished::Held(record)) = servers[at].log.unfinished() else {
        panic!("no epoch is pending");
    };
    let mut proposer = Proposer::spreading(servers[at].log.view(), record);
    let mut doing = VecDeque::from(proposer.start());
    while let Some(effect) = doing.pop_front() {
        let (question, asked) = match effect {
            Effect::Ask(question, asked) => (question, asked),
            Effect::Bring(question, after) => {
                let own = &servers[at];
                let offer = own.log.offer_after(&own.store, after).unwrap().unwrap();
                (question, MetadataQuestion::Offer(offer))
            }
            Effect::Done(Outcome::Settled(record)) => {
                let number = EpochRecord::decode(&record).unwrap().number;
                servers[at].offer(&[record], number);
                break;
            }
            other => panic!("{other:?}"),
        };
        let to = question.node.0 as usize - 1;
        assert!(there.contains(&to), "a voter is unreachable");
        let answer = servers[to].ask(asked).answer;
        doing.extend(proposer.handle_answer(question, answer));
    }
    for to in there {
        assert_eq!(follow(servers, *to, at), None);
        assert_eq!(servers[*to].log.view().point(), servers[at].log.newest());
    }
}

/// Node `to` catches up from node `from`. Returns the reason if it must exit.
fn follow(servers: &mut [Server], to: usize, from: usize) -> Option<String> {
    let after = servers[to].log.newest();
    let from = &servers[from];
    let deltas = from.log.deltas(&from.store, after).unwrap();
    if deltas.fork {
        return Some("its chain does not hold what is here".into());
    }
    let offer = Offer::new(deltas.records, deltas.newest, deltas.newest);
    servers[to].ask(MetadataQuestion::Offer(offer)).fork
}

#[test]
fn fenced_node_refuses_votes_and_epochs_and_reports_its_state() {
    let mut servers = servers(3);
    let file = View::clone(servers[0].log.view());
    let record = create(&file, "a");
    let server = &mut servers[0];
    accept(server, 4, &record);
    let log_position = LogPosition {
        newest: file.point(),
        sealed: 2,
        known: true,
        records: Vec::new(),
        ballot: ballot(4),
        accepted: Some(record.clone()),
        recovering: false,
    };
    let log_position = MetadataAnswer::LogPosition(Box::new(log_position));
    assert_eq!(seal(server, 2), log_position);
    server.reopen();
    assert_eq!(
        server.log.unfinished(),
        None,
        "a fenced node must not resume a proposal"
    );
    for _ in 0..2 {
        let refused = |answer| matches!(answer, MetadataAnswer::Refused(why) if why.contains("2"));
        let of = file.point();
        let ballot = ballot(9);
        let prepare = MetadataQuestion::Prepare(Prepare { of, ballot });
        assert!(refused(server.ask(prepare).answer));
        assert!(refused(accept(server, 9, &record)));
        let step = server.offer(std::slice::from_ref(&record), 2);
        assert!(refused(step.answer) && step.batch.is_empty() && step.fork.is_none());
        let held = MetadataAnswer::Holds(file.point());
        assert_eq!(
            server.offer(&[], 1).answer,
            held,
            "the log head must be reported"
        );
        assert_eq!(seal(server, 1), MetadataAnswer::SealedAbove(2));
        assert_eq!(seal(server, 2), MetadataAnswer::SealedAbove(2));
        assert_eq!(
            seal(server, 0),
            log_position,
            "a query must not change the fence"
        );
        server.reopen();
    }
    assert_matches!(seal(server, u64::MAX), MetadataAnswer::Refused(_));
    assert_matches!(seal(server, 3), MetadataAnswer::LogPosition(_));
}

#[test]
fn fenced_node_does_not_apply_a_stored_epoch() {
    let mut servers = servers(3);
    let record = create(servers[0].log.view(), "a");
    let server = &mut servers[0];
    server.offer(std::slice::from_ref(&record), 1);
    seal(server, 1);
    server.offer(&[], 2);
    server.offer(&[record], 2);
    assert_eq!(server.log.view().epoch, 1);
}

#[test]
fn survivors_continue_the_log_and_a_returning_voter_catches_up() {
    let mut servers = servers(5);
    let record = create(servers[0].log.view(), "a");
    // The last node lags behind.
    take(&mut servers[..4], &record);
    let before = servers[0].log.newest();
    let report = recover(&mut servers, 3, &[3, 4], None, false);
    assert!(matches!(report.outcome, Ended::Possible(_)), "{report:?}");
    assert!(servers.iter().all(|server| server.log.sealed == 0));
    let report = recover(&mut servers, 3, &[3, 4], None, true);
    let Ended::Begun(_, forced) = &report.outcome else {
        panic!("{report:?}");
    };
    assert_eq!(forced.keepers, [NodeId(4)]);
    let newest: Vec<_> = report.members.iter().map(|m| m.newest.is_some()).collect();
    assert_eq!(newest, [false, false, false, true, true]);
    assert_eq!(
        servers[3].log.view().point(),
        before,
        "the new epoch was applied too early"
    );
    servers[3].reopen();
    assert_eq!(servers[3].log.newest(), forced.epoch);
    replicate(&mut servers, 3, &[3, 4]);
    let view = Arc::clone(servers[3].log.view());
    assert_eq!((view.tip.generation, view.epoch), (1, 3));
    let made = servers[3].log.made(&servers[3].store, ID).unwrap();
    assert_eq!(made.map(|record| record.number), Some(3));
    // A lost voter returns and catches up. The log continues among the new voters.
    let own = &servers[0];
    let ahead = own.log.relation(&own.store, forced.epoch).unwrap();
    assert_eq!(ahead, Relation::Ahead);
    assert_eq!(follow(&mut servers, 0, 3), None);
    assert_eq!(servers[0].log.view().point(), forced.epoch);
    let record = create(&view, "b");
    let answer = accept(&mut servers[3], 1, &record);
    assert_eq!(answer, MetadataAnswer::Accepted(Granted {}));
    let higher = EpochRecord {
        generation: 2,
        ..EpochRecord::decode(&record).unwrap()
    };
    let answer = accept(&mut servers[3], 2, &higher.encode());
    assert!(
        matches!(answer, MetadataAnswer::Refused(_)),
        "a vote must not raise the generation"
    );
}

/// Four nodes. The first three hold epoch 1, and the third also holds the epochs that made the
/// fourth an active member. The log of the fourth begins with the last of those epochs.
fn cluster_with_late_joiner() -> Vec<Server> {
    let mut servers = servers(3);
    let file = View::clone(servers[0].log.view());
    let joins = Member {
        id: NodeId(4),
        address: "host-4:7400".into(),
        state: MemberState::Joining,
        ..file.members[0].clone()
    };
    let joined =
        annulet_ring::metadata::propose_join(&file, ChangeId([4; 16]), &joins, None).unwrap();
    let second = annulet_ring::metadata::apply(&file, &joined).unwrap();
    let active = annulet_ring::metadata::activate(&second, ChangeId([5; 16]), &[joins.id]).unwrap();
    let third = annulet_ring::metadata::apply(&second, &active).unwrap();
    servers[2].offer(&[joined.encode(), active.encode()], 3);
    servers.push(Server::new(4, &third));
    servers
}

#[test]
fn late_joiner_picks_only_voters_that_it_can_catch_up() {
    let mut servers = cluster_with_late_joiner();
    // The log of the first node ends before that of the fourth begins.
    let report = recover(&mut servers, 3, &[0, 3], None, true);
    let Ended::Begun(_, forced) = &report.outcome else {
        panic!("{report:?}");
    };
    assert_eq!(forced.keepers, [NodeId(4)]);
    replicate(&mut servers, 3, &[3]);
}

#[test]
fn recovery_is_refused_without_the_full_membership() {
    let refused = |servers: &mut [Server], at: usize, there: &[usize]| {
        let report = recover(servers, at, there, None, true);
        assert!(servers.iter().all(|server| server.log.sealed == 0));
        match report.outcome {
            Ended::Refused(why) => why,
            other => panic!("{other:?}"),
        }
    };
    // The first node learns from the third of a fourth member, which it did not ask.
    let mut servers = cluster_with_late_joiner();
    let why = refused(&mut servers, 0, &[0, 2, 3]);
    assert!(why.contains("joined after epoch 1"), "{why}");
    // No reachable node can give the first node the epochs that lead to the fourth's.
    let mut servers = cluster_with_late_joiner();
    let records = servers[2].log.records(&servers[2].store, 1, 3).unwrap();
    servers[0].offer(&records[..1], 2);
    let why = refused(&mut servers, 0, &[0, 3]);
    assert!(why.contains("no reachable node can supply"), "{why}");
}

#[test]
fn only_a_node_with_abandoned_epochs_must_exit() {
    let mut servers = servers(5);
    let record = create(servers[0].log.view(), "a");
    take(&mut servers[..1], &record);
    let more = create(servers[0].log.view(), "b");
    take(&mut servers[..1], &more);
    // No reachable node knows either epoch.
    recover(&mut servers, 3, &[3, 4], None, true);
    replicate(&mut servers, 3, &[3, 4]);
    let old = servers[0].log.newest();
    let new = servers[3].log.newest();
    assert!(old.number > new.number && old.generation < new.generation);
    let relation = |servers: &[Server], at: usize, theirs| {
        let own = &servers[at];
        own.log.relation(&own.store, theirs).unwrap()
    };
    assert_eq!(relation(&servers, 3, old), Relation::Abandoned);
    assert_eq!(
        relation(&servers, 0, new),
        Relation::Ahead,
        "the old log must catch up"
    );
    assert!(
        follow(&mut servers, 0, 3).is_some(),
        "the diverged node must exit"
    );
    assert_eq!(
        follow(&mut servers, 3, 0),
        None,
        "the recovered node must continue"
    );
    // An offer from the new log also stops that node. An abandoned epoch stops no node.
    let forced = servers[3]
        .log
        .record(&servers[3].store, 2)
        .unwrap()
        .unwrap();
    assert!(servers[0].offer(&[forced], 2).fork.is_some());
    let step = servers[3].offer(&[record], 2);
    assert_eq!(step.fork, None);
    assert!(
        matches!(step.answer, MetadataAnswer::Refused(_)),
        "{step:?}"
    );
    assert_eq!(servers[3].offer(&[more], 3).fork, None);
    let report = recover(&mut servers, 3, &[0, 3, 4], None, true);
    let Ended::Refused(why) = &report.outcome else {
        panic!("{report:?}");
    };
    assert!(why.contains("metadata logs have diverged"), "{why}");
    assert!(report.members[0].forks && !report.members[3].forks);
}

#[test]
fn recovery_is_refused_with_a_majority_unless_a_node_is_fenced() {
    let mut servers = servers(5);
    let report = recover(&mut servers, 0, &[0, 1, 2], None, true);
    let refused = |report: &Report| match &report.outcome {
        Ended::Refused(why) => why.contains("nothing to recover"),
        _ => false,
    };
    assert!(refused(&report), "{report:?}");
    assert!(servers.iter().all(|server| server.log.sealed == 0));
    // The exception: once a node is fenced, the reconfiguration must be completed.
    seal(&mut servers[1], 1);
    let report = recover(&mut servers, 0, &[0, 1, 2], None, true);
    assert!(matches!(report.outcome, Ended::Begun(..)), "{report:?}");
    replicate(&mut servers, 0, &[0, 1, 2]);
    assert_eq!(servers[0].log.view().tip.generation, 2);
    let report = recover(&mut servers, 0, &[0, 1, 2], None, true);
    assert!(
        refused(&report),
        "a finished recovery was repeated: {report:?}"
    );
}

#[test]
fn recovery_adopts_the_highest_ballot_and_applies_it_after_commit() {
    let mut servers = servers(5);
    let file = View::clone(servers[0].log.view());
    let low = create(&file, "low");
    let high = create(&file, "high");
    accept(&mut servers[2], 3, &low);
    accept(&mut servers[3], 7, &high);
    let report = recover(&mut servers, 4, &[2, 3, 4], None, true);
    // Three of five voters answer, so no recovery is needed.
    assert!(matches!(report.outcome, Ended::Refused(_)), "{report:?}");
    let report = recover(&mut servers, 4, &[3, 4], None, true);
    assert!(matches!(report.outcome, Ended::Begun(..)), "{report:?}");
    let server = &mut servers[4];
    let taken = server.log.record(&server.store, 2).unwrap();
    assert_eq!(taken, Some(high));
    for _ in 0..2 {
        // The epoch's own voters hold neither it nor its successor.
        assert_eq!(server.log.view().epoch, 1);
        assert_eq!(server.log.newest().number, 3);
        server.reopen();
    }
    replicate(&mut servers, 4, &[3, 4]);
    assert_eq!(servers[4].log.view().epoch, 3);
    assert!(servers[3].log.view().bucket_named("high").is_some());
}

#[test]
fn recovery_picks_a_generation_above_an_existing_fence() {
    let mut servers = servers(5);
    seal(&mut servers[4], 6);
    let report = recover(&mut servers, 3, &[3, 4], None, true);
    let Ended::Begun(_, forced) = &report.outcome else {
        panic!("{report:?}");
    };
    assert_eq!(forced.epoch.generation, 7);
    // A node that was fenced at a lower generation accepts the new epoch.
    seal(&mut servers[2], 1);
    replicate(&mut servers, 3, &[3, 4]);
    assert_eq!(follow(&mut servers, 2, 3), None);
    assert_eq!(servers[2].log.view().point(), forced.epoch);
}

#[test]
fn unresponsive_member_interrupts_recovery_and_a_retry_completes() {
    let mut servers = servers(5);
    let report = recover(&mut servers, 3, &[3, 4], Some(4), true);
    assert!(
        matches!(report.outcome, Ended::Interrupted(_)),
        "{report:?}"
    );
    let sealed: Vec<_> = servers.iter().map(|server| server.log.sealed).collect();
    assert_eq!(sealed, [0, 0, 0, 1, 0]);
    // A second attempt completes, even though all nodes are reachable again.
    let report = recover(&mut servers, 4, &[0, 1, 2, 3, 4], None, true);
    assert!(matches!(report.outcome, Ended::Begun(..)), "{report:?}");
    replicate(&mut servers, 4, &[0, 1, 2, 3, 4]);
}

#[test]
fn recovery_keeps_an_epoch_that_only_one_survivor_holds() {
    let mut servers = servers(5);
    let record = create(servers[0].log.view(), "a");
    // The epoch is decided and one survivor holds it, but no node has applied it.
    servers[4].offer(std::slice::from_ref(&record), 1);
    recover(&mut servers, 3, &[3, 4], None, true);
    assert_eq!(
        servers[3].log.view().epoch,
        1,
        "applied although its voters are lost"
    );
    replicate(&mut servers, 3, &[3, 4]);
    assert_eq!(servers[3].log.view().epoch, 3);
    assert!(servers[3].log.view().bucket_named("a").is_some());
}
