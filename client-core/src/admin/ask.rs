//! Sends the request of a route to one node, over a connection outside the pool.

use crate::client::Client;
use crate::net::connection::{Connection, Frames};
use annulet_coordinator::{Error, ErrorKind, Result, SendFailure};
use annulet_protocol::ids::NodeId;
use annulet_protocol::route::{Endpoint, Message, Route};
use annulet_protocol::view::Member;
use bytes::Bytes;
use http::StatusCode;
use std::time::Duration;

/// The longest time that a node has to accept a connection, or to report.
pub(crate) const REPORT_MAX: Duration = Duration::from_secs(2);
/// The most nodes that are asked at a time.
pub(crate) const ASKED_MAX: usize = 512;

impl Client {
    /// Asks the member with this id.
    pub(crate) async fn ask<R: Route>(
        &self,
        id: NodeId,
        request: &R::Request,
        limit: Duration,
    ) -> Result<R::Reply> {
        let address = self.member(id).await?.address;
        self.ask_at::<R>((id, &address), request, limit).await
    }

    /// Asks the node at an address, and fails if the reply names another node.
    pub(crate) async fn ask_at<R: Route>(
        &self,
        (id, address): (NodeId, &str),
        request: &R::Request,
        limit: Duration,
    ) -> Result<R::Reply> {
        // These go to every node, and each would log a refusal.
        let is_polled = matches!(
            R::ENDPOINT,
            Endpoint::Status | Endpoint::Repair | Endpoint::Hints
        );
        if is_polled && self.is_scoped() {
            let why =
                "a node's reports require role client or admin, but this certificate is scoped";
            return Err(Error::new(ErrorKind::Unauthorized, why));
        }
        let asking = async { self.connect_to(address).await?.ask::<R>(request).await };
        let reply = self.within(address, limit, asking).await.map_err(failed)?;
        if let Some(other) = reply.node().filter(|node| *node != id) {
            let why = format!("node {other} responds at {address}, not node {id}");
            return Err(Error::new(ErrorKind::Unavailable, why));
        }
        Ok(reply)
    }

    /// Gets the response of a route that answers with text, whatever its status.
    pub(crate) async fn get_text(
        &self,
        address: &str,
        endpoint: Endpoint,
    ) -> std::result::Result<(StatusCode, Bytes), SendFailure> {
        let asking = async {
            self.connect_to(address)
                .await?
                .get_any(endpoint.path())
                .await
        };
        self.within(address, REPORT_MAX, asking).await
    }

    /// The time to resolve the address does not count towards the limit.
    async fn within<T>(
        &self,
        address: &str,
        limit: Duration,
        asking: impl Future<Output = std::result::Result<T, SendFailure>>,
    ) -> std::result::Result<T, SendFailure> {
        self.shared().dialer.resolve(address).await?;
        let late =
            |_| SendFailure::Unanswered(format!("no response within {} ms", limit.as_millis()));
        tokio::time::timeout(limit, asking).await.map_err(late)?
    }

    /// The member with this id.
    pub(crate) async fn member(&self, id: NodeId) -> Result<Member> {
        self.shared().ready().await?;
        let unknown = || {
            Error::new(
                ErrorKind::InvalidInput,
                format!("the cluster has no node {id}"),
            )
        };
        self.view().member(id).cloned().ok_or_else(unknown)
    }

    /// Opens a connection to one node.
    pub(crate) async fn connect_to(
        &self,
        address: &str,
    ) -> std::result::Result<Connection, SendFailure> {
        let dialer = &self.shared().dialer;
        let opened = dialer.open(address, Frames::Short, REPORT_MAX).await;
        opened.map_err(|failure| match failure {
            // Otherwise the status would report a rejected connection as `stopping`.
            SendFailure::Rejected(error, _) => SendFailure::NotSent(error.message().to_owned()),
            failure => failure,
        })
    }

    /// Whether its certificate is limited to some buckets, and so gets no reports from the nodes.
    /// Not a stable API.
    #[doc(hidden)]
    pub fn is_scoped(&self) -> bool {
        self.shared().dialer.is_scoped()
    }

    /// Fetches the view of an epoch that a reply has named. If that fails, a later call does it.
    pub(crate) async fn catch_up(&self, ordinal: u64) {
        if let Err(why) = self.shared().refresh(ordinal).await {
            tracing::debug!(%why, "failed to fetch the view of a reported epoch");
        }
    }
}

pub(crate) fn failed(failure: SendFailure) -> Error {
    match failure {
        SendFailure::Rejected(error, _) => error,
        SendFailure::NotSent(why) | SendFailure::Unanswered(why) => {
            Error::new(ErrorKind::Unavailable, why)
        }
    }
}
