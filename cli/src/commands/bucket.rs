//! `annulet bucket`: creates, changes, moves, deletes and shows buckets.

pub(crate) mod moves;
mod report;

use crate::args::Common;
use crate::confirm::confirm_deletion;
use crate::failure::{Exit, Failure};
use crate::{connect, output, units};
use annulet::admin::BucketSpec;
use annulet::{
    BucketChanges, BucketPolicy as Bucket, Client, Durability, ErrorKind, Level, Merge, Mode, Ttl,
};
use annulet_protocol::group::parse_separator;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::Duration;

pub(crate) use report::usage_json;

#[derive(Subcommand, Debug)]
pub(crate) enum BucketCommand {
    /// Create a bucket (requires an admin certificate)
    Create(CreateArgs),
    /// Change a bucket's default TTL, size limits, grace period, consistency levels or home regions
    /// (requires an admin certificate)
    Set(SetArgs),
    /// Move a bucket to other regions or another number of replicas, while it is in use (requires
    /// an admin certificate)
    #[command(after_help = moves::MOVE_HELP)]
    Move(moves::MoveArgs),
    /// Permanently delete a bucket and all its data; asks for confirmation on a terminal (requires
    /// an admin certificate)
    Delete {
        /// Bucket name
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Then erase it from the files of all nodes, like `annulet bucket erase`
        #[arg(long)]
        erase: bool,
    },
    /// Erase all deleted buckets from the files of all nodes, each of which rewrites its whole
    /// store (requires an admin certificate)
    Erase(moves::EraseArgs),
    /// List the buckets, with their settings and sizes
    #[command(after_help = LIST_HELP)]
    List,
    /// Show a bucket's settings and usage
    Show {
        /// Bucket name
        name: String,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Bucket name, 1 to 64 characters
    name: String,
    /// How concurrent writes to a key are handled: lww (last write wins), siblings (all are kept)
    /// or strong (linearizable). Required without --cache. Cannot be changed later
    #[arg(long)]
    mode: Option<Mode>,
    /// Create a cache: short for `--mode lww --max-bytes SIZE --evict --durability async --grace
    /// 5m`, with quorum reads and writes. Other options override these defaults
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    cache: Option<usize>,
    /// Limit on one copy of the keys and values, such as 10GiB. Without --evict it is a quota:
    /// writes that grow a full bucket fail
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    max_bytes: Option<usize>,
    #[command(flatten)]
    eviction: EvictionArgs,
    /// Store the keys that agree up to this ASCII character together and in order, so that a scan
    /// of one group reads nothing else. Cannot be changed later
    #[arg(long, value_name = "CHAR", value_parser = parse_separator)]
    group_by: Option<char>,
    /// Limit on one copy of each group's keys and values [default: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = units::size, requires = "group_by")]
    group_max_bytes: Option<usize>,
    /// Replication factor in each region, 1 to 7; `bucket move` changes it [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u8>,
    /// Store the bucket only in these regions, or `current` for those that exist now
    /// [default: every region]
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    /// Default TTL for writes that specify none [default: never]
    #[arg(long, value_name = "DURATION", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// How long tombstones and expired records are kept before they are purged, 10s to 365d
    /// [default: 7d, or a shorter --ttl but at least 1h; 5m with eviction]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    grace: Option<Duration>,
    /// When writes are acknowledged: group (after fsync) or async (up to 10 ms before fsync).
    /// Cannot be changed later [default: group]
    #[arg(long)]
    durability: Option<Durability>,
    /// How reads merge concurrent values in a siblings bucket: union, max, counter or lww. Cannot
    /// be changed later
    #[arg(long)]
    merge: Option<Merge>,
    /// Default consistency level for reads [default: quorum]
    #[arg(long, value_name = "LEVEL")]
    read: Option<Level>,
    /// Default consistency level for writes [default: quorum]
    #[arg(long, value_name = "LEVEL")]
    write: Option<Level>,
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// Bucket name
    name: String,
    /// Limit on one copy of the keys and values, such as 10GiB; `none` removes the limit and turns
    /// eviction off
    #[arg(long, value_name = "SIZE", value_parser = max_bytes)]
    max_bytes: Option<MaxBytes>,
    #[command(flatten)]
    eviction: EvictionArgs,
    /// Limit on one copy of each group's keys and values, in a bucket with key groups
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    group_max_bytes: Option<usize>,
    /// Default TTL for future writes that specify none; `never` means no expiry
    #[arg(long, value_name = "DURATION", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// How long tombstones and expired records are kept before they are purged, 10s to 365d
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    grace: Option<Duration>,
    /// Default consistency level for reads
    #[arg(long, value_name = "LEVEL")]
    read: Option<Level>,
    /// Default consistency level for writes
    #[arg(long, value_name = "LEVEL")]
    write: Option<Level>,
    /// Home regions, which must be those that store the bucket now: `current` keeps it out of
    /// regions that are added later, and `all` undoes that. To move data, use `bucket move`
    #[arg(long, value_name = "REGION", value_delimiter = ',')]
    regions: Vec<String>,
    // Parsed only to explain why they are refused.
    #[arg(long = "mode", aliases = ["merge", "durability"], hide = true)]
    immutable: Vec<String>,
    #[arg(long, hide = true)]
    replicas: Option<String>,
    #[arg(long, hide = true)]
    group_by: Option<String>,
}

#[derive(Args, Debug)]
struct EvictionArgs {
    /// Evict the least recently used values at the size limit (lww only). Shortens the grace period
    /// to 5m unless --grace is given
    #[arg(long)]
    evict: bool,
    /// Do not evict: the size limit is a quota
    #[arg(long, conflicts_with = "evict")]
    no_evict: bool,
}

/// A limit, or none. Clap would take a nested `Option` for a flag with an optional value.
#[derive(Clone, Copy, Debug)]
struct MaxBytes(Option<u64>);

pub(crate) async fn run(command: BucketCommand, common: &Common) -> Result<Exit, Failure> {
    if matches!(&command, BucketCommand::Set(args) if !args.immutable.is_empty()) {
        let why = "a bucket's mode, merge and durability cannot be changed";
        return Err(Failure::usage(why).advise(COPY_ADVICE));
    }
    if matches!(&command, BucketCommand::Set(args) if args.replicas.is_some()) {
        let why = "changing a bucket's replicas moves data, which `bucket set` never does";
        return Err(Failure::usage(why).advise("use `annulet bucket move NAME --replicas N`"));
    }
    if matches!(&command, BucketCommand::Set(args) if args.group_by.is_some()) {
        let why = "a bucket's group separator cannot be changed, because it decides where the keys \
                   are stored";
        return Err(Failure::usage(why).advise(COPY_ADVICE));
    }
    let client = connect::client(common).await?;
    let result = match command {
        BucketCommand::Create(args) => create(&client, args, common).await,
        BucketCommand::Set(args) => set(&client, args, common).await,
        BucketCommand::Move(args) => moves::run(&client, args, common).await,
        BucketCommand::Delete { name, yes, erase } => {
            delete(&client, &name, yes, erase, common).await
        }
        BucketCommand::Erase(args) => moves::erase(&client, &args, common).await,
        BucketCommand::List => list(&client, common).await,
        BucketCommand::Show { name } => match find(&client, &name).await? {
            Some(bucket) => show(&client, &bucket, common).await,
            None => missing(&name, common),
        },
    };
    client.close().await;
    result
}

async fn create(client: &Client, args: CreateArgs, common: &Common) -> Result<Exit, Failure> {
    if args.mode.is_none() && args.cache.is_none() {
        let why = "a new bucket needs --mode lww, --mode siblings, --mode strong or --cache SIZE";
        return Err(Failure::usage(why));
    }
    let spec = BucketSpec {
        mode: args.mode,
        cache: args.cache.map(|bytes| bytes as u64),
        max_bytes: args.max_bytes.map(|bytes| bytes as u64),
        evict: args.eviction.choice(),
        replicas: args.replicas,
        durability: args.durability,
        merge: args.merge,
        read_level: args.read,
        write_level: args.write,
        ttl: match args.ttl {
            Some(Ttl::After(ttl)) => Some(ttl),
            Some(Ttl::Bucket | Ttl::Never | Ttl::Until(_)) | None => None,
        },
        grace: args.grace,
        regions: args.regions,
        group_by: args.group_by,
        group_max_bytes: args.group_max_bytes.map(|bytes| bytes as u64),
        ..BucketSpec::default()
    };
    args.eviction.check(spec.max_bytes.or(spec.cache))?;
    let created = client.create_bucket_with(args.name, &spec).await;
    let bucket = created.map_err(refused)?;
    let view = client.view();
    let mut object = report::settings_json(&bucket, &view);
    object["created"] = true.into();
    print(&object, &report::settings_rows(&bucket, &view), common)
}

async fn set(client: &Client, args: SetArgs, common: &Common) -> Result<Exit, Failure> {
    let changes = BucketChanges {
        ttl: args.ttl.unwrap_or_default(),
        read_level: args.read,
        write_level: args.write,
        grace: args.grace,
        max_bytes: args.max_bytes.map(|limit| limit.0),
        evict: args.eviction.choice(),
    };
    let group_max_bytes = args.group_max_bytes.map(|bytes| bytes as u64);
    if changes == BucketChanges::default() && args.regions.is_empty() && group_max_bytes.is_none() {
        return Err(Failure::usage(
            "nothing to change: specify --ttl, --max-bytes, --evict, --no-evict, \
             --group-max-bytes, --grace, --read, --write or --regions",
        ));
    }
    let Some(Bucket { number, .. }) = find(client, &args.name).await? else {
        return missing(&args.name, common);
    };
    let before = client.view();
    let limit = before.size_limit(number).map(|limit| limit.max_bytes);
    args.eviction.check(changes.max_bytes.unwrap_or(limit))?;
    let spec = BucketSpec {
        regions: args.regions,
        group_max_bytes,
        ..(&changes).try_into()?
    };
    let changed = client.set_bucket_with(&args.name, &spec).await;
    let bucket = changed.map_err(refused)?;
    let view = client.view();
    let old_ms = before.grace_ms(number);
    let new_ms = view.grace_ms(number);
    let is_shortened = args.eviction.evict && args.grace.is_none() && new_ms < old_ms;
    if is_shortened && !common.json {
        output::note(&format!(
            "note: the grace period was shortened from {} to {}, because each eviction leaves a \
             header on disk for that long; change it with --grace",
            report::duration(old_ms),
            report::duration(new_ms)
        ));
    }
    let mut object = report::settings_json(&bucket, &view);
    object["changed"] = true.into();
    object["grace_shortened"] = is_shortened.into();
    print(&object, &report::settings_rows(&bucket, &view), common)
}

async fn delete(
    client: &Client,
    name: &str,
    yes: bool,
    erase: bool,
    common: &Common,
) -> Result<Exit, Failure> {
    if find(client, name).await?.is_none() {
        return missing(name, common);
    }
    // Scripts get no prompt.
    if !yes && !common.json {
        if std::io::stdin().is_terminal() {
            confirm_deletion(name, &format!("bucket {name} and all its data"))?;
        } else {
            output::note(&format!(
                "warning: deleting bucket {name} without confirmation, because standard input is \
                 not a terminal; pass --yes to omit this warning"
            ));
        }
    }
    client.delete_bucket(name).await.map_err(refused)?;
    let object = json!({ "deleted": true, "name": name });
    if !common.json {
        output::line(&format!("bucket {name} is deleted, with all its data"))?;
    }
    if erase {
        return moves::erase_after_deletion(client, object, common).await;
    }
    if common.json {
        output::json(&object)?;
    }
    Ok(Exit::Done)
}

/// Looks up a bucket in the newest view.
async fn find(client: &Client, name: &str) -> Result<Option<Bucket>, Failure> {
    client.newest_view().await?;
    Ok(client.find_bucket(name).await?)
}

fn missing(name: &str, common: &Common) -> Result<Exit, Failure> {
    if common.json {
        output::json(&json!({ "found": false, "name": name }))?;
    } else {
        output::note(&format!(
            "not found: bucket {name} does not exist; run `annulet bucket list` to see the \
             existing buckets"
        ));
    }
    Ok(Exit::NotFound)
}

/// Adds advice to the error of a bucket change.
fn refused(error: annulet::Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::Conflict => "run `annulet bucket list` to see the existing buckets",
        ErrorKind::Unavailable | ErrorKind::Timeout => {
            "bucket changes need a majority of the metadata voters: check which nodes are up with \
             `annulet cluster status`, then check whether the change was applied with `annulet \
             bucket list`"
        }
        ErrorKind::Unauthorized => "use a profile with an admin certificate",
        _ => return error.into(),
    };
    Failure::from(error).advise(advice)
}

const COPY_ADVICE: &str =
    "create another bucket, and copy the data with `annulet export` and `annulet import`";

const LIST_HELP: &str = "KEYS and BYTES describe one copy of the keys and values, including values \
    that expired recently. They are estimates while replicas differ or nodes are down, and \
    `unknown` until a node has indexed the bucket.\n\
    If any bucket has a size limit, USED shows BYTES as a share of LIMIT. EVICTIONS and HIT RATIO \
    apply to evicting buckets, and cover the time since each node started.\n\
    If any bucket has key groups, GROUPS shows the separator and the limit of each group.";

async fn list(client: &Client, common: &Common) -> Result<Exit, Failure> {
    let (refreshed, status) = tokio::join!(client.buckets(), client.repair_status());
    refreshed?;
    let view = client.view();
    let sizes = status.bucket_sizes();
    let to_json = |bucket: &Bucket| usage_json(bucket, &view, sizes.get(&bucket.number));
    let buckets: Vec<Value> = view.buckets.iter().map(to_json).collect();
    let rows = report::list_rows(&view, &sizes);
    print(&json!({ "buckets": buckets }), &rows, common)
}

async fn show(client: &Client, bucket: &Bucket, common: &Common) -> Result<Exit, Failure> {
    let view = client.view();
    let mut rows = report::settings_rows(bucket, &view);
    let size = client.repair_status().await.bucket_size(bucket.number);
    rows.extend(report::usage_rows(
        view.size_limit(bucket.number),
        size.as_ref(),
    ));
    let mut object = usage_json(bucket, &view, size.as_ref());
    object["found"] = true.into();
    if view.move_of(bucket.number).is_some() || view.erasure_of(Some(bucket.number)).is_some() {
        let status = client.bucket_move_status(&bucket.name).await?;
        rows.push(vec!["move".to_owned(), moves::describe(&status)]);
        object["move"] = moves::to_json(&status);
    }
    print(&object, &rows, common)
}

fn print(object: &Value, rows: &[Vec<String>], common: &Common) -> Result<Exit, Failure> {
    if common.json {
        output::json(object)?;
    } else {
        output::table(rows)?;
    }
    Ok(Exit::Done)
}

impl EvictionArgs {
    fn choice(&self) -> Option<bool> {
        (self.evict || self.no_evict).then_some(self.evict)
    }

    /// The cluster refuses eviction without a limit too, but cannot name the flag.
    fn check(&self, max_bytes: Option<u64>) -> Result<(), Failure> {
        if self.evict && max_bytes.is_none() {
            let why = "--evict needs a size limit, such as --max-bytes 10GiB";
            return Err(Failure::usage(why));
        }
        Ok(())
    }
}

fn max_bytes(text: &str) -> Result<MaxBytes, String> {
    if text == "none" {
        return Ok(MaxBytes(None));
    }
    let bytes = units::size(text).map_err(|why| format!("{why}, or `none` for no limit"))?;
    Ok(MaxBytes(Some(bytes as u64)))
}
