//! The key browser: a page of keys, and the start of a value.

use crate::output;
use annulet::{Bucket, Client, Error, ErrorKind, ScanOptions};
use annulet_gateway::query::Query;
use annulet_gateway::reply::Refusal;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::StatusCode;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::Semaphore;

pub(super) struct Keys {
    client: Client,
    reads: Semaphore,
}

impl Keys {
    pub(super) fn new(client: Client) -> Self {
        let reads = Semaphore::new(READS_MAX);
        Self { client, reads }
    }

    pub(super) async fn list(&self, query: Option<&str>) -> Result<Value, Refusal> {
        let allowed = ["bucket", "prefix", "start_after", "reverse", "cursor"];
        let query = Query::parse(query, &allowed)?;
        let options = ScanOptions {
            keys_only: true,
            page_entries: PAGE_KEYS,
            prefix: Bytes::copy_from_slice(query.bytes("prefix").unwrap_or_default()),
            start_after: query.bytes("start_after").map(Bytes::copy_from_slice),
            reverse: query.parsed("reverse", str::parse)?.unwrap_or(false),
            cursor: query.parsed("cursor", str::parse::<String>)?,
            ..ScanOptions::default()
        };
        let _permit = self.reads.acquire().await;
        let mut scan = self.bucket(&query).await?.scan(options)?;
        // A rare prefix makes the nodes read the whole bucket, so a search goes in steps.
        let page = match tokio::time::timeout(SEARCH_MAX, scan.next_page()).await {
            Ok(page) => page?.unwrap_or_default(),
            Err(_) => scan
                .partial_page()
                .ok_or_else(|| Error::new(ErrorKind::Timeout, "the search made no progress"))?,
        };
        let keys = page.entries.iter().map(|entry| BASE64.encode(&entry.key));
        Ok(json!({ "keys": keys.collect::<Vec<_>>(), "cursor": page.cursor }))
    }

    pub(super) async fn read(&self, query: Option<&str>) -> Result<Value, Refusal> {
        let query = Query::parse(query, &["bucket", "key"])?;
        let key = query.bytes("key").unwrap_or_default();
        let _permit = self.reads.acquire().await;
        let Some(entry) = self.bucket(&query).await?.get(key).await? else {
            let why = "the key has no value: it was never written, was deleted or has expired";
            return Err(Refusal::new(StatusCode::NOT_FOUND, "NotFound", why));
        };
        let values = if entry.is_merged {
            vec![(&entry.value, entry.expires_at_ms)]
        } else {
            entry.siblings_with_expiry().collect()
        };
        let previews = values.iter().take(SIBLINGS_SHOWN).map(|(value, expiry)| {
            let start = BASE64.encode(&value[..value.len().min(PREVIEW_BYTES)]);
            json!({ "bytes": value.len(), "start": start, "expires_at_ms": expiry })
        });
        Ok(json!({
            "version": entry.version,
            "count": values.len(),
            "values": previews.collect::<Vec<_>>(),
        }))
    }

    async fn bucket(&self, query: &Query) -> Result<Bucket, Refusal> {
        let name = query.parsed("bucket", str::parse::<String>)?;
        let name = name.ok_or_else(|| Refusal::invalid("parameter bucket is missing"))?;
        if self.client.find_bucket(&name).await?.is_some() {
            return Ok(self.client.bucket(name));
        }
        let why = format!("bucket `{}` does not exist", output::brief(name.as_bytes()));
        Err(Refusal::new(StatusCode::NOT_FOUND, "NoSuchBucket", why))
    }
}

const PAGE_KEYS: u32 = 50;
const SEARCH_MAX: Duration = Duration::from_secs(5);
const PREVIEW_BYTES: usize = 64 << 10;
const SIBLINGS_SHOWN: usize = 10;
/// The limit on concurrent reads, each of which holds a whole value in memory.
const READS_MAX: usize = 4;
