//! A client and its sessions.

use crate::bucket::Bucket;
use crate::request::{Named, Reply, filled};
use crate::token::Token;
use crate::values::Failure;
use annulet::facade;
use std::collections::HashMap;
use std::sync::Arc;

/// A client of one cluster.
#[derive(uniffi::Object)]
pub(crate) struct Client {
    client: facade::Client,
}

/// A session of a client.
#[derive(uniffi::Object)]
pub(crate) struct Session {
    session: annulet::Result<facade::Session>,
}

#[uniffi::export]
async fn connect(token: Arc<Token>, options: Named) -> Result<Arc<Client>, Failure> {
    facade::collect_logs();
    let client = token.run(facade::Client::connect(filled(options)?)).await?;
    Ok(Arc::new(Client { client }))
}

#[uniffi::export]
impl Client {
    /// Never fails: the bucket's operations report any error.
    fn bucket(&self, name: &str) -> Arc<Bucket> {
        Bucket::new(self.client.bucket(name))
    }

    fn default_bucket(&self) -> String {
        self.client.default_bucket()
    }

    fn session(&self) -> Arc<Session> {
        Arc::new(Session {
            session: self.client.session(),
        })
    }

    fn session_from(&self, token: &[u8]) -> Result<Arc<Session>, Failure> {
        let session = Ok(self.client.session_from(token)?);
        Ok(Arc::new(Session { session }))
    }

    async fn call(
        &self,
        token: Arc<Token>,
        name: String,
        request: Named,
    ) -> Result<Reply, Failure> {
        let call = self.client.call(name, filled(request)?);
        Ok(token.run(call).await?.into())
    }

    fn statistics(&self) -> Result<HashMap<String, u64>, Failure> {
        let counts = self.client.statistics()?.by_name().into_iter();
        Ok(counts.map(|(name, count)| (name.into(), count)).collect())
    }

    /// Closes the client. UniFFI reserves the name `close` for releasing a handle.
    async fn shutdown(&self, token: Arc<Token>) -> Result<(), Failure> {
        token.run(self.client.close()).await
    }
}

#[uniffi::export]
impl Session {
    fn bucket(&self, name: &str) -> Arc<Bucket> {
        let session = self.session.as_ref().map_err(Clone::clone);
        Bucket::new(session.and_then(|session| session.bucket(name)))
    }

    async fn to_bytes(&self, token: Arc<Token>) -> Result<Vec<u8>, Failure> {
        let session = self.session.as_ref().map_err(Clone::clone)?;
        Ok(token.run(session.to_bytes()).await?.into())
    }
}
