//! A bucket's settings and usage, as tables and as JSON.

use crate::{output, units};
use annulet::admin::{BucketSize, SizeLimit, View};
use annulet::{BucketPolicy, Merge};
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) type Rows = Vec<Vec<String>>;

pub(super) fn settings_json(bucket: &BucketPolicy, view: &View) -> Value {
    let limit = view.size_limit(bucket.number);
    let groups = view.groups(bucket.number);
    json!({
        "name": bucket.name,
        "number": bucket.number,
        "mode": bucket.mode.to_string(),
        "replicas": bucket.replicas,
        "regions": view.bucket_regions(bucket.number),
        "read_level": bucket.read_level.to_string(),
        "write_level": bucket.write_level.to_string(),
        "durability": bucket.durability.to_string(),
        "ttl_ms": bucket.ttl_ms,
        "grace_ms": view.grace_ms(bucket.number),
        "merge": bucket.merge.map(Merge::as_str),
        "max_bytes": limit.map(|limit| limit.max_bytes),
        "evict": limit.is_some_and(|limit| limit.evict),
        "group_by": groups.map(|groups| groups.separator),
        "group_max_bytes": groups.map(|groups| groups.max_bytes),
        "moving": view.move_of(bucket.number).is_some(),
    })
}

/// The settings and the usage. The cache statistics are null unless the bucket evicts.
pub(crate) fn usage_json(bucket: &BucketPolicy, view: &View, size: Option<&BucketSize>) -> Value {
    let mut object = settings_json(bucket, view);
    let limit = view.size_limit(bucket.number);
    let cache = size.filter(|_| limit.is_some_and(|limit| limit.evict));
    object["keys"] = json!(size.map(|size| size.keys));
    object["bytes"] = json!(size.map(|size| size.bytes));
    object["headers"] = json!(size.map(|size| size.headers));
    object["evictions"] = json!(cache.map(|size| size.evictions));
    object["hit_ratio"] = json!(cache.and_then(BucketSize::hit_ratio));
    object
}

/// The table of all buckets. Limits, groups and home regions have columns only if in use.
pub(super) fn list_rows(view: &View, sizes: &BTreeMap<u32, BucketSize>) -> Rows {
    let limit_of = |bucket: &BucketPolicy| view.size_limit(bucket.number);
    let has_limits = view.buckets.iter().any(|bucket| limit_of(bucket).is_some());
    let mut heading = vec![
        "NAME",
        "MODE",
        "REPLICAS",
        "READ",
        "WRITE",
        "DURABILITY",
        "TTL",
        "GRACE",
        "KEYS",
        "BYTES",
    ];
    if has_limits {
        heading.extend(["LIMIT", "USED", "EVICTIONS", "HIT RATIO"]);
    }
    let is_grouped = |bucket: &BucketPolicy| view.groups(bucket.number).is_some();
    let has_groups = view.buckets.iter().any(is_grouped);
    heading.extend(has_groups.then_some("GROUPS"));
    let is_homed = |bucket: &BucketPolicy| !view.bucket_regions(bucket.number).is_empty();
    let has_homes = view.buckets.iter().any(is_homed);
    heading.extend(has_homes.then_some("REGIONS"));
    let mut rows = vec![heading.into_iter().map(str::to_owned).collect()];
    for bucket in &view.buckets {
        let limit = limit_of(bucket);
        let size = sizes.get(&bucket.number);
        let mut row = vec![
            output::readable(bucket.name.as_bytes()),
            bucket.mode.to_string(),
            bucket.replicas.to_string(),
            bucket.read_level.to_string(),
            bucket.write_level.to_string(),
            bucket.durability.to_string(),
            ttl(bucket),
            duration(view.grace_ms(bucket.number)),
            known(size.map(|size| size.keys)),
            known(size.map(|size| BinaryBytes(size.bytes))),
        ];
        if has_limits {
            row.push(size_limit(limit));
            row.extend(limit_usage(limit, size));
        }
        row.extend(has_groups.then(|| groups(bucket, view)));
        row.extend(has_homes.then(|| regions(bucket, view)));
        rows.push(row);
    }
    rows
}

pub(super) fn settings_rows(bucket: &BucketPolicy, view: &View) -> Rows {
    labelled([
        ("name", output::readable(bucket.name.as_bytes())),
        ("number", bucket.number.to_string()),
        ("mode", bucket.mode.to_string()),
        ("replicas", bucket.replicas.to_string()),
        ("regions", regions(bucket, view)),
        ("read level", bucket.read_level.to_string()),
        ("write level", bucket.write_level.to_string()),
        ("durability", bucket.durability.to_string()),
        ("merge", bucket.merge.map_or("-", Merge::as_str).to_owned()),
        ("size limit", size_limit(view.size_limit(bucket.number))),
        ("key groups", groups(bucket, view)),
        ("TTL", ttl(bucket)),
        ("grace period", duration(view.grace_ms(bucket.number))),
    ])
}

pub(super) fn usage_rows(limit: Option<SizeLimit>, size: Option<&BucketSize>) -> Rows {
    let [used, evictions, hit_ratio] = limit_usage(limit, size);
    labelled([
        ("keys", known(size.map(|size| size.keys))),
        ("bytes", known(size.map(|size| BinaryBytes(size.bytes)))),
        ("limit used", used),
        ("headers", known(size.map(|size| size.headers))),
        ("evictions", evictions),
        ("hit ratio", hit_ratio),
    ])
}

pub(super) fn duration(ms: u64) -> String {
    units::format_duration(Duration::from_millis(ms))
}

/// The share of the limit in use, the evictions and the hit ratio; `-` where one does not apply.
fn limit_usage(limit: Option<SizeLimit>, size: Option<&BucketSize>) -> [String; 3] {
    let percent = |fraction: f64| format!("{:.1}%", 100.0 * fraction);
    let used = |limit: SizeLimit| {
        known(size.map(|size| percent(size.bytes as f64 / limit.max_bytes as f64)))
    };
    let evicts = limit.is_some_and(|limit| limit.evict);
    let evictions = evicts.then(|| known(size.map(|size| size.evictions)));
    let hit_ratio = size.and_then(BucketSize::hit_ratio).filter(|_| evicts);
    let cells = [limit.map(used), evictions, hit_ratio.map(percent)];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

fn size_limit(limit: Option<SizeLimit>) -> String {
    let Some(limit) = limit else {
        return "none".to_owned();
    };
    let kind = if limit.evict { "evict" } else { "quota" };
    format!("{} ({kind})", BinaryBytes(limit.max_bytes))
}

fn groups(bucket: &BucketPolicy, view: &View) -> String {
    let Some(groups) = view.groups(bucket.number) else {
        return "none".to_owned();
    };
    let limit = BinaryBytes(groups.max_bytes);
    format!("by {:?}, up to {limit} each", groups.separator)
}

fn regions(bucket: &BucketPolicy, view: &View) -> String {
    homes(view.bucket_regions(bucket.number))
}

pub(super) fn homes(regions: &[String]) -> String {
    match regions {
        [] => "all".to_owned(),
        names => names
            .iter()
            .map(|name| region_name(name))
            .collect::<Vec<_>>()
            .join(","),
    }
}

pub(super) fn region_name(name: &str) -> String {
    match name {
        "" => "(unnamed)".to_owned(),
        name => output::readable(name.as_bytes()),
    }
}

fn ttl(bucket: &BucketPolicy) -> String {
    bucket.ttl_ms.map_or_else(|| "none".to_owned(), duration)
}

fn known(figure: Option<impl ToString>) -> String {
    figure.map_or_else(|| "unknown".to_owned(), |figure| figure.to_string())
}

fn labelled<const N: usize>(lines: [(&str, String); N]) -> Rows {
    lines
        .map(|(label, value)| vec![label.to_owned(), value])
        .into()
}
