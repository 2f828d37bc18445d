//! Changing nodes and the maximum replication factor. The metadata voters commit each change, and
//! the cluster then rebalances automatically.

use crate::admin::changes::CHANGE;
use crate::admin::changes::make;
use crate::client::Client;
use crate::net::host::Host;
use crate::net::views;
use crate::system;
use annulet_coordinator::Result;
use annulet_protocol::ids::NodeId;
use annulet_protocol::members::{
    LeaveMember, MemberCommand, MemberRequest, SetListLength, SetMember,
};
use annulet_protocol::route::Endpoint;
use annulet_protocol::route::Members;
use annulet_protocol::view::Member;
use std::time::Duration;

/// Changes to a node's settings. The default value changes nothing.
///
/// ```
/// let changes = annulet::admin::MemberChanges {
///     capacity: Some(2),
///     ..Default::default()
/// };
/// assert_eq!(changes.zone, None); // Unchanged.
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberChanges {
    /// The node's share of the data, relative to the other nodes. At least 1.
    pub capacity: Option<u32>,
    /// The node's failure domain, such as a rack.
    pub zone: Option<String>,
    /// The host and port that clients and other nodes connect to.
    pub address: Option<String>,
}

impl Client {
    /// Changes a node's settings and returns the updated node. If its share of the data changes,
    /// the cluster rebalances a few partitions at a time while it keeps serving requests.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::admin::MemberChanges;
    ///
    /// let member = client.view().members[0].clone();
    /// let changes = MemberChanges {
    ///     capacity: Some(member.capacity),
    ///     ..MemberChanges::default()
    /// };
    /// // The capacity is unchanged, so no data moves.
    /// let now = client.set_member(member.id, &changes).await?;
    /// assert_eq!(now, Some(member));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// - `Conflict` if the node is not a member of the cluster.
    /// - `InvalidInput` if the change is invalid.
    /// - `Unauthorized` if the client lacks the `admin` role.
    /// - `Unavailable` if too few nodes are reachable to commit the change.
    /// - `Timeout` if no node commits it within 12 s.
    pub async fn set_member(&self, id: NodeId, changes: &MemberChanges) -> Result<Option<Member>> {
        let set = SetMember {
            id,
            address: changes.address.clone(),
            capacity: changes.capacity,
            zone: changes.zone.clone(),
        };
        self.change_member(MemberCommand::Set(set)).await
    }

    /// Starts to decommission a node: its data moves to other nodes, and then it is removed from
    /// the cluster. Keep the node running until then.
    ///
    /// A permanently lost node is removed the same way. Its data is rebuilt from the surviving
    /// replicas wherever they are a majority. For the other partitions, see
    /// [`Client::accept_loss`].
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let node = client.view().members[0].id;
    /// client.remove_member(node).await?;
    /// // The node stays a member until its data has moved.
    /// while client.newest_view().await?.member(node).is_some() {
    ///     let progress = client.progress().await?;
    ///     println!("{:.0} replicas left to move", progress.replicas_left);
    ///     tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if no node would remain.
    pub async fn remove_member(&self, id: NodeId) -> Result<Option<Member>> {
        let leave = MemberCommand::Leave(LeaveMember { id });
        self.change_member(leave).await
    }

    /// Cancels a node's decommission. The partitions that it has given up return to it by an
    /// ordinary rebalance.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let node = client.view().members[0].id;
    /// client.remove_member(node).await?;
    /// client.cancel_removal(node).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `Conflict` if the node is not leaving, if its loss
    /// was accepted, or if another member replaces it or has its address.
    pub async fn cancel_removal(&self, id: NodeId) -> Result<Option<Member>> {
        let cancel = MemberCommand::CancelLeave(LeaveMember { id });
        self.change_member(cancel).await
    }

    /// Declares a node **permanently lost**, which **can lose data**: anything stored only on that
    /// node is abandoned.
    ///
    /// The node is decommissioned as by [`Client::remove_member`]. Partitions whose surviving
    /// replicas are not a majority are rebuilt from whatever those replicas hold.
    /// [`Client::plan_loss`] lists these partitions. Without this call, they wait for the node to
    /// return. If the node returns before the rebalance finishes, it hands over the data that it
    /// still has.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let gone = client.view().members[0].id;
    /// for loss in client.plan_loss(&[gone]).await? {
    ///     println!("{}: {} partitions", loss.bucket, loss.partitions.len());
    /// }
    /// client.accept_loss(gone).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::remove_member`]. Also `Conflict` if the node still responds.
    pub async fn accept_loss(&self, id: NodeId) -> Result<Option<Member>> {
        let lost = MemberCommand::AcceptLoss(LeaveMember { id });
        self.change_member(lost).await
    }

    /// Sets the maximum replication factor: the length of each partition's preference list, in
    /// every region that has enough nodes. No bucket can be created with more replicas. A new
    /// cluster starts with 3.
    ///
    /// The cluster extends the lists a few partitions at a time while it keeps serving requests.
    /// Existing buckets keep their replication factor.
    ///
    /// ```
    #[doc = connected!()]
    /// let length = client.view().table.list_length;
    /// // The length is unchanged, so no data moves.
    /// client.set_list_length(length).await?;
    /// assert_eq!(client.view().table.list_length, length);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if `length` is not 1 to 7, or if a
    /// bucket has more replicas than `length`.
    pub async fn set_list_length(&self, length: u8) -> Result<()> {
        let set = MemberCommand::ListLength(SetListLength { length });
        self.change_member(set).await.map(drop)
    }

    pub(super) async fn change_member(&self, command: MemberCommand) -> Result<Option<Member>> {
        let shared = self.shared();
        shared.ready().await?;
        let request = MemberRequest {
            cluster: self.view().cluster,
            change: system::change()?,
            command,
        };
        let reply = make::<Members>(shared, &request, CHANGE).await?;
        self.catch_up(reply.epoch).await;
        Ok(reply.member)
    }

    /// Whether the node at this address passes its readiness check in time, and is not another than
    /// the view has there. Not a stable API.
    #[doc(hidden)]
    pub async fn is_node_ready(&self, address: &str, timeout: Duration) -> bool {
        if self.shared().dialer.resolve(address).await.is_err() {
            return false;
        }
        let is_ready = tokio::time::timeout(timeout, self.ask_readiness(address)).await;
        is_ready == Ok(Some(true))
    }

    async fn ask_readiness(&self, address: &str) -> Option<bool> {
        let asked_ms = self.shared().clock.mono_ms();
        let mut connection = self.connect_to(address).await.ok()?;
        let (status, _) = connection.get_any(Endpoint::Ready.path()).await.ok()?;
        let view = self.view();
        let member = view.members.iter().find(|member| member.address == address);
        let Some(member) = member.filter(|_| status.is_success()) else {
            return Some(status.is_success());
        };
        let is_expected = views::identify(&mut connection, view.cluster).await? == member.id;
        if !is_expected {
            self.shared().hear_stranger(asked_ms);
        }
        Some(is_expected)
    }
}
