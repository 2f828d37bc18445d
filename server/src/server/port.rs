//! The port of a node that is still starting.

use crate::config::Config;
use crate::error::ServerError;
use crate::http::starting::Starting;
use crate::metadata::founding::Notice;
use crate::net;
use crate::tls::Tls;
use annulet_protocol::ids::ClusterId;
use std::sync::Arc;
use tokio::net::TcpListener;

pub(super) enum Port {
    /// A node with `peers` answers from the start.
    Answering(Starting),
    /// Other nodes open the port last, because scripts take an open port for a started node. This
    /// holds the listener, if the caller provided one.
    Silent(Option<TcpListener>),
}

impl Port {
    pub(super) fn open(
        config: &Config,
        listener: Option<TcpListener>,
        cluster: ClusterId,
        tls: &Arc<Tls>,
        notice: &Arc<Notice>,
    ) -> Result<Self, ServerError> {
        if config.peers.is_empty() {
            return Ok(Self::Silent(listener));
        }
        let listener = listener.map_or_else(|| listen(config), Ok)?;
        let starting = Starting::serve(listener, cluster, Arc::clone(tls), Arc::clone(notice));
        Ok(Self::Answering(starting?))
    }

    pub(super) async fn into_listener(self, config: &Config) -> Result<TcpListener, ServerError> {
        match self {
            Self::Answering(starting) => Ok(starting.finish().await?),
            Self::Silent(listener) => listener.map_or_else(|| listen(config), Ok),
        }
    }
}

fn listen(config: &Config) -> Result<TcpListener, ServerError> {
    net::listen(&config.listen).map_err(|source| ServerError::Listen {
        address: config.listen.clone(),
        source,
    })
}
