//! Converts between actions and commands. Releases up to 0.4.0 have a pair of commands for each
//! group of settings. Their clients send those, and their nodes know no others.

use super::{BucketAction, BucketSettings, ConfigureBucket};
use crate::bucket::Bucket;
use crate::features::BUCKET_SETTINGS;
use crate::metadata::{BucketCommand, CreateWithGrace, SetBucket, SetWithGrace};
use crate::regions::{ALL, CreateWithRegions, SetRegions};
use crate::size_limit::{CreateWithLimit, SetWithLimit, SizeLimit};

impl BucketCommand {
    /// What the command asks for. `None` if it is of a later release.
    pub fn action(&self) -> Option<BucketAction> {
        let create = |bucket, grace_ms, limit, regions| {
            BucketAction::Create(new_bucket(bucket, grace_ms, limit, regions))
        };
        let set = |set, grace_ms, max_bytes, evict| {
            BucketAction::Set(changed_bucket(set, grace_ms, max_bytes, evict))
        };
        Some(match self {
            Self::CreateWith(configure) => BucketAction::Create(configure.clone()),
            Self::SetWith(configure) => BucketAction::Set(configure.clone()),
            Self::Delete(delete) => BucketAction::Delete(delete.clone()),
            Self::Move(command) => BucketAction::Move(command.clone()),
            Self::CancelMove(command) => BucketAction::CancelMove(command.clone()),
            Self::Create(bucket) => create(bucket, None, None, &[]),
            Self::CreateWithGrace(old) => create(&old.bucket, Some(old.grace_ms), None, &[]),
            Self::CreateWithLimit(old) => create(&old.bucket, old.grace_ms, Some(old.limit), &[]),
            Self::CreateWithRegions(old) => {
                create(&old.bucket, old.grace_ms, old.limit, &old.regions)
            }
            Self::Set(old) => set(old, None, None, None),
            Self::SetWithGrace(old) => set(&old.set, Some(old.grace_ms), None, None),
            Self::SetWithLimit(old) => set(&old.set, old.grace_ms, old.max_bytes, old.evict),
            Self::SetRegions(old) => BucketAction::Set(changed_regions(old)),
            Self::Unknown => return None,
        })
    }
}

impl BucketAction {
    /// The command of this release.
    pub fn command(self) -> BucketCommand {
        match self {
            Self::Create(configure) => BucketCommand::CreateWith(configure),
            Self::Set(configure) => BucketCommand::SetWith(configure),
            Self::Delete(delete) => BucketCommand::Delete(delete),
            Self::Move(command) => BucketCommand::Move(command),
            Self::CancelMove(command) => BucketCommand::CancelMove(command),
        }
    }

    /// The command that every node at this feature level knows. Below [`BUCKET_SETTINGS`], a change
    /// of regions together with other settings needs a second command, and a change omits the fixed
    /// settings.
    pub fn commands_at(self, level: u32) -> (BucketCommand, Option<BucketCommand>) {
        let required = self.requirement().map_or(0, |required| required.level);
        let is_old = level.max(required) < BUCKET_SETTINGS;
        match self {
            Self::Create(configure) if is_old => (old_create(configure), None),
            Self::Set(configure) if is_old => old_set(configure),
            action => (action.command(), None),
        }
    }
}

fn new_bucket(
    bucket: &Bucket,
    grace_ms: Option<u64>,
    limit: Option<SizeLimit>,
    regions: &[String],
) -> ConfigureBucket {
    ConfigureBucket {
        name: bucket.name.clone(),
        number: None,
        settings: BucketSettings {
            mode: Some(bucket.mode),
            replicas: Some(bucket.replicas),
            durability: Some(bucket.durability),
            merge: bucket.merge,
            read_level: Some(bucket.read_level),
            write_level: Some(bucket.write_level),
            ttl_ms: bucket.ttl_ms,
            grace_ms,
            max_bytes: limit.map(|limit| limit.max_bytes),
            evict: limit.map(|limit| limit.evict),
            regions: regions.to_vec(),
        },
    }
}

fn changed_bucket(
    set: &SetBucket,
    grace_ms: Option<u64>,
    max_bytes: Option<u64>,
    evict: Option<bool>,
) -> ConfigureBucket {
    ConfigureBucket {
        name: set.name.clone(),
        number: set.number,
        settings: BucketSettings {
            read_level: set.read_level,
            write_level: set.write_level,
            ttl_ms: set.ttl_ms,
            grace_ms,
            max_bytes,
            evict,
            ..BucketSettings::default()
        },
    }
}

fn changed_regions(set: &SetRegions) -> ConfigureBucket {
    let regions = if set.regions.is_empty() {
        vec![ALL.into()]
    } else {
        set.regions.clone()
    };
    ConfigureBucket {
        name: set.name.clone(),
        number: Some(set.number),
        settings: BucketSettings {
            regions,
            ..BucketSettings::default()
        },
    }
}

fn old_create(create: ConfigureBucket) -> BucketCommand {
    let settings = create.settings;
    let bucket = settings.new_bucket(0, &create.name);
    let evict = settings.evict.unwrap_or(false);
    let limit = settings.max_bytes.map(|bytes| SizeLimit::new(bytes, evict));
    match (limit, settings.grace_ms) {
        (limit, grace_ms) if !settings.regions.is_empty() => {
            BucketCommand::CreateWithRegions(CreateWithRegions {
                bucket,
                grace_ms,
                limit,
                regions: settings.regions,
            })
        }
        (Some(limit), grace_ms) => BucketCommand::CreateWithLimit(CreateWithLimit {
            bucket,
            grace_ms,
            limit,
        }),
        (None, Some(grace_ms)) => {
            BucketCommand::CreateWithGrace(CreateWithGrace { bucket, grace_ms })
        }
        (None, None) => BucketCommand::Create(bucket),
    }
}

fn old_set(change: ConfigureBucket) -> (BucketCommand, Option<BucketCommand>) {
    let settings = change.settings;
    let unchanged = SetBucket {
        name: change.name.clone(),
        number: change.number,
        ..SetBucket::default()
    };
    let set = SetBucket {
        read_level: settings.read_level,
        write_level: settings.write_level,
        ttl_ms: settings.ttl_ms,
        ..unchanged.clone()
    };
    let others = match settings.grace_ms {
        grace_ms if settings.has_size_limit() => BucketCommand::SetWithLimit(SetWithLimit {
            set,
            grace_ms,
            max_bytes: settings.max_bytes,
            evict: settings.evict,
        }),
        Some(grace_ms) => BucketCommand::SetWithGrace(SetWithGrace { set, grace_ms }),
        None => BucketCommand::Set(set),
    };
    if settings.regions.is_empty() {
        return (others, None);
    }
    let regions = BucketCommand::SetRegions(SetRegions {
        name: change.name,
        // This command requires the number, which clients always give.
        number: change.number.unwrap_or(0),
        regions: settings.regions,
    });
    let has_others = others != BucketCommand::Set(unchanged);
    (regions, has_others.then_some(others))
}
