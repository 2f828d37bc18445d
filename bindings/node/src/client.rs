//! A client and its sessions.

use crate::bucket::Bucket;
use crate::port::Port;
use crate::request::filled;
use crate::result_buffer::ResultBuffer;
use crate::values::{Encode, encoded};
use annulet::facade;
use napi::bindgen_prelude::*;
use napi_derive::napi;

/// A client of one cluster.
#[napi]
pub struct Client {
    client: facade::Client,
}

/// A session of a client.
#[napi]
pub struct Session {
    session: facade::Session,
}

/// Starts an operation that connects a client.
#[napi]
pub(crate) fn connect(
    port: &Port,
    id: u32,
    options: Array<'_>,
    variables: Vec<(String, String)>,
) -> Result<()> {
    port.begin(id, facade::connect_with(filled(options)?, variables));
    Ok(())
}

impl Encode for facade::Client {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Client { client: self });
    }
}

impl Encode for facade::Session {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Session { session: self });
    }
}

#[napi]
impl Client {
    #[napi]
    pub fn bucket<'env>(
        &self,
        env: &'env Env,
        port: &Port,
        name: String,
    ) -> Result<Vec<Unknown<'env>>> {
        let bucket = self.client.bucket(&name);
        encoded(env, bucket.map(|bucket| Bucket::new(bucket, port)))
    }

    /// The cluster's name, and the host and port of the first seed.
    #[napi]
    pub fn origin(&self) -> Option<(String, String, u32)> {
        let origin = facade::Origin::of_client(&self.client)?;
        Some((origin.cluster, origin.host, origin.port.into()))
    }

    #[napi]
    pub fn default_bucket(&self) -> String {
        self.client.default_bucket()
    }

    #[napi]
    pub fn session<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.client.session())
    }

    #[napi]
    pub fn session_from<'env>(&self, env: &'env Env, token: &[u8]) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.client.session_from(token))
    }

    #[napi]
    pub fn call(&self, port: &Port, id: u32, name: String, request: Array<'_>) -> Result<()> {
        port.begin(id, self.client.call(name, filled(request)?));
        Ok(())
    }

    /// Pairs of names and counts.
    #[napi]
    pub fn statistics<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        encoded(env, self.client.statistics())
    }

    #[napi]
    pub fn close(&self, port: &Port, id: u32) {
        port.begin(id, self.client.close());
    }
}

#[napi]
impl Session {
    #[napi]
    pub fn bucket<'env>(
        &self,
        env: &'env Env,
        port: &Port,
        name: String,
    ) -> Result<Vec<Unknown<'env>>> {
        let bucket = self.session.bucket(&name);
        encoded(env, bucket.map(|bucket| Bucket::new(bucket, port)))
    }

    #[napi]
    pub fn to_bytes(&self, port: &Port, id: u32) {
        port.begin(id, self.session.to_bytes());
    }
}
