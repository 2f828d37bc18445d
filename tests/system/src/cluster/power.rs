//! Simulated disks: syncs that a test holds back, and power cuts. `power.c` is the servers' side.

use super::Cluster;
use rand::Rng;
use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

const PAGE_BYTES: usize = 4_096;

/// What a power cut does to the unsynced end of each write-ahead log.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// All of it is lost.
    Lost,
    /// It ends at a random byte.
    Torn,
    /// The file keeps its length, and each page is lost with a probability of one half.
    Reordered,
}

impl Cluster {
    /// Simulates the disks of the servers that start from now on.
    pub fn simulate_disks(&mut self) {
        let (source, library) = (
            self.folder().join("power.c"),
            self.folder().join("power.so"),
        );
        fs::write(&source, include_str!("power.c")).expect("writes a file");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"]);
        let compiled = cc.arg(&library).arg(source).status();
        assert!(compiled.expect("runs cc").success());
        for node in 0..self.nodes.len() {
            let state = self.disk_state(node, "");
            self.nodes[node].environment =
                vec![("LD_PRELOAD", library.clone()), ("DISK_STATE", state)];
        }
    }

    /// Keeps a server's syncs from finishing.
    pub fn hold_syncs(&self, node: usize) {
        fs::write(self.disk_state(node, "hold"), "").expect("writes a file");
    }

    /// Whether a sync has been held since [`Cluster::hold_syncs`].
    pub fn is_sync_held(&self, node: usize) -> bool {
        self.disk_state(node, "holding").exists()
    }

    /// Lets a server's syncs finish again.
    pub fn release_syncs(&self, node: usize) {
        for suffix in ["hold", "holding"] {
            drop(fs::remove_file(self.disk_state(node, suffix)));
        }
    }

    /// Damages the logs of a killed server. Returns the bytes that were not synced.
    pub fn cut_power(&self, node: usize, cut: Cut, random: &mut impl Rng) -> usize {
        self.release_syncs(node);
        let lines = fs::read_to_string(self.disk_state(node, "synced")).unwrap_or_default();
        let lines = lines.lines().filter_map(|line| line.rsplit_once(' '));
        let lengths: HashMap<_, _> = lines.map(|(path, n)| (PathBuf::from(path), n)).collect();
        let store = self.data(node).join("store").canonicalize();
        let mut unsynced = 0;
        for file in fs::read_dir(store.expect("a store")).expect("lists the store") {
            let path = file.expect("lists the store").path();
            if path.extension().is_none_or(|end| end != "log") {
                continue;
            }
            let mut bytes = fs::read(&path).expect("reads the log");
            let synced = lengths
                .get(&path)
                .map_or(0, |n| n.parse().expect("a length"));
            let length = bytes.len();
            unsynced += length - synced;
            match cut {
                Cut::Lost => bytes.truncate(synced),
                Cut::Torn => bytes.truncate(random.random_range(synced..=length)),
                Cut::Reordered => {
                    for page in (synced - synced % PAGE_BYTES..length).step_by(PAGE_BYTES) {
                        if random.random() {
                            bytes[page.max(synced)..length.min(page + PAGE_BYTES)].fill(0);
                        }
                    }
                }
            }
            fs::write(path, bytes).expect("writes the log");
        }
        unsynced
    }

    fn disk_state(&self, node: usize, suffix: &str) -> PathBuf {
        let prefix = self.folder().join(format!("disk-{node}"));
        prefix.with_extension(suffix)
    }
}
