//! Asks a node for its turn to stop, for `annulet node prepare-stop`. Not a stable API.

use super::ask::{REPORT_MAX, failed};
use crate::client::Client;
use crate::net::connection::Connection;
use annulet_coordinator::{Result, SendFailure};
use annulet_protocol::route::{self, Endpoint};
use annulet_protocol::status::{PrepareStop, Readiness, StopReply};

/// Repeated requests to one node. They share a connection, so that they do not depend on DNS.
#[derive(Debug)]
pub struct StopRequests {
    client: Client,
    address: String,
    settle_s: u16,
    connection: Option<Connection>,
}

impl StopRequests {
    /// Requests to the node at this address. The client need not have a view.
    #[doc(hidden)]
    pub fn new(client: Client, address: &str, settle_s: u16) -> Self {
        Self {
            client,
            address: address.to_owned(),
            settle_s,
            connection: None,
        }
    }

    /// Announces that the node wants to stop, and returns the reasons for which it must wait. There
    /// are none if it has the turn, refuses connections, or says that it does not serve yet.
    ///
    /// # Errors
    /// If the node gives no such answer. It may still be serving.
    #[doc(hidden)]
    pub async fn ask(&mut self) -> Result<Vec<String>> {
        let error = match self.send().await {
            Ok(reply) => return Ok(reply.reasons.into_iter().map(|why| why.message).collect()),
            Err(error) => error,
        };
        let is_idle = match &mut self.connection {
            Some(connection) => is_starting(connection).await,
            None => {
                let refused = self.client.shared().dialer.is_refused_by(&self.address);
                tokio::time::timeout(REPORT_MAX, refused).await == Ok(true)
            }
        };
        if is_idle { Ok(Vec::new()) } else { Err(error) }
    }

    /// Keeps the connection only if the node has answered.
    pub(super) async fn send(&mut self) -> Result<StopReply> {
        let address = &self.address;
        let mut connection = match self.connection.take().filter(|one| !one.is_closed()) {
            Some(connection) => connection,
            None => self.client.connect_to(address).await.map_err(failed)?,
        };
        let settle_s = self.settle_s;
        let answer = connection
            .ask::<route::PrepareStop>(&PrepareStop { settle_s })
            .await;
        if matches!(answer, Ok(_) | Err(SendFailure::Rejected(..))) {
            self.connection = Some(connection);
        }
        answer.map_err(failed)
    }
}

/// A node that opens its store or waits for its peers answers only health checks.
async fn is_starting(connection: &mut Connection) -> bool {
    let answer = connection.get_any(Endpoint::Ready.path()).await;
    answer.is_ok_and(|(_, body)| Readiness::of(&body) == Some(Readiness::Starting))
}
