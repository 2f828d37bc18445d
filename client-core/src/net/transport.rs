//! A pooled connection, which uses either frames or HTTP/2.

use super::connection::{self, Body, Connection, Route, accepted};
use super::framed::Framed;
use annulet_coordinator::SendFailure;
use annulet_protocol::frame::Kind;
use annulet_protocol::route::Endpoint;
use bytes::Bytes;
use http::StatusCode;
use rustls::ClientConfig;
use std::sync::Arc;

/// An open connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) enum Transport {
    Frames(Arc<Framed>),
    Http(Connection),
}

/// A new connection.
pub(super) struct Opened {
    pub(super) transport: Transport,
    /// Whether TLS resumed an earlier session.
    pub(super) resumed: bool,
    /// Whether the next connection to the same process can skip the upgrade.
    pub(super) lacks_frames: bool,
}

impl Transport {
    /// Connects and upgrades to frames. The inner error is the status with which the node declined.
    pub(super) async fn upgrade(
        route: Route<'_>,
        tls: Arc<ClientConfig>,
    ) -> Result<Result<Opened, StatusCode>, SendFailure> {
        let (stream, resumed) = route.connect(tls, b"http/1.1").await?;
        match Framed::upgrade(stream, route.address).await {
            Ok(upgraded) => Ok(upgraded.map(|framed| Opened {
                transport: Self::Frames(Arc::new(framed)),
                resumed,
                lacks_frames: false,
            })),
            Err(error) if connection::is_certificate_trouble(&*error) => Err(
                connection::unauthenticated(route.address, &connection::describe(&*error)),
            ),
            Err(error) => Err(route.failure("upgrading the connection to", &*error)),
        }
    }

    /// Whether it takes no more requests.
    pub(super) fn is_closed(&self) -> bool {
        match self {
            Self::Frames(framed) => framed.is_closed(),
            Self::Http(connection) => connection.is_closed(),
        }
    }

    /// Sends operations, and reports the reply's length when it begins to arrive.
    pub(super) async fn post_ops(
        &mut self,
        body: Body,
        arrives: impl FnOnce(usize),
    ) -> Result<Bytes, SendFailure> {
        let mut arrives = Some(arrives);
        let begins = |bytes| {
            if let Some(arrives) = arrives.take() {
                arrives(bytes);
            }
        };
        match self {
            Self::Frames(framed) => {
                let (status, reply) = framed.exchange(Kind::Ops, body, begins).await?;
                accepted(status, reply)
            }
            // The box keeps the future small for frames.
            Self::Http(connection) => {
                Box::pin(connection.post_with_callback(Endpoint::Ops.path(), body, begins)).await
            }
        }
    }

    /// See [`Connection::get_timed`]. Frames do not carry the time.
    pub(super) async fn get_timed(
        &mut self,
        path: &str,
        arrives: impl Fn(),
    ) -> Result<(Bytes, Option<u64>), SendFailure> {
        match self {
            Self::Frames(framed) => {
                let (status, body) = framed
                    .exchange(Kind::Get, target(path), |_| arrives())
                    .await?;
                Ok((accepted(status, body)?, None))
            }
            Self::Http(connection) => connection.get_timed(path, arrives).await,
        }
    }

    /// See [`Connection::get_any`].
    pub(crate) async fn get_any(&mut self, path: &str) -> Result<(StatusCode, Bytes), SendFailure> {
        match self {
            Self::Frames(framed) => framed.exchange(Kind::Get, target(path), |_| {}).await,
            Self::Http(connection) => connection.get_any(path).await,
        }
    }
}

fn target(path: &str) -> Body {
    [path.to_owned().into(), Bytes::new(), Bytes::new()]
}
