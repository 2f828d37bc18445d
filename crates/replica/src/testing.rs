//! Fixtures that the unit tests of several modules share.

use crate::repair::marks::{Marks, RangeMarks};
use crate::storage::{Batch, Family, Slice, Span, Store, StoreError};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::hash::KeyHash;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::placement::Joint;
use annulet_protocol::view::{Member, MemberState, View};
use annulet_ring::cluster::Plan;
use bytes::Bytes;

/// Nodes 1 to 4 at epoch 3. Nodes 1, 2 and 3 are the replicas of the only partition.
pub(crate) fn three_of_four(buckets: Vec<Bucket>) -> View {
    let mut view = view((1..=4).map(|id| member(id, "")).collect(), buckets);
    view.table.regions[0].set(0, &[0, 1, 2]);
    view
}

/// Nodes 1 to 3 in the north and 4 to 7 in the south, at epoch 3. All but node 7 are replicas of
/// the only partition.
pub(crate) fn two_regions(buckets: Vec<Bucket>) -> View {
    let north = (1..=3).map(|id| member(id, "north"));
    let south = (4..=7).map(|id| member(id, "south"));
    let mut view = view(north.chain(south).collect(), buckets);
    view.table.regions[1].set(0, &[3, 4, 5]);
    view
}

/// `count` nodes with 1,024 partitions, at epoch 3.
pub(crate) fn many(count: u64, buckets: Vec<Bucket>) -> View {
    let plan = Plan {
        partitions: 1_024,
        ..plan((1..=count).map(|id| member(id, "")).collect(), buckets)
    };
    plan.view().expect("a sound plan")
}

fn member(id: u64, region: &str) -> Member {
    Member {
        id: NodeId(id),
        address: format!("server-{id}:1"),
        capacity: 1,
        zone: String::new(),
        region: region.into(),
        state: MemberState::Active,
    }
}

fn view(members: Vec<Member>, buckets: Vec<Bucket>) -> View {
    plan(members, buckets).view().expect("a sound plan")
}

fn plan(members: Vec<Member>, buckets: Vec<Bucket>) -> Plan {
    Plan {
        cluster: ClusterId([1; 16]),
        name: "test".into(),
        seed: 1,
        epoch: 3,
        value_bytes_max: 1 << 20,
        partitions: 1,
        list_length: 3,
        members,
        buckets,
    }
}

/// The next view, in which the partition is moving to the member indices `next`.
pub(crate) fn opened(view: &View, next: &[u32]) -> View {
    opened_in("", view, next)
}

/// As [`opened`], for the preference list of one region.
pub(crate) fn opened_in(region: &str, view: &View, next: &[u32]) -> View {
    let mut view = view.clone();
    view.epoch += 1;
    let joint = Joint {
        partition: 0,
        region: region.into(),
        next: next.to_vec(),
    };
    view.table.open(joint, view.epoch);
    view
}

/// The marks of a future replica that has inherited them for every move of a view.
pub(crate) fn inherited(view: &View) -> RangeMarks {
    let mut all = RangeMarks::default();
    for joint in &view.table.joint {
        let range = KeyHash::token_range(joint.partition, view.table.partitions);
        let marks = Marks {
            inherited: view.table.lists_epoch(joint.partition),
            ..Marks::default()
        };
        for bucket in &view.buckets {
            all.set(bucket.number, range, marks, &mut Vec::new());
        }
    }
    all
}

/// A store that fails to read these keys of one family.
pub(crate) struct Torn<'a, S> {
    store: &'a S,
    family: Family,
    keys: &'a [Bytes],
    /// The error that those reads return.
    why: StoreError,
}

impl<'a, S: Store> Torn<'a, S> {
    /// Reports these records as corrupt.
    pub(crate) fn new(store: &'a S, keys: &'a [Bytes]) -> Self {
        let why = StoreError::Corrupt("a block".into());
        Self {
            store,
            family: Family::Records,
            keys,
            why,
        }
    }

    /// Reports that the files of these keys cannot be opened now.
    pub(crate) fn closed(store: &'a S, family: Family, keys: &'a [Bytes]) -> Self {
        let why = StoreError::Unreadable("too many open files".into());
        Self {
            store,
            family,
            keys,
            why,
        }
    }

    fn lacks(&self, family: Family, key: &Bytes) -> bool {
        family == self.family && self.keys.contains(key)
    }
}

impl<S: Store> Store for Torn<'_, S> {
    fn read(&self, family: Family, keys: &[Bytes]) -> Vec<Result<Option<Bytes>, StoreError>> {
        let found = keys.iter().zip(self.store.read(family, keys));
        let read = |(key, found)| {
            if self.lacks(family, key) {
                Err(self.why.clone())
            } else {
                found
            }
        };
        found.map(read).collect()
    }

    fn range(&self, family: Family, span: &Span) -> Result<Slice, StoreError> {
        let slice = self.store.range(family, span)?;
        if slice.entries.iter().any(|(key, _)| self.lacks(family, key)) {
            Err(self.why.clone())
        } else {
            Ok(slice)
        }
    }

    fn buckets(&self) -> Result<Vec<u32>, StoreError> {
        self.store.buckets()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.store.write(batch)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.store.sync()
    }
}
