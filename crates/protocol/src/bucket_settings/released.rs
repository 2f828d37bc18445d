//! Converts commands to actions. Below feature level 5, clients of 0.7.0 send a pair of commands
//! for each group of settings.

use super::{BucketAction, BucketSettings, ConfigureBucket};
use crate::bucket::Bucket;
use crate::metadata::{BucketCommand, SetBucket};
use crate::regions::{ALL, SetRegions};
use crate::size_limit::SizeLimit;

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
            ..BucketSettings::default()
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
