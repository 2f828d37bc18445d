//! The changes of buckets that a command results in.

use super::{Rejection, moves, regions};
use annulet_protocol::bucket::{Bucket, Mode};
use annulet_protocol::bucket_settings::{BucketSettings, ConfigureBucket};
use annulet_protocol::level::Level;
use annulet_protocol::limits::{GRACE_FROM_TTL_MS_MIN, GRACE_MS};
use annulet_protocol::metadata::BucketCommand;
use annulet_protocol::metadata::{BucketChange, BucketDefaults, BucketGone, BucketGrace};
use annulet_protocol::regions::BucketRegions;
use annulet_protocol::size_limit::{BucketLimit, EVICTING_GRACE_MS, SizeLimit};
use annulet_protocol::view::View;

/// The changes for one epoch record. The first one identifies the bucket.
pub(super) fn changes(
    view: &View,
    command: &BucketCommand,
) -> Result<Vec<BucketChange>, Rejection> {
    match command {
        BucketCommand::Unknown => Err(super::command::unknown()),
        BucketCommand::Create(create) => created(view, create),
        BucketCommand::Set(set) => changed(view, set),
        BucketCommand::Delete(delete) => {
            let number = named(view, &delete.name, delete.number)?.number;
            Ok(vec![BucketChange::Deleted(BucketGone { number })])
        }
        BucketCommand::Move(command) => {
            let bucket = named(view, &command.name, Some(command.number))?;
            Ok(vec![BucketChange::Move(moves::propose(
                view, bucket, command,
            )?)])
        }
        BucketCommand::CancelMove(command) => {
            let bucket = named(view, &command.name, Some(command.number))?;
            moves::check_cancel(view, bucket)?;
            let number = bucket.number;
            Ok(vec![BucketChange::CancelMove(BucketGone { number })])
        }
    }
}

/// The grace period that a new bucket derives from its default TTL, if that is shorter than the
/// default grace period.
fn default_grace_ms(bucket: &Bucket) -> Option<u64> {
    let ttl_ms = bucket.ttl_ms.filter(|ttl_ms| *ttl_ms < GRACE_MS)?;
    Some(ttl_ms.max(GRACE_FROM_TTL_MS_MIN))
}

fn created(view: &View, create: &ConfigureBucket) -> Result<Vec<BucketChange>, Rejection> {
    let ConfigureBucket { name, settings, .. } = create;
    if view.bucket_named(name).is_some() {
        let why = format!("bucket `{name}` already exists");
        return Err(Rejection::Conflict(why));
    }
    let number = view.tip.next_bucket;
    let bucket = settings.new_bucket(number, name);
    check_levels(bucket.mode, settings)?;
    let evict = settings.evict.unwrap_or(false);
    let limit = size_limit(name, settings.max_bytes, evict)?;
    let default_grace_ms = if evict {
        Some(EVICTING_GRACE_MS)
    } else {
        default_grace_ms(&bucket)
    };
    let groups = settings.new_groups(&bucket).map_err(Rejection::Invalid)?;
    let mut changes = vec![BucketChange::Created(bucket)];
    changes.extend(groups.map(BucketChange::Groups));
    if limit.is_some() {
        changes.push(BucketChange::Limit(BucketLimit { number, limit }));
    }
    if let Some(grace_ms) = settings.grace_ms.or(default_grace_ms) {
        changes.push(BucketChange::Grace(BucketGrace { number, grace_ms }));
    }
    if !settings.regions.is_empty() {
        let regions = regions::of_new_bucket(view, &settings.regions)?;
        changes.push(BucketChange::Regions(BucketRegions { number, regions }));
    }
    Ok(changes)
}

fn changed(view: &View, set: &ConfigureBucket) -> Result<Vec<BucketChange>, Rejection> {
    let settings = &set.settings;
    let bucket = named(view, &set.name, set.number)?;
    let number = bucket.number;
    settings.check_fixed(bucket).map_err(Rejection::Invalid)?;
    check_levels(bucket.mode, settings)?;
    let mut changes = vec![BucketChange::Set(BucketDefaults {
        number,
        read_level: settings.read_level.unwrap_or(bucket.read_level),
        write_level: settings.write_level.unwrap_or(bucket.write_level),
        ttl_ms: settings.ttl_ms.or(bucket.ttl_ms).filter(|ms| *ms > 0),
    })];
    let groups = settings.changed_groups(bucket, view.groups(number));
    let groups = groups.map_err(Rejection::Invalid)?;
    if groups != view.groups(number) {
        changes.extend(groups.map(BucketChange::Groups));
    }
    let mut grace_ms = settings.grace_ms;
    if settings.has_size_limit() {
        let current = view.size_limit(number);
        let max_bytes = settings.max_bytes.or(current.map(|limit| limit.max_bytes));
        let max_bytes = max_bytes.filter(|bytes| *bytes > 0);
        let evicted = current.is_some_and(|limit| limit.evict);
        let evict = settings.evict.unwrap_or(evicted && max_bytes.is_some());
        let limit = size_limit(&set.name, max_bytes, evict)?;
        changes.push(BucketChange::Limit(BucketLimit { number, limit }));
        if evict && !evicted {
            grace_ms.get_or_insert(view.grace_ms(number).min(EVICTING_GRACE_MS));
        }
    }
    if let Some(grace_ms) = grace_ms {
        changes.push(BucketChange::Grace(BucketGrace { number, grace_ms }));
    }
    if !settings.regions.is_empty() {
        let regions = regions::after_change(view, bucket, &settings.regions)?;
        changes.push(BucketChange::Regions(BucketRegions { number, regions }));
    }
    Ok(changes)
}

fn size_limit(
    name: &str,
    max_bytes: Option<u64>,
    evict: bool,
) -> Result<Option<SizeLimit>, Rejection> {
    if evict && max_bytes.is_none() {
        let why = format!("bucket `{name}` cannot evict without a size limit");
        return Err(Rejection::Invalid(why));
    }
    Ok(max_bytes.map(|bytes| SizeLimit::new(bytes, evict)))
}

fn named<'a>(view: &'a View, name: &str, number: Option<u32>) -> Result<&'a Bucket, Rejection> {
    let found = view.bucket_named(name);
    let found = found.filter(|bucket| number.is_none_or(|number| bucket.number == number));
    found.ok_or_else(|| Rejection::Conflict(format!("bucket `{name}` no longer exists")))
}

/// Rejects levels other than `quorum` for a strong bucket, where they would have no effect.
fn check_levels(mode: Mode, settings: &BucketSettings) -> Result<(), Rejection> {
    let mut levels = settings.read_level.into_iter().chain(settings.write_level);
    match levels.find(|level| mode == Mode::Strong && *level != Level::Quorum) {
        None => Ok(()),
        Some(level) => Err(Rejection::Invalid(format!(
            "a strong bucket takes no level, but `{level}` was given: its operations always use a \
             majority of the replicas"
        ))),
    }
}
