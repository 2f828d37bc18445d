//! Three replicas and their background work: anti-entropy, the proof, and purging.

use super::replicas::{Node, Replicas};
use annulet_protocol::repair::RangeState;
use annulet_protocol::timestamp::Stamp;
use annulet_replica::repair::marks::Marks;
use annulet_replica::repair::proof::{Closing, Report};

pub(crate) const REPLICAS: usize = 3;
/// Later than every write and every expiry that has passed.
const LAST_CLOSING_MS: u8 = 150;

/// A renaming of the replicas: the old index for each new one.
pub(crate) type Order = [usize; REPLICAS];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Cluster {
    pub(crate) nodes: [Node; REPLICAS],
    /// For each replica in the middle of a pass: the peer that it has merged, and up to which time.
    halfway: [Option<(u8, u8)>; REPLICAS],
}

/// A step of background work, by the replica that is named first.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Background {
    /// It closes a time, in milliseconds. The product also waits for the grace period and for its
    /// peers, so the model allows more than the product does.
    Close(u8, u8),
    /// It pulls from a peer. The second of two pulls can raise `merged`.
    Pull(u8, u8),
    /// It reads the marks of the peers that answer, which can raise its floor.
    Poll(u8, [bool; 2]),
    /// It purges the dead records below its floor.
    Purge(u8),
}

impl Cluster {
    /// The steps that change anything. `closings_ms`: the times that replicas may close.
    pub(crate) fn steps(
        &self,
        replicas: &mut Replicas,
        closings_ms: impl Iterator<Item = u8> + Clone,
        mut visit: impl FnMut(Background, Self),
    ) {
        for own in 0..REPLICAS as u8 {
            let closings = closings_ms.clone().map(|ms| Background::Close(own, ms));
            let pulls = peers(own).map(|peer| Background::Pull(own, peer));
            let polls = [[true, true], [true, false], [false, true]];
            let polls = polls.map(|answering| Background::Poll(own, answering));
            let steps = closings.chain(pulls).chain(polls);
            for step in steps.chain([Background::Purge(own)]) {
                let after = self.after(replicas, step);
                if after != *self {
                    visit(step, after);
                }
            }
        }
    }

    /// The replicas after one undisturbed round of the proof that covers all writes.
    pub(crate) fn converged(&self, replicas: &mut Replicas) -> [Node; REPLICAS] {
        let all = || 0..REPLICAS as u8;
        let pulls = |own| peers(own).map(|peer| Background::Pull(own, peer));
        let steps = all()
            .map(|own| Background::Close(own, LAST_CLOSING_MS))
            .chain(all().flat_map(pulls))
            .chain(all().map(|own| Background::Poll(own, [true; 2])))
            .chain(all().map(Background::Purge));
        let last = steps.fold(*self, |cluster, step| cluster.after(replicas, step));
        last.nodes
    }

    pub(crate) fn has_floor(&self, replicas: &Replicas) -> bool {
        let has_floor = |node: &Node| replicas.marks(*node).floor > Stamp::default();
        self.nodes.iter().any(has_floor)
    }

    /// The renamings that sort the replicas by state, each with its result.
    pub(crate) fn sorted(&self) -> impl Iterator<Item = (Order, Self)> {
        const ORDERS: [Order; 6] = [
            [0, 1, 2],
            [0, 2, 1],
            [1, 0, 2],
            [1, 2, 0],
            [2, 0, 1],
            [2, 1, 0],
        ];
        let sorts = |[a, b, c]: &Order| {
            self.nodes[*a] <= self.nodes[*b] && self.nodes[*b] <= self.nodes[*c]
        };
        ORDERS.into_iter().filter(sorts).map(|order| {
            let mut names = [0; REPLICAS];
            (0..REPLICAS).for_each(|new| names[order[new]] = new as u8);
            let rename = |(peer, ms): (u8, u8)| (names[usize::from(peer)], ms);
            let renamed = Self {
                nodes: order.map(|old| self.nodes[old]),
                halfway: order.map(|old| self.halfway[old].map(rename)),
            };
            (order, renamed)
        })
    }

    fn after(mut self, replicas: &mut Replicas, step: Background) -> Self {
        let (Background::Close(own, _)
        | Background::Pull(own, _)
        | Background::Poll(own, _)
        | Background::Purge(own)) = step;
        let at = usize::from(own);
        let nodes = self.nodes;
        let before = replicas.marks(nodes[at]);
        let mut marks = before;
        match step {
            Background::Close(_, ms) => marks.closed = marks.closed.max(Stamp::at(ms.into())),
            Background::Pull(_, peer) => marks = self.pull(replicas, at, peer),
            Background::Poll(_, answering) => {
                let report = |index: usize| Report {
                    state: answering[index]
                        .then(|| replicas.reported(nodes[usize::from(peers(own)[index])])),
                    pulled: false,
                };
                if before.merged > before.floor {
                    marks = advance(replicas, before, [report(0), report(1)]);
                }
            }
            Background::Purge(_) => self.nodes[at] = replicas.scan(nodes[at]),
        }
        if marks != before {
            self.nodes[at] = replicas.mark(self.nodes[at], marks);
            self.halfway[at] = None;
        }
        self
    }

    /// Returns the replica's marks after the pull.
    fn pull(&mut self, replicas: &mut Replicas, own: usize, peer: u8) -> Marks {
        let (node, merged) = replicas.pull(self.nodes[own], self.nodes[usize::from(peer)]);
        self.nodes[own] = node;
        let marks = replicas.marks(node);
        if merged <= marks.merged {
            return marks;
        }
        let report = |closed| Report {
            state: Some(RangeState {
                closed,
                ..RangeState::default()
            }),
            pulled: true,
        };
        let earlier = self.halfway[own].replace((peer, merged.millis() as u8));
        let earlier = earlier.filter(|(other, _)| *other != peer);
        let earlier = earlier.map(|(_, ms)| report(Stamp::at(ms.into())));
        advance(
            replicas,
            marks,
            [report(merged), earlier.unwrap_or_default()],
        )
    }
}

/// The two other replicas.
pub(crate) fn peers(own: u8) -> [u8; 2] {
    [(own + 1) % 3, (own + 2) % 3]
}

fn advance(replicas: &Replicas, own: Marks, reports: [Report; 2]) -> Marks {
    replicas.rules.advance(own, &reports, Closing::default())
}
