//! Tests of a node's metadata log.

mod checkpoint;
mod file;
mod recovery;
mod resync;

use super::open::{OpenError, earlier, open};
use super::*;
use crate::storage::memory::MemoryStore;
use annulet_protocol::ballot::Ballot;
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::{ClusterId, Incarnation};
use annulet_protocol::members::{MemberCommand, SetMember};
use annulet_protocol::metadata::{
    BucketCommand, DeleteBucket, ListChange, ListPlace, NextList, Step as ListStep,
};
use annulet_protocol::view::{Member, MemberState};
use annulet_ring::cluster::Plan;
use annulet_ring::metadata::proposer::{Effect, Outcome, Proposer, Question};
use proptest::prelude::*;
use std::assert_matches;
use std::collections::BTreeMap;

fn view(servers: u64, change: impl FnOnce(&mut Plan)) -> View {
    let member = |id| Member {
        id: NodeId(id),
        address: format!("host-{id}:7400"),
        capacity: 1,
        zone: String::new(),
        region: String::new(),
        state: MemberState::Active,
    };
    let mut plan = Plan {
        cluster: ClusterId([7; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 1,
        value_bytes_max: 1_000,
        partitions: 1,
        list_length: 3,
        members: (1..=servers).map(member).collect(),
        buckets: vec![Bucket::new(1, "default")],
    };
    change(&mut plan);
    plan.view().unwrap()
}

fn ballot(number: u64) -> Ballot {
    let proposer = Incarnation([1; 16]);
    Ballot { number, proposer }
}

fn create(view: &View, name: &str) -> Bytes {
    let command = BucketCommand::Create(Bucket::new(0, name).into());
    let change = ChangeId([view.epoch as u8; 16]);
    annulet_ring::metadata::propose(view, change, &command)
        .unwrap()
        .encode()
}

/// A node with its store and its metadata log.
struct Server {
    store: MemoryStore,
    log: MetadataLog,
    file: View,
}

impl Server {
    fn new(node: u64, file: &View) -> Self {
        let store = MemoryStore::default();
        let opened = open(&store, NodeId(node), Some(file.clone())).unwrap();
        store.write(opened.batch).unwrap();
        store.sync().unwrap();
        Self {
            store,
            log: opened.log,
            file: file.clone(),
        }
    }

    fn ask(&mut self, question: MetadataQuestion) -> Step {
        let step = self.log.handle(&self.store, &question).unwrap();
        self.store.write(step.batch.clone()).unwrap();
        self.store.sync().unwrap();
        step
    }

    fn offer(&mut self, records: &[Bytes], settled: u64) -> Step {
        let records = records.to_vec();
        self.ask(MetadataQuestion::Offer(Offer {
            records,
            settled,
            ..Offer::question()
        }))
    }

    fn set(&mut self, set: SetMember) {
        let before = self.log.view();
        let command = MemberCommand::Set(set);
        let record =
            annulet_ring::metadata::propose_member(before, ChangeId::default(), &command, &[]);
        let number = before.epoch + 1;
        self.offer(&[record.unwrap().encode()], number);
    }

    fn reopen(&mut self) {
        self.store.crash();
        let node = self.log.node;
        let opened = open(&self.store, node, Some(self.file.clone())).unwrap();
        assert_eq!(opened.batch, Batch::new(), "reopening must write nothing");
        self.log = opened.log;
    }
}

#[test]
fn epoch_is_stored_before_it_is_applied_and_survives_a_crash() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    let record = create(&file, "a");
    let step = server.offer(std::slice::from_ref(&record), 1);
    let point = EpochRecord::decode(&record).unwrap().point();
    assert_eq!(step.answer, MetadataAnswer::Holds(point));
    assert_eq!((step.installed, server.log.view().epoch), (None, 1));
    let held = Some(Unfinished::Held(record.clone()));
    assert_eq!(server.log.unfinished(), held);
    server.reopen();
    assert_eq!(server.log.unfinished(), held);
    assert_eq!((server.log.view().epoch, server.log.newest()), (1, point));

    let step = server.offer(&[], 2);
    assert_eq!(step.installed.map(|view| view.epoch), Some(2));
    assert_eq!(server.log.unfinished(), None);
    server.reopen();
    assert_eq!(server.log.view().point(), point);
    let deltas = server.log.deltas(&server.store, file.point()).unwrap();
    assert_eq!((deltas.records, deltas.fork), (vec![record], false));
}

#[test]
fn voter_answers_a_decided_epoch_with_its_record() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    let first = create(&file, "a");
    server.offer(std::slice::from_ref(&first), 2);
    let second = create(server.log.view(), "b");
    server.offer(std::slice::from_ref(&second), 2);
    let of = file.point();
    let ballot = ballot(9);
    let decided = MetadataAnswer::Decided(Decided { record: first });
    let prepare = |of| MetadataQuestion::Prepare(Prepare { of, ballot });
    assert_eq!(server.ask(prepare(of)).answer, decided);
    let other = create(&file, "other");
    let accept = MetadataQuestion::Accept(Accept {
        of,
        ballot,
        record: other,
    });
    assert_eq!(server.ask(accept).answer, decided);
    let mut elsewhere = of;
    elsewhere.hash = EpochHash([9; 16]);
    let answer = server.ask(prepare(elsewhere)).answer;
    assert_matches!(answer, MetadataAnswer::Refused(_));
    let ahead = EpochId { number: 9, ..of };
    let lacks = MetadataAnswer::Lacks(server.log.newest());
    assert_eq!(server.ask(prepare(ahead)).answer, lacks);
}

#[test]
fn votes_survive_a_crash_and_are_deleted_once_decided() {
    let file = view(3, |_| {});
    let mut server = Server::new(2, &file);
    let of = file.point();
    let prepare = |number| {
        MetadataQuestion::Prepare(Prepare {
            of,
            ballot: ballot(number),
        })
    };
    let record = create(&file, "a");
    server.ask(prepare(5));
    server.ask(MetadataQuestion::Accept(Accept {
        of,
        ballot: ballot(5),
        record: record.clone(),
    }));
    server.reopen();
    assert_eq!(
        server.ask(prepare(4)).answer,
        MetadataAnswer::Rejected(ballot(5))
    );
    let promised = MetadataAnswer::Promised(Promised {
        ballot: ballot(5),
        record: Some(record.clone()),
    });
    assert_eq!(server.ask(prepare(6)).answer, promised);
    let accepted = Some(Unfinished::Accepted(record.clone()));
    assert_eq!(server.log.unfinished(), accepted);
    server.offer(&[record], 2);
    assert_eq!(server.log.unfinished(), None);
    let notes = server.store.entries(Family::Notes);
    assert_eq!(
        notes.len(),
        3,
        "expected only the first view, one record and the commit position"
    );
}

#[test]
fn accept_is_refused_for_an_invalid_record_or_by_a_non_voter() {
    let file = view(5, |plan| plan.members.truncate(4));
    let mut server = Server::new(1, &file);
    let of = file.point();
    let accept = |record| {
        MetadataQuestion::Accept(Accept {
            of,
            ballot: ballot(1),
            record,
        })
    };
    for bad in [
        Bytes::from_static(b"no record"),
        create(&view(3, |_| {}), "a"),
    ] {
        let answer = server.ask(accept(bad)).answer;
        assert_matches!(answer, MetadataAnswer::Refused(_));
    }
    let mut other = Server::new(4, &file);
    let answer = other.ask(accept(create(&file, "a"))).answer;
    assert_matches!(answer, MetadataAnswer::Refused(_));
}

#[test]
fn conflicting_decided_record_is_detected_as_a_fork() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    let one = create(&file, "a");
    let other = create(&file, "b");
    assert_eq!(server.offer(std::slice::from_ref(&one), 2).fork, None);
    assert!(server.offer(std::slice::from_ref(&other), 2).fork.is_some());
    assert_eq!(
        server.offer(std::slice::from_ref(&one), 2).fork,
        None,
        "again"
    );
    let next = create(
        &annulet_ring::metadata::apply(&file, &EpochRecord::decode(&other).unwrap()).unwrap(),
        "c",
    );
    assert!(server.offer(std::slice::from_ref(&next), 3).fork.is_some());
    let gap = server.offer(
        std::slice::from_ref(&create(&view(3, |p| p.epoch = 7), "d")),
        8,
    );
    assert_eq!(gap.fork, None, "a gap does not prove a fork");
    let deltas = server
        .log
        .deltas(&server.store, view(3, |p| p.seed = 2).point());
    assert!(deltas.unwrap().fork);
}

#[test]
fn epochs_before_the_start_of_the_log_are_not_a_fork() {
    let file = view(3, |_| {});
    let earlier = create(&file, "a");
    let second =
        annulet_ring::metadata::apply(&file, &EpochRecord::decode(&earlier).unwrap()).unwrap();
    let later = create(&second, "b");
    let third =
        annulet_ring::metadata::apply(&second, &EpochRecord::decode(&later).unwrap()).unwrap();
    let mut joined = Server::new(9, &third);
    // An offer arrives late or twice.
    let step = joined.offer(&[earlier, later.clone()], 3);
    assert_eq!(step.answer, MetadataAnswer::Holds(third.point()));
    assert_eq!((step.fork, step.installed), (None, None));
    let next = create(&third, "c");
    assert_eq!(joined.offer(&[later, next], 4).fork, None);
    assert_eq!(joined.log.view().epoch, 4);
    // A node that asks from before the start of this log must fetch the whole view.
    let deltas = joined.log.deltas(&joined.store, second.point()).unwrap();
    assert_eq!((deltas.fork, deltas.first), (false, 3));
    assert_eq!(deltas.records, Vec::<Bytes>::new());
}

#[test]
fn cluster_file_address_applies_unless_the_log_changed_it() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    let id = NodeId(2);
    let found = |server: &Server| {
        let moved = view(3, |plan| plan.members[1].address = "elsewhere:1".into());
        let opened = open(&server.store, NodeId(1), Some(moved)).unwrap();
        let member = opened.log.view().member(id).cloned().unwrap();
        (member.capacity, member.address)
    };
    let larger = SetMember {
        id,
        capacity: Some(2),
        ..SetMember::default()
    };
    server.set(larger);
    assert_eq!(found(&server), (2, "elsewhere:1".into()));
    let moved = SetMember {
        id,
        address: Some("there:1".into()),
        ..SetMember::default()
    };
    server.set(moved);
    assert_eq!(
        found(&server),
        (2, "there:1".into()),
        "the log's address is newer"
    );
}

#[test]
fn node_readdressed_by_the_cluster_file_takes_all_addresses_from_it() {
    let mut server = Server::new(1, &view(3, |_| {}));
    for id in 1..=3 {
        server.set(SetMember {
            id: NodeId(id),
            address: Some(format!("there:{id}")),
            ..SetMember::default()
        });
    }
    let again = view(3, |plan| {
        let members = plan.members.iter_mut();
        members.for_each(|member| member.address = format!("again:{}", member.id.0));
    });
    let opened = open(&server.store, NodeId(1), Some(again.clone())).unwrap();
    assert_eq!(opened.log.view().members, again.members);
}

#[test]
fn corrupt_metadata_log_fails_to_open() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    server.offer(&[create(&file, "a")], 2);
    let prepare = Prepare {
        of: server.log.newest(),
        ballot: ballot(1),
    };
    server.ask(MetadataQuestion::Prepare(prepare));
    for (key, _) in server.store.entries(Family::Notes) {
        server
            .store
            .corrupt(Family::Notes, &key, |bytes| bytes[0] ^= 1);
        let opened = open(&server.store, NodeId(1), Some(file.clone()));
        assert!(
            matches!(opened, Err(OpenError::Store(_))),
            "{key:?}: {opened:?}"
        );
        server
            .store
            .corrupt(Family::Notes, &key, |bytes| bytes[0] ^= 1);
    }
}

/// A source of random choices, cycling over numbers that proptest generates.
struct Choices<'a>(std::iter::Cycle<std::slice::Iter<'a, u16>>);

impl Choices<'_> {
    fn below(&mut self, most: usize) -> usize {
        usize::from(*self.0.next().unwrap()) % most
    }
}

enum Message {
    Ask(usize, Question, MetadataQuestion),
    Answer(usize, Question, MetadataAnswer),
}

/// Nodes, their running proposals, and the messages in flight.
struct Cluster {
    servers: Vec<Server>,
    proposals: Vec<Option<(usize, Proposer)>>,
    messages: Vec<Message>,
    ballots: u64,
    settled: Vec<Bytes>,
}

impl Cluster {
    fn new(file: &View) -> Self {
        let members = file.members.iter();
        Self {
            servers: members.map(|m| Server::new(m.id.0, file)).collect(),
            proposals: Vec::new(),
            messages: Vec::new(),
            ballots: 0,
            settled: Vec::new(),
        }
    }

    fn begin(&mut self, at: usize) {
        let log = &self.servers[at].log;
        let view = Arc::clone(log.view());
        self.ballots += 1;
        let mut proposer = match log.unfinished() {
            Some(Unfinished::Held(record)) => Proposer::spreading(&view, record),
            _ => {
                let own = create(&view, &format!("b{}", self.ballots));
                Proposer::new(&view, own, ballot(self.ballots))
            }
        };
        let effects = proposer.start();
        self.proposals.push(Some((at, proposer)));
        self.carry_out(self.proposals.len() - 1, effects);
    }

    fn carry_out(&mut self, number: usize, effects: Vec<Effect>) {
        for effect in effects {
            let Some((at, proposer)) = &mut self.proposals[number] else {
                return;
            };
            match effect {
                Effect::Ask(question, asked) => {
                    self.messages.push(Message::Ask(number, question, asked));
                }
                Effect::Bring(question, after) => {
                    let server = &self.servers[*at];
                    let offer = server.log.offer_after(&server.store, after).unwrap();
                    let asked = MetadataQuestion::Offer(offer.expect("the logs have not diverged"));
                    self.messages.push(Message::Ask(number, question, asked));
                }
                Effect::Take(record) => {
                    let settled = self.servers[*at].log.view().epoch;
                    let step = self.servers[*at].offer(&[record], settled);
                    assert_eq!(step.fork, None);
                    let effects = proposer.handle_taken();
                    self.carry_out(number, effects);
                }
                Effect::Done(outcome) => {
                    let at = *at;
                    self.proposals[number] = None;
                    if let Outcome::Settled(record) = outcome {
                        self.check_settled(&record);
                        let settled = EpochRecord::decode(&record).unwrap().number;
                        self.servers[at].offer(std::slice::from_ref(&record), settled);
                        self.settled.push(record);
                    }
                }
            }
        }
    }

    /// Asserts that a majority of the voters has stored `record` durably.
    fn check_settled(&self, record: &Bytes) {
        let record = EpochRecord::decode(record).unwrap();
        assert_eq!(record.voters, [], "the voters must not change");
        let voters = &self.servers[0].log.view().tip.keepers;
        let held = self.servers.iter().filter(|server| {
            let of = server.log.hash_of(&server.store, record.number).unwrap();
            voters.contains(&server.log.node) && of == Some(record.point().hash)
        });
        assert!(held.count() > voters.len() / 2);
    }

    fn deliver(&mut self, at: usize, twice: bool) {
        let message = self.messages.swap_remove(at);
        match message {
            Message::Ask(number, question, asked) => {
                let to = question.node.0 as usize - 1;
                let step = self.servers[to].ask(asked.clone());
                assert_eq!(step.fork, None);
                let answer = Message::Answer(number, question, step.answer);
                self.messages.push(answer);
                if twice {
                    self.messages.push(Message::Ask(number, question, asked));
                }
            }
            Message::Answer(number, question, answer) => {
                if let Some((_, proposer)) = &mut self.proposals[number] {
                    let effects = proposer.handle_answer(question, answer);
                    self.carry_out(number, effects);
                }
            }
        }
    }

    fn lose(&mut self, at: usize) {
        let (Message::Ask(number, question, _) | Message::Answer(number, question, _)) =
            self.messages.swap_remove(at);
        if let Some((_, proposer)) = &mut self.proposals[number] {
            let effects = proposer.handle_failure(question);
            self.carry_out(number, effects);
        }
    }

    /// Crashes a node, which loses its memory, its proposals and its unsynced writes.
    fn crash(&mut self, at: usize) {
        self.servers[at].reopen();
        for proposal in &mut self.proposals {
            if proposal.as_ref().is_some_and(|(on, _)| *on == at) {
                *proposal = None;
            }
        }
    }

    /// Asserts that all nodes agree on the record of each epoch.
    fn check(&self) {
        let mut records: BTreeMap<u64, Bytes> = BTreeMap::new();
        for server in &self.servers {
            for number in 2..=server.log.newest().number {
                let record = server.log.record(&server.store, number).unwrap();
                let record = record.expect("no gaps");
                let known = records.entry(number).or_insert_with(|| record.clone());
                assert_eq!(*known, record, "epoch {number}");
            }
        }
        for record in &self.settled {
            let number = EpochRecord::decode(record).unwrap().number;
            assert_eq!(
                records.get(&number),
                Some(record),
                "a committed epoch was lost"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]
    #[test]
    fn nodes_agree_under_faults_and_progress_once_they_stop(
        numbers in prop::collection::vec(any::<u16>(), 50..400),
        servers in prop::sample::select(vec![1u64, 3, 4, 5]),
    ) {
        let mut cluster = Cluster::new(&view(servers, |_| {}));
        let mut luck = Choices(numbers.iter().cycle());
        for _ in 0..300 {
            let server = luck.below(servers as usize);
            match (luck.below(24), cluster.messages.len()) {
                (0, _) | (_, 0) => cluster.begin(server),
                (1, _) => cluster.crash(server),
                (2 | 3, count) => cluster.lose(luck.below(count)),
                (kind, count) => cluster.deliver(luck.below(count), kind == 4),
            }
            cluster.check();
        }
        // Once the faults stop, some proposal must commit.
        cluster.messages.clear();
        cluster.proposals.iter_mut().for_each(|proposal| *proposal = None);
        let before = cluster.settled.len();
        let mut rounds = 0;
        while cluster.settled.len() == before {
            prop_assert!(rounds < 50, "no proposal was committed");
            rounds += 1;
            cluster.begin(luck.below(servers as usize));
            while !cluster.messages.is_empty() {
                cluster.deliver(0, false);
                cluster.check();
            }
        }
    }
}

#[test]
fn non_voter_can_propose_and_a_voter_majority_decides() {
    let file = view(4, |_| {});
    assert_eq!(file.tip.keepers, [1, 2, 3].map(NodeId));
    let mut cluster = Cluster::new(&file);
    // `down` is the number of unreachable voters.
    for (down, settled) in [(2, 0), (1, 1)] {
        cluster.begin(3);
        while let Some(Message::Ask(_, to, _) | Message::Answer(_, to, _)) =
            cluster.messages.first()
        {
            if to.node.0 <= down {
                cluster.lose(0)
            } else {
                cluster.deliver(0, false)
            }
        }
        assert_eq!(cluster.settled.len(), settled, "{down} voters are down");
    }
    assert_eq!(cluster.servers[3].log.view().epoch, 2);
}

#[test]
fn committed_change_is_found_by_its_id() {
    let file = view(3, |_| {});
    let mut server = Server::new(1, &file);
    let record = create(&file, "a");
    server.offer(std::slice::from_ref(&record), 1);
    let change = ChangeId([1; 16]);
    let log = &server.log;
    assert_eq!(log.made(&server.store, change), Ok(None), "not committed");
    server.offer(&[], 2);
    let made = EpochRecord::decode(&record).unwrap();
    let log = &server.log;
    assert_eq!(log.made(&server.store, change), Ok(Some(made)));
    assert_eq!(log.made(&server.store, ChangeId([9; 16])), Ok(None));
    let gone = DeleteBucket {
        name: "a".into(),
        number: None,
    };
    let gone = annulet_ring::metadata::propose(log.view(), change, &BucketCommand::Delete(gone));
    server.offer(&[gone.unwrap().encode()], 3);
    let log = &server.log;
    assert_eq!(
        log.made(&server.store, change).unwrap().map(|r| r.number),
        Some(3)
    );
}

#[test]
fn late_joiner_finds_earlier_changes() {
    let mut server = Server::new(1, &view(3, |_| {}));
    let mut grow = |name: &str| {
        let before = server.log.view();
        let record = create(before, name);
        let number = before.epoch + 1;
        server.offer(&[record], number);
        View::clone(server.log.view())
    };
    grow("a");
    let first = grow("b");
    grow("c");
    // A joining node knows no hash from before its first view.
    let reported = |by: &Server| {
        let deltas = by.log.deltas(&by.store, EpochId::default()).unwrap();
        assert!(!deltas.fork);
        deltas.records
    };
    let mut joined = Server::new(9, &first);
    joined
        .store
        .write(earlier(&first, &reported(&server)))
        .unwrap();
    joined.store.sync().unwrap();
    joined.reopen();
    assert_eq!(
        joined.log.newest(),
        first.point(),
        "later epochs must arrive through the log"
    );
    let made = |id: u8| {
        let made = joined.log.made(&joined.store, ChangeId([id; 16]));
        made.unwrap().map(|record| record.number)
    };
    assert_eq!([1, 2, 3].map(made), [Some(2), Some(3), None]);
    assert_eq!(
        reported(&joined).len(),
        2,
        "the node must serve them to later joiners"
    );
}

/// Returns the first replica of the only partition, and the epochs that move its place to the
/// spare node and then begin to move it back.
fn move_away_and_back(file: &View) -> (u64, Vec<Bytes>) {
    let replicas: Vec<_> = file.table.regions[0].list(0).collect();
    let others = (0..file.members.len()).find(|index| !replicas.contains(index));
    let first = replicas[0];
    let other = others.unwrap();
    let to = |replica: usize| {
        ListChange::Opened(NextList {
            partition: 0,
            region: String::new(),
            step: ListStep::Replaced {
                position: 0,
                replica: replica as u32,
            },
        })
    };
    let closed = ListChange::Closed(ListPlace {
        partition: 0,
        since: file.epoch + 1,
    });
    let mut view = file.clone();
    let records = [to(other), closed, to(first)].map(|change| {
        let record = EpochRecord {
            number: view.epoch + 1,
            before: view.tip.hash,
            lists: vec![change],
            ..EpochRecord::default()
        };
        view = annulet_ring::metadata::apply(&view, &record).unwrap();
        record.encode()
    });
    (file.members[first].id.0, records.to_vec())
}

#[test]
fn range_regained_before_it_was_drained_is_not_cleared() {
    let file = view(4, |_| {});
    let (own, records) = move_away_and_back(&file);
    let noted = |server: &Server| RangeOwnership::load(&server.store).unwrap();
    // The node learns the epochs one by one, or all at once.
    for at_once in [1, 3] {
        let mut server = Server::new(own, &file);
        let mut epoch = file.epoch;
        for records in records.chunks(at_once) {
            epoch += at_once as u64;
            let step = server.offer(records, epoch);
            assert!(step.changed.unready.is_empty(), "{step:?}");
        }
        assert_eq!(server.log.view().epoch, 4);
        let RangeOwnership { unready, lost } = noted(&server);
        assert_eq!((unready.len(), lost.len()), (0, 1));
    }
    // Once the node has drained the range, it starts with an empty one.
    let mut server = Server::new(own, &file);
    server.offer(&records[..2], 3);
    let handed = Change::Delete(Family::Notes, noted(&server).lost[0].lost_note());
    server.store.write(vec![handed]).unwrap();
    let step = server.offer(&records[2..], 4);
    assert_eq!(step.changed.unready.len(), 1);
    assert_eq!(noted(&server), step.changed);
}

#[test]
fn node_that_moves_up_the_preference_list_serves_immediately() {
    let file = view(3, |_| {});
    let replicas: Vec<_> = file.table.regions[0].list(0).collect();
    let removed = ListChange::Opened(NextList {
        partition: 0,
        region: String::new(),
        step: ListStep::Removed { position: 0 },
    });
    let record = EpochRecord {
        number: file.epoch + 1,
        before: file.tip.hash,
        lists: vec![removed],
        ..EpochRecord::default()
    };
    // Buckets with one or two replicas have no other node that could serve.
    for replica in &replicas[1..] {
        let mut server = Server::new(file.members[*replica].id.0, &file);
        let step = server.offer(&[record.encode()], file.epoch + 1);
        assert!(step.installed.is_some(), "{step:?}");
        assert_eq!(step.changed, RangeOwnership::default());
    }
}
