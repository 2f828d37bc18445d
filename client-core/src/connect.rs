//! Connecting from arguments, a URL, the environment and a profile, in any combination.
//!
//! # Layout
//! - this file: the options, and the client that they make
//! - `sources`: which source of a setting wins; `url`: the syntax of URLs and lists

mod sources;
#[cfg(test)]
mod tests;
mod url;

pub(crate) use sources::variable_beside_profile;

use crate::client::Client;
use crate::config::Config;
use crate::driver::bootstrap::{Bootstrap, empty_view};
use crate::driver::rediscovery::Rediscovery;
use crate::driver::shared::{Parts, Shared};
use crate::net::dialer::Dialer;
use crate::net::tls::Credentials;
use crate::net::view_cache::ViewCache;
use crate::pem::Pem;
use crate::system;
use annulet_coordinator::client::{Core, Home, IN_A_ROW};
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::level::Level;
use annulet_protocol::limits::BUDGET_MS_MAX;
use annulet_protocol::view::View;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The settings with which a client connects. Every field is optional.
///
/// Each setting comes from the first of these sources that has it:
/// 1. these fields
/// 2. [`url`](Self::url)
/// 3. the profile that [`profile`](Self::profile) names
/// 4. `ANNULET_SEEDS`, `ANNULET_CA`, `ANNULET_CERT`, `ANNULET_KEY` and `ANNULET_ADDRESS_MAP`
/// 5. `ANNULET_URL`
/// 6. the profile that `ANNULET_PROFILE` names, unless these options have seeds and credentials
/// 7. a profile in one of the [usual directories](crate::Profile::find), if any is still missing
///
/// Variables that name different clusters are refused. So is an `ANNULET_URL` that would add
/// settings to another cluster than its own, or whose bucket differs from that of `profile`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> annulet::Result<()> {
/// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
/// use annulet::ConnectOptions;
///
/// // The cluster and the credentials come from the environment.
/// let options = ConnectOptions {
///     lazy: true,
///     ..Default::default()
/// };
/// let client = options.connect().await?;
/// client.bucket(client.default_bucket()).put("options:1", "Ada").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConnectOptions {
    /// The path of a profile. An `annulet://` URL here is taken as [`url`](Self::url).
    pub profile: Option<PathBuf>,
    /// `annulet://HOST:PORT,HOST:PORT/BUCKET?ca=..&cert=..&key=..`, of at most 4 MiB. The query
    /// takes the other settings by name, with durations in milliseconds, such as `timeout_ms=500`.
    pub url: Option<String>,
    /// Some nodes of the cluster, each `host:port`: 1 to 16,384.
    pub seeds: Option<Vec<String>>,
    /// The cluster's CA certificate, of at most 1 MiB.
    pub ca: Option<Pem>,
    /// This client's certificate, of at most 1 MiB.
    pub cert: Option<Pem>,
    /// Its private key, unencrypted and of at most 1 MiB.
    pub key: Option<Pem>,
    /// Up to 16,384 pairs of an address that a node advertises and the address to dial instead.
    /// The node's certificate is still checked against the advertised address.
    pub address_map: Option<Vec<(String, String)>>,
    /// Contact no node until the first call, which then connects within its own timeout.
    pub lazy: bool,
    /// Retry connecting for this long, 1 ms to 10 minutes. Without it there is one attempt. A lazy
    /// client ignores it.
    pub connect_timeout: Option<Duration>,
    /// See [`Client::default_bucket`].
    pub bucket: Option<String>,
    /// The client's zone: replicas there are asked first.
    pub zone: Option<String>,
    /// The client's region: replicas there are asked before those elsewhere.
    pub region: Option<String>,
    /// See [`Profile::view_cache`](crate::Profile::view_cache). Without a profile, the default is
    /// to write no file.
    pub view_cache: Option<PathBuf>,
    /// See [`Config::timeout`].
    pub timeout: Option<Duration>,
    /// See [`Config::level`].
    pub level: Option<Level>,
    /// See [`Config::connections_max`].
    pub connections_max: Option<usize>,
    /// See [`Config::idle_after`].
    pub idle_after: Option<Duration>,
    /// See [`Config::check_one_in`].
    pub check_one_in: Option<u32>,
    /// Fail calls at once after their replicas have been unreachable for the client's timeout: see
    /// [`Client::with_circuit_breaker`]. A URL or profile cannot set it.
    pub circuit_breaker: bool,
    /// Once a majority of a key's local replicas has been unreachable for the client's timeout,
    /// send calls at `local_quorum` to another region. Reads can then miss acknowledged writes,
    /// both there and after the return.
    pub failover: bool,
}

impl ConnectOptions {
    /// Connects a client. Call it inside a tokio runtime, as [`Client::connect`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// use annulet::ConnectOptions;
    /// use std::time::Duration;
    ///
    /// let options = ConnectOptions {
    ///     connect_timeout: Some(Duration::from_secs(30)),
    ///     ..Default::default()
    /// };
    /// let client = options.connect().await?;
    /// assert!(!client.view().members.is_empty());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if a setting is missing or cannot be used. Unless the client is lazy, also
    /// `Unauthorized` if a certificate is refused, and `Unavailable` if no node responds.
    pub async fn connect(&self) -> Result<Client> {
        self.resolve_with(&[])?.prepare()?.connect().await
    }

    /// [`connect`](Self::connect) for the CLI, which ignores `lazy`. This method is not stable.
    #[doc(hidden)]
    pub async fn connect_eagerly(&self) -> Result<Client> {
        let mut options = self.resolve_with(&[])?;
        options.lazy = false;
        options.prepare()?.connect().await
    }

    /// Returns these options completed from the URL, the environment and the profile: the settings
    /// that [`connect`](Self::connect) would use.
    ///
    /// ```
    /// use annulet::ConnectOptions;
    ///
    /// let url = "annulet://host-1:7400/carts?ca=ca.pem&cert=shop.pem&key=shop.key";
    /// let options = ConnectOptions {
    ///     url: Some(url.into()),
    ///     ..Default::default()
    /// };
    /// assert_eq!(options.resolve()?.bucket.as_deref(), Some("carts"));
    /// # Ok::<(), annulet::Error>(())
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if a source is malformed, two contradict each other, or none has the seeds
    /// or one of the credentials.
    pub fn resolve(&self) -> Result<Self> {
        Ok(Self {
            profile: None,
            ..self.resolve_with(&[])?
        })
    }

    /// [`resolve`](Self::resolve) with variables that override those of the process. The result's
    /// `profile` is the file that its seeds came from.
    pub(crate) fn resolve_with(&self, variables: &[(String, String)]) -> Result<Self> {
        sources::resolve(self.clone(), &sources::Process(variables))
    }

    /// Checks the settings and reads the files of options that are resolved.
    ///
    /// # Errors
    /// `InvalidInput`.
    pub(crate) fn prepare(self) -> Result<Prepared> {
        let config = self.config()?;
        let (Some(seeds), Some(ca), Some(cert), Some(key)) =
            (&self.seeds, &self.ca, &self.cert, &self.key)
        else {
            return Err(self.incomplete());
        };
        let credentials = Credentials::read(ca, cert, key)?;
        let dialer = Dialer::new(credentials, self.address_map.unwrap_or_default())?;
        // As given, because an address map can lead to another cluster with the same addresses.
        let view_cache = self
            .view_cache
            .map(|path| ViewCache::new(path, seeds.as_slice()));
        Ok(Prepared {
            config,
            seeds: seeds.iter().map(|s| dialer.advertised(s.clone())).collect(),
            dialer,
            home: Home {
                zone: self.zone.unwrap_or_default(),
                region: self.region.unwrap_or_default(),
            },
            bucket: self.bucket.unwrap_or_else(|| DEFAULT_BUCKET.into()),
            cached: view_cache.as_ref().and_then(ViewCache::load),
            rediscovery: Rediscovery::new(self.profile, view_cache),
            lazy: self.lazy,
            connect_timeout: self.connect_timeout,
            circuit_breaker: self.circuit_breaker,
            failover: self.failover,
        })
    }

    /// These options with every setting of `config`.
    pub(crate) fn with_config(self, config: Config) -> Self {
        let Config {
            timeout,
            level,
            connections_max,
            idle_after,
            check_one_in,
        } = config;
        Self {
            timeout: Some(timeout),
            level,
            connections_max: Some(connections_max),
            idle_after: Some(idle_after),
            check_one_in: Some(check_one_in),
            ..self
        }
    }

    /// # Errors
    /// `InvalidInput` if a setting is out of its range.
    pub(crate) fn config(&self) -> Result<Config> {
        let connect_ms = self.connect_timeout.map(|limit| limit.as_millis());
        if let Some(ms) = connect_ms.filter(|ms| !(1..=u128::from(BUDGET_MS_MAX)).contains(ms)) {
            return Err(invalid(format!(
                "invalid connect timeout of {ms} ms: it must be 1 to {BUDGET_MS_MAX} ms"
            )));
        }
        let default = Config::default();
        let config = Config {
            timeout: self.timeout.unwrap_or(default.timeout),
            level: self.level,
            connections_max: self.connections_max.unwrap_or(default.connections_max),
            idle_after: self.idle_after.unwrap_or(default.idle_after),
            check_one_in: self.check_one_in.unwrap_or(default.check_one_in),
        };
        config.check()?;
        Ok(config)
    }
}

impl fmt::Debug for ConnectOptions {
    /// Leaves out the URL, which may contain a key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions")
            .field("seeds", &self.seeds)
            .field("ca", &self.ca)
            .field("cert", &self.cert)
            .field("key", &self.key)
            .field("address_map", &self.address_map)
            .field("lazy", &self.lazy)
            .field("bucket", &self.bucket)
            .finish_non_exhaustive()
    }
}

/// The checked settings of a client, with the contents of its files.
#[derive(Debug)]
pub(crate) struct Prepared {
    config: Config,
    seeds: Vec<String>,
    dialer: Dialer,
    home: Home,
    bucket: String,
    rediscovery: Rediscovery,
    /// The view cached by an earlier run.
    cached: Option<View>,
    lazy: bool,
    connect_timeout: Option<Duration>,
    circuit_breaker: bool,
    failover: bool,
}

impl Prepared {
    /// Makes the client. Dropping the future stops all attempts to connect.
    ///
    /// # Errors
    /// As [`ConnectOptions::connect`].
    pub(crate) async fn connect(self) -> Result<Client> {
        let incarnation = system::incarnation()?;
        let bootstrap =
            Bootstrap::new(&self.seeds, self.cached, &self.home.region, system::seed()?);
        let mut core = Core::new(incarnation, Arc::new(empty_view()), self.home);
        core.check_one_in = self.config.check_one_in;
        core.in_a_row = IN_A_ROW;
        let shared = Shared::new(Parts {
            config: self.config,
            clock: system::Clock::start(),
            dialer: Arc::new(self.dialer),
            core,
            bootstrap,
            seeds: self.seeds,
            default_bucket: self.bucket,
            rediscovery: self.rediscovery,
            incarnation,
        });
        match (self.lazy, self.connect_timeout) {
            (true, _) => {}
            (false, Some(limit)) => shared.connect_within(limit).await?,
            (false, None) => shared.connect_once().await?,
        }
        let client = Client::of(shared).with_failover(self.failover);
        Ok(client.with_circuit_breaker(self.circuit_breaker))
    }
}

fn invalid(why: String) -> Error {
    Error::new(ErrorKind::InvalidInput, why)
}

const DEFAULT_BUCKET: &str = "default";
