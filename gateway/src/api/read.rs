//! `GET` and `HEAD`: one value, or a page of keys.

use super::{Api, CONTEXT, entity_tag, json_bytes, set_tag};
use crate::conditions::Conditions;
use crate::query::Query;
use crate::reply::{self, JSON, Refusal, Response};
use crate::text;
use annulet::{Bucket, Entry, Error, ErrorKind, ReadOptions, ScanEntry, ScanOptions};
use annulet_protocol::limits::PAGE_ENTRIES_MAX;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderName};
use http::request::Parts;
use http::{Method, StatusCode};
use serde_json::{Value, json};

impl Api {
    pub(super) async fn get(
        &self,
        bucket: &Bucket,
        key: &[u8],
        request: &Parts,
    ) -> Result<Response, Refusal> {
        let query = Query::parse(request.uri.query(), &["level", "stale"])?;
        let options = ReadOptions {
            level: query.parsed("level", str::parse)?,
            stale: query.parsed("stale", str::parse)?.unwrap_or(false),
            timeout: self.timeout,
        };
        let conditions = Conditions::parse(&request.headers)?;
        let found = if request.method == Method::HEAD {
            Box::pin(self.reads.head(bucket, key, &options)).await?
        } else {
            let found = self.reads.get(bucket, key, &options).await?;
            found.map(|(entry, memory)| (entry, memory, None))
        };
        let Some((entry, memory, length)) = found else {
            let why = "the key has no value";
            return Err(Refusal::new(StatusCode::NOT_FOUND, "NotFound", why));
        };
        let tag = entity_tag(&entry.version, entry.siblings.len());
        let current = Some(tag.as_str());
        let mut response = if !entry.is_merged {
            let body = memory.attach(siblings(&entry));
            reply::with_body(StatusCode::CONFLICT, JSON, body)
        } else if !conditions.match_holds(current) {
            return Err(Refusal::precondition_failed());
        } else if !conditions.none_match_holds(current) {
            reply::empty(StatusCode::NOT_MODIFIED)
        } else {
            let body = memory.attach(entry.value);
            let mut response = reply::with_body(StatusCode::OK, "application/octet-stream", body);
            if let Some(length) = length {
                reply::set(&mut response, CONTENT_LENGTH, length);
            }
            response
        };
        set_tag(&mut response, &tag);
        if let Some(at_ms) = entry.expires_at_ms {
            reply::set(&mut response, EXPIRES_AT_MS, at_ms);
        }
        if !entry.context.is_empty() {
            reply::set(&mut response, CONTEXT, entry.context);
        }
        Ok(response)
    }

    pub(super) async fn list(&self, bucket: &Bucket, request: &Parts) -> Result<Response, Refusal> {
        let query = Query::parse(request.uri.query(), &LIST_PARAMETERS)?;
        let limit = query.parsed("limit", limit)?;
        let limit = limit.unwrap_or(ScanOptions::default().page_entries);
        let cursor = query.parsed("cursor", str::parse::<String>)?;
        let options = ScanOptions {
            keys_only: true,
            prefix: Bytes::copy_from_slice(query.bytes("prefix").unwrap_or_default()),
            page_entries: limit,
            cursor: cursor.filter(|cursor| !cursor.is_empty()),
            level: query.parsed("level", str::parse)?,
            timeout: self.timeout,
            limit: Some(limit.into()),
            reverse: query.parsed("reverse", str::parse)?.unwrap_or(false),
            start_after: query.bytes("start_after").map(Bytes::copy_from_slice),
        };
        let _admitted = self.reads.admit_listing(bucket).await?;
        let start = options.cursor.clone();
        let mut scan = bucket.scan(options)?;
        let page = tokio::time::timeout(self.request_timeout, scan.next_page()).await;
        let page = match page {
            Ok(page) => page?.unwrap_or_default(),
            Err(_) => {
                let why = "the listing made no progress within the gateway's --request-timeout";
                let partial = scan.partial_page();
                let partial = partial.filter(|page| page.cursor.is_none() || page.cursor != start);
                partial.ok_or_else(|| Error::new(ErrorKind::Timeout, why))?
            }
        };
        let entries: Vec<Value> = page.entries.iter().map(listed).collect();
        let body = json_bytes(&json!({ "entries": entries, "cursor": page.cursor }));
        let body = self.reads.reserve(body.len()).await?.attach(body);
        Ok(reply::with_body(StatusCode::OK, JSON, body))
    }
}

/// Concurrent values are an error, so that no caller mistakes one of them for the value.
fn siblings(entry: &Entry) -> Bytes {
    let why = format!(
        "the key has {} concurrent values: merge them, and PUT the result with this response's \
         Annulet-Context header",
        entry.siblings.len()
    );
    let mut body = Refusal::new(StatusCode::CONFLICT, "Conflict", why).to_json();
    body["siblings"] = entry
        .siblings
        .iter()
        .map(|value| BASE64.encode(value))
        .collect();
    json_bytes(&body)
}

fn listed(entry: &ScanEntry) -> Value {
    let (key, key_base64) = text::key_json(&entry.key);
    json!({
        "key": key,
        "key_base64": key_base64,
        "version": entry.version,
        "expires_at_ms": entry.expires_at_ms,
    })
}

fn limit(text: &str) -> Result<u32, String> {
    let limit = text.parse().ok();
    let limit = limit.filter(|limit| (1..=PAGE_ENTRIES_MAX).contains(limit));
    limit.ok_or_else(|| format!("expected a number from 1 to {PAGE_ENTRIES_MAX}"))
}

const LIST_PARAMETERS: [&str; 6] = [
    "prefix",
    "start_after",
    "reverse",
    "limit",
    "cursor",
    "level",
];
const EXPIRES_AT_MS: HeaderName = HeaderName::from_static("annulet-expires-at-ms");
