//! The conformance suite for all clients: the cases of `tests/conformance/cases.json`, the clusters
//! that they run against, and the runner for the Rust façade. Each language has its own runner for
//! the same file.
//!
//! # Layout
//! - [`Fixture`]: the clusters and profiles of a run; programs in any language find them through
//!   the file that [`FIXTURE_VARIABLE`] names
//! - [`run`]: runs all cases through the façade; [`shown`]: results and their expected values

mod runner;
pub mod shown;

pub use runner::{Failed, run};

use crate::cluster::{Cluster, Options, binary};
use annulet::Profile;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The variable that names the file which locates the clusters, profiles and cases.
pub const FIXTURE_VARIABLE: &str = "ANNULET_TESTBED";
/// The variable that lists the clusters' directories, colon-separated, for sandboxed toolchains.
pub const DIRECTORIES_VARIABLE: &str = "ANNULET_TESTBED_FOLDERS";

/// Buckets in addition to those of every test cluster.
const BUCKETS: &str = r#"
[[bucket]]
number = 5
name = "plain"

[[bucket]]
number = 6
name = "carts"
mode = "siblings"

[[bucket]]
number = 7
name = "latest"
mode = "siblings"
merge = "lww"

[[bucket]]
number = 8
name = "short"
ttl_ms = 3600000

[[bucket]]
number = 9
name = "register"
mode = "strong"
replicas = 1
"#;

/// A three-node cluster, single nodes that cases pause or kill, a cluster that rebalances, and
/// their client profiles.
pub struct Fixture {
    /// The three-node cluster.
    pub main: Cluster,
    /// A node that cases may pause.
    pub lonely: Cluster,
    /// A node that cases may kill.
    pub doomed: Cluster,
    /// A second node to kill, for languages with two clients.
    pub spare: Cluster,
    /// A node whose disk is full.
    pub full: Cluster,
    /// A cluster in which one node's capacity may be raised, and cases move and erase buckets. It
    /// runs one bucket move at a time, so each case waits for its own to finish.
    pub moving: Cluster,
}

impl Fixture {
    /// Starts the clusters and writes the profiles.
    pub async fn start() -> Self {
        let one = || start(Options::servers(1));
        let full = Options {
            // The reserve exceeds the size of any disk.
            limits: "disk_reserve_bytes = 1000000000000000".into(),
            ..Options::servers(1)
        };
        let main = start(Options::servers(3));
        // One more node than the replication factor.
        let moving = start(Options::servers(4));
        let (main, lonely, doomed, spare, full, moving) =
            tokio::join!(main, one(), one(), one(), start(full), moving);
        let fixture = Self {
            main,
            lonely,
            doomed,
            spare,
            full,
            moving,
        };
        fixture.write_profiles();
        fixture
    }

    /// The file that locates the clusters, profiles and cases.
    pub fn file(&self) -> PathBuf {
        self.main.directory().join("testbed.json")
    }

    /// The clusters' directories.
    pub fn directories(&self) -> [&Path; 6] {
        [
            &self.main,
            &self.lonely,
            &self.doomed,
            &self.spare,
            &self.full,
            &self.moving,
        ]
        .map(Cluster::directory)
    }

    /// A profile's file.
    pub fn profile(&self, name: &str) -> PathBuf {
        self.main.directory().join(format!("{name}.toml"))
    }

    /// The values of `{NAME}` in the strings of a `connect` step, which reach the main cluster
    /// without a profile.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let Profile {
            seeds,
            ca,
            cert,
            key,
            ..
        } = self.main.profile();
        let mut settings = BTreeMap::from([("seed".to_owned(), seeds[0].clone())]);
        for (name, path) in [("ca", ca), ("cert", cert), ("key", key)] {
            let text = std::fs::read_to_string(&path).expect("a readable file");
            settings.insert(format!("{name}_pem"), text);
            settings.insert(name.into(), path.display().to_string());
        }
        settings
    }

    fn write_profiles(&self) {
        let main = self.main.admin_profile();
        let unreachable = Profile {
            // Nothing listens on this port.
            seeds: vec!["127.0.0.1:1".into()],
            ..main.clone()
        };
        let wrong_ca = Profile {
            ca: self.lonely.profile().ca,
            ..main.clone()
        };
        let profiles = [
            ("main", main),
            ("user", self.main.profile()),
            ("lonely", self.lonely.profile()),
            ("doomed", self.doomed.profile()),
            ("spare", self.spare.profile()),
            ("full", self.full.profile()),
            ("moving", self.moving.admin_profile()),
            ("unreachable", unreachable),
            ("wrong_ca", wrong_ca),
        ];
        let mut files = serde_json::Map::new();
        for (name, mut profile) in profiles {
            profile.view_cache = Some(self.main.directory().join(format!("{name}.cache")));
            let file = self.profile(name);
            profile.save(&file).expect("writes a file");
            files.insert(name.into(), json!(file));
        }
        let malformed = self.profile("malformed");
        std::fs::write(&malformed, "misspelt = 1\n").expect("writes a file");
        files.insert("malformed".into(), json!(malformed));
        files.insert("missing".into(), json!(self.profile("missing")));
        let fixture = json!({
            "cases": cases_file(),
            "profiles": files,
            "settings": self.settings(),
            "servers": {
                "lonely": self.lonely.process(0),
                "doomed": self.doomed.process(0),
                "spare": self.spare.process(0),
            },
            // Raises the capacity of a node of `moving`, and waits for the rebalance.
            "move": [
                binary(), "cluster", "apply", "--capacity", format!("{}=2", self.moving.address(0)),
                "--wait", "--json", "--profile", self.profile("moving"),
            ],
        });
        std::fs::write(self.file(), fixture.to_string()).expect("writes a file");
    }
}

async fn start(options: Options) -> Cluster {
    let mut cluster = Cluster::prepared(options);
    cluster.write_cluster_file(1, BUCKETS);
    cluster.start_all().await;
    cluster
}

/// The table of cases.
pub fn cases_file() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.with_file_name("conformance").join("cases.json")
}

/// The cases, in the order in which they are run.
pub fn cases() -> Vec<Value> {
    let text = std::fs::read_to_string(cases_file()).expect("a readable file");
    let table: Value = serde_json::from_str(&text).expect("a file of JSON");
    table["cases"].as_array().expect("a list of cases").clone()
}
