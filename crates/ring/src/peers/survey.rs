//! One node's part in a survey: it divides the nodes among delegates, and merges their replies.
//!
//! The first node of each share is its delegate, and repeats the process. If a delegate fails, it
//! gets a second request for itself alone, and two other nodes each take half of its share.

use annulet_protocol::ids::NodeId;
use annulet_protocol::survey::{NodeList, NodeRange, SurveyReply, Topic};
use annulet_protocol::view::View;
use std::collections::BTreeMap;

/// The time for a whole survey, in milliseconds. Only a failing delegate can use it up.
pub const BUDGET_MS: u64 = 30_000;
/// The number of shares.
pub const FANOUT: usize = 16;
/// The time to connect to a node and to get its own answer, in milliseconds.
const HOP_MS: u64 = 3_000;
/// No request is sent with less time left than this, in milliseconds.
const LEFT_MS_MIN: u64 = 500;
/// The most requests that a node sends in one survey.
const REQUESTS_MAX: usize = 256;

/// The most other regions through which a region is asked.
const DETOURS_MAX: usize = 3;

/// The state of one node's part.
#[derive(Debug)]
pub struct Survey {
    topic: Topic,
    budget_ms: u64,
    requests: usize,
    reply: SurveyReply,
}

/// A request that the caller must send. It reports the result to [`Survey::handle_reply`].
#[derive(Debug)]
pub struct Request {
    /// The delegate.
    pub to: NodeId,
    /// The question, for the delegate's share.
    pub topic: Topic,
    /// The time to wait for the reply, in milliseconds.
    pub timeout_ms: u64,
    /// The time that the delegate may take, in milliseconds.
    pub budget_ms: u64,
    share: Vec<NodeId>,
    is_retry: bool,
}

impl Request {
    /// Whether the delegate has a share to survey. Such a request needs a new connection: only a
    /// failed handshake tells a frozen delegate from one that is waiting for its share.
    pub fn is_delegated(&self) -> bool {
        self.share.len() > 1
    }
}

/// The topic that asks for a summary of all members.
pub fn whole_cluster() -> Topic {
    Topic::Summary(NodeRange {
        from: NodeId(0),
        until: NodeId(u64::MAX),
    })
}

/// Whether a node is among those that a topic asks. The first node of a survey may not be.
pub fn is_asked(topic: &Topic, node: NodeId) -> bool {
    match topic {
        Topic::Summary(range) => (range.from..=range.until).contains(&node),
        Topic::Copies(list) => list.nodes.contains(&node),
        Topic::Unknown => false,
    }
}

/// The nodes of one region that a question is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionShare {
    /// The nodes.
    pub nodes: Vec<NodeId>,
    /// The delegates in third regions through which to ask them too.
    pub detours: Vec<NodeId>,
}

/// Divides nodes by region, because a delegate may be cut off from other regions. A region of which
/// node `own` hears no member is also asked through the regions that it does hear.
pub fn by_region(
    view: &View,
    own: NodeId,
    nodes: &[NodeId],
    is_heard: impl Fn(NodeId) -> bool,
) -> Vec<RegionShare> {
    let region = |node| view.member(node).map_or("", |member| &member.region);
    let mut shares = BTreeMap::<&str, Vec<NodeId>>::new();
    for node in nodes {
        shares.entry(region(*node)).or_default().push(*node);
    }
    let mut heard = BTreeMap::new();
    if shares.keys().any(|name| *name != region(own)) {
        let others = view.members.iter().filter(|one| one.region != region(own));
        heard.extend(
            others
                .filter(|m| is_heard(m.id))
                .map(|m| (&*m.region, m.id)),
        );
    }
    let share = |(name, nodes)| {
        let is_cut = name != region(own) && !heard.contains_key(name);
        let detours = heard.values().copied().filter(|_| is_cut);
        let detours = detours.take(DETOURS_MAX).collect();
        RegionShare { nodes, detours }
    };
    shares.into_iter().map(share).collect()
}

impl Request {
    /// A request that has a delegate in another region ask these nodes for their progress.
    pub fn detour(to: NodeId, nodes: Vec<NodeId>) -> Self {
        let budget_ms = if nodes.len() > FANOUT {
            BUDGET_MS
        } else {
            HOP_MS
        };
        Self {
            to,
            topic: Topic::Copies(NodeList { nodes }),
            timeout_ms: budget_ms + HOP_MS,
            budget_ms,
            share: Vec::new(),
            is_retry: true,
        }
    }
}

impl Survey {
    /// Begins the part of node `own`. It ends when every request has a result.
    pub fn begin(
        own: NodeId,
        members: &[NodeId],
        topic: Topic,
        budget_ms: u64,
    ) -> (Self, Vec<Request>) {
        let mut nodes = match &topic {
            Topic::Summary(range) => {
                let rest = &members[members.partition_point(|node| *node < range.from)..];
                rest[..rest.partition_point(|node| *node <= range.until)].to_vec()
            }
            Topic::Copies(list) => list.nodes.clone(),
            Topic::Unknown => Vec::new(),
        };
        nodes.sort_unstable();
        nodes.dedup();
        let mut survey = Self {
            topic,
            budget_ms: budget_ms.min(BUDGET_MS),
            requests: 0,
            reply: SurveyReply::default(),
        };
        let length = nodes.len().div_ceil(FANOUT).max(1);
        // A share must not span this node, which a range would include again.
        let shares = nodes.split(|node| *node == own);
        let shares = shares.flat_map(|nodes| nodes.chunks(length));
        let requests = shares.filter_map(|share| survey.request(share, false, 0));
        let requests = requests.collect();
        (survey, requests)
    }

    /// Takes the result of a request, `elapsed_ms` after the beginning. `None`: it failed. Returns
    /// further requests.
    pub fn handle_reply(
        &mut self,
        request: Request,
        reply: Option<SurveyReply>,
        elapsed_ms: u64,
    ) -> Vec<Request> {
        if let Some(reply) = reply {
            self.reply.merge(reply);
            return Vec::new();
        }
        if request.is_retry {
            self.give_up(&request.share);
            return Vec::new();
        }
        let (delegate, rest) = request.share.split_at(1);
        let halves = rest.chunks(rest.len().div_ceil(2).max(1));
        let shares = halves.map(|half| (half, false)).chain([(delegate, true)]);
        let requests =
            shares.filter_map(|(share, is_retry)| self.request(share, is_retry, elapsed_ms));
        requests.collect()
    }

    /// The merged replies, with this node's own.
    pub fn finish(mut self, own: SurveyReply) -> SurveyReply {
        self.reply.merge(own);
        self.reply
    }

    fn request(&mut self, share: &[NodeId], is_retry: bool, elapsed_ms: u64) -> Option<Request> {
        let to = *share.first()?;
        let until = *share.last()?;
        let left_ms = self.budget_ms.saturating_sub(elapsed_ms);
        if left_ms < LEFT_MS_MIN || self.requests >= REQUESTS_MAX {
            self.give_up(share);
            return None;
        }
        self.requests += 1;
        let share = share.to_vec();
        let topic = match self.topic {
            Topic::Summary(_) | Topic::Unknown => Topic::Summary(NodeRange { from: to, until }),
            Topic::Copies(_) => Topic::Copies(NodeList {
                nodes: share.clone(),
            }),
        };
        let timeout_ms = if to == until {
            left_ms.min(HOP_MS)
        } else {
            left_ms
        };
        Some(Request {
            to,
            topic,
            timeout_ms,
            budget_ms: timeout_ms.saturating_sub(HOP_MS),
            share,
            is_retry,
        })
    }

    fn give_up(&mut self, nodes: &[NodeId]) {
        let mut reply = SurveyReply::default();
        reply.summary.unreachable = nodes.to_vec();
        self.reply.merge(reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::metadata::CopiesOver;
    use annulet_protocol::survey::NodeCopies;

    struct Cluster {
        members: Vec<NodeId>,
        is_down: fn(NodeId) -> bool,
        requests_max: usize,
    }

    impl Cluster {
        fn ask(&mut self, node: NodeId, topic: Topic, budget_ms: u64) -> SurveyReply {
            let mut own = SurveyReply::default();
            let copies = CopiesOver::default();
            own.copies
                .extend(is_asked(&topic, node).then_some(NodeCopies { node, copies }));
            let (mut survey, mut requests) = Survey::begin(node, &self.members, topic, budget_ms);
            while let Some(request) = requests.pop() {
                let is_up = !(self.is_down)(request.to);
                let reply =
                    is_up.then(|| self.ask(request.to, request.topic.clone(), request.budget_ms));
                requests.extend(survey.handle_reply(request, reply, 0));
            }
            self.requests_max = self.requests_max.max(survey.requests);
            survey.finish(own)
        }
    }

    /// Checks that every node of `asked` answers once or is down. Returns the most requests.
    fn check(topic: Topic, asked: &[NodeId], is_down: fn(NodeId) -> bool) -> usize {
        let mut cluster = Cluster {
            members: (1..=5_000).map(NodeId).collect(),
            is_down,
            requests_max: 0,
        };
        let reply = cluster.ask(NodeId(1_001), topic, BUDGET_MS);
        let mut answered: Vec<_> = reply.copies.iter().map(|one| one.node).collect();
        answered.sort();
        let (down, up): (Vec<_>, Vec<_>) = asked.iter().partition(|node| is_down(**node));
        assert_eq!((answered, reply.summary.unreachable), (up, down));
        cluster.requests_max
    }

    #[test]
    fn every_node_answers_once_and_none_sends_many_requests() {
        let all: Vec<_> = (1..=5_000).map(NodeId).collect();
        assert!(check(whole_cluster(), &all, |_| false) <= FANOUT + 1);
        assert!(check(whole_cluster(), &all, |node| node.0 % 3 == 0) < REQUESTS_MAX);
        let nodes: Vec<_> = all.into_iter().step_by(7).collect();
        let topic = Topic::Copies(NodeList {
            nodes: nodes.clone(),
        });
        check(topic, &nodes, |node| node.0 % 10 == 0);
    }

    #[test]
    fn a_node_that_is_cut_off_gives_up_after_a_bounded_number_of_requests() {
        let all: Vec<_> = (1..=5_000).map(NodeId).collect();
        let requests = check(whole_cluster(), &all, |node| node.0 != 1_001);
        assert_eq!(requests, REQUESTS_MAX);
    }

    #[test]
    fn only_a_region_that_is_not_heard_is_asked_through_another() {
        let member = |id: u64| annulet_protocol::view::Member {
            id: NodeId(id),
            address: format!("kv-{id}:7400"),
            capacity: 1,
            zone: String::new(),
            region: ["ap", "eu", "us"][(id as usize - 1) / 2].into(),
            state: annulet_protocol::view::MemberState::Active,
        };
        let plan = crate::cluster::Plan {
            cluster: Default::default(),
            name: "test".into(),
            seed: 1,
            epoch: 1,
            value_bytes_max: 1_000,
            partitions: 2,
            list_length: 2,
            members: (1..=6).map(member).collect(),
            buckets: Vec::new(),
        };
        let view = plan.view().unwrap();
        let all = [1, 2, 4, 5, 6].map(NodeId);
        let detours = |heard: &[u64]| {
            let shares = by_region(&view, NodeId(3), &all, |node| heard.contains(&node.0));
            Vec::from_iter(shares.into_iter().map(|share| share.detours))
        };
        assert_eq!(detours(&[2, 5]), [[], [], []]);
        assert_eq!(detours(&[4, 5]), [vec![NodeId(5)], vec![], vec![]]);
        assert_eq!(detours(&[4]), [[], [], []]);
    }

    #[test]
    fn no_request_outlasts_the_budget() {
        let members: Vec<_> = (1..=100).map(NodeId).collect();
        let (mut survey, mut requests) = Survey::begin(NodeId(1), &members, whole_cluster(), 9_000);
        let again = survey.handle_reply(requests.remove(0), None, 7_000);
        assert_eq!(
            Vec::from_iter(again.iter().map(|r| r.timeout_ms)),
            [2_000; 3]
        );
        let too_late = survey.handle_reply(requests.remove(0), None, 8_900);
        assert!(too_late.is_empty());
        let reply = survey.finish(SurveyReply::default());
        assert_eq!(reply.summary.unreachable.len(), 7);
    }
}
