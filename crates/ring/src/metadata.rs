//! The metadata log: how one view follows another.
//!
//! The log starts with the cluster's first view. Every later epoch is one record, decided by the
//! metadata voters of the previous epoch, which it identifies by hash. Nodes with the same first
//! view and the same records therefore have the same view.
//!
//! | rule | where |
//! |---|---|
//! | one, three or five voters, spread over failure domains, decide the next epoch | `voters` |
//! | a record follows exactly one epoch, and keeps a bucket's immutable settings | [`apply`] |
//! | a bucket number is never reused | [`apply`], [`Tip::next_bucket`] |
//! | no node joins with a member's id; a node is removed only once it has no replicas | `members` |
//! | lists converge on a balanced table, and leaving nodes are removed | [`reconcile`] |
//! | which node proposes those steps, which nodes it asks first and waits for | [`controller`] |
//! | a joint partition's current and next lists differ by one node | `preference_lists` |
//! | one bucket moves at a time, and its settings change last | [`moves`] |
//! | an erasure names the nodes that were removed before they confirmed it | `erasures` |
//! | the feature level rises once all members support it, and never falls | [`features`] |
//! | a bucket keeps a home region, and a misspelt region is refused | [`regions`] |
//! | a command becomes a record on top of a view, if it still applies | [`propose`] |
//! | one record follows each epoch, and is stored before it takes effect | [`proposer`] |
//! | two nodes whose logs have diverged do not both keep running | [`relation`] |
//! | losing a majority of the voters requires an explicit forced reconfiguration | [`recovery`] |
//!
//! The log does not remember the ids of removed nodes, so it cannot stop one from joining again. A
//! joining node must instead bring a fresh id, drawn at random for its data directory.
//!
//! [`Tip::next_bucket`]: annulet_protocol::view::Tip::next_bucket
//! [`reconcile`]: crate::rebalance::reconcile
//! [`controller`]: crate::rebalance::controller

mod buckets;
mod command;
mod erasures;
pub mod features;
mod members;
pub mod moves;
mod preference_lists;
pub mod proposer;
pub mod recovery;
pub mod regions;
#[cfg(test)]
mod tests;
pub(crate) mod voters;

use annulet_protocol::bucket::Bucket;
use annulet_protocol::codec;
use annulet_protocol::erasure::{Erased, Erasure};
use annulet_protocol::ids::EpochHash;
use annulet_protocol::limits::GRACE_MS;
use annulet_protocol::metadata::{
    self, BucketChange, BucketGone, BucketGrace, EpochId, EpochRecord, ListChange,
};
use annulet_protocol::regions::BucketRegions;
use annulet_protocol::size_limit::BucketLimit;
use annulet_protocol::view::{MemberState, Tip, View};
pub(crate) use command::after;
pub use command::{
    Rejection, activate, propose, propose_join, propose_member, propose_removals, taken_by,
};
pub(crate) use preference_lists::{check_length, end_joint};

/// Makes a view the start of a metadata log: chooses its voters and computes its hash. The hash
/// omits the members' addresses, which may change without consensus.
pub fn begin(mut view: View) -> View {
    let last = view.buckets.last().map_or(0, |bucket| bucket.number);
    view.tip = Tip {
        generation: 0,
        hash: EpochHash::default(),
        keepers: voters::choose(&view.members),
        next_bucket: last.saturating_add(1),
        features: view.tip.features,
    };
    let mut hashed = view.clone();
    hashed.members.iter_mut().for_each(|m| m.address.clear());
    view.tip.hash = metadata::hash(&codec::encode(&hashed));
    view
}

/// Why a record cannot be applied to a view.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The record follows a different epoch with the view's number.
    #[error("epoch {0} follows a different epoch than the one on this node")]
    Fork(u64),
    /// The record's number is not the next one.
    #[error("epoch {found} does not follow epoch {here}")]
    Gap {
        /// The record's number.
        found: u64,
        /// The view's epoch number.
        here: u64,
    },
    /// The record breaks a rule, or needs a newer version.
    #[error("epoch {number} is invalid: {why}")]
    Unsound {
        /// The record's number.
        number: u64,
        /// The reason.
        why: String,
    },
}

/// Applies a record to the view that precedes it.
///
/// # Errors
/// [`ApplyError`].
pub fn apply(view: &View, record: &EpochRecord) -> Result<View, ApplyError> {
    let number = record.number;
    if view.epoch.checked_add(1) != Some(number) {
        let here = view.epoch;
        return Err(ApplyError::Gap {
            found: number,
            here,
        });
    }
    if record.before != view.tip.hash || record.generation < view.tip.generation {
        return Err(ApplyError::Fork(number));
    }
    let mut next = view.clone();
    next.epoch = number;
    next.tip.generation = record.generation;
    next.tip.hash = record.point().hash;
    if !record.voters.is_empty() {
        next.tip.keepers.clone_from(&record.voters);
    }
    let changed = if record.generation > view.tip.generation && !changes_only_voters(record) {
        Err("a forced reconfiguration must not contain other changes".into())
    } else {
        change(&mut next, record, view).and_then(|()| check(&next, record))
    };
    changed.map_err(|why| ApplyError::Unsound { number, why })?;
    debug_assert!(
        next.feature_level() >= view.feature_level(),
        "the feature level never falls"
    );
    debug_assert!(
        next.table.partitions >= view.table.partitions,
        "partitions never merge"
    );
    debug_assert!(
        view.buckets.iter().all(|before| {
            let after = next.bucket(before.number);
            after.is_none_or(|one| one.mode == before.mode && one.durability == before.durability)
        }),
        "a bucket keeps its mode and durability"
    );
    Ok(next)
}

/// Whether a record names voters and changes nothing else but the generation.
fn changes_only_voters(record: &EpochRecord) -> bool {
    let EpochRecord {
        generation,
        number,
        before,
        voters,
        change,
        ..
    } = record;
    let only = EpochRecord {
        generation: *generation,
        number: *number,
        before: *before,
        voters: voters.clone(),
        change: *change,
        ..EpochRecord::default()
    };
    *record == only && !voters.is_empty()
}

fn change(view: &mut View, record: &EpochRecord, before: &View) -> Result<(), String> {
    features::change(view, record)?;
    if let Some(revoke) = &record.revoke {
        view.tip.features.revoke(revoke);
    }
    if let Some(change) = &record.auto_remove {
        view.tip.features.change_auto_remove(change)?;
    }
    if let Some(allowed) = &record.allowed_regions {
        view.tip
            .features
            .set_allowed_regions(allowed.regions.clone());
    }
    if record.doubles {
        preference_lists::double(view)?;
    }
    if let Some(length) = record.list_length {
        preference_lists::set_length(view, length)?;
    }
    members::change(view, &record.members)?;
    check_voters(view)?;
    preference_lists::change(view, &record.lists, before.members.ids(), record.number)?;
    for change in &record.buckets {
        change_bucket(view, change)?;
    }
    Ok(())
}

/// Validates the result of applying a record to a valid view. Only the changed lists are checked,
/// unless the record doubles the partitions.
fn check(next: &View, record: &EpochRecord) -> Result<(), String> {
    if record.doubles {
        return next.validate();
    }
    let checked = next.validate_changes(record.lists.iter().map(ListChange::partition));
    debug_assert!(
        checked.is_err() || next.validate() == Ok(()),
        "what is not checked is as it was"
    );
    checked
}

fn check_voters(view: &View) -> Result<(), String> {
    let voters = &view.tip.keepers;
    if !matches!(voters.len(), 1 | 3 | 5) {
        return Err(format!(
            "{} metadata voters; expected one, three or five",
            voters.len()
        ));
    }
    for (at, voter) in voters.iter().enumerate() {
        let member = view.member(*voter);
        let active = member.is_some_and(|member| member.state == MemberState::Active);
        if !active || voters[..at].contains(voter) {
            return Err(format!(
                "metadata voter {voter} is not an active node, or is listed twice"
            ));
        }
    }
    Ok(())
}

fn change_bucket(view: &mut View, change: &BucketChange) -> Result<(), String> {
    match change {
        BucketChange::Created(bucket) => {
            check_new(view, bucket)?;
            view.tip.next_bucket = bucket
                .number
                .checked_add(1)
                .ok_or("all bucket numbers have been used")?;
            view.buckets.push(bucket.clone());
        }
        BucketChange::Set(settings) => {
            let bucket = bucket_mut(view, settings.number)?;
            bucket.read_level = settings.read_level;
            bucket.write_level = settings.write_level;
            bucket.ttl_ms = settings.ttl_ms;
        }
        BucketChange::Deleted(BucketGone { number }) => {
            bucket_mut(view, *number)?;
            moves::handle_deletion(view, *number);
            erasures::handle_deletion(view, *number);
            view.buckets.retain(|bucket| bucket.number != *number);
            view.tip.features.set_grace_ms(*number, GRACE_MS);
            view.tip.features.set_size_limit(*number, None);
            view.tip.features.set_bucket_regions(*number, Vec::new());
            view.tip.features.set_groups(*number, None);
        }
        BucketChange::Groups(groups) => view.tip.features.set_groups(groups.number, Some(*groups)),
        BucketChange::Regions(BucketRegions { number, regions }) => {
            bucket_mut(view, *number)?;
            view.tip
                .features
                .set_bucket_regions(*number, regions.clone());
        }
        BucketChange::Limit(BucketLimit { number, limit }) => {
            bucket_mut(view, *number)?;
            view.tip.features.set_size_limit(*number, *limit);
        }
        BucketChange::Grace(BucketGrace { number, grace_ms }) => {
            bucket_mut(view, *number)?;
            view.tip.features.set_grace_ms(*number, *grace_ms);
        }
        BucketChange::Move(target) => moves::start(view, target)?,
        BucketChange::CancelMove(BucketGone { number }) => moves::cancel(view, *number)?,
        BucketChange::EndMove(BucketGone { number }) => moves::end(view, *number)?,
        BucketChange::EraseDeleted(_) => erasures::start(view, Erasure::default()),
        BucketChange::Erased(Erased { epoch }) => erasures::finish(view, *epoch)?,
        BucketChange::Unknown => return Err("the bucket change requires a newer version".into()),
    }
    Ok(())
}

/// The checks on a new bucket that [`View::validate`] does not make.
fn check_new(view: &View, bucket: &Bucket) -> Result<(), String> {
    let next = view.tip.next_bucket;
    if bucket.number != next {
        return Err(format!(
            "the new bucket has number {}; expected {next}",
            bucket.number
        ));
    }
    let longest = view.table.list_length;
    let replicas = bucket.replicas;
    if longest > 0 && replicas > longest {
        return Err(format!(
            "bucket `{}` asks for {replicas} replicas, but the cluster's maximum replication \
             factor is {longest}; raise it with `annulet cluster set --list-length {replicas}`",
            bucket.name
        ));
    }
    Ok(())
}

fn bucket_mut(view: &mut View, number: u32) -> Result<&mut Bucket, String> {
    let found = view.buckets.iter_mut().find(|b| b.number == number);
    found.ok_or_else(|| format!("bucket number {number} does not exist"))
}

/// How another node's metadata log relates to the local one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// Both end with the same epoch.
    Same,
    /// The other log is longer or of a later generation, and may contain this one.
    Ahead,
    /// This log contains the other's head, or starts after it because this node joined later.
    Behind,
    /// The logs have diverged.
    Fork,
    /// The logs have diverged, and a forced reconfiguration of this one abandoned the other.
    Abandoned,
}

/// Compares the local log, from epoch `first` to `newest`, with a log whose head is `theirs`.
/// `here` looks up the hash of a local epoch by number.
pub fn relation(
    newest: EpochId,
    first: u64,
    theirs: EpochId,
    here: impl FnOnce(u64) -> Option<EpochHash>,
) -> Relation {
    if theirs == newest {
        Relation::Same
    } else if theirs.ordinal() > newest.ordinal() {
        Relation::Ahead
    } else if theirs.number < first
        || theirs.number <= newest.number && here(theirs.number) == Some(theirs.hash)
    {
        Relation::Behind
    } else if theirs.generation < newest.generation {
        Relation::Abandoned
    } else {
        Relation::Fork
    }
}
