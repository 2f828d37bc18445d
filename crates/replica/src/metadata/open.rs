//! Loads the metadata log at startup, and checks it against the cluster file's view.
//!
//! The file's view is the start of the log. Once this node has voted on or stored a later epoch,
//! the log is authoritative and only the file's addresses still apply. The same holds once the node
//! has stored data that a different file would place elsewhere or interpret differently.

use super::checkpoint::{self, Checkpoint};
use super::{MetadataLog, layout};
use crate::acceptor::Acceptor;
use crate::storage::{Batch, Change, Family, Span, Store, StoreError, after_prefix};
use annulet_protocol::bucket::Bucket;
use annulet_protocol::codec;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::{self, EpochRecord};
use annulet_protocol::view::{Member, View};
use bytes::Bytes;
use std::sync::Arc;

/// The number of records read at a time.
const PAGE: usize = 256;
const PAGE_BYTES: usize = 4 << 20;

/// A loaded metadata log.
#[derive(Debug)]
pub struct Opened {
    /// The log.
    pub log: MetadataLog,
    /// The changes to make durable before the log is used.
    pub batch: Batch,
    /// The settings of the cluster file that no longer apply.
    pub ignored: Vec<String>,
    /// Whether this node was removed from the cluster. It must not serve again, because other nodes
    /// have taken over its partitions.
    pub left: bool,
}

/// Why the metadata log cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// The store cannot be read, or is corrupt.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The cluster file has different members, buckets or partitioning.
    #[error(
        "the cluster file has {0} than when the cluster first stored data or changed its buckets; \
         this can no longer be changed in the file: restore the original file"
    )]
    Changed(&'static str),
    /// There is neither a stored log nor an initial view.
    #[error("the data directory has no metadata log, and no initial view was given")]
    Nothing,
}

/// Whether the store has a metadata log.
///
/// # Errors
/// If the store cannot be read.
pub fn is_begun(store: &impl Store) -> Result<bool, StoreError> {
    Ok(read(store, layout::first_key())?.is_some())
}

/// Loads the stored log, or starts one from `file`. That is the cluster file's view, which applies
/// until the log advances, or the view under which a node joins. Without it, a log must be stored.
///
/// # Errors
/// [`OpenError`].
pub fn open(store: &impl Store, node: NodeId, file: Option<View>) -> Result<Opened, OpenError> {
    let mut opened = load(store, node, file)?;
    opened.log.is_recovering = read(store, layout::recovering_key())?.is_some();
    Ok(opened)
}

fn load(store: &impl Store, node: NodeId, file: Option<View>) -> Result<Opened, OpenError> {
    let Some(stored) = read_first(store)? else {
        return file.map(|file| begin(node, file)).ok_or(OpenError::Nothing);
    };
    let mut first = stored.clone();
    if let Some(file) = &file {
        take_addresses(&mut first, &stored, file, false);
    }
    let mut log = new(node, Arc::new(first));
    let checkpoint = read(store, layout::checkpoint_key());
    if let Some(view) = log.checkpoint.read(checkpoint)? {
        log.view = Arc::new(view);
    }
    let settled = read_settled(store)?.max(Some(stored.epoch));
    let was_member = read_records(store, &mut log, settled)?;
    if let Some(file) = &file {
        // If the file changed this node's address, trust it for all nodes. They may all have moved
        // at once, and then none could reach a voter to report its address.
        let has_moved = address_of(&log.view, node) != address_of(file, node);
        let held = log.held.iter_mut().map(|(_, view)| view);
        for view in held.chain([&mut log.view]) {
            take_addresses(Arc::make_mut(view), &stored, file, has_moved);
        }
    }
    let votes = read(store, layout::votes_key(log.newest().hash))?;
    let voted = votes.is_some();
    if let Some(votes) = votes {
        log.votes = layout::decode_votes(votes)?;
    }
    let sealed = read(store, layout::sealed_for_key())?;
    log.sealed = sealed.map_or(Ok(0), layout::decode_number)?;
    let mut ignored = Vec::new();
    if let Some(file) = file {
        let is_first = log.newest() == log.first && !voted && log.sealed == 0;
        if is_first && (finds_all(&file, &stored) || is_empty(store)) {
            if file.point() != log.first {
                return Ok(begin(node, file));
            }
        } else {
            check(&stored, &file)?;
            if is_first {
                // Nodes without data would accept this file, and split off from the rest.
                return Err(OpenError::Changed("different buckets"));
            }
            ignored = differences(&stored, &file);
        }
    }
    let mut batch = Batch::new();
    let every = log.checkpoint_epochs;
    log.checkpoint.renew(&log.view, node, every, &mut batch);
    Ok(Opened {
        left: was_member && log.view.member(node).is_none(),
        ignored,
        log,
        batch,
    })
}

/// Stores the records that led to a joining node's first view, so that it recognises retries of
/// their changes. Skips records that are not ancestors of the view, and later ones, which would
/// count as part of the log.
pub fn earlier(view: &View, records: &[Bytes]) -> Batch {
    let mut batch = Batch::new();
    let mut last = view.tip.hash;
    for bytes in records.iter().rev() {
        if metadata::hash(bytes) == last
            && let Ok(record) = EpochRecord::decode(bytes)
            && record.number <= view.epoch
        {
            let key = layout::record_key(record.number);
            let value = layout::sealed(bytes);
            batch.push(Change::Put(Family::Notes, key, value));
            last = record.before;
        }
    }
    batch
}

fn new(node: NodeId, view: Arc<View>) -> MetadataLog {
    MetadataLog {
        node,
        first: view.point(),
        checkpoint: Checkpoint::none(&view),
        checkpoint_epochs: checkpoint::EVERY,
        view,
        held: Vec::new(),
        votes: Acceptor::default(),
        sealed: 0,
        is_recovering: false,
        #[cfg(feature = "faults")]
        fault: None,
    }
}

fn begin(node: NodeId, view: View) -> Opened {
    let value = layout::sealed(&codec::encode(&view));
    Opened {
        log: new(node, Arc::new(view)),
        batch: vec![Change::Put(Family::Notes, layout::first_key(), value)],
        ignored: Vec::new(),
        left: false,
    }
}

fn read(store: &impl Store, key: Bytes) -> Result<Option<Bytes>, StoreError> {
    store.get(Family::Notes, &key)
}

fn read_first(store: &impl Store) -> Result<Option<View>, StoreError> {
    let Some(value) = read(store, layout::first_key())? else {
        return Ok(None);
    };
    let view = codec::decode_view(&layout::unseal(value)?);
    let corrupt =
        |error| StoreError::Corrupt(format!("the first view of the metadata log: {error}"));
    view.map(Some).map_err(corrupt)
}

fn read_settled(store: &impl Store) -> Result<Option<u64>, StoreError> {
    let settled = read(store, layout::settled_key())?;
    settled.map(layout::decode_number).transpose()
}

/// Replays the records after the log's view. The last record may be unsettled, as may the one
/// before a forced reconfiguration. Returns whether this node was ever a member.
fn read_records(
    store: &impl Store,
    log: &mut MetadataLog,
    settled: Option<u64>,
) -> Result<bool, StoreError> {
    let mut was_member = log.view.member(log.node).is_some();
    let corrupt = |why: String| StoreError::Corrupt(format!("the metadata log: {why}"));
    let mut span = Span {
        bucket: None,
        from: layout::record_key(log.view.epoch.saturating_add(1)),
        until: after_prefix(&layout::record_key(u64::MAX)),
        entries_max: PAGE,
        bytes_max: PAGE_BYTES,
        is_short: false,
        group: None,
    };
    loop {
        let slice = store.range(Family::Notes, &span)?;
        let last = slice.entries.last().map(|(key, _)| key.clone());
        for (_, value) in slice.entries {
            let bytes = layout::unseal(value)?;
            let record = EpochRecord::decode(&bytes).map_err(|error| corrupt(error.to_string()))?;
            let view = annulet_ring::metadata::apply(log.end(), &record);
            let view = Arc::new(view.map_err(|error| corrupt(error.to_string()))?);
            was_member |= view.member(log.node).is_some();
            if record.generation == log.end().tip.generation
                && let Some((_, before)) = std::mem::take(&mut log.held).pop()
            {
                log.view = before;
            }
            if settled >= Some(record.number) {
                log.view = view;
            } else {
                log.held.push((bytes, view))
            }
        }
        match last.filter(|_| slice.cut) {
            Some(last) => span = span.after(&last),
            None => return Ok(was_member),
        }
    }
}

fn address_of(view: &View, node: NodeId) -> Option<&String> {
    view.member(node).map(|member| &member.address)
}

/// Copies the file's addresses into a view. Unless `all` is set, it skips members whose address the
/// log has changed. It compares addresses, because every record that changes a member repeats its
/// address.
fn take_addresses(view: &mut View, first: &View, file: &View, all: bool) {
    for at in 0..view.members.len() {
        let Member { id, address, .. } = &view.members[at];
        let counts = all || address_of(first, *id) == Some(address);
        let now = address_of(file, *id);
        if let Some(now) = now.filter(|now| counts && *now != address) {
            view.members[at].address.clone_from(now);
        }
    }
}

/// Whether `view` finds and interprets all data stored under `before` in the same way, since no
/// data moves between first views. No bucket may be missing: a new bucket would reuse its number
/// and inherit its data.
fn finds_all(view: &View, before: &View) -> bool {
    let ring = |view: &View| (view.seed, view.table.partitions);
    let never_changes = |b: &Bucket| (b.mode, b.replicas, b.merge, b.durability);
    let is_kept = |bucket: &Bucket| {
        let now = view.bucket(bucket.number);
        now.is_some_and(|now| never_changes(now) == never_changes(bucket))
    };
    ring(view) == ring(before)
        && view.members.ids() == before.members.ids()
        && view.table.regions == before.table.regions
        && before.buckets.iter().all(is_kept)
}

/// Whether the store has no records. An unreadable record counts as a record.
fn is_empty(store: &impl Store) -> bool {
    let first = store.range(Family::Records, &Span::prefix(&[], 1, usize::MAX));
    first.is_ok_and(|first| first.entries.is_empty())
}

/// Rejects a file with a different cluster id, members or ring.
fn check(stored: &View, file: &View) -> Result<(), OpenError> {
    let without_address = |member: &Member| Member {
        address: String::new(),
        ..member.clone()
    };
    let members = |view: &View| view.members.iter().map(without_address).collect::<Vec<_>>();
    if stored.cluster != file.cluster {
        return Err(OpenError::Changed("a different cluster id"));
    }
    if members(stored) != members(file) {
        return Err(OpenError::Changed("different members"));
    }
    let ring = |view: &View| (view.seed, view.table.partitions);
    if ring(stored) != ring(file) {
        return Err(OpenError::Changed(
            "a different seed or number of partitions",
        ));
    }
    Ok(())
}

/// The file's settings that differ, and can now be changed only through the log.
fn differences(stored: &View, file: &View) -> Vec<String> {
    let mut ignored = Vec::new();
    let mut note = |differs: bool, what: &str| {
        if differs {
            ignored.push(what.to_owned());
        }
    };
    note(stored.buckets != file.buckets, "its buckets");
    note(stored.epoch != file.epoch, "its epoch");
    note(stored.name != file.name, "its name");
    let longest = stored.value_bytes_max != file.value_bytes_max;
    note(longest, "its value_bytes_max");
    let lists = stored.table.list_length != file.table.list_length;
    note(lists, "its list_length");
    ignored
}
