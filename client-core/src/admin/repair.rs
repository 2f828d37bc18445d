//! The nodes' repair reports, and the figures for the whole cluster that follow from them.

mod full;
#[cfg(test)]
mod tests;

use super::ask::{ASKED_MAX, REPORT_MAX};
use crate::client::Client;
use annulet_coordinator::Result;
use annulet_protocol::ids::NodeId;
use annulet_protocol::repair::status::{BucketShare, PurgeDelay, RepairReport};
use annulet_protocol::route::{self, Empty};
use annulet_protocol::size_limit::SizeLimit;
use annulet_protocol::view::{Member, MemberState, View};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

pub use full::{Repair, RepairProgress, RepairState};

/// The whole ring, in parts per billion.
const RING_PPB: u128 = 1_000_000_000;

/// The repair reports of a cluster's nodes.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct RepairStatus {
    /// The members, except those that are marked as lost.
    pub members: Vec<MemberRepair>,
    /// The size limits, by bucket number.
    limits: BTreeMap<u32, SizeLimit>,
}

/// One node's repair report.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberRepair {
    /// The node's id.
    pub id: NodeId,
    /// The node's `host:port`.
    pub address: String,
    /// The report, or the reason why there is none.
    pub report: std::result::Result<RepairReport, String>,
}

/// The size of one logical copy of a bucket, and its cache statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketSize {
    /// The keys that have a value, including values that expired recently.
    pub keys: u64,
    /// The bytes of those keys and their values.
    pub bytes: u64,
    /// The limit on `bytes`, according to the client's view.
    pub limit: Option<SizeLimit>,
    /// The records without a value that await purging: tombstones, and the headers of expired and
    /// evicted values.
    pub headers: u64,
    /// The values that the reporting nodes have evicted since each of them started.
    pub evictions: u64,
    /// The reads of an evicting bucket that found a value, in the same period. Every replica that
    /// answers a read counts it.
    pub hits: u64,
    /// The reads of an evicting bucket that found no value, counted like `hits`.
    pub misses: u64,
}

impl BucketSize {
    /// The share of reads that found a value, from 0 to 1. `None` if no read has been counted.
    ///
    /// ```
    /// # let status = annulet::admin::RepairStatus::default();
    /// for (number, size) in status.bucket_sizes() {
    ///     println!("bucket {number}: {:?}", size.hit_ratio());
    /// }
    /// ```
    pub fn hit_ratio(&self) -> Option<f64> {
        let reads = self.hits.saturating_add(self.misses);
        (reads > 0).then(|| self.hits as f64 / reads as f64)
    }
}

impl Client {
    /// Asks every node for its repair lag, its purge delays and its share of each bucket. It asks
    /// 512 nodes at a time, and each has two seconds to answer. The call itself does not fail.
    ///
    /// ```
    #[doc = connected!()]
    /// let status = client.repair_status().await;
    /// for bucket in client.buckets().await? {
    ///     if let Some(size) = status.bucket_size(bucket.number) {
    ///         println!("{} has {} keys", bucket.name, size.keys);
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn repair_status(&self) -> RepairStatus {
        let view = self.connected_view().await;
        let asked = stream::iter(members(&view)).map(|member| async move {
            let report = self.ask_repair(member.id, &member.address).await;
            MemberRepair::new(&member, report.map_err(|error| error.message().to_owned()))
        });
        let members = asked.buffered(ASKED_MAX).collect().await;
        let view = self.view();
        let numbers = view.buckets.iter().map(|bucket| bucket.number);
        let limits = numbers.filter_map(|number| Some((number, view.size_limit(number)?)));
        RepairStatus {
            members,
            limits: limits.collect(),
        }
    }

    async fn ask_repair(&self, id: NodeId, address: &str) -> Result<RepairReport> {
        self.ask_at::<route::Repair>((id, address), &Empty, REPORT_MAX)
            .await
    }
}

impl RepairStatus {
    /// The size of the bucket with this number, or `None` if no node has indexed any of it.
    ///
    /// It is exact if all replicas reported and agree. Otherwise it is extrapolated from the share
    /// of the ring that the reports cover.
    ///
    /// ```
    #[doc = connected!()]
    /// let number = client.buckets().await?[0].number;
    /// if let Some(size) = client.repair_status().await.bucket_size(number) {
    ///     println!("{} keys, {} bytes", size.keys, size.bytes);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn bucket_size(&self, bucket: u32) -> Option<BucketSize> {
        let shares = self.reports().flat_map(|report| &report.buckets);
        let shares: Vec<_> = shares.filter(|share| share.bucket == bucket).collect();
        self.one_copy(bucket, &shares)
    }

    /// [`RepairStatus::bucket_size`] of all buckets by their numbers, in one pass over the reports.
    ///
    /// ```
    #[doc = connected!()]
    /// let status = client.repair_status().await;
    /// for (number, size) in status.bucket_sizes() {
    ///     assert_eq!(status.bucket_size(number), Some(size));
    /// }
    /// # Ok(()) }
    /// ```
    pub fn bucket_sizes(&self) -> BTreeMap<u32, BucketSize> {
        let mut shares = BTreeMap::<u32, Vec<&BucketShare>>::new();
        for share in self.reports().flat_map(|report| &report.buckets) {
            shares.entry(share.bucket).or_default().push(share);
        }
        let size =
            |(bucket, shares): (u32, Vec<_>)| Some((bucket, self.one_copy(bucket, &shares)?));
        shares.into_iter().filter_map(size).collect()
    }

    /// The purge delays that any node reports, each once, sorted by bucket number.
    ///
    /// ```
    #[doc = connected!()]
    /// for delay in client.repair_status().await.purge_delays() {
    ///     println!("bucket {}: {}", delay.bucket, delay.cause.as_str());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn purge_delays(&self) -> Vec<PurgeDelay> {
        let delays = self.reports().flat_map(|report| &report.purge_delays);
        BTreeSet::from_iter(delays.copied()).into_iter().collect()
    }

    /// Scales the sizes in the nodes' shares of a bucket to the whole ring, and sums the counters.
    fn one_copy(&self, bucket: u32, shares: &[&BucketShare]) -> Option<BucketSize> {
        let sum = |field: fn(&BucketShare) -> u64| -> u128 {
            shares.iter().map(|share| u128::from(field(share))).sum()
        };
        let capped = |sum: u128| u64::try_from(sum).unwrap_or(u64::MAX);
        let ring_ppb = sum(|share| share.ring_ppb);
        let scaled = |sum: u128| {
            (sum * RING_PPB + ring_ppb / 2)
                .checked_div(ring_ppb)
                .map(capped)
        };
        Some(BucketSize {
            keys: scaled(sum(|share| share.keys))?,
            bytes: scaled(sum(|share| share.bytes))?,
            limit: self.limits.get(&bucket).copied(),
            headers: scaled(sum(|share| share.headers))?,
            evictions: capped(sum(|share| share.evictions)),
            hits: capped(sum(|share| share.hits)),
            misses: capped(sum(|share| share.misses)),
        })
    }

    fn reports(&self) -> impl Iterator<Item = &RepairReport> {
        let members = self.members.iter();
        members.filter_map(|member| member.report.as_ref().ok())
    }
}

impl MemberRepair {
    #[doc(hidden)]
    pub fn new(member: &Member, report: std::result::Result<RepairReport, String>) -> Self {
        Self {
            id: member.id,
            address: member.address.clone(),
            report,
        }
    }

    /// The node's longest lag behind a peer, in milliseconds. It is `None` if the node did not
    /// report, or has not compared with each of its peers since it started.
    ///
    /// ```
    #[doc = connected!()]
    /// for member in client.repair_status().await.members {
    ///     println!("{}: {:?} ms", member.address, member.lag_ms());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn lag_ms(&self) -> Option<u64> {
        let mut lags = self.report.as_ref().ok()?.lags.iter();
        lags.try_fold(0, |longest: u64, lag| {
            lag.compared.then_some(longest.max(lag.lag_ms))
        })
    }
}

/// The members that are expected to answer.
fn members(view: &View) -> Vec<Member> {
    let members = view.members.iter();
    let members = members.filter(|member| member.state != MemberState::Lost);
    members.cloned().collect()
}
