//! Read-only administration calls, for operators and their tools: rebalance plans, rebalance
//! progress, the data at risk if nodes are lost, and the safe-to-stop check.

mod progress;

use crate::client::{Client, MemberStatus};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Empty, SafeToStop};
use annulet_protocol::status::StopReply;
use annulet_protocol::view::{MemberState, View};
use annulet_ring::placement::loss::{BucketLoss, losses};
use annulet_ring::rebalance::plan::{RebalancePlan, RebalancePlanError, RingChange};
use annulet_ring::rebalance::projection::{Disks, Limit, Projector};
pub use progress::{MoveProgress, Progress, ReplicaProgress};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Client {
    /// Returns a rebalance plan: the data that would move if these changes were made. With no
    /// changes, it returns the moves that are still pending.
    ///
    /// The plan starts from the newest view, and estimates sizes from the stored bytes that the
    /// nodes report. This is a dry run. To apply a change, use [`Client::set_member`],
    /// [`Client::remove_member`] or [`Client::set_list_length`].
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::admin::{JoiningNode, RingChange};
    ///
    /// let join = RingChange::Join(JoiningNode {
    ///     capacity: 1,
    ///     zone: "rack-4".into(),
    ///     region: client.view().members[0].region.clone(),
    /// });
    /// let plan = client.plan(&[join]).await?;
    /// println!("{} of {} partition replicas would move", plan.moving, plan.replicas);
    /// assert!(plan.moving > 0);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the changes would produce an invalid cluster, and `Closed` if the client
    /// was closed.
    pub async fn plan(&self, changes: &[RingChange]) -> Result<RebalancePlan> {
        self.newest_view().await?;
        let members = self.members().await;
        let view = self.view();
        let changes = changes.to_vec();
        // Planning takes hundreds of milliseconds with tens of thousands of nodes.
        let planning = tokio::task::spawn_blocking(move || {
            let mut plan = RebalancePlan::of(&view, &changes, &stored(&members))?;
            let disks = disks(&members);
            let projection = Projector::new(&view, &disks).after(&changes)?;
            plan.space = projection.nodes(Limit::of(&view, &changes, &disks));
            Ok(plan)
        });
        match planning.await {
            Ok(Ok(plan)) => Ok(plan),
            Ok(Err(error)) => Err(refused(&error)),
            Err(error) => Err(Error::new(ErrorKind::Internal, error.to_string())),
        }
    }

    /// Queries every node and returns the progress of the rebalance, with an estimate of the time
    /// left.
    ///
    /// ```
    #[doc = connected!()]
    /// let progress = client.progress().await?;
    /// if !progress.is_still() {
    ///     println!("{:.0} partition replicas left to move", progress.replicas_left);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Closed` if the client was closed.
    pub async fn progress(&self) -> Result<Progress> {
        self.newest_view().await?;
        let members = self.members().await;
        Ok(Progress::of(&self.view(), &members))
    }

    /// Returns the data that each bucket would lose if these nodes were permanently lost, in
    /// addition to nodes already declared lost. Buckets that would lose nothing are omitted. This
    /// is a dry run of [`Client::accept_loss`].
    ///
    /// ```
    #[doc = connected!()]
    /// let one = client.view().members[0].id;
    /// for loss in client.plan_loss(&[one]).await? {
    ///     println!("{}: {} partitions would be lost", loss.bucket, loss.partitions.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Closed` if the client was closed.
    pub async fn plan_loss(&self, gone: &[NodeId]) -> Result<Vec<BucketLoss>> {
        let view = self.newest_view().await?;
        let is_lost = |id| {
            let member = view.member(id);
            member.is_some_and(|member| member.state == MemberState::Lost)
        };
        let gone: std::collections::BTreeSet<_> = gone.iter().collect();
        Ok(losses(&view, |id| gone.contains(&id) || is_lost(id)))
    }

    /// Fetches the newest view from the nodes. Returns the cached view if none has a newer one.
    ///
    /// ```
    #[doc = connected!()]
    /// let view = client.newest_view().await?;
    /// assert!(view.ordinal() <= client.view().ordinal());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Closed` if the client was closed.
    pub async fn newest_view(&self) -> Result<Arc<View>> {
        self.buckets().await?;
        Ok(self.view())
    }

    /// Asks a node whether it can be stopped now. It can if every quorum that it belongs to is
    /// still available without it, and it holds no data that other nodes should already have. Stop
    /// one node at a time, and check again before each one.
    ///
    /// ```
    #[doc = connected!()]
    /// let server = client.view().members[0].id;
    /// let reply = client.safe_to_stop(server).await?;
    /// for reason in &reply.reasons {
    ///     println!("{server} is not safe to stop ({}): {}", reason.kind, reason.message);
    /// }
    /// assert_eq!(reply.node, server);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` if the node does not respond. `InvalidInput` if it is not a member of the
    /// cluster.
    pub async fn safe_to_stop(&self, id: NodeId) -> Result<StopReply> {
        self.ask::<SafeToStop>(id, &Empty, STOP_ANSWER_MAX).await
    }

    /// Announces that the node at this address wants to stop. The reply has no reasons once it is
    /// that node's turn. Not a stable API.
    #[doc(hidden)]
    pub async fn prepare_stop(&self, address: &str, settle_s: u16) -> Result<StopReply> {
        let mut requests = super::stop::StopRequests::new(self.clone(), address, settle_s);
        requests.send().await
    }
}

/// The timeout of the safe-to-stop check, in which the node waits up to two seconds for its peers.
const STOP_ANSWER_MAX: std::time::Duration = std::time::Duration::from_secs(5);

fn refused(error: &RebalancePlanError) -> Error {
    Error::new(ErrorKind::InvalidInput, error.to_string())
}

/// The disks that these nodes report. Not a stable API.
#[doc(hidden)]
pub fn disks(members: &[MemberStatus]) -> Disks {
    let disk = |member: &MemberStatus| Some((member.id, member.health.as_ref()?.disk?));
    members.iter().filter_map(disk).collect()
}

/// The stored bytes that each node reports.
fn stored(members: &[MemberStatus]) -> BTreeMap<NodeId, u64> {
    let reported = members.iter().filter_map(|member| {
        let report = member.report.as_ref()?;
        Some((member.id, report.stored_bytes))
    });
    reported.collect()
}
