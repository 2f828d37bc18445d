//! Runs the real controller from the removal of dead nodes until their replicas are rebuilt.

use super::network::{Call, Network};
use super::survey::Surveyor;
use super::world::STORED_BYTES;
use super::{Costs, id, index};
use annulet_protocol::auto_remove::REMOVALS_MAX;
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::metadata::{CopiesOver, EpochRecord, ListChange, ListPlace, MetadataAnswer};
use annulet_protocol::survey::{NodeCopies, NodeList, SurveyReply, Topic};
use annulet_protocol::view::View;
use annulet_ring::metadata::{apply, propose_removals};
use annulet_ring::peers::survey::BUDGET_MS;
use annulet_ring::placement::replicas::{current_lists, next_lists};
use annulet_ring::rebalance::controller::{
    Controller, Effect, Findings, Look, QUESTION_MS, limits,
};
use annulet_ring::rebalance::reconcile;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The rate at which a node receives its new replicas, one after the other.
pub const BYTES_PER_SECOND: u64 = 50_000_000;

/// The conditions of a rebuild.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The number of dead nodes, all in one zone.
    pub dead: usize,
    /// The probability that a message is lost.
    pub loss: f64,
    /// The time until a node has a new epoch, in milliseconds.
    pub gossip_ms: u64,
    /// The time of the controller's work.
    pub costs: Costs,
    /// The simulation ends after this many plans, which take most of its time.
    pub plans_max: usize,
}

/// How far a rebuild came.
#[derive(Clone, Copy, Debug)]
pub struct Rebuilt {
    /// The partition replicas of the dead nodes.
    pub replicas: usize,
    /// Those that were rebuilt.
    pub rebuilt: usize,
    /// The seconds until the last of those was.
    pub seconds: f64,
    /// The bytes per second that the controller sent and received.
    pub controller_traffic: f64,
}

struct Rebuild {
    scenario: Scenario,
    view: Arc<View>,
    network: Network,
    controller: NodeId,
    now_ms: u64,
    /// When each moving partition has been streamed, and when each node has received all of its.
    streamed_ms: HashMap<u32, u64>,
    busy_ms: HashMap<NodeId, u64>,
    partition_ms: u64,
    plans: usize,
    /// The input of the last plan, if nothing followed from it.
    fruitless: Option<(u64, Findings)>,
}

/// The first nodes of one zone that are not voters.
fn doomed(view: &View, count: usize) -> Vec<NodeId> {
    let first = &view.members[0];
    let members = view.members.iter();
    let zone = members.filter(|member| member.region == first.region && member.zone == first.zone);
    // The third has the average capacity.
    let ids = zone.skip(2).map(|member| member.id);
    let others = ids.filter(|node| !view.tip.keepers.contains(node));
    others.take(count).collect()
}

/// The view in which the dead nodes of a scenario are being decommissioned.
///
/// # Panics
/// If they cannot be.
pub fn after_removal(view: &View, count: usize) -> View {
    let dead = doomed(view, count);
    let batches = dead.chunks(REMOVALS_MAX);
    batches.fold(view.clone(), |view, batch| {
        let batch: Vec<_> = batch.iter().map(|node| (*node, 0)).collect();
        let record = propose_removals(&view, ChangeId::default(), &batch, &dead, 0);
        apply(&view, &record.expect("nodes that can leave")).expect("a record for this view")
    })
}

/// Simulates a rebuild.
pub fn measure(view: &View, scenario: Scenario) -> Rebuilt {
    let nodes = view.members.len();
    let regions = view.table.regions.len();
    let mut network = Network::new(1, nodes, regions, scenario.loss);
    for node in doomed(view, scenario.dead) {
        network.hosts[index(node)].is_down = true;
    }
    let capacity: u64 = view.members.iter().map(|m| u64::from(m.capacity)).sum();
    let places = view.table.regions.iter().flat_map(|table| table.places());
    let partition_bytes = capacity * STORED_BYTES / places.count() as u64;
    let mut rebuild = Rebuild {
        view: Arc::new(after_removal(view, scenario.dead)),
        controller: view.tip.keepers[0],
        now_ms: 0,
        streamed_ms: HashMap::new(),
        busy_ms: HashMap::new(),
        partition_ms: partition_bytes * 1_000 / BYTES_PER_SECOND,
        plans: 0,
        fruitless: None,
        scenario,
        network,
    };
    let mut controller = Controller::default();
    controller.handle_view(view, true);
    let replicas = rebuild.replicas_left();
    let mut left = replicas;
    let mut progressed_ms = 0;
    while left > 0 && rebuild.plans < scenario.plans_max {
        let view = Arc::clone(&rebuild.view);
        let began_ms = rebuild.now_ms;
        let record = rebuild.look(&mut controller);
        if let Some(record) = &record {
            rebuild.commit(record);
            let now_left = rebuild.replicas_left();
            if now_left < left {
                left = now_left;
                progressed_ms = rebuild.now_ms;
            }
        }
        rebuild.now_ms += controller.handle_end(&view, record.is_some(), rebuild.now_ms - began_ms);
    }
    let bytes = rebuild.network.hosts[index(rebuild.controller)].bytes;
    Rebuilt {
        replicas,
        rebuilt: replicas - left,
        seconds: progressed_ms as f64 / 1e3,
        controller_traffic: bytes as f64 * 1e3 / rebuild.now_ms as f64,
    }
}

impl Rebuild {
    /// The replicas that are still assigned to dead nodes. They are all in the first region.
    fn replicas_left(&self) -> usize {
        let ids = self.view.members.ids();
        let is_dead = |at: &u32| self.network.hosts[index(ids[*at as usize])].is_down;
        self.view.table.regions[0].places().filter(is_dead).count()
    }

    fn look(&mut self, controller: &mut Controller) -> Option<EpochRecord> {
        let view = Arc::clone(&self.view);
        let change = ChangeId::default();
        let (mut look, mut next) = Look::begin(controller, view, change, self.now_ms);
        loop {
            next = match next {
                // No node joins, so the only question with addressees is that about copies.
                Effect::Ask(nodes, _) => {
                    let answers = self.ask(nodes);
                    look.handle_answers(controller, answers, self.now_ms)
                }
                Effect::Plan(found) => look.handle_plan(self.plan(found)),
                Effect::Done(record) => return record,
            };
        }
    }

    fn ask(&mut self, nodes: Vec<NodeId>) -> Vec<(NodeId, MetadataAnswer)> {
        let view = &*self.view;
        let mut over = HashMap::<NodeId, Vec<ListPlace>>::new();
        let joints = view.table.joint.iter();
        for joint in joints.filter(|joint| self.streamed_ms[&joint.partition] <= self.now_ms) {
            let partition = joint.partition;
            let since = view.table.lists_epoch(joint.partition);
            for node in next_lists(view, joint).into_iter().flatten() {
                let places = over.entry(node).or_default();
                places.push(ListPlace { partition, since });
            }
        }
        let answer = |node| {
            let copies = CopiesOver {
                over: over.get(&node).cloned().unwrap_or_default(),
                epoch: view.ordinal(),
                partitions: view.table.partitions,
                ..CopiesOver::default()
            };
            SurveyReply {
                copies: vec![NodeCopies { node, copies }],
                ..SurveyReply::default()
            }
        };
        let mut surveyor = Surveyor {
            network: &mut self.network,
            view,
            answer: &answer,
        };
        let topic = Topic::Copies(NodeList { nodes });
        let (reply, took_ms) = surveyor.run(self.controller, topic, BUDGET_MS);
        self.now_ms += took_ms;
        let answer = |one: NodeCopies| (one.node, MetadataAnswer::Copied(one.copies));
        reply.copies.into_iter().map(answer).collect()
    }

    fn plan(&mut self, found: Findings) -> Option<EpochRecord> {
        self.now_ms += self.scenario.costs.plan_ms;
        let input = (self.view.epoch, found);
        if self.fruitless.as_ref() == Some(&input) {
            return None;
        }
        self.plans += 1;
        let found = &input.1;
        let missing = found.missing(&found.silent);
        let over = (&found.done[..], &found.handed[..]);
        let record = reconcile::follow(
            &self.view,
            ChangeId::default(),
            over,
            missing,
            limits(&self.view),
        );
        let record = record.expect("a table for the surviving nodes");
        self.fruitless = record.is_none().then_some(input);
        record
    }

    /// Decides a record, and starts the streams that it opens.
    fn commit(&mut self, record: &EpochRecord) {
        let encoded = record.encode();
        EpochRecord::decode(&encoded).expect("a record within the limits");
        let bytes = encoded.len();
        for bytes in [0, bytes, bytes] {
            self.now_ms += self.majority_ms(bytes);
        }
        self.view = Arc::new(apply(&self.view, record).expect("a record for this view"));
        let begins_ms = self.now_ms + self.scenario.gossip_ms;
        for change in &record.lists {
            let (ListChange::Opened(_), partition) = (change, change.partition()) else {
                continue;
            };
            let joint = self.view.table.joint(partition).expect("an opened move");
            let current = current_lists(&self.view, partition).into_iter().flatten();
            let current: BTreeSet<_> = current.collect();
            let mut next = next_lists(&self.view, joint).into_iter().flatten();
            let streamed_ms = next.find(|node| !current.contains(node)).map(|receiver| {
                let busy_ms = self.busy_ms.entry(receiver).or_default();
                *busy_ms = begins_ms.max(*busy_ms) + self.partition_ms;
                *busy_ms
            });
            let streamed_ms = streamed_ms.unwrap_or(begins_ms);
            self.streamed_ms.insert(partition, streamed_ms);
        }
    }

    /// The time of one phase of Paxos, which is repeated until a majority answers.
    fn majority_ms(&mut self, bytes: usize) -> u64 {
        let voters = &self.view.tip.keepers;
        let mut times: Vec<_> = (voters.iter().map(|voter| index(*voter)))
            .filter(|to| id(*to) != self.controller)
            .filter_map(|to| {
                let call = Call {
                    from: index(self.controller),
                    to,
                    bytes: [bytes + 100, 100],
                    service_ms: self.scenario.costs.apply_ms,
                    timeout_ms: QUESTION_MS,
                    is_lasting: true,
                };
                let outcome = self.network.call(call, self.now_ms);
                outcome.is_answered.then_some(outcome.ended_ms)
            })
            .collect();
        times.sort_unstable();
        let needed = times.get((voters.len() / 2).saturating_sub(1)).copied();
        needed.unwrap_or_else(|| QUESTION_MS + self.majority_ms(bytes))
    }
}
