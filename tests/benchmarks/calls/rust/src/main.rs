//! Times the calls of the Rust client: `annulet-bench-calls PROFILE`. `programs.py` describes what
//! it reads and prints.

use annulet::{Bucket, Client, Profile, ScanOptions, Ttl};
use bytes::Bytes;
use futures_util::TryStreamExt;
use serde::Deserialize;
use std::io::Read;
use std::time::{Duration, Instant};

const CALLS: &str = "get session_get cached_get get_or_compute exists multi_get scan scan_entries \
                     scan_group put multi_put delete multi_delete delete_prefix touch \
                     put_if_absent update increment lock";
const HOUR: Duration = Duration::from_secs(3_600);
const VALUE_BYTES_MAX: usize = 4 << 20;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[derive(Deserialize)]
struct Turn {
    call: String,
    bucket: String,
    inputs: Vec<Input>,
}

#[derive(Deserialize)]
struct Input {
    keys: Vec<String>,
    prefix: String,
    bytes: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let profile = std::env::args().nth(1).ok_or("the profile is missing")?;
    let client = Client::connect(Profile::find(Some(profile.as_ref()))?).await?;
    let mut values = vec![0; VALUE_BYTES_MAX];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut values)?;
    let values = Bytes::from(values);
    println!("{:?}", CALLS.split(' ').collect::<Vec<_>>());
    // The runtime keeps the connections alive between turns.
    let next_line = || tokio::task::spawn_blocking(|| std::io::stdin().lines().next());
    while let Some(line) = next_line().await? {
        let turn: Turn = serde_json::from_str(&line?)?;
        let bucket = match turn.call.as_str() {
            "session_get" => client.session().bucket(&turn.bucket),
            "cached_get" => client.bucket(&turn.bucket).cached(HOUR, 1 << 20)?,
            _ => client.bucket(&turn.bucket),
        };
        bucket.exists("connect").await?;
        let mut samples = Vec::new();
        for input in &turn.inputs {
            let began = Instant::now();
            let found = run(&turn.call, &bucket, input, values.slice(..input.bytes)).await?;
            samples.push((began.elapsed().as_secs_f64(), found));
        }
        println!("{}", serde_json::to_string(&samples)?);
    }
    Ok(())
}

/// Makes one call, and returns the number of keys that it found or changed.
async fn run(call: &str, bucket: &Bucket, input: &Input, value: Bytes) -> Result<usize> {
    let (keys, key) = (&input.keys, &input.keys[0]);
    let scan = async |keys_only, prefix: &str| -> Result<usize> {
        let options = ScanOptions {
            keys_only,
            prefix: prefix.to_owned().into(),
            ..ScanOptions::default()
        };
        let entries: Vec<_> = bucket.scan(options)?.into_stream().try_collect().await?;
        Ok(entries.len())
    };
    Ok(match call {
        "get" | "session_get" | "cached_get" => bucket.get(key).await?.iter().count(),
        "get_or_compute" => {
            let compute = async || annulet::Result::Ok(value);
            bucket.get_or_compute(key, compute).await.map(|_| 1)?
        }
        "exists" => bucket.exists(key).await?.into(),
        "multi_get" => bucket
            .get_many(keys)
            .await
            .iter()
            .flatten()
            .flatten()
            .count(),
        "scan" => scan(true, "").await?,
        "scan_entries" => scan(false, "").await?,
        "scan_group" => scan(false, &input.prefix).await?,
        "put" => bucket.put(key, value).await.map(|_| 1)?,
        "multi_put" => {
            let entries = keys.iter().map(|key| (key, value.clone()));
            bucket.put_many(entries).await.iter().flatten().count()
        }
        "delete" => bucket.delete(key).await.map(|_| 1)?,
        "multi_delete" => {
            let keys = keys.iter().map(|key| key.clone().into());
            bucket.multi_delete(keys).await.iter().flatten().count()
        }
        "delete_prefix" => bucket.delete_prefix(&input.prefix).await?.try_into()?,
        "touch" => bucket.touch(key, Ttl::After(HOUR)).await?.iter().count(),
        "put_if_absent" => bucket.put_if_absent(key, value).await.map(|_| 1)?,
        "update" => bucket
            .update(key, |_| Some(value.clone()))
            .await?
            .iter()
            .count(),
        "increment" => bucket.increment(key, 1).await?.try_into()?,
        "lock" => bucket.lock(key, HOUR).await?.release().await.map(|()| 1)?,
        other => return Err(format!("unknown call {other}").into()),
    })
}
