//! The encoding of a view, on the wire and in checkpoints and view caches.
//!
//! A bucket with home regions is encoded with all its settings in `homed_buckets`, and a moving one
//! in `moving_bucket`, instead of in `buckets`. Stored views have this form, so it cannot change.
//!
//! From the level of key groups on, `groups` is present even if it is empty. A client of 0.7.0
//! drops it from a view that it stores, and such a view would misplace keys.

use super::{Members, Tip, View};
use crate::bounded;
use crate::bucket::Bucket;
use crate::features::GROUPS;
use crate::group::BucketGroups;
use crate::ids::ClusterId;
use crate::limits::{BUCKETS_MAX, GRACE_MS, REGIONS_MAX};
use crate::placement::Table;
use crate::size_limit::SizeLimit;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

#[derive(Serialize, Deserialize)]
struct Encoded<'a> {
    cluster: ClusterId,
    name: Cow<'a, str>,
    seed: u64,
    epoch: u64,
    value_bytes_max: u32,
    members: Cow<'a, Members>,
    table: Cow<'a, Table>,
    buckets: Vec<Cow<'a, Bucket>>,
    #[serde(default, skip_serializing_if = "Tip::is_none")]
    tip: Tip,
    #[serde(
        default,
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>"
    )]
    homed_buckets: Vec<HiddenBucket>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    moving_bucket: Option<HiddenBucket>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    groups: Option<Groups>,
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Groups(#[serde(deserialize_with = "bounded::list::<BUCKETS_MAX, _, _>")] Vec<BucketGroups>);

#[derive(Serialize, Deserialize)]
struct HiddenBucket {
    bucket: Bucket,
    #[serde(deserialize_with = "bounded::list::<REGIONS_MAX, _, _>")]
    regions: Vec<String>,
    grace_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<SizeLimit>,
}

impl Serialize for View {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut tip = self.tip.clone();
        let mut buckets = Vec::new();
        let mut homed_buckets = Vec::new();
        let mut moving_bucket = None;
        for bucket in &self.buckets {
            let number = bucket.number;
            let regions = self.bucket_regions(bucket.number);
            let is_moving = self.move_of(number).is_some();
            if regions.is_empty() && !is_moving {
                buckets.push(Cow::Borrowed(bucket));
                continue;
            }
            tip.features.set_grace_ms(number, GRACE_MS);
            tip.features.set_size_limit(number, None);
            let hidden = HiddenBucket {
                bucket: bucket.clone(),
                regions: regions.to_vec(),
                grace_ms: self.grace_ms(number),
                limit: self.size_limit(number),
            };
            if is_moving {
                moving_bucket = Some(hidden);
            } else {
                homed_buckets.push(hidden);
            }
        }
        let encoded = Encoded {
            cluster: self.cluster,
            name: Cow::Borrowed(&self.name),
            seed: self.seed,
            epoch: self.epoch,
            value_bytes_max: self.value_bytes_max,
            members: Cow::Borrowed(&self.members),
            table: Cow::Borrowed(&self.table),
            buckets,
            tip,
            homed_buckets,
            moving_bucket,
            groups: (self.feature_level() >= GROUPS)
                .then(|| Groups(self.tip.features.groups.clone())),
        };
        encoded.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for View {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let encoded = Encoded::deserialize(deserializer)?;
        let mut view = Self {
            cluster: encoded.cluster,
            name: encoded.name.into_owned(),
            seed: encoded.seed,
            epoch: encoded.epoch,
            value_bytes_max: encoded.value_bytes_max,
            members: encoded.members.into_owned(),
            table: encoded.table.into_owned(),
            buckets: encoded.buckets.into_iter().map(Cow::into_owned).collect(),
            tip: encoded.tip,
        };
        match encoded.groups {
            Some(Groups(groups)) => view.tip.features.groups = groups,
            None if view.feature_level() < GROUPS => {}
            None => return Err(D::Error::custom("an older version has stored this view")),
        }
        let listed = view.buckets.len();
        for hidden in encoded
            .homed_buckets
            .into_iter()
            .chain(encoded.moving_bucket)
        {
            let number = hidden.bucket.number;
            let features = &mut view.tip.features;
            features.set_grace_ms(number, hidden.grace_ms);
            features.set_size_limit(number, hidden.limit);
            features.set_bucket_regions(number, hidden.regions);
            view.buckets.push(hidden.bucket);
        }
        if view.buckets.len() > listed {
            view.buckets.sort_by_key(|bucket| bucket.number);
        }
        Ok(view)
    }
}
