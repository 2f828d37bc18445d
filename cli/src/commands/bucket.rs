//! `annulet bucket`: the namespaces and their policy.

use crate::args::Common;
use crate::confirm::confirm_deletion;
use crate::failure::{Exit, Failure};
use crate::{connect, output, units};
use annulet::admin::View;
use annulet::{
    BucketChanges, BucketOptions, BucketPolicy as Bucket, Client, Durability, ErrorKind, Level,
    Merge, Mode, Ttl,
};
use clap::{Args, Subcommand};
use indicatif::BinaryBytes;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub(crate) enum BucketCommand {
    /// Create a bucket (requires an admin certificate)
    Create(CreateArgs),
    /// Change a bucket's default TTL, grace period or consistency levels (requires an admin
    /// certificate)
    Set(SetArgs),
    /// Permanently delete a bucket and all its data; asks for confirmation on a terminal (requires
    /// an admin certificate)
    Delete {
        /// Bucket name
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// List the buckets, with their settings and sizes
    #[command(after_help = LIST_HELP)]
    List,
    /// Show a bucket's settings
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
    /// or strong (linearizable). Cannot be changed later
    #[arg(long)]
    mode: Mode,
    /// Replication factor in each region, 1 to 7. Cannot be changed later [default: 3]
    #[arg(long, value_name = "N")]
    replicas: Option<u8>,
    /// Default TTL for writes that specify none [default: never]
    #[arg(long, value_name = "DURATION", value_parser = units::ttl)]
    ttl: Option<Ttl>,
    /// How long tombstones and expired records are kept before they are purged, 10s to 365d
    /// [default: 7d, or a shorter --ttl but at least 1h]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    grace: Option<Duration>,
    /// When writes are acknowledged: group (after fsync) or async (up to 10 ms before fsync).
    /// Cannot be changed later
    #[arg(long, default_value = "group")]
    durability: Durability,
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
}

pub(crate) async fn run(command: BucketCommand, common: &Common) -> Result<Exit, Failure> {
    let client = connect::client(common).await?;
    let result = match command {
        BucketCommand::Create(args) => create(&client, args, common).await,
        BucketCommand::Set(args) => set(&client, args, common).await,
        BucketCommand::Delete { name, yes } => delete(&client, &name, yes, common).await,
        BucketCommand::List => list(&client, common).await,
        BucketCommand::Show { name } => match find(&client, &name).await? {
            Some(bucket) => show(&bucket, &client.view(), "found", common),
            None => missing(&name, common),
        },
    };
    client.close().await;
    result
}

async fn create(client: &Client, args: CreateArgs, common: &Common) -> Result<Exit, Failure> {
    let options = BucketOptions {
        replicas: args.replicas,
        durability: args.durability,
        merge: args.merge,
        read_level: args.read.unwrap_or(Level::Quorum),
        write_level: args.write.unwrap_or(Level::Quorum),
        ttl: match args.ttl {
            Some(Ttl::After(ttl)) => Some(ttl),
            Some(Ttl::Bucket | Ttl::Never | Ttl::Until(_)) | None => None,
        },
        ..BucketOptions::new(args.mode)
    };
    let name = &args.name;
    let made = match args.grace {
        Some(grace) => client.create_bucket_with_grace(name, &options, grace).await,
        None => client.create_bucket(name, &options).await,
    };
    show(&made.map_err(refused)?, &client.view(), "created", common)
}

async fn set(client: &Client, args: SetArgs, common: &Common) -> Result<Exit, Failure> {
    if args.ttl.is_none() && args.grace.is_none() && args.read.is_none() && args.write.is_none() {
        let why = "nothing to change: specify --ttl, --grace, --read or --write";
        return Err(Failure::usage(why));
    }
    if find(client, &args.name).await?.is_none() {
        return missing(&args.name, common);
    }
    let changes = BucketChanges {
        ttl: args.ttl.unwrap_or_default(),
        read_level: args.read,
        write_level: args.write,
        grace: args.grace,
        ..BucketChanges::default()
    };
    let changed = client.set_bucket(&args.name, &changes).await;
    show(
        &changed.map_err(refused)?,
        &client.view(),
        "changed",
        common,
    )
}

async fn delete(client: &Client, name: &str, yes: bool, common: &Common) -> Result<Exit, Failure> {
    if find(client, name).await?.is_none() {
        return missing(name, common);
    }
    // A script has nobody to ask, and means it.
    if !yes && !common.json && std::io::stdin().is_terminal() {
        confirm_deletion(name, &format!("bucket {name} and all its data"))?;
    }
    client.delete_bucket(name).await.map_err(refused)?;
    match common.json {
        true => output::json(&json!({ "deleted": true, "name": name }))?,
        false => output::line(&format!("bucket {name} is deleted, with all its data"))?,
    }
    Ok(Exit::Done)
}

/// The bucket of this name, by the newest view.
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

/// Why a change was not made, with what helps for buckets.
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

const LIST_HELP: &str = "KEYS and BYTES describe one copy of the keys and values, including values \
    that expired recently. They are estimates while replicas differ or nodes are down, and \
    `unknown` until a node has indexed the bucket.";

async fn list(client: &Client, common: &Common) -> Result<Exit, Failure> {
    let (buckets, status) = tokio::join!(client.buckets(), client.repair_status());
    let (buckets, view) = (buckets?, client.view());
    if common.json {
        let with_size = |bucket: &Bucket| {
            let size = status.bucket_size(bucket.number);
            let mut object = to_json(bucket, &view);
            object["keys"] = json!(size.map(|size| size.keys));
            object["bytes"] = json!(size.map(|size| size.bytes));
            object
        };
        let buckets: Vec<Value> = buckets.iter().map(with_size).collect();
        output::json(&json!({ "buckets": buckets }))?;
        return Ok(Exit::Done);
    }
    let heading = [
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
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    rows.extend(buckets.iter().map(|bucket| {
        let size = status.bucket_size(bucket.number);
        let unknown = || "unknown".to_owned();
        vec![
            bucket.name.clone(),
            bucket.mode.to_string(),
            bucket.replicas.to_string(),
            bucket.read_level.to_string(),
            bucket.write_level.to_string(),
            bucket.durability.to_string(),
            ttl(bucket),
            duration(view.grace_ms(bucket.number)),
            size.map_or_else(unknown, |size| size.keys.to_string()),
            size.map_or_else(unknown, |size| BinaryBytes(size.bytes).to_string()),
        ]
    }));
    output::table(&rows)?;
    Ok(Exit::Done)
}

/// Prints a bucket; `what` became of it is what JSON says.
fn show(bucket: &Bucket, view: &View, what: &str, common: &Common) -> Result<Exit, Failure> {
    if common.json {
        let mut object = to_json(bucket, view);
        object[what] = true.into();
        output::json(&object)?;
        return Ok(Exit::Done);
    }
    let lines = [
        ("name", bucket.name.clone()),
        ("number", bucket.number.to_string()),
        ("mode", bucket.mode.to_string()),
        ("replicas", bucket.replicas.to_string()),
        ("read level", bucket.read_level.to_string()),
        ("write level", bucket.write_level.to_string()),
        ("durability", bucket.durability.to_string()),
        ("merge", merge(bucket).unwrap_or("-").to_owned()),
        ("time to live", ttl(bucket)),
        ("grace period", duration(view.grace_ms(bucket.number))),
    ];
    let rows: Vec<Vec<String>> = lines
        .map(|(name, value)| vec![name.to_owned(), value])
        .to_vec();
    output::table(&rows)?;
    Ok(Exit::Done)
}

pub(super) fn to_json(bucket: &Bucket, view: &View) -> Value {
    json!({
        "name": bucket.name,
        "number": bucket.number,
        "mode": bucket.mode.to_string(),
        "replicas": bucket.replicas,
        "read_level": bucket.read_level.to_string(),
        "write_level": bucket.write_level.to_string(),
        "durability": bucket.durability.to_string(),
        "ttl_ms": bucket.ttl_ms,
        "grace_ms": view.grace_ms(bucket.number),
        "merge": merge(bucket),
    })
}

fn merge(bucket: &Bucket) -> Option<&'static str> {
    bucket.merge.map(Merge::as_str)
}

fn ttl(bucket: &Bucket) -> String {
    match bucket.ttl_ms {
        Some(ms) => duration(ms),
        None => "never ends".to_owned(),
    }
}

fn duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}
