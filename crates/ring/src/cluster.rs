//! A first view from a list of members and buckets.

use crate::metadata;
use crate::placement::planner::{self, Candidate, TableSpec};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::ids::ClusterId;
use annulet_protocol::placement::{RegionTable, Table};
use annulet_protocol::view::{Member, Tip, View};

/// The inputs of a cluster's first view.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's display name.
    pub name: String,
    /// Seed of the key hash.
    pub seed: u64,
    /// The view's epoch number.
    pub epoch: u64,
    /// The maximum size of a value in bytes.
    pub value_bytes_max: u32,
    /// The number of partitions, a power of two.
    pub partitions: u32,
    /// The length of the preference lists, in regions with enough nodes.
    pub list_length: usize,
    /// The nodes, in any order.
    pub members: Vec<Member>,
    /// The buckets, in any order.
    pub buckets: Vec<Bucket>,
}

impl Plan {
    /// Builds the view. The result is the same on every machine, for any order of members.
    ///
    /// # Errors
    /// If the plan is invalid. The message says what is allowed.
    pub fn view(mut self) -> Result<View, String> {
        self.members.sort_by_key(|member| member.id);
        self.buckets.sort_by_key(|bucket| bucket.number);
        let candidates: Vec<_> = self
            .members
            .iter()
            .map(|member| Candidate {
                capacity: member.capacity,
                zone: member.zone.clone(),
                region: member.region.clone(),
            })
            .collect();
        let spec = TableSpec {
            partitions: self.partitions,
            list_length: self.list_length,
        };
        let regions = planner::build(&candidates, &spec).map_err(|error| error.to_string())?;
        let members = self.members.len();
        let regions = regions.into_iter().map(|plan| {
            let length = plan.length as u8;
            RegionTable::new(&plan.region, length, members, plan.replicas)
        });
        let view = View {
            cluster: self.cluster,
            name: self.name,
            seed: self.seed,
            epoch: self.epoch,
            value_bytes_max: self.value_bytes_max,
            members: self.members.into(),
            table: Table {
                partitions: self.partitions,
                epoch: self.epoch,
                list_length: u8::try_from(self.list_length).unwrap_or(u8::MAX),
                regions: regions.collect(),
                ..Table::default()
            },
            buckets: self.buckets,
            tip: Tip::default(),
        };
        let view = metadata::begin(view);
        view.validate()?;
        Ok(view)
    }
}
