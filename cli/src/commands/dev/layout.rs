//! The directory of a local cluster: certificates, cluster file, one directory per node, and the
//! profile. The profile is written last, so its presence means that the directory is complete.

use super::ports;
use crate::commands::cert::write_pair;
use crate::failure::Failure;
use crate::files::{self, Access};
use crate::pki::{Authority, Request, Role};
use crate::seeds;
use annulet::Profile;
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::limits::REGIONS_MAX;
use annulet_server::cluster_file::{ClusterFile, MemberEntry};
use annulet_server::memory;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

/// The files of a local cluster.
pub(super) struct Layout {
    directory: PathBuf,
    cluster: ClusterFile,
    /// Held until exit, so that no other `annulet dev` uses the directory.
    _lock: File,
}

/// One node of a local cluster.
pub(super) struct Node {
    /// Counted from 1.
    pub(super) number: usize,
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) config: PathBuf,
    pub(super) log: PathBuf,
}

impl Layout {
    /// Opens the cluster in a directory, or creates one.
    pub(super) fn prepare(
        directory: &Path,
        nodes: Option<usize>,
        regions: &[String],
        port: Option<u16>,
    ) -> Result<Self, Failure> {
        files::ensure_directory(directory)?;
        let directory = std::path::absolute(directory)
            .map_err(|error| Failure::unwritable(directory, &error))?;
        refuse_foreign(&directory)?;
        let lock = lock(&directory)?;
        let profile = directory.join(PROFILE);
        let cluster = if profile.exists() {
            existing(&directory, nodes, regions)?
        } else {
            let nodes = nodes.unwrap_or(DEFAULT_NODES * regions.len().max(1));
            check_regions(regions, nodes)?;
            create(&directory, nodes, regions)?
        };
        let mut layout = Self {
            directory,
            cluster,
            _lock: lock,
        };
        layout.allow_copied_data();
        layout.take_ports(port)?;
        Ok(layout)
    }

    /// Lets nodes start on a copied data directory. That is safe here because all nodes are copied
    /// together, so none is stale. Errors are ignored, so that a full disk does not block a cluster
    /// that was not copied.
    fn allow_copied_data(&self) {
        for node in self.nodes() {
            let path = node.config.with_file_name("data").join("identity.toml");
            let Ok(text) = std::fs::read_to_string(&path) else {
                continue;
            };
            let lines = text.split_inclusive('\n');
            let kept: String = lines.filter(|line| !line.starts_with("born_ms")).collect();
            files::replace(&path, kept.as_bytes(), Access::Public).ok();
        }
    }

    pub(super) fn profile(&self) -> PathBuf {
        self.directory.join(PROFILE)
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        let nodes = self.cluster.members.iter().zip(1..);
        nodes
            .map(|(member, number)| {
                let directory = self.directory.join(format!("node-{number}"));
                Node {
                    number,
                    id: member.id,
                    address: member.address.clone(),
                    config: directory.join("server.toml"),
                    log: directory.join("server.log"),
                }
            })
            .collect()
    }

    /// Assigns free ports, and keeps the previous ones if possible. Call it again if another
    /// process takes a port first.
    pub(super) fn take_ports(&mut self, port: Option<u16>) -> Result<(), Failure> {
        let had: Vec<u16> = self.cluster.members.iter().map(port_of).collect();
        let chosen = ports::choose(port, &had)?;
        if chosen == had && self.is_written() {
            return Ok(());
        }
        for (member, port) in self.cluster.members.iter_mut().zip(&chosen) {
            member.address = format!("{HOST}:{port}");
        }
        // The first epoch is 1. The nodes create later epochs themselves, and take addresses from
        // this file whatever its epoch.
        self.cluster.epoch = self.cluster.epoch.max(1);
        self.write_addresses()
    }

    fn addresses(&self) -> Vec<String> {
        let members = self.cluster.members.iter();
        members.map(|member| member.address.clone()).collect()
    }

    /// Whether all files have the cluster file's addresses. An earlier run may have crashed while
    /// writing them, and the profile is written last.
    fn is_written(&self) -> bool {
        let profile = Profile::load(&self.profile());
        profile.is_ok_and(|profile| profile.seeds == self.addresses())
    }

    fn write_addresses(&self) -> Result<(), Failure> {
        let path = self.directory.join(CLUSTER);
        let text = self.cluster.to_text().map_err(Failure::failed)?;
        // Replace atomically: this is the only copy of the cluster and node ids, and the data is
        // unusable without them.
        files::replace(&path, text.as_bytes(), Access::Public)
            .map_err(|error| Failure::unwritable(&path, &error))?;
        let cache = memory::cache_bytes(self.cluster.members.len());
        for node in self.nodes() {
            if let Some(directory) = node.config.parent() {
                files::ensure_directory(directory)?;
            }
            let text = server_config(&node, cache);
            files::write_new(&node.config, &text, Access::Public, true)?;
        }
        let first_region = self.cluster.members.first().map(|m| m.region.clone());
        let profile = Profile {
            seeds: self.addresses(),
            ca: "certs/ca.pem".into(),
            cert: format!("certs/{ADMIN}.pem").into(),
            key: format!("certs/{ADMIN}.key").into(),
            zone: None,
            region: first_region.filter(|region| !region.is_empty()),
            bucket: None,
            level: None,
            timeout_ms: None,
            view_cache: None,
        };
        Ok(profile.save(&self.profile())?)
    }
}

/// Refuses a non-empty directory that `annulet dev` did not create, to avoid overwriting files.
fn refuse_foreign(directory: &Path) -> Result<(), Failure> {
    // A profile is no evidence, because users keep their own in such directories.
    let is_ours = ["lock", "node-1/server.toml"]
        .iter()
        .any(|name| directory.join(name).exists());
    let mut there =
        std::fs::read_dir(directory).map_err(|error| Failure::unreadable(directory, &error))?;
    if is_ours || there.next().is_none() {
        return Ok(());
    }
    let why = format!(
        "{} contains files that `annulet dev` did not create",
        directory.display()
    );
    Err(Failure::usage(why).advise("choose an empty or new directory with --dir"))
}

fn lock(directory: &Path) -> Result<File, Failure> {
    let path = directory.join("lock");
    let file = File::create(&path).map_err(|error| Failure::unwritable(&path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(Failure::failed(format!(
            "another `annulet dev` is using {}",
            directory.display()
        ))
        .advise("use that cluster, stop it, or choose another --dir with --port 0")),
        Err(std::fs::TryLockError::Error(error)) => Err(Failure::unwritable(&path, &error)),
    }
}

/// Loads the cluster file of a complete directory.
fn existing(
    directory: &Path,
    nodes: Option<usize>,
    regions: &[String],
) -> Result<ClusterFile, Failure> {
    let path = directory.join(CLUSTER);
    if !path.exists() {
        return Err(Failure::usage(format!(
            "{} contains a profile, but no cluster created by `annulet dev`",
            directory.display()
        ))
        .advise("choose another --dir"));
    }
    let cluster = ClusterFile::read(&path).map_err(Failure::usage)?;
    let used: BTreeSet<_> = cluster.members.iter().map(|node| &node.region).collect();
    if !regions.is_empty() && used != regions.iter().collect() {
        let why = format!(
            "{} contains a cluster with other regions",
            directory.display()
        );
        return Err(Failure::usage(why).advise("omit --regions, or choose another --dir"));
    }
    match nodes {
        Some(nodes) if nodes != cluster.members.len() => Err(Failure::usage(format!(
            "{} contains a cluster of {} nodes, not {nodes}",
            directory.display(),
            cluster.members.len()
        ))
        .advise("omit --nodes, or choose another --dir")),
        _ => Ok(cluster),
    }
}

fn check_regions(regions: &[String], nodes: usize) -> Result<(), Failure> {
    if regions.len() > REGIONS_MAX.min(nodes) {
        let why = format!("a cluster has at most {REGIONS_MAX} regions, and each needs a node");
        return Err(Failure::usage(why));
    }
    crate::commands::init::check_spelling(regions.iter().map(String::as_str))
}

/// A new cluster whose servers have no addresses yet.
fn create(directory: &Path, nodes: usize, regions: &[String]) -> Result<ClusterFile, Failure> {
    let id = ClusterId(seeds::draw()?);
    let certs = directory.join("certs");
    let (authority, issued) = Authority::create(id, DAYS)?;
    // Overwrite the leftovers of an interrupted start.
    write_pair(&certs, "ca", &issued, true)?;
    let hosts = [HOST, "localhost", "::1"].map(str::to_owned);
    let names = (1..=nodes).map(|number| (format!("node-{number}"), Role::Peer, &hosts[..]));
    for (name, role, hosts) in names.chain([(ADMIN.to_owned(), Role::Admin, &[][..])]) {
        let issued = authority.issue(&Request {
            role,
            name: &name,
            hosts,
            days: DAYS,
        })?;
        write_pair(&certs, &name, &issued, true)?;
    }
    // Keep the private keys out of version control.
    files::write_new(&directory.join(".gitignore"), "*\n", Access::Public, true)?;
    let mut regions = regions.iter().cycle();
    let members = (0..nodes).map(|_| {
        Ok(MemberEntry {
            id: NodeId(u64::from_le_bytes(seeds::draw()?)),
            address: format!("{HOST}:0"),
            capacity: 1,
            zone: String::new(),
            region: regions.next().cloned().unwrap_or_default(),
        })
    });
    let members = members.collect::<Result<_, Failure>>()?;
    let mut cluster = ClusterFile::new(id, "dev", members);
    cluster.seed = u64::from_le_bytes(seeds::draw()?) >> 1;
    cluster.epoch = 0;
    Ok(cluster)
}

fn server_config(node: &Node, cache_bytes: usize) -> String {
    let Node {
        number, address, ..
    } = node;
    format!(
        "# Generated by `annulet dev`, and regenerated when the address changes.\n\
         data = \"data\"\n\
         listen = \"{address}\"\n\
         cluster = \"../{CLUSTER}\"\n\
         ca = \"../certs/ca.pem\"\n\
         cert = \"../certs/node-{number}.pem\"\n\
         key = \"../certs/node-{number}.key\"\n\
         # An eighth of this machine's memory, divided among its nodes.\n\
         cache_bytes = {cache_bytes}\n\
         # The nodes share one disk, so moving data between them does not fill it.\n\
         [limits]\n\
         disk_soft_percent = 100\n\
         disk_ballast_bytes = 8388608\n"
    )
}

fn port_of(member: &MemberEntry) -> u16 {
    let port = member
        .address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    port.unwrap_or(0)
}

const HOST: &str = "127.0.0.1";
const ADMIN: &str = "admin";
const CLUSTER: &str = "cluster.toml";
const PROFILE: &str = "profile.toml";
const DEFAULT_NODES: usize = 3;
/// Ten years, so that a local cluster's certificates do not expire in practice.
const DAYS: u32 = 3650;

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn interrupted_address_change_is_completed_at_the_next_start() {
        let directory = tempfile::tempdir().unwrap();
        let prepare = || Layout::prepare(directory.path(), Some(1), &[], Some(0)).unwrap();
        let mut first = prepare();
        // Simulate a crash after a port change has reached only the cluster file.
        let chosen = ports::choose(Some(0), &[0]).unwrap();
        first.cluster.members[0].address = format!("{HOST}:{}", chosen[0]);
        let text = first.cluster.to_text().unwrap();
        std::fs::write(first.directory.join(CLUSTER), text).unwrap();
        drop(first);

        let second = prepare();
        let config = std::fs::read_to_string(&second.nodes()[0].config).unwrap();
        let address = &second.addresses()[0];
        assert!(config.contains(address), "{address}: {config}");
        assert!(second.is_written());
    }

    #[test]
    fn directory_of_another_cluster_is_refused_and_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let [profile, certs] = [PROFILE, "certs"].map(|name| directory.path().join(name));
        std::fs::create_dir(&certs).unwrap();
        let key = certs.join("ca.key");
        std::fs::write(&profile, "").unwrap();
        std::fs::write(&key, "of an authority").unwrap();
        let is_refused = || Layout::prepare(directory.path(), Some(1), &[], Some(0)).is_err();
        assert!(is_refused());
        // Without the profile, the directory is still not one that `dev` created.
        std::fs::remove_file(profile).unwrap();
        assert!(is_refused());
        assert_eq!(std::fs::read_to_string(key).unwrap(), "of an authority");
    }

    #[test]
    fn restart_succeeds_although_the_identity_file_cannot_be_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let prepare = || Layout::prepare(directory.path(), Some(1), &[], Some(0)).unwrap();
        let data = prepare().nodes()[0].config.with_file_name("data");
        std::fs::create_dir(&data).unwrap();
        // Make rewriting fail: the name of the temporary file would be too long.
        let long = data.join("i".repeat(255));
        std::fs::write(&long, "born_ms = 7\n").unwrap();
        symlink(long, data.join("identity.toml")).unwrap();
        assert!(prepare().is_written());
        let identity = std::fs::read_to_string(data.join("identity.toml"));
        assert_eq!(identity.unwrap(), "born_ms = 7\n");
    }
}
