//! The identity of a data directory: the cluster and node that it belongs to.
//!
//! `identity.toml` is written before any data. Once the store has been opened, the file also
//! records that a store must exist. Otherwise an empty store in place of a lost one would report
//! acknowledged writes as absent.
//!
//! The file also records why the store may lack writes: see [`Suspicion`].

use crate::error::DirectoryError;
use annulet_protocol::ids::{ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The newest disk format that this version supports.
pub const FORMAT: u32 = 2;

const FILE: &str = "identity.toml";
const NEW_FILE: &str = "identity.toml.new";
const LOCK: &str = "lock";
const STORE: &str = "store";

/// The cluster and node that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The disk format.
    pub format: u32,
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub node: NodeId,
    /// Identifies this store: 128 random bits, drawn when the directory was created.
    pub incarnation: Incarnation,
    /// When the directory was created, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Whether the store has been opened before, and so must exist.
    pub complete: bool,
    /// Identifies the node's latest start: 128 random bits. The dots that it assigns include them,
    /// so they stay unique even if an earlier run lost writes.
    #[serde(default)]
    pub start: Incarnation,
    /// The identity file's creation time in milliseconds since the Unix epoch, where the system
    /// reports it. It differs in a copy of the directory. If absent, copies are not detected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub born_ms: Option<u64>,
    /// Whether a server has started on it and has not yet made its final sync.
    #[serde(default)]
    pub running: bool,
    /// The member that had this node's address when it first got a view, and that it replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<NodeId>,
    /// Why the store may lack writes, until the server has recorded that in the store.
    #[serde(default, flatten)]
    pub suspicion: Suspicion,
}

/// Why a store may lack writes that its node acknowledged. Each fact survives restarts until
/// [`DataDirectory::clear_suspicion`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspicion {
    /// The tail of the write-ahead log was dropped. It may have been a synced write of any kind.
    pub torn_tail: bool,
    /// A run ended without its final sync, so writes of `async` buckets may be lost.
    pub unclean_stop: bool,
}

/// Which node is opening a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// This node. Another node's directory is refused.
    Is(NodeId),
    /// Whichever node the directory belongs to. A new directory gets this fresh id, so a node that
    /// lost its data never returns under its old one.
    New(NodeId),
}

/// The node that opens a data directory, and the identity to give a new directory.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub claim: Claim,
    /// The store incarnation for a new directory.
    pub incarnation: Incarnation,
    /// The id of this start.
    pub start: Incarnation,
    /// The time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// A data directory, locked exclusively until this value is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    start: Incarnation,
    /// Closing the file releases the lock.
    _lock: File,
}

impl DataDirectory {
    /// Opens and locks a data directory, creating it if necessary.
    ///
    /// # Errors
    /// If it is in use, belongs to another node or cluster, has a newer format, is a copy, or has
    /// an unreadable identity.
    pub fn open(path: &Path, owner: Owner) -> Result<Self, DirectoryError> {
        let io = |source| DirectoryError::Io {
            directory: path.to_owned(),
            source,
        };
        fs::create_dir_all(path).map_err(io)?;
        let lock = File::options()
            .create(true)
            .append(true)
            .open(path.join(LOCK));
        let lock = lock.map_err(io)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let directory = path.to_owned();
                return Err(DirectoryError::Locked { directory });
            }
            Err(TryLockError::Error(error)) => return Err(io(error)),
        }
        let mut identity = match fs::read_to_string(path.join(FILE)) {
            Ok(text) => check(path, &text, owner)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if path.join(STORE).exists() {
                    return Err(unreadable(path, "`identity.toml` is missing"));
                }
                let (Claim::Is(node) | Claim::New(node)) = owner.claim;
                let identity = Identity {
                    format: FORMAT,
                    cluster: owner.cluster,
                    node,
                    incarnation: owner.incarnation,
                    created_ms: owner.now_ms,
                    complete: false,
                    start: owner.start,
                    born_ms: None,
                    running: false,
                    predecessor: None,
                    suspicion: Suspicion::default(),
                };
                write(path, &identity).map_err(io)?;
                identity
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(unreadable(path, "the file is not valid UTF-8"));
            }
            Err(error) => return Err(io(error)),
        };
        identity.suspicion.unclean_stop |= identity.running;
        Ok(Self {
            path: path.to_owned(),
            identity,
            start: owner.start,
            _lock: lock,
        })
    }

    /// The directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The path of the store, which may not exist yet if the identity is not complete.
    pub fn store(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// The id of this start.
    pub fn start(&self) -> Incarnation {
        self.start
    }

    /// Records that the store exists, and the id of this start. Call it before anything is stored
    /// or answered.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn complete(&mut self) -> Result<(), DirectoryError> {
        (self.identity.complete, self.identity.start) = (true, self.start);
        self.identity.running = true;
        self.save()
    }

    /// Records the current format, and that the write-ahead log is torn if so. Call it before
    /// anything in the store changes.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn prepare(&mut self, torn_tail: bool) -> Result<(), DirectoryError> {
        if self.identity.format == FORMAT && !torn_tail {
            return Ok(());
        }
        self.identity.format = FORMAT;
        self.identity.suspicion.torn_tail |= torn_tail;
        self.save()
    }

    /// Records the member that this node replaces.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_predecessor(&mut self, predecessor: Option<NodeId>) -> Result<(), DirectoryError> {
        self.identity.predecessor = predecessor;
        self.save()
    }

    /// Why the store may lack acknowledged writes.
    pub fn suspicion(&self) -> Suspicion {
        self.identity.suspicion
    }

    /// Forgets the suspicion. Call it only after syncing to the store what must be recovered.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn clear_suspicion(&mut self) -> Result<(), DirectoryError> {
        if std::mem::take(&mut self.identity.suspicion) == Suspicion::default() {
            Ok(())
        } else {
            self.save()
        }
    }

    /// Unlocks the directory. `is_synced`: every write is durable and none will follow, so the stop
    /// is clean. Merely dropping a `DataDirectory` counts as an unclean stop.
    pub fn close(mut self, is_synced: bool) {
        self.identity.running = false;
        if is_synced && let Err(error) = self.save() {
            tracing::warn!(%error, "failed to record the clean stop; the next start will treat it \
                                    as a crash");
        }
    }

    fn save(&self) -> Result<(), DirectoryError> {
        write(&self.path, &self.identity).map_err(|source| DirectoryError::Io {
            directory: self.path.clone(),
            source,
        })
    }
}

/// Parses an identity, and checks that `owner` may use the directory.
fn check(directory: &Path, text: &str, owner: Owner) -> Result<Identity, DirectoryError> {
    /// The only field that a newer format is sure to have.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let format = toml::from_str::<Format>(text).map_err(|e| unreadable(directory, e.message()))?;
    let directory_path = || directory.to_owned();
    if format.format > FORMAT {
        return Err(DirectoryError::NewerFormat {
            directory: directory_path(),
            found: format.format,
            known: FORMAT,
        });
    }
    let identity: Identity =
        toml::from_str(text).map_err(|error| unreadable(directory, error.message()))?;
    if identity.cluster != owner.cluster {
        return Err(DirectoryError::ForeignCluster {
            directory: directory_path(),
            theirs: identity.cluster,
            ours: owner.cluster,
        });
    }
    match owner.claim {
        Claim::Is(ours) if ours != identity.node => Err(DirectoryError::ForeignNode {
            directory: directory_path(),
            theirs: identity.node,
            ours,
        }),
        Claim::Is(_) | Claim::New(_) if is_copy(directory, &identity) => {
            Err(DirectoryError::Copied {
                directory: directory_path(),
                node: identity.node,
            })
        }
        Claim::Is(_) | Claim::New(_) => Ok(identity),
    }
}

/// Whether the identity file is a copy of the one that the node wrote.
fn is_copy(directory: &Path, identity: &Identity) -> bool {
    let file = fs::metadata(directory.join(FILE)).ok();
    let is = file.and_then(|file| born_ms(&file));
    is.zip(identity.born_ms).is_some_and(|(is, was)| is != was)
}

/// A file's creation time, in milliseconds since the Unix epoch. Only on Linux, where it cannot be
/// set, so a copy never has the time of its original.
fn born_ms(file: &Metadata) -> Option<u64> {
    let born = file.created().ok().filter(|_| cfg!(target_os = "linux"))?;
    let since = born.duration_since(UNIX_EPOCH).ok()?;
    Some(since.as_millis() as u64)
}

fn unreadable(directory: &Path, why: &str) -> DirectoryError {
    DirectoryError::Identity {
        directory: directory.to_owned(),
        why: why.to_owned(),
    }
}

/// Replaces the identity file atomically and durably.
fn write(directory: &Path, identity: &Identity) -> io::Result<()> {
    let new = directory.join(NEW_FILE);
    let mut file = File::create(&new)?;
    let identity = Identity {
        born_ms: born_ms(&file.metadata()?),
        ..identity.clone()
    };
    let text = toml::to_string(&identity).map_err(io::Error::other)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, directory.join(FILE))?;
    // Syncing the directory makes the rename durable. Other systems do not need it.
    #[cfg(unix)]
    File::open(directory)?.sync_all()?;
    Ok(())
}
