//! Simulated disks: syncs that a test holds back, and power cuts. `power.c` is the nodes' side.

use super::{Cluster, wal};
use rand::RngExt;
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
    /// Simulates the disks of the nodes that start from now on.
    pub fn simulate_disks(&mut self) {
        let library = self.compile("power", include_str!("power.c"));
        for node in 0..self.nodes.len() {
            let state = self.disk_state(node, "");
            self.nodes[node].environment =
                vec![("LD_PRELOAD", library.clone()), ("DISK_STATE", state)];
        }
    }

    /// Compiles a library for `LD_PRELOAD`, and returns its path.
    pub(super) fn compile(&self, name: &str, code: &str) -> PathBuf {
        let source = self.directory().join(format!("{name}.c"));
        let library = source.with_extension("so");
        fs::write(&source, code).expect("writes a file");
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"]);
        let compiled = cc.arg(&library).arg(source).status();
        assert!(compiled.expect("runs cc").success());
        library
    }

    /// Blocks a node's syncs.
    pub fn hold_syncs(&self, node: usize) {
        fs::write(self.disk_state(node, "hold"), "").expect("writes a file");
    }

    /// Whether a sync has been held since [`Cluster::hold_syncs`].
    pub fn is_sync_held(&self, node: usize) -> bool {
        self.disk_state(node, "holding").exists()
    }

    /// Unblocks a node's syncs.
    pub fn release_syncs(&self, node: usize) {
        for suffix in ["hold", "holding"] {
            drop(fs::remove_file(self.disk_state(node, suffix)));
        }
    }

    /// Applies a power cut to the logs of a killed node. Returns the number of unsynced bytes.
    pub fn cut_power(&self, node: usize, cut: Cut, random: &mut impl RngExt) -> usize {
        self.release_syncs(node);
        let lines = fs::read_to_string(self.disk_state(node, "synced")).unwrap_or_default();
        let synced: HashMap<_, _> = lines.lines().filter_map(parse_sync).collect();
        let store = self.data(node).join("store").canonicalize();
        let mut unsynced = 0;
        for file in fs::read_dir(store.expect("a store")).expect("lists the store") {
            let path = file.expect("lists the store").path();
            if path.extension().is_none_or(|end| end != "log") {
                continue;
            }
            let mut bytes = fs::read(&path).expect("reads the log");
            let (offset, size) = synced.get(&path).copied().unwrap_or_default();
            let length = bytes.len();
            let written = wal::unpadded(&bytes).len().max(offset);
            unsynced += written - offset;
            // The disk's contents without the unsynced writes.
            let mut durable = bytes[..offset].to_vec();
            durable.resize(size, wal::PADDING);
            match cut {
                Cut::Lost => bytes = durable,
                Cut::Torn => {
                    bytes.truncate(random.random_range(offset..=written));
                    bytes.extend(durable.iter().skip(bytes.len()));
                }
                Cut::Reordered => {
                    durable.resize(length, 0);
                    for (page, old) in bytes.chunks_mut(PAGE_BYTES).zip(durable.chunks(PAGE_BYTES))
                    {
                        if random.random() {
                            page.copy_from_slice(old);
                        }
                    }
                }
            }
            fs::write(path, bytes).expect("writes the log");
        }
        unsynced
    }

    fn disk_state(&self, node: usize, suffix: &str) -> PathBuf {
        let prefix = self.directory().join(format!("disk-{node}"));
        prefix.with_extension(suffix)
    }
}

/// Parses a line of `power.c`: a log, the end of its synced records, and its synced length.
fn parse_sync(line: &str) -> Option<(PathBuf, (usize, usize))> {
    let (rest, size) = line.rsplit_once(' ')?;
    let (path, offset) = rest.rsplit_once(' ')?;
    Some((path.into(), (offset.parse().ok()?, size.parse().ok()?)))
}
