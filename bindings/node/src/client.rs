//! A client and its sessions.

use crate::bucket::Bucket;
use crate::port::Port;
use crate::result_buffer::ResultBuffer;
use crate::values::{Encode, encoded};
use annulet::facade::{self, BucketChanges, BucketMoveOptions, BucketOptions, ConnectOptions};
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

/// The options of `connect`, which `given.cjs` has checked for their types.
#[napi(object, object_to_js = false)]
pub(crate) struct Settings {
    pub profile: Option<String>,
    pub url: Option<String>,
    pub seeds: Option<Vec<String>>,
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
    pub address_map: Option<Vec<(String, String)>>,
    pub lazy: bool,
    pub connect_timeout_ms: Option<f64>,
    pub timeout_ms: Option<f64>,
    pub level: Option<String>,
    pub zone: Option<String>,
    pub region: Option<String>,
    pub connections_max: Option<i64>,
    pub idle_after_ms: Option<f64>,
    pub check_one_in: Option<i64>,
    pub circuit_breaker: bool,
    pub failover: bool,
}

/// Starts an operation that connects a client.
#[napi]
pub(crate) fn connect(port: &Port, id: u32, settings: Settings, variables: Vec<(String, String)>) {
    let options = ConnectOptions {
        profile: settings.profile.map(Into::into),
        url: settings.url,
        seeds: settings.seeds,
        ca: settings.ca,
        cert: settings.cert,
        key: settings.key,
        address_map: settings.address_map,
        lazy: settings.lazy,
        connect_timeout_ms: settings.connect_timeout_ms,
        timeout_ms: settings.timeout_ms,
        level: settings.level,
        zone: settings.zone,
        region: settings.region,
        connections_max: settings.connections_max,
        idle_after_ms: settings.idle_after_ms,
        check_one_in: settings.check_one_in,
        circuit_breaker: settings.circuit_breaker,
        failover: settings.failover,
    };
    port.begin(id, facade::connect_with(options, variables));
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
    #[allow(clippy::too_many_arguments, reason = "each is an option in JavaScript")]
    pub fn create_bucket(
        &self,
        port: &Port,
        id: u32,
        name: String,
        mode: Option<String>,
        replicas: Option<i64>,
        durability: Option<String>,
        read_level: Option<String>,
        write_level: Option<String>,
        ttl_ms: Option<f64>,
        merge: Option<String>,
        grace_ms: Option<f64>,
        max_bytes: Option<f64>,
        evict: Option<bool>,
        cache: Option<f64>,
        regions: Option<Vec<String>>,
        if_absent: bool,
        group_by: Option<String>,
        group_max_bytes: Option<f64>,
    ) {
        let options = BucketOptions {
            mode,
            replicas,
            durability,
            read_level,
            write_level,
            ttl_ms,
            merge,
            grace_ms,
            max_bytes,
            evict,
            cache,
            regions,
            if_absent,
            group_by,
            group_max_bytes,
        };
        port.begin(id, self.client.create_bucket(name, options));
    }

    #[napi]
    #[allow(clippy::too_many_arguments, reason = "each is an option in JavaScript")]
    pub fn set_bucket(
        &self,
        port: &Port,
        id: u32,
        name: String,
        read_level: Option<String>,
        write_level: Option<String>,
        ttl_ms: Option<f64>,
        grace_ms: Option<f64>,
        max_bytes: Option<f64>,
        evict: Option<bool>,
        regions: Option<Vec<String>>,
        group_by: Option<String>,
        group_max_bytes: Option<f64>,
    ) {
        let changes = BucketChanges {
            read_level,
            write_level,
            ttl_ms,
            grace_ms,
            max_bytes,
            evict,
            regions,
            group_by,
            group_max_bytes,
        };
        port.begin(id, self.client.set_bucket(name, changes));
    }

    #[napi]
    pub fn delete_bucket(&self, port: &Port, id: u32, name: String) {
        port.begin(id, self.client.delete_bucket(name));
    }

    #[napi]
    pub fn move_bucket(
        &self,
        port: &Port,
        id: u32,
        name: String,
        replicas: Option<i64>,
        regions: Option<Vec<String>>,
    ) {
        let options = BucketMoveOptions { replicas, regions };
        port.begin(id, self.client.move_bucket(name, options));
    }

    #[napi]
    pub fn cancel_bucket_move(&self, port: &Port, id: u32, name: String) {
        port.begin(id, self.client.cancel_bucket_move(name));
    }

    #[napi]
    pub fn bucket_move_status(&self, port: &Port, id: u32, name: String) {
        port.begin(id, self.client.bucket_move_status(name));
    }

    #[napi]
    pub fn erase_deleted_buckets(&self, port: &Port, id: u32) {
        port.begin(id, self.client.erase_deleted_buckets());
    }

    #[napi]
    pub fn erasure_status(&self, port: &Port, id: u32) {
        port.begin(id, self.client.erasure_status());
    }

    #[napi]
    pub fn buckets(&self, port: &Port, id: u32) {
        port.begin(id, self.client.buckets());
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
