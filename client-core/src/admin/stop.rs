//! Asks a node for its turn to stop, for `annulet node prepare-stop`. Not a stable API.

use super::plan::accepted;
use crate::client::Client;
use crate::net::connection::Connection;
use annulet_coordinator::{Error, ErrorKind, Result, SendFailure};
use annulet_protocol::codec;
use annulet_protocol::status::{PrepareStop, StopReply};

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
            None => self.client.is_refused_by(&self.address).await,
        };
        if is_idle { Ok(Vec::new()) } else { Err(error) }
    }

    /// Keeps the connection only if the node has answered.
    pub(super) async fn send(&mut self) -> Result<StopReply> {
        let address = &self.address;
        let mut connection = match self.connection.take().filter(|one| !one.is_closed()) {
            Some(connection) => connection,
            None => accepted(self.client.connect_to(address).await)?,
        };
        let settle_s = self.settle_s;
        let request = codec::encode(&PrepareStop { settle_s });
        let answer = connection.post("/v1/prepare-stop", request.into()).await;
        if matches!(answer, Ok(_) | Err(SendFailure::Rejected(..))) {
            self.connection = Some(connection);
        }
        let why = |error| format!("{address}: invalid response: {error}");
        codec::decode_stop_reply(&accepted(answer)?)
            .map_err(|error| Error::new(ErrorKind::Internal, why(error)))
    }
}

/// A node that opens its store or waits for its peers answers only health checks.
async fn is_starting(connection: &mut Connection) -> bool {
    let answer = connection.get_any("/readyz").await;
    answer.is_ok_and(|(_, body)| body == crate::client::NOT_READY_STARTING)
}
