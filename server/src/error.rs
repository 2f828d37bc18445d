//! Startup errors and fatal errors. Every message says what to do.

use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_replica::metadata::incarnation::Objection;
use annulet_replica::metadata::open::OpenError;
use std::path::PathBuf;

/// The advice for a node whose data is unusable. A new id in the cluster file would make an empty
/// node a replica of everything that the old one had acknowledged.
const REPLACE: &str = "move the data directory away and replace the node: start it with `--join \
                       ADDRESS --replace ID` and without a cluster file (`annulet cluster status` \
                       shows its ID and the ADDRESS of other nodes)";

/// Why a node failed to start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// A setting is out of range.
    #[error("{0}")]
    Config(String),
    /// The cluster file is unreadable or invalid.
    #[error("{0}")]
    ClusterFile(String),
    /// The cluster file does not list this node.
    #[error(
        "the cluster file does not list this node's address `{address}`, only: {members}; set \
         `advertise` to a listed address, or add this node to the file"
    )]
    NotAMember {
        /// The address that this node advertises.
        address: String,
        /// The addresses that are listed.
        members: String,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The certificates cannot be used.
    #[error("{0}")]
    Tls(String),
    /// The node's certificate is not valid yet, as after a boot with an unset clock.
    #[error("{0}; check this machine's clock, and start the node again once it is set")]
    NotValidYet(String),
    /// The listen address cannot be bound.
    #[error("cannot listen on `{address}`: {source}; set `listen` to a free address of this host")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The operating system refused a resource, such as a thread or a signal handler.
    #[error("cannot start: {0}")]
    System(#[from] std::io::Error),
    /// The metadata log in the data directory cannot be loaded.
    #[error("cannot load the metadata log: {0}")]
    Metadata(#[from] OpenError),
    /// This node's metadata log has diverged from the cluster's.
    #[error(
        "this node's metadata log has diverged from the cluster's: {0}. The node must not serve \
         requests. Most likely its cluster file differs from the other nodes' file; give it the \
         same one. If it still does not start, {replace}",
        replace = REPLACE
    )]
    Forked(String),
    /// No `join` address provided the view.
    #[error(
        "cannot get the cluster's view from any `join` address: {0}. Give the address of a running \
         node, and check that this node's certificate belongs to the same cluster"
    )]
    NoSeed(String),
    /// The node cannot join with its configuration.
    #[error("this node cannot join: {0}")]
    Refused(String),
    /// The node has left the cluster.
    #[error(
        "node {node} has left the cluster, so its data directory can no longer be used. To join as \
         a new node, start with an empty data directory"
    )]
    Left {
        /// Its former id.
        node: NodeId,
    },
    /// A peer reports that this node's store was lost or rolled back.
    #[error(
        "refusing to serve as node {node}: {why}. Acknowledged writes may be missing. If the data \
         of {node} still exists, start the node with that data. If it is lost, replace the node: \
         empty the data directory, and start with `--join {by} --replace {node}` and without a \
         cluster file. (To start a new cluster instead, empty the data directories of all nodes.)"
    )]
    Lost {
        /// This node's id.
        node: NodeId,
        /// How the store differs from the one that the peer knows.
        why: Objection,
        /// The address of that peer.
        by: String,
    },
    /// Another process runs as this node.
    #[error(
        "node {node} is already running at {address}, so this data directory is a clone. To add \
         this machine as a new node, start it with an empty data directory and its own address. \
         To move the node, stop it and copy its data directory again"
    )]
    Duplicate {
        /// This node's id.
        node: NodeId,
        /// Where the other process answers.
        address: String,
    },
    /// A write or sync failed while serving. Nothing was acknowledged after it.
    #[error(
        "the store failed: {0}; no write was acknowledged after the failure. Check the disk (free \
         space, errors in the kernel log), then restart the node. If it keeps failing, its data is \
         corrupt: {replace}",
        replace = REPLACE
    )]
    StoreFailed(String),
    /// A task that runs for as long as the server has panicked or returned.
    #[error(
        "the node stopped because its task `{0}` died. This is a bug, please report it; the node \
         can be restarted"
    )]
    TaskDied(&'static str),
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// Another process uses it.
    #[error(
        "data directory `{}` is in use by another process; stop that process, or give this node \
         its own directory",
        directory.display()
    )]
    Locked {
        /// The data directory.
        directory: PathBuf,
    },
    /// It belongs to another cluster.
    #[error(
        "data directory `{}` belongs to cluster {theirs}, but the cluster file is for {ours}; use \
         this cluster's directory or an empty one",
        directory.display()
    )]
    ForeignCluster {
        /// The data directory.
        directory: PathBuf,
        /// The directory's cluster.
        theirs: ClusterId,
        /// This node's cluster.
        ours: ClusterId,
    },
    /// It belongs to another node of the cluster.
    #[error(
        "data directory `{}` belongs to node {theirs}, but this node's address belongs to node \
         {ours}; correct the address or the id in the cluster file, or use this node's directory",
        directory.display()
    )]
    ForeignNode {
        /// The data directory.
        directory: PathBuf,
        /// The directory's node.
        theirs: NodeId,
        /// This node.
        ours: NodeId,
    },
    /// It is a copy of a data directory, and may be stale.
    #[error(
        "data directory `{}` is a copy, so it may lack writes that node {node} acknowledged later, \
         and must not be served: start with an empty directory and replace the node (`--join \
         ADDRESS --replace {node}`). Only if the directory was moved here while its node was \
         stopped, and no node has run on the original since, delete the line `born_ms` from \
         `identity.toml` and start again",
        directory.display()
    )]
    Copied {
        /// The data directory.
        directory: PathBuf,
        /// The node that it belongs to.
        node: NodeId,
    },
    /// A newer version wrote it.
    #[error(
        "data directory `{}` has format {found}, but this version supports formats up to {known}; \
         run the newer version that wrote it",
        directory.display()
    )]
    NewerFormat {
        /// The data directory.
        directory: PathBuf,
        /// The directory's format.
        found: u32,
        /// The newest format that this version supports.
        known: u32,
    },
    /// It has data, but its identity file is missing or corrupt.
    #[error(
        "data directory `{}` has data but no readable identity ({why}); restore `identity.toml` if \
         you have it. Otherwise some data may be lost too: {replace}",
        directory.display(),
        replace = REPLACE
    )]
    Identity {
        /// The data directory.
        directory: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// The store in it cannot be opened.
    #[error(
        "cannot open the store in data directory `{}`: {why}. If the cause is permissions or a \
         full disk, fix that and start again. If the data is corrupt, acknowledged writes may be \
         missing and the node must not serve it: {replace}",
        directory.display(),
        replace = REPLACE
    )]
    Store {
        /// The data directory.
        directory: PathBuf,
        /// The store's error.
        why: String,
    },
    /// There is too little free space to migrate it to the current format.
    #[error(
        "data directory `{}` must be migrated to disk format 2, which needs {} MiB of free space, \
         but only {} MiB are free; free some space and start again. The directory is unchanged, so \
         the previous version can still run on it",
        directory.display(),
        needed.div_ceil(1 << 20),
        free >> 20
    )]
    MigrationSpace {
        /// The data directory.
        directory: PathBuf,
        /// Bytes that the migration needs.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// It cannot be migrated to the current format, because some of its records cannot be read.
    #[error(
        "cannot migrate data directory `{}` to disk format 2, because part of its store is \
         unreadable: {why}. The directory is unchanged, so the previous version can still run on \
         it. If the data is corrupt, {replace}",
        directory.display(),
        replace = REPLACE
    )]
    MigrationUnreadable {
        /// The data directory.
        directory: PathBuf,
        /// The store's error.
        why: String,
    },
    /// It cannot be created, read or written.
    #[error("data directory `{}`: {source}", directory.display())]
    Io {
        /// The data directory.
        directory: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
}
