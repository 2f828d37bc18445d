//! Moving a bucket to other regions or another number of replicas, and erasing deleted buckets.

mod status;

pub use status::{BucketMoveStatus, MovePhase};

use super::changes::rejected;
use super::regions::region_names;
use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Outcome, Result};
use annulet_protocol::bucket::Bucket as BucketPolicy;
use annulet_protocol::bucket_move::{CancelMove, MoveBucket};
use annulet_protocol::erasure::EraseDeleted;
use annulet_protocol::members::MemberCommand;
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::survey::ClusterSummary;
use annulet_protocol::view::View;
use annulet_ring::metadata::moves;
use annulet_ring::rebalance::bucket_plan::BucketMovePlan;

/// About the size of a record on disk, without its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 64;

/// Where to [move a bucket](Client::move_bucket). Build it with `..Default::default()`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketMoveSpec {
    /// The new replication factor in each region, 1 to 7. `None` keeps it.
    pub replicas: Option<u8>,
    /// The new home regions, or `["current"]` or `["all"]`. Empty keeps them.
    pub regions: Vec<String>,
}

impl Client {
    /// Starts to move a bucket to other regions, or to another number of replicas. It returns at
    /// once, and the cluster finishes the move by itself, one partition after another: see
    /// [`Client::bucket_move_status`]. Calls on the bucket continue and keep their guarantees.
    /// Repeating the call changes nothing, except that it resumes the move if that was cancelled.
    ///
    /// A partition that is moving between regions needs a quorum in both. It requires the `admin`
    /// role.
    ///
    /// ```
    #[doc = connected!()]
    /// # let name = format!("example-move-{}", std::process::id());
    /// # client.create_bucket(&name, &annulet::BucketOptions::new(annulet::Mode::Lww)).await?;
    /// use annulet::admin::{BucketMoveSpec, MovePhase};
    ///
    /// let spec = BucketMoveSpec {
    ///     replicas: Some(1),
    ///     ..Default::default()
    /// };
    /// println!("{} bytes to copy", client.plan_bucket_move(&name, &spec).await?.copied_bytes);
    /// client.move_bucket(&name, &spec).await?;
    /// while client.bucket_move_status(&name).await?.phase != MovePhase::Done {
    ///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    /// }
    /// # client.delete_bucket(&name).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::plan_bucket_move`]. Also `InvalidInput` if a node has too little
    /// disk space.
    pub async fn move_bucket(&self, name: &str, spec: &BucketMoveSpec) -> Result<()> {
        self.start_move(name, spec, true).await
    }

    /// Like [`Client::move_bucket`], but also if the bucket seems too large for a disk. The
    /// estimate ignores compression. If a disk does fill up, the move waits, and writes continue.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let spec = annulet::admin::BucketMoveSpec {
    ///     replicas: Some(5),
    ///     ..Default::default()
    /// };
    /// client.move_bucket_ignoring_space("logs", &spec).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::plan_bucket_move`].
    pub async fn move_bucket_ignoring_space(
        &self,
        name: &str,
        spec: &BucketMoveSpec,
    ) -> Result<()> {
        self.start_move(name, spec, false).await
    }

    async fn start_move(&self, name: &str, spec: &BucketMoveSpec, must_fit: bool) -> Result<()> {
        let (bucket, command) = self.move_command(name, spec).await?;
        let view = self.view();
        let target = moves::target(&view, &bucket, &command).map_err(rejected)?;
        let moving = view.bucket_move();
        if moving.is_some_and(|moving| moving.target == target && !moving.is_cancelled) {
            return Ok(());
        }
        let plan = self.plan_command(&bucket, &command).await?;
        // A move that resumes has copied a part already, which the plan would count twice.
        if let Some(why) = shortage(&view, &plan).filter(|_| must_fit && moving.is_none()) {
            let why = format!(
                "cannot move bucket `{name}`: {why}; add nodes or free disk space, or use `annulet \
                 bucket move --ignore-space` if the data compresses well"
            );
            return Err(Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied));
        }
        self.change(BucketCommand::Move(command)).await.map(drop)
    }

    /// Estimates what [`Client::move_bucket`] would copy, and the disk space afterwards. It asks
    /// every node, and changes nothing.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// let regions = vec!["us".into()];
    /// let spec = annulet::admin::BucketMoveSpec { regions, ..Default::default() };
    /// let plan = client.plan_bucket_move("orders", &spec).await?;
    /// println!("{} bytes would cross the WAN", plan.wan_bytes);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the bucket or a region does not exist, a region has too few nodes, or the
    /// bucket's default levels do not suit the new replicas. `Conflict` if the bucket is there
    /// already, or if a move is in progress.
    pub async fn plan_bucket_move(
        &self,
        name: &str,
        spec: &BucketMoveSpec,
    ) -> Result<BucketMovePlan> {
        let (bucket, command) = self.move_command(name, spec).await?;
        self.plan_command(&bucket, &command).await
    }

    /// Cancels a bucket's move. The partitions that have switched move back, and the bucket is then
    /// erased from the regions that it was entering.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    /// client.cancel_bucket_move("orders").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_bucket`]. Also `Conflict` if the bucket has no move to cancel, and
    /// `InvalidInput` if its former regions have no active node.
    pub async fn cancel_bucket_move(&self, name: &str) -> Result<()> {
        let cancel = CancelMove {
            name: name.into(),
            number: self.existing(name).await?.number,
        };
        self.change(BucketCommand::CancelMove(cancel))
            .await
            .map(drop)
    }

    /// The progress of a bucket's move. Its phase is [`MovePhase::Done`] if there is none.
    ///
    /// ```
    #[doc = connected!()]
    /// let status = client.bucket_move_status("default").await?;
    /// println!("{}: {} partitions left", status.phase, status.partitions_left);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the bucket does not exist, and `Unavailable` if no node responds.
    pub async fn bucket_move_status(&self, name: &str) -> Result<BucketMoveStatus> {
        let number = self.existing(name).await?.number;
        let summary = self.summary_if_moving().await?;
        Ok(BucketMoveStatus::of(
            &self.view(),
            Some(number),
            summary.as_ref(),
        ))
    }

    /// Starts to erase all buckets that have been deleted so far from every file of every node.
    /// Each node rewrites its whole store, at a pace that protects clients. Backups are not
    /// affected. It requires the `admin` role.
    ///
    /// ```
    #[doc = connected!()]
    /// client.erase_deleted_buckets().await?;
    /// println!("waiting for {:?}", client.erasure_status().await?.waits_for);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`].
    pub async fn erase_deleted_buckets(&self) -> Result<()> {
        let command = MemberCommand::EraseDeleted(EraseDeleted {});
        self.change_member(command).await.map(drop)
    }

    /// The progress of [`Client::erase_deleted_buckets`].
    ///
    /// ```
    #[doc = connected!()]
    /// let status = client.erasure_status().await?;
    /// println!("{}; unconfirmed: {:?}", status.phase, status.unconfirmed);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` if no node responds.
    pub async fn erasure_status(&self) -> Result<BucketMoveStatus> {
        let summary = self.summary_if_moving().await?;
        Ok(BucketMoveStatus::of(&self.view(), None, summary.as_ref()))
    }

    /// Refreshes the view, and surveys the nodes if a move or an erasure is waiting for any.
    async fn summary_if_moving(&self) -> Result<Option<ClusterSummary>> {
        let view = self.newest_view().await?;
        if annulet_ring::rebalance::cleanup::is_under_way(&view) {
            self.summary().await.map(Some)
        } else {
            Ok(None)
        }
    }

    async fn move_command(
        &self,
        name: &str,
        spec: &BucketMoveSpec,
    ) -> Result<(BucketPolicy, MoveBucket)> {
        if spec.replicas.is_none() && spec.regions.is_empty() {
            let why = "a move needs a number of replicas, regions, or both";
            return Err(Error::new(ErrorKind::InvalidInput, why).with_outcome(Outcome::NotApplied));
        }
        let bucket = self.existing(name).await?;
        let command = MoveBucket {
            name: name.into(),
            number: bucket.number,
            replicas: spec.replicas,
            regions: region_names(&spec.regions)?,
        };
        Ok((bucket, command))
    }

    async fn plan_command(
        &self,
        bucket: &BucketPolicy,
        command: &MoveBucket,
    ) -> Result<BucketMovePlan> {
        let view = self.view();
        let target = moves::target(&view, bucket, command).map_err(rejected)?;
        moves::check(&view, bucket, &target).map_err(rejected)?;
        let (summary, repairs, members) =
            tokio::join!(self.summary(), self.repair_status(), self.members());
        let summary = summary.map_err(|error| error.with_outcome(Outcome::NotApplied))?;
        let size = repairs.bucket_size(bucket.number);
        let bytes =
            size.map(|size| size.bytes + (size.keys + size.headers) * RECORD_OVERHEAD_BYTES);
        Ok(BucketMovePlan::of(
            &view,
            bucket,
            &target,
            bytes,
            &summary.zones,
            &super::disks(&members),
        ))
    }
}

/// The first disk or region that cannot take its part of a bucket.
fn shortage(view: &View, plan: &BucketMovePlan) -> Option<String> {
    if let Some(full) = plan.space.iter().find(|node| !node.fits()) {
        return Some(format!(
            "it adds {} MiB to the disk of {}, which has {} MiB to spare",
            full.added_bytes.div_ceil(1 << 20),
            view.member(full.node)?.address,
            full.room_bytes >> 20
        ));
    }
    let full = plan.regions.iter().find(|region| !region.fits())?;
    Some(format!(
        "it adds {} MiB, but the reachable nodes{} have {} MiB to spare",
        full.added_bytes().div_ceil(1 << 20),
        match full.region.as_str() {
            "" => String::new(),
            region => format!(" of region `{region}`"),
        },
        full.spare_bytes >> 20
    ))
}
