//! A node's configuration, as read by `annulet serve --config FILE`.

pub mod environment;
pub mod size;

use crate::access::{IDENTITIES_MAX, Identity};
use crate::disk::Bounds;
use annulet_protocol::codec::request_bytes_max;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use annulet_replica::fair::{BYTES_PER_SECOND_MIN, REBUILD_BYTES_PER_SECOND_MIN};
use annulet_replica::repair::anti_entropy;
use annulet_replica::repair::corruption::CORRUPTION_WAIT_MS;
use annulet_replica::repair::sweep::EXPIRED_KEPT_MS;
use annulet_replica::rules::HINT_BYTES_MAX;
use annulet_ring::peers::heartbeat;
use environment::Environment;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A node's settings. The TOML file uses the same names. An unknown setting is an error, and paths
/// are relative to the file's directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The data directory, created if missing. Nodes cannot share one.
    pub data: PathBuf,
    /// The `host:port` to listen on. Port 0 picks a free port, and requires `advertise`.
    pub listen: String,
    /// The `host:port` that clients and peers connect to, which also identifies this node in the
    /// cluster file. Defaults to `listen`.
    #[serde(default)]
    pub advertise: Option<String>,
    /// The cluster file, which lists members and buckets and is the same on every node. Exactly one
    /// of `cluster`, `peers`, `join` and `bootstrap` is required.
    #[serde(default)]
    pub cluster: Option<PathBuf>,
    /// The advertised addresses of the cluster's nodes. A node without data joins through them, in
    /// place of any member at its own address. It founds a cluster only with all of them, if none
    /// has data, and while `annulet cluster found` runs.
    #[serde(default)]
    pub peers: Vec<String>,
    /// Addresses of running nodes through which to join. A node that has data uses them only to
    /// find peers whose addresses have changed.
    #[serde(default)]
    pub join: Vec<String>,
    /// Whether to found a new cluster as its first member. Ignored if the node has data.
    #[serde(default)]
    pub bootstrap: bool,
    /// The retired or lost member to decommission once this node has joined.
    #[serde(default)]
    pub replace: Option<NodeId>,
    /// This node's share of the data relative to other nodes, at least 1. Read only at the join.
    #[serde(default = "default_capacity")]
    pub capacity: u32,
    /// This node's failure domain, such as a rack or availability zone. Read only at the join.
    #[serde(default)]
    pub zone: String,
    /// This node's region. Read only at the join.
    #[serde(default)]
    pub region: String,
    /// The largest value in bytes, for a cluster that this node founds with `peers` or `bootstrap`.
    /// It cannot be changed later. Defaults to 16 MiB, and is at most 64 MiB.
    #[serde(default, deserialize_with = "size::optional")]
    pub value_bytes_max: Option<u32>,
    /// The cluster's CA certificate, as PEM.
    pub ca: PathBuf,
    /// This node's certificate chain with role `peer`, as PEM.
    pub cert: PathBuf,
    /// The private key of `cert`, as PEM.
    pub key: PathBuf,
    /// The cluster's id, for a node whose certificate is from another issuer and does not name it.
    #[serde(default)]
    pub cluster_id: Option<ClusterId>,
    /// Roles for certificates without an `annulet://` name. The first entry that matches applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub identity: Vec<Identity>,
    /// The cache size, at least 1 MiB. The cache fills as data is used. Defaults to an eighth of
    /// the machine's or container's memory, and at least 64 MiB.
    #[serde(default, deserialize_with = "size::optional")]
    pub cache_bytes: Option<usize>,
    /// The memory for memtables, at least 4 MiB. More gives fewer and larger files, but slower
    /// crash recovery.
    #[serde(default = "default_write_buffer_bytes")]
    #[serde(deserialize_with = "size::bytes")]
    pub write_buffer_bytes: usize,
    /// How values over 4 KiB are compressed on disk. Existing files stay readable after a change.
    #[serde(default)]
    pub blob_compression: Compression,
    /// Whether data may be read and written without a certificate. Use it only on closed networks.
    /// Peer endpoints always require a certificate.
    #[serde(default)]
    pub open_data: bool,
    /// Whether clients may upgrade a connection to frames. Otherwise they use HTTP/2.
    #[serde(default = "default_frames")]
    pub frames: bool,
    /// Resource limits and timings.
    #[serde(default)]
    pub limits: Limits,
}

/// A compression algorithm. The order is from the largest output to the smallest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Compression {
    /// For values that are already compressed or encrypted.
    None,
    /// Takes little CPU time.
    #[default]
    Lz4,
    /// Saves more space than LZ4, and takes more CPU time.
    Zstd,
}

/// A node's resource limits and timings. Work over a limit is refused with a suggested retry delay,
/// so no queue grows without bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// The most open connections, at least 1. A sixteenth is reserved for new connections, peers
    /// and operators. Beyond the rest, a client evicts the least recently used idle connection, or
    /// is refused. An idle connection takes about 45 KiB of memory. The limit is lowered if the
    /// process has too few file descriptors.
    pub connections: usize,
    /// The most concurrent requests per connection, at least 1. An unauthenticated connection gets
    /// at most 16, unless [`Config::open_data`] is set.
    pub streams: u32,
    /// The most queued writes, and separately reads, at least 1. A higher limit absorbs larger
    /// bursts, but lets latency grow further before requests are refused.
    pub operations_queued: usize,
    /// The most bytes of keys and values queued for writing, at least 1 MiB.
    #[serde(deserialize_with = "size::bytes")]
    pub write_bytes_queued: usize,
    /// The most bytes of requests and replies in memory, at least twice the largest request. One
    /// connection can use two thirds of it.
    #[serde(deserialize_with = "size::bytes")]
    pub message_bytes: usize,
    /// Threads for reads that the page cache answers, 1 to 64. As many again serve scans and
    /// streaming. Cached reads use neither pool.
    pub reader_threads: usize,
    /// The most threads for reads that wait for the disk, 1 to 1,024. Scans and streaming get an
    /// eighth as many. It has no effect below `reader_threads`.
    pub reader_threads_max: usize,
    /// Threads that check, merge and encode writes, 1 to 64. Each takes a share of the keys.
    pub write_shards: usize,
    /// Threads for flushes and compactions, 2 to 64.
    pub background_jobs: usize,
    /// The most open data files, at least 64. With more files, some reads must open one first.
    /// Defaults to one per 128 KiB of cache, as far as file descriptors allow, and at least 512.
    pub open_files: Option<u32>,
    /// The TLS handshake timeout, in milliseconds.
    pub handshake_ms: u64,
    /// The timeout for a request's headers, and for its body, in milliseconds. Over HTTP/1.1 the
    /// header timeout starts at the previous reply. A client has between one and two times as long
    /// to read each 64 KiB of a reply. A peer has as long for each piece of a transfer.
    pub request_ms: u64,
    /// The idle timeout of a connection, in milliseconds. Annulet's clients close theirs after a
    /// minute. With a shorter timeout, a request may race with the close and need a retry.
    pub idle_ms: u64,
    /// How long a stopping node waits for requests in flight, in milliseconds.
    pub stop_ms: u64,
    /// The interval between checks for changed certificate files, in milliseconds.
    pub certificates_ms: u64,
    /// The pause between two rounds of heartbeats, in milliseconds.
    pub hello_ms: u64,
    /// The free disk space below which new values are refused, in bytes. Flushes and compactions
    /// use it, so it should be several times `write_buffer_bytes`.
    #[serde(deserialize_with = "size::bytes")]
    pub disk_reserve_bytes: u64,
    /// The disk usage from which the node reports that its disk is filling, in percent.
    pub disk_soft_percent: u32,
    /// The size of the ballast file, which is deleted to start on a full disk. 0 disables it.
    /// Defaults to four times `write_buffer_bytes`.
    #[serde(deserialize_with = "size::optional")]
    pub disk_ballast_bytes: Option<u64>,
    /// The most bytes of stored hints.
    #[serde(deserialize_with = "size::bytes")]
    pub hint_bytes: u64,
    /// The minimum streaming rate to and from this node, in bytes a second, at least 1,000,000.
    /// A move runs faster if the machine has time to spare.
    #[serde(deserialize_with = "size::bytes")]
    pub copy_bytes_per_second_min: u64,
    /// The minimum rate for partitions that have lost a replica, in bytes a second. It has no
    /// effect below `copy_bytes_per_second_min`.
    #[serde(deserialize_with = "size::bytes")]
    pub rebuild_bytes_per_second_min: u64,
    /// The limit on the background transfers that this node starts with other regions, in bytes a
    /// second, at least 10,000. 0 means no limit.
    #[serde(deserialize_with = "size::bytes")]
    pub wan_bytes_per_second: u64,
    /// The interval between checks for hints to deliver, in milliseconds.
    pub deliver_ms: u64,
    /// It has no effect, and is accepted because files for 0.8.0 may set it.
    pub spread_after_ms: u64,
    /// The pause between two anti-entropy passes, in milliseconds. A node with more than eight
    /// peers lengthens it in proportion.
    pub repair_ms: u64,
    /// The time in which the search for expired values reads 1 MiB, in milliseconds. Together with
    /// the sweep and purging, it reads at most twice as much. 0 means 100, and more reads as far as
    /// removal needs them to keep up with writes.
    pub sweep_ms: u64,
    /// The shortest pause between two searches for dead data to compact, in milliseconds. A full
    /// disk is searched every second. 0 means 10 seconds, or less as far as writes require.
    pub reclaim_ms: u64,
    /// How long the value of an expired record stays on disk, in milliseconds.
    pub expired_kept_ms: u64,
    /// The delay before a corrupt record is repaired from the other replicas, in milliseconds. A
    /// delay below the longest client timeout can lose the record's last write.
    pub damage_wait_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            connections: 16_384,
            streams: 512,
            operations_queued: 16_384,
            write_bytes_queued: 64 << 20,
            message_bytes: 256 << 20,
            reader_threads: cores.clamp(2, 32),
            reader_threads_max: 128,
            write_shards: (cores / 2).clamp(1, 8),
            background_jobs: cores.clamp(2, 8),
            open_files: None,
            handshake_ms: 10_000,
            request_ms: 30_000,
            idle_ms: 90_000,
            stop_ms: 10_000,
            certificates_ms: 3_000,
            hello_ms: heartbeat::INTERVAL_MS,
            disk_reserve_bytes: 1 << 30,
            disk_soft_percent: 80,
            disk_ballast_bytes: None,
            hint_bytes: HINT_BYTES_MAX,
            copy_bytes_per_second_min: BYTES_PER_SECOND_MIN,
            rebuild_bytes_per_second_min: REBUILD_BYTES_PER_SECOND_MIN,
            wan_bytes_per_second: 0,
            deliver_ms: 200,
            spread_after_ms: 0,
            repair_ms: anti_entropy::INTERVAL_MS,
            sweep_ms: 0,
            reclaim_ms: 0,
            expired_kept_ms: EXPIRED_KEPT_MS,
            damage_wait_ms: CORRUPTION_WAIT_MS,
        }
    }
}

impl Limits {
    /// The name, value, minimum and maximum of each limit that has a range.
    fn ranges(&self) -> impl Iterator<Item = (&'static str, usize, usize, usize)> {
        let time = |name, ms: u64, least| (name, ms as usize, least, TIME_MS_MAX);
        let files = self.open_files;
        let files = files.map(|files| ("limits.open_files", files as usize, 64, 1 << 20));
        let wan = Some(self.wan_bytes_per_second as usize).filter(|rate| *rate > 0);
        let wan = wan.map(|rate| ("limits.wan_bytes_per_second", rate, 10_000, usize::MAX));
        let reclaim = Some(self.reclaim_ms).filter(|ms| *ms > 0);
        let reclaim = reclaim.map(|ms| time("limits.reclaim_ms", ms, 1_000));
        [
            ("limits.connections", self.connections, 1, 1 << 20),
            ("limits.streams", self.streams as usize, 1, 1 << 16),
            (
                "limits.operations_queued",
                self.operations_queued,
                1,
                1 << 24,
            ),
            (
                "limits.write_bytes_queued",
                self.write_bytes_queued,
                1 << 20,
                usize::MAX,
            ),
            (
                "limits.message_bytes",
                self.message_bytes,
                1 << 20,
                usize::MAX,
            ),
            ("limits.reader_threads", self.reader_threads, 1, 64),
            (
                "limits.reader_threads_max",
                self.reader_threads_max,
                1,
                1_024,
            ),
            ("limits.write_shards", self.write_shards, 1, 64),
            ("limits.background_jobs", self.background_jobs, 2, 64),
            time("limits.handshake_ms", self.handshake_ms, 1),
            time("limits.request_ms", self.request_ms, 1),
            time("limits.idle_ms", self.idle_ms, 1),
            time("limits.stop_ms", self.stop_ms, 0),
            time("limits.certificates_ms", self.certificates_ms, 1),
            time("limits.hello_ms", self.hello_ms, 1),
            (
                "limits.disk_soft_percent",
                self.disk_soft_percent as usize,
                1,
                100,
            ),
            time("limits.deliver_ms", self.deliver_ms, 1),
            time("limits.repair_ms", self.repair_ms, 100),
            time("limits.sweep_ms", self.sweep_ms, 0),
        ]
        .into_iter()
        .chain(files)
        .chain(wan)
        .chain(reclaim)
    }
}

/// The paths of a node's TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// See [`Config::ca`].
    pub ca: PathBuf,
    /// See [`Config::cert`].
    pub cert: PathBuf,
    /// See [`Config::key`].
    pub key: PathBuf,
}

fn default_frames() -> bool {
    true
}

fn default_capacity() -> u32 {
    1
}

fn default_write_buffer_bytes() -> usize {
    64 << 20
}

impl Config {
    /// Creates a configuration with the default settings. The caller must still set one of
    /// [`Config::cluster`], [`Config::peers`], [`Config::join`] and [`Config::bootstrap`].
    pub fn new(data: impl Into<PathBuf>, listen: impl Into<String>, tls: TlsFiles) -> Self {
        Self {
            data: data.into(),
            listen: listen.into(),
            advertise: None,
            cluster: None,
            peers: Vec::new(),
            join: Vec::new(),
            bootstrap: false,
            replace: None,
            capacity: default_capacity(),
            zone: String::new(),
            region: String::new(),
            value_bytes_max: None,
            ca: tls.ca,
            cert: tls.cert,
            key: tls.key,
            cluster_id: None,
            identity: Vec::new(),
            cache_bytes: None,
            write_buffer_bytes: default_write_buffer_bytes(),
            blob_compression: Compression::default(),
            open_data: false,
            frames: default_frames(),
            limits: Limits::default(),
        }
    }

    /// Reads a configuration file.
    ///
    /// # Errors
    /// Names the file and the invalid setting.
    pub fn read(path: &Path) -> Result<Self, String> {
        Self::read_with(path, &Environment::default())
    }

    /// Reads a configuration file that the environment completes and overrides.
    ///
    /// # Errors
    /// Names the file and the invalid setting.
    pub fn read_with(path: &Path, environment: &Environment) -> Result<Self, String> {
        Self::read_overridden(path, environment, |config| config)
    }

    /// Like [`Config::read_with`], but applies `flags` before it validates the settings.
    ///
    /// # Errors
    /// Names the file and the invalid setting.
    pub fn read_overridden(
        path: &Path,
        environment: &Environment,
        flags: impl FnOnce(Self) -> Self,
    ) -> Result<Self, String> {
        let named = |why: String| format!("configuration file `{}`: {why}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| named(error.to_string()))?;
        let mut config = environment.over_text(&text).map_err(named)?;
        let directory = path.parent().unwrap_or(Path::new(""));
        let Self {
            data,
            cluster,
            ca,
            cert,
            key,
            ..
        } = &mut config;
        let files = [("data", data), ("ca", ca), ("cert", cert), ("key", key)];
        let cluster = cluster.as_mut().map(|file| ("cluster", file));
        for (setting, file) in files.into_iter().chain(cluster) {
            if !environment.has(setting) {
                *file = directory.join(&file);
            }
        }
        let is_valid_without_flags = config.validate().is_ok();
        let config = flags(config);
        config.validate().map_err(|why| {
            if is_valid_without_flags {
                return why;
            }
            environment.blame(&why).unwrap_or_else(|| named(why))
        })?;
        Ok(config)
    }

    /// Parses and validates a configuration. Paths are left as written.
    ///
    /// # Errors
    /// Names the invalid setting.
    pub fn parse(text: &str) -> Result<Self, String> {
        let config: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        config.validate()?;
        Ok(config)
    }

    /// Checks the ranges of the settings, and that they fit together.
    ///
    /// # Errors
    /// Names the invalid setting and what is allowed.
    pub fn validate(&self) -> Result<(), String> {
        let cache = self.cache_bytes;
        let cache = cache.map(|bytes| ("cache_bytes", bytes, 1 << 20, usize::MAX));
        let values = self.value_bytes_max;
        let values = values.map(|bytes| ("value_bytes_max", bytes as usize, 1, VALUE_BYTES_MAX));
        let writes = (
            "write_buffer_bytes",
            self.write_buffer_bytes,
            4 << 20,
            usize::MAX,
        );
        let copies = (
            "limits.copy_bytes_per_second_min",
            self.limits.copy_bytes_per_second_min as usize,
            1_000_000,
            usize::MAX,
        );
        let rebuilds = (
            "limits.rebuild_bytes_per_second_min",
            self.limits.rebuild_bytes_per_second_min as usize,
            1_000_000,
            usize::MAX,
        );
        let ranges = cache
            .into_iter()
            .chain(values)
            .chain([writes, copies, rebuilds])
            .chain(self.limits.ranges());
        for (name, is, least, most) in ranges {
            if !(least..=most).contains(&is) {
                return Err(match most {
                    usize::MAX => format!("{name} is {is}; it must be at least {least}"),
                    _ => format!("{name} is {is}; it must be {least} to {most}"),
                });
            }
        }
        self.validate_identities()?;
        self.validate_membership()
    }

    fn validate_identities(&self) -> Result<(), String> {
        if self.identity.len() > IDENTITIES_MAX {
            return Err(format!("`identity` has more than {IDENTITIES_MAX} entries"));
        }
        if self.cluster_id.is_some() && self.cluster.is_some() {
            return Err("with a cluster file, omit `cluster_id`: the file has the id".into());
        }
        (1..).zip(&self.identity).try_for_each(|(number, entry)| {
            let checked = entry.validate();
            checked.map_err(|why| format!("`identity` entry {number}: {why}"))
        })
    }

    /// Checks the settings for finding and joining the cluster.
    fn validate_membership(&self) -> Result<(), String> {
        let ways = [
            self.cluster.is_some(),
            !self.peers.is_empty(),
            !self.join.is_empty(),
            self.bootstrap,
        ];
        if ways.into_iter().filter(|given| *given).count() != 1 {
            return Err(
                "set exactly one of `cluster` (a cluster file), `peers` (the addresses of all \
                 nodes), `join` (addresses of running nodes) and `bootstrap`"
                    .into(),
            );
        }
        if self.value_bytes_max.is_some() && !self.bootstrap && self.peers.is_empty() {
            return Err(NOT_BEGINNING.into());
        }
        if self.cluster.is_some() {
            let given = self.capacity != default_capacity()
                || !(self.zone.is_empty() && self.region.is_empty());
            return if given {
                Err("with a cluster file, set `capacity`, `zone` and `region` in that file".into())
            } else if self.replace.is_some() {
                Err(NOT_JOINING.into())
            } else {
                Ok(())
            };
        }
        if self.replace.is_some() && self.bootstrap {
            return Err(NOT_JOINING.into());
        }
        for (setting, addresses) in [("join", &self.join), ("peers", &self.peers)] {
            if addresses.len() > PEERS_MAX {
                return Err(format!("`{setting}` has more than {PEERS_MAX} addresses"));
            }
            if let Some(bad) = addresses.iter().find(|address| !is_address(address)) {
                return Err(format!("`{setting}`: `{bad}` is not a `host:port` address"));
            }
        }
        let address = self.advertised();
        if !is_address(address) || is_any(address) {
            return Err(format!(
                "other hosts cannot connect to `{address}`: set `advertise` to the host and port \
                 at which they reach this node"
            ));
        }
        if self.capacity == 0 {
            return Err("capacity must be at least 1".into());
        }
        let names = [address, &self.zone, &self.region];
        if names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            Err(format!(
                "address, zone and region must each have at most {NAME_BYTES_MAX} bytes"
            ))
        } else {
            Ok(())
        }
    }

    /// The `host:port` that clients and peers connect to.
    pub fn advertised(&self) -> &str {
        self.advertise.as_deref().unwrap_or(&self.listen)
    }

    pub(crate) fn disk_bounds(&self) -> Bounds {
        // Recovery flushes what the write-ahead log holds, which is limited to this much.
        let log_bytes = (self.write_buffer_bytes as u64).saturating_mul(4);
        Bounds {
            reserve_bytes: self.limits.disk_reserve_bytes,
            soft_percent: self.limits.disk_soft_percent,
            ballast_bytes: self.limits.disk_ballast_bytes.unwrap_or(log_bytes),
        }
    }

    /// The paths of the TLS files.
    pub fn tls_files(&self) -> TlsFiles {
        TlsFiles {
            ca: self.ca.clone(),
            cert: self.cert.clone(),
            key: self.key.clone(),
        }
    }
}

/// The least `limits.message_bytes` for a cluster's value limit: two of the largest requests.
pub fn message_bytes_min(value_bytes_max: u32) -> usize {
    2 * request_bytes_max(value_bytes_max as usize)
}

/// Whether it has the form `host:port`.
pub(crate) fn is_address(address: &str) -> bool {
    let parts = address.rsplit_once(':');
    parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

/// Whether it has a wildcard host or port 0, which cannot be connected to.
fn is_any(address: &str) -> bool {
    let socket = address.parse::<SocketAddr>();
    let any = socket.is_ok_and(|socket| socket.ip().is_unspecified());
    any || address.ends_with(":0")
}

const NOT_BEGINNING: &str = "`value_bytes_max` requires `bootstrap` or `peers`: other nodes take \
                             it from the cluster or from the cluster file";

const NOT_JOINING: &str = "`replace` requires `join` or `peers`";

/// The most addresses in `peers` or `join`.
pub const PEERS_MAX: usize = 64;

/// The upper limit of time settings: one hour.
const TIME_MS_MAX: usize = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
        data = "data"
        listen = "127.0.0.1:7400"
        cluster = "cluster.toml"
        ca = "ca.pem"
        cert = "node.pem"
        key = "/keys/node.key"
    "#;

    fn read(text: &str) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.toml");
        std::fs::write(&path, text).unwrap();
        let strip = |file: &Path| {
            file.strip_prefix(directory.path())
                .unwrap_or(file)
                .to_owned()
        };
        Config::read(&path).map(|config| Config {
            data: strip(&config.data),
            cluster: config.cluster.as_deref().map(strip),
            ca: strip(&config.ca),
            cert: strip(&config.cert),
            key: strip(&config.key),
            ..config
        })
    }

    #[test]
    fn paths_are_relative_to_the_config_file_and_other_settings_default() {
        let tls = TlsFiles {
            ca: "ca.pem".into(),
            cert: "node.pem".into(),
            key: "/keys/node.key".into(),
        };
        let expected = Config {
            cluster: Some("cluster.toml".into()),
            ..Config::new("data", "127.0.0.1:7400", tls)
        };
        assert_eq!(read(MINIMAL), Ok(expected));
    }

    #[test]
    fn every_byte_setting_takes_a_unit() {
        let founder = MINIMAL.replace("cluster = \"cluster.toml\"", "bootstrap = true");
        let limits = toml::Table::try_from(Limits::default()).unwrap();
        let limits = limits.keys().filter(|name| name.contains("bytes"));
        let limits = limits.map(|name| format!("limits.{name}"));
        let others = ["cache_bytes", "write_buffer_bytes", "value_bytes_max"];
        let others = others.into_iter().chain(["limits.disk_ballast_bytes"]);
        for name in limits.chain(others.map(str::to_owned)) {
            let with = |value: &str| Config::parse(&format!("{founder}\n{name} = {value}"));
            assert_eq!(with("'32MiB'").unwrap(), with("33554432").unwrap());
            for bad in ["'1.5GiB'", "-1", "true"] {
                assert!(with(bad).unwrap_err().contains("a size such as"), "{name}");
            }
        }
    }

    #[test]
    fn invalid_settings_are_rejected_with_a_reason() {
        for (line, expected) in [
            ("value_bytes_max = '4GiB'", "too large"),
            ("cache = 5", "unknown field `cache`"),
            ("blob_compression = 'gzip'", "one of `none`, `lz4`, `zstd`"),
            (
                "cache_bytes = 5",
                "cache_bytes is 5; it must be at least 1048576",
            ),
            (
                "[limits]\nreader_threads = 0",
                "limits.reader_threads is 0; it must be 1 to 64",
            ),
            (
                "[limits]\nopen_files = 5",
                "limits.open_files is 5; it must be 64 to 1048576",
            ),
            ("[limits]\nthreads = 0", "unknown field `threads`"),
        ] {
            let error = read(&format!("{MINIMAL}\n{line}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn cluster_and_address_settings_are_validated() {
        let alone = MINIMAL.replace("cluster = \"cluster.toml\"", "");
        for (text, expected) in [
            (format!("{MINIMAL}\nbootstrap = true"), "one of `cluster`"),
            (format!("{MINIMAL}\ncapacity = 2"), "`region` in that file"),
            (
                format!("{MINIMAL}\nreplace = \"0000000000000001\""),
                "`replace` requires `join`",
            ),
            (alone.clone(), "one of `cluster`"),
            (
                format!("{alone}\njoin = [\"host\"]"),
                "`host` is not a `host:port` address",
            ),
            (
                format!("{alone}\nbootstrap = true\ncapacity = 0"),
                "capacity must be at least 1",
            ),
            (
                format!("{MINIMAL}\nvalue_bytes_max = 1000"),
                "`value_bytes_max` requires `bootstrap`",
            ),
            (
                format!("{alone}\nbootstrap = true\nvalue_bytes_max = 67108865"),
                "must be 1 to 67108864",
            ),
            (
                format!("{alone}\nbootstrap = true\nadvertise = \"[::]:7400\""),
                "set `advertise`",
            ),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let joins = "join = [\"[2001:db8::1]:7400\", \"seed.example:7400\"]";
        let joining = read(&format!("{alone}\n{joins}\nzone = \"a\"")).unwrap();
        assert_eq!((joining.join.len(), joining.capacity), (2, 1));
    }
}
