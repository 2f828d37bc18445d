//! The options for connecting, in the plain types of the bindings.

use super::fields::fields;
use super::options::{duration, parsed, timeout, whole};
use crate::connect;
use crate::pem::Pem;
use annulet_coordinator::Result;
use std::fmt;
use std::path::PathBuf;

fields! {
    /// Options for connecting a client, see [`crate::ConnectOptions`].
    #[derive(Clone, Default, PartialEq)]
    pub struct ConnectOptions {
        /// The profile's file.
        pub profile: Option<PathBuf> => Path,
        /// An `annulet://` URL.
        pub url: Option<String> => Text,
        /// Some nodes of the cluster, each `host:port`.
        pub seeds: Option<Vec<String>> => Texts,
        /// The cluster's CA certificate: a path or PEM text.
        pub ca: Option<String> => Credential,
        /// This client's certificate: a path or PEM text.
        pub cert: Option<String> => Credential,
        /// Its private key: a path or PEM text.
        pub key: Option<String> => Credential,
        /// Pairs of an advertised address and the address to dial instead.
        pub address_map: Option<Vec<(String, String)>> => Pairs,
        /// Contact no node until the first call.
        pub lazy: bool => Flag,
        /// How long to retry connecting, in milliseconds, 1 to 600,000.
        pub connect_timeout_ms: Option<f64> => Duration,
        /// The default timeout of operations, in milliseconds, 1 to 600,000.
        pub timeout_ms: Option<f64> => Duration,
        /// The default consistency level of operations.
        pub level: Option<String> => Text,
        /// The client's zone, in place of the profile's.
        pub zone: Option<String> => Text,
        /// The client's region, in place of the profile's.
        pub region: Option<String> => Text,
        /// See [`crate::Config::connections_max`].
        pub connections_max: Option<i64> => Integer,
        /// See [`crate::Config::idle_after`], in milliseconds; infinite: never close.
        pub idle_after_ms: Option<f64> => Duration,
        /// See [`crate::Config::check_one_in`].
        pub check_one_in: Option<i64> => Integer,
        /// See [`crate::Client::with_circuit_breaker`].
        pub circuit_breaker: bool => Flag,
        /// See [`crate::ConnectOptions::failover`].
        pub failover: bool => Flag,
    }
}

impl ConnectOptions {
    /// Reads the environment, the profile and the credentials.
    pub(super) fn read(&self, variables: &[(String, String)]) -> Result<connect::Prepared> {
        self.typed()?.resolve_with(variables)?.prepare()
    }

    fn typed(&self) -> Result<connect::ConnectOptions> {
        let pem = |given: &Option<String>| given.as_deref().map(Pem::from);
        let limit = |most| whole::<u32>("connection limit", most, 1).map(|most| most as usize);
        let chance = |one_in| whole("read repair chance", one_in, 0);
        let time = |what, ms: Option<f64>| ms.map(|ms| duration(what, ms)).transpose();
        // Every field is listed, so that a new one cannot be left out of the bindings.
        Ok(connect::ConnectOptions {
            profile: self.profile.clone(),
            url: self.url.clone(),
            seeds: self.seeds.clone(),
            ca: pem(&self.ca),
            cert: pem(&self.cert),
            key: pem(&self.key),
            address_map: self.address_map.clone(),
            lazy: self.lazy,
            connect_timeout: time("connect timeout", self.connect_timeout_ms)?,
            zone: self.zone.clone(),
            region: self.region.clone(),
            timeout: timeout(self.timeout_ms)?,
            level: parsed(self.level.as_deref())?,
            connections_max: self.connections_max.map(limit).transpose()?,
            idle_after: time("idle time", self.idle_after_ms)?,
            check_one_in: self.check_one_in.map(chance).transpose()?,
            circuit_breaker: self.circuit_breaker,
            failover: self.failover,
            // The packages set these two in the URL or the profile.
            bucket: None,
            view_cache: None,
        })
    }
}

impl fmt::Debug for ConnectOptions {
    /// Leaves out everything that may contain a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions")
            .field("seeds", &self.seeds)
            .field("lazy", &self.lazy)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn infinite_duration_saturates_and_is_then_validated() {
        for endless in [f64::INFINITY, 1e300] {
            let idle = ConnectOptions {
                idle_after_ms: Some(endless),
                ..ConnectOptions::default()
            };
            let config = idle.typed().and_then(|typed| typed.config());
            assert_eq!(config.map(|config| config.idle_after), Ok(Duration::MAX));
            let timeout = ConnectOptions {
                timeout_ms: Some(endless),
                ..ConnectOptions::default()
            };
            let config = timeout.typed().and_then(|typed| typed.config());
            let error = config.expect_err("the timeout is out of range");
            assert!(error.message().contains("1 to 600000 ms"), "{error}");
        }
    }
}
