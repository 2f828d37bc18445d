//! `annulet top`: the busiest buckets and certificates, the hottest keys, and the largest keys and
//! groups.

mod load;

use crate::args::Common;
use crate::failure::{Exit, Failure};
use crate::{clock, connect, output, units};
use annulet::admin::{KeyUsage, Member, NodeId, TopKeys, View};
use annulet::{Client, Error, ErrorKind};
use annulet_protocol::top::KEYS_MAX;
use clap::Args;
use futures_util::{StreamExt, stream};
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

/// The most nodes that take their samples at a time.
pub(crate) const CONCURRENT_MAX: usize = 128;
/// How long to wait for a node to finish another sample.
const BUSY_WAIT: Duration = Duration::from_secs(6);
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// A longer key is shortened, because it may be a secret.
const SHOWN_CHARS_MAX: usize = 24;
/// How much of its start and its end remains.
const KEPT_CHARS: (usize, usize) = (16, 4);

#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct TopArgs {
    /// How long each node counts requests, at most 10s
    #[arg(long, default_value = "2s", value_parser = units::duration)]
    duration: Duration,
    /// The number of rows in each list, at most 100
    #[arg(long, default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=KEYS_MAX as i64))]
    limit: u8,
    /// Sample only this node, by address or id; can be repeated
    #[arg(long)]
    node: Vec<String>,
    /// Do not shorten long keys. A session's key can work as its cookie
    #[arg(long)]
    full_keys: bool,
}

const AFTER_HELP: &str = "\
Examples:
  annulet top
  annulet top --duration 10s --limit 20 --node db1:7400";

/// Keys, each with the node on which it ranks highest.
type Ranking<'a> = Vec<(KeyUsage, &'a Member)>;

/// The samples of several nodes together.
pub(crate) struct Sample<'a> {
    pub(crate) buckets: Vec<load::Row>,
    pub(crate) certificates: Vec<load::Row>,
    hottest: Ranking<'a>,
    largest: Ranking<'a>,
    is_complete: bool,
    groups: Ranking<'a>,
    are_groups_sampled: bool,
    /// The addresses of the nodes without a sample.
    pub(crate) errors: Vec<(&'a String, Error)>,
}

pub(crate) async fn run(args: TopArgs, common: &Common) -> Result<Exit, Failure> {
    let client = connect::client(common).await?;
    let result = show(&client, &args, common.json).await;
    client.close().await;
    result
}

/// Fails only if no node takes a sample.
pub(crate) async fn sample<'a>(
    client: &Client,
    nodes: &[&'a Member],
    duration: Duration,
    limit: u8,
) -> Result<Sample<'a>, Error> {
    let samples = stream::iter(0..nodes.len())
        .map(|at| async move { (at, sample_node(client, nodes[at].id, duration).await) });
    let mut buckets = load::Totals::default();
    let mut certificates = load::Totals::default();
    let mut samples = samples.buffer_unordered(CONCURRENT_MAX);
    let mut hottest = Ranking::new();
    let mut largest = Ranking::new();
    let mut errors = Vec::new();
    let mut is_complete = true;
    let mut groups = Ranking::new();
    let mut are_groups_sampled = false;
    while let Some((at, top)) = samples.next().await {
        let node = nodes[at];
        match top {
            Ok(top) => {
                buckets.add(&top.buckets);
                certificates.add(&top.certificates);
                hottest.extend(top.hottest.into_iter().map(|usage| (usage, node)));
                largest.extend(top.largest.into_iter().map(|usage| (usage, node)));
                rank(&mut hottest, limit, |key| {
                    key.reads.saturating_add(key.writes)
                });
                rank(&mut largest, limit, |key| key.bytes);
                is_complete &= top.is_complete;
                groups.extend(top.groups.into_iter().map(|usage| (usage, node)));
                rank(&mut groups, limit, |group| group.bytes);
                are_groups_sampled |= top.are_groups_sampled;
            }
            Err(error) if errors.len() + 1 == nodes.len() => return Err(error),
            Err(error) => errors.push((&node.address, error)),
        }
    }
    let seconds = duration.as_secs_f64();
    Ok(Sample {
        buckets: buckets.busiest(limit, seconds),
        certificates: certificates.busiest(limit, seconds),
        hottest,
        largest,
        is_complete,
        groups,
        are_groups_sampled,
        errors,
    })
}

/// A node takes one sample at a time, and finishes it even if the caller has left.
async fn sample_node(client: &Client, node: NodeId, duration: Duration) -> Result<TopKeys, Error> {
    let deadline = clock::now() + BUSY_WAIT;
    loop {
        match client.top_keys(node, duration).await {
            Err(error) if error.kind() == ErrorKind::Overloaded && clock::now() < deadline => {
                tokio::time::sleep(BUSY_PAUSE).await;
            }
            result => return result,
        }
    }
}

impl Sample<'_> {
    /// The hottest keys as JSON, each also with its `short_key`.
    pub(crate) fn hottest_json(&self, view: &View, duration: Duration) -> Vec<Value> {
        let mut keys = to_json(view, &self.hottest, duration.as_secs_f64());
        for (json, (usage, _)) in keys.iter_mut().zip(&self.hottest) {
            json["short_key"] = shortened(&usage.key).into();
        }
        keys
    }
}

async fn show(client: &Client, args: &TopArgs, json: bool) -> Result<Exit, Failure> {
    let view = client.view();
    let nodes = select(&view, &args.node)?;
    let Sample {
        buckets,
        certificates,
        hottest,
        largest,
        is_complete,
        groups,
        are_groups_sampled,
        errors,
    } = sample(client, &nodes, args.duration, args.limit).await?;
    let seconds = args.duration.as_secs_f64();
    if json {
        let failed = errors
            .iter()
            .map(|(node, error)| json!({"node": node, "error": error.message()}));
        output::json(&json!({
            "buckets": buckets,
            "certificates": certificates,
            "hottest": to_json(&view, &hottest, seconds),
            "largest": to_json(&view, &largest, seconds),
            "groups": groups_to_json(&view, &groups),
            "complete": is_complete && !are_groups_sampled && errors.is_empty(),
            "failed": failed.collect::<Vec<_>>(),
        }))?;
        return Ok(Exit::Done);
    }
    load::print("bucket", &buckets)?;
    load::print("certificate", &certificates)?;
    let title = "Hottest keys, on their busiest nodes";
    print(title, &view, &hottest, args)?;
    output::line("")?;
    let title = if is_complete {
        "Largest keys"
    } else {
        "Largest keys in a random sample"
    };
    print(title, &view, &largest, args)?;
    print_groups(&view, &groups, are_groups_sampled, args)?;
    let mut shown = hottest.iter().chain(&largest).chain(&groups);
    if shown.any(|(usage, _)| shown_key(&usage.key, args) != output::readable(&usage.key)) {
        output::note("long keys are shortened, because they may be secrets: see --full-keys");
    }
    for (node, error) in errors {
        output::note(&format!("no sample from {node}: {}", error.message()));
    }
    Ok(Exit::Done)
}

fn select<'a>(view: &'a View, names: &[String]) -> Result<Vec<&'a Member>, Error> {
    let is = |node: &Member, name: &String| node.address == *name || node.id.to_string() == *name;
    if let Some(name) = names
        .iter()
        .find(|name| !view.members.iter().any(|node| is(node, name)))
    {
        let why = format!("the cluster has no node `{name}`: see `annulet cluster status`");
        return Err(Error::new(ErrorKind::InvalidInput, why));
    }
    let is_named = |node: &&Member| names.is_empty() || names.iter().any(|name| is(node, name));
    Ok(view.members.iter().filter(is_named).collect())
}

fn rank(keys: &mut Ranking<'_>, limit: u8, score: fn(&KeyUsage) -> u64) {
    keys.sort_by_key(|(usage, node)| (Reverse(score(usage)), node.id));
    let mut seen = HashSet::new();
    keys.retain(|(usage, _)| seen.insert((usage.bucket, usage.key.clone())));
    keys.truncate(limit.into());
}

fn bucket_name(view: &View, number: u32) -> String {
    view.bucket(number)
        .map_or_else(|| format!("#{number}"), |bucket| bucket.name.clone())
}

fn to_json(view: &View, keys: &Ranking<'_>, seconds: f64) -> Vec<Value> {
    let each = keys.iter().map(|(usage, node)| {
        let (key, key_base64) = output::key_json(&usage.key);
        json!({
            "bucket": bucket_name(view, usage.bucket),
            "key": key,
            "key_base64": key_base64,
            "reads_per_second": usage.reads as f64 / seconds,
            "writes_per_second": usage.writes as f64 / seconds,
            "bytes": usage.bytes,
            "node": node.address,
        })
    });
    each.collect()
}

fn groups_to_json(view: &View, groups: &Ranking<'_>) -> Vec<Value> {
    let each = groups.iter().map(|(usage, node)| {
        let (group, group_base64) = output::key_json(&usage.key);
        json!({
            "bucket": bucket_name(view, usage.bucket),
            "group": group,
            "group_base64": group_base64,
            "bytes": usage.bytes,
            "max_bytes": view.groups(usage.bucket).map(|groups| groups.max_bytes),
            "node": node.address,
        })
    });
    each.collect()
}

/// Prints nothing for a cluster without groups.
fn print_groups(
    view: &View,
    groups: &Ranking<'_>,
    is_sample: bool,
    args: &TopArgs,
) -> Result<(), Failure> {
    if groups.is_empty() {
        return Ok(());
    }
    output::line("")?;
    output::line(if is_sample {
        "Largest groups in a sample:"
    } else {
        "Largest groups:"
    })?;
    let heading = ["BUCKET", "GROUP", "SIZE", "LIMIT", "NODE"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(groups.iter().map(|(usage, node)| {
        let limit = view.groups(usage.bucket);
        vec![
            bucket_name(view, usage.bucket),
            shown_key(&usage.key, args),
            BinaryBytes(usage.bytes).to_string(),
            limit.map_or_else(String::new, |one| BinaryBytes(one.max_bytes).to_string()),
            node.address.clone(),
        ]
    }));
    output::table(&rows)
}

fn print(title: &str, view: &View, keys: &Ranking<'_>, args: &TopArgs) -> Result<(), Failure> {
    let seconds = args.duration.as_secs_f64();
    if keys.is_empty() {
        return output::line(&format!("{title}: none"));
    }
    output::line(&format!("{title}:"))?;
    let heading = ["BUCKET", "KEY", "READS/S", "WRITES/S", "SIZE", "NODE"];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(keys.iter().map(|(usage, node)| {
        vec![
            bucket_name(view, usage.bucket),
            shown_key(&usage.key, args),
            format!("{:.1}", usage.reads as f64 / seconds),
            format!("{:.1}", usage.writes as f64 / seconds),
            BinaryBytes(usage.bytes).to_string(),
            node.address.clone(),
        ]
    }));
    output::table(&rows)
}

fn shown_key(key: &[u8], args: &TopArgs) -> String {
    if args.full_keys {
        output::readable(key)
    } else {
        shortened(key)
    }
}

fn shortened(key: &[u8]) -> String {
    let shown = output::readable(key);
    let count = shown.chars().count();
    if count <= SHOWN_CHARS_MAX || str::from_utf8(key).is_err() {
        return shown;
    }
    let start: String = shown.chars().take(KEPT_CHARS.0).collect();
    let end: String = shown.chars().skip(count - KEPT_CHARS.1).collect();
    format!("{start}...{end}")
}
