//! Reads, applies and discards quarantined hints for the CLI. This module is not a stable API.

use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::hash::parse_storage_key;
use annulet_protocol::hints::quarantine::{
    HINTS_MAX, HintId, QuarantineReply, QuarantineRequest, QuarantinedHint,
};
use annulet_protocol::ids::NodeId;
use annulet_protocol::record::Record;
use annulet_protocol::route::Quarantine;
use annulet_protocol::siblings::Siblings;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A quarantined hint.
#[derive(Clone, Debug)]
pub struct Hint {
    /// The node that holds it.
    pub node: NodeId,
    /// Its storage key and version.
    pub id: HintId,
    /// The number of its bucket.
    pub bucket: u32,
    /// The key.
    pub key: Bytes,
    /// The write.
    pub content: Content,
}

/// The record in a hint.
#[derive(Clone, Debug)]
pub enum Content {
    /// From an `lww` bucket.
    Lww(Record),
    /// From a `siblings` bucket.
    Siblings(Siblings),
}

/// Reads the quarantined hints of several nodes key by key. It holds one page of each node.
#[derive(Debug)]
pub struct Listing {
    sources: Vec<Source>,
    /// The number of hints so far that are corrupt on disk.
    pub unreadable: u64,
}

#[derive(Debug)]
struct Source {
    node: NodeId,
    page: VecDeque<QuarantinedHint>,
    next: Option<Bytes>,
}

impl Listing {
    /// Starts before the first key.
    #[doc(hidden)]
    pub fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let source = |node| Source {
            node,
            page: VecDeque::new(),
            next: Some(Bytes::new()),
        };
        Self {
            sources: nodes.into_iter().map(source).collect(),
            unreadable: 0,
        }
    }

    /// All hints for the next key, newest first, or `None` at the end. They must be applied in that
    /// order, because an applied hint gets a timestamp that supersedes the others.
    ///
    /// # Errors
    /// If a node refuses the request or does not answer.
    #[doc(hidden)]
    pub async fn next_key(&mut self, client: &Client) -> Result<Option<Vec<Hint>>> {
        for source in &mut self.sources {
            while source.page.is_empty() && source.next.is_some() {
                let reply = ask(client, source.node, Vec::new(), source.next.clone()).await?;
                self.unreadable += reply.unreadable;
                source.page = reply.hints.into();
                source.next = reply.next;
            }
        }
        let fronts = self.sources.iter().filter_map(|source| source.page.front());
        let Some(key) = fronts.map(|hint| &hint.id.key).min().cloned() else {
            return Ok(None);
        };
        let mut hints = Vec::new();
        for Source { node, page, .. } in &mut self.sources {
            if page.front().is_some_and(|hint| hint.id.key == key)
                && let Some(hint) = page.pop_front()
            {
                hints.push(Hint::decode(*node, hint)?);
            }
        }
        hints.sort_by_key(|hint| {
            let renewed = match &hint.content {
                Content::Lww(record) => record.head.expiry.map(|expiry| expiry.stamp),
                Content::Siblings(_) => None,
            };
            Reverse((hint.id.version, renewed))
        });
        Ok(Some(hints))
    }
}

impl Hint {
    /// Whether the content matches its writers' checksums.
    #[doc(hidden)]
    pub fn is_intact(&self) -> bool {
        let bucket = self.bucket;
        let key = &self.key;
        match &self.content {
            Content::Lww(record) => record.verify(bucket, key).is_ok(),
            Content::Siblings(record) => record.iter().all(|one| one.write.is_sound(bucket, key)),
        }
    }

    /// Writes the content again, and returns `false` if that was unnecessary. It can be repeated
    /// after a failure. The hint itself stays.
    ///
    /// # Errors
    /// As a write at level `all`, and `InvalidInput` if the hint is corrupt or its bucket is gone.
    #[doc(hidden)]
    pub async fn apply(&self, client: &Client) -> Result<bool> {
        let refused = |why: &str| Error::new(ErrorKind::InvalidInput, why);
        if !self.is_intact() {
            return Err(refused("the hint does not match its checksum"));
        }
        let view = client.view();
        let bucket = view.bucket(self.bucket);
        let bucket = client.bucket(
            &bucket
                .ok_or_else(|| refused("its bucket was deleted"))?
                .name,
        );
        match &self.content {
            Content::Lww(record) => bucket.reapply_record(&self.key, record).await,
            Content::Siblings(record) => bucket.reapply_siblings(&self.key, record).await,
        }
    }

    fn decode(node: NodeId, hint: QuarantinedHint) -> Result<Self> {
        let parsed = parse_storage_key(&hint.id.key);
        let (_, bucket, key) = parsed.ok_or_else(|| invalid(node, "malformed storage key"))?;
        let content = match hint.record {
            Some(record) => Content::Lww(record),
            None => Siblings::unseal(bucket, key, &hint.siblings)
                .map(Content::Siblings)
                .map_err(|error| invalid(node, error))?,
        };
        Ok(Self {
            node,
            bucket,
            key: Bytes::copy_from_slice(key),
            id: hint.id,
            content,
        })
    }
}

/// Discards hints, and returns how many stay because they have changed since they were listed.
///
/// # Errors
/// If a node refuses the request or does not answer.
pub async fn discard(client: &Client, hints: &[&Hint]) -> Result<u64> {
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for hint in hints {
        by_node.entry(hint.node).or_default().push(hint.id.clone());
    }
    let mut changed = 0;
    for (node, ids) in by_node {
        for ids in ids.chunks(HINTS_MAX) {
            changed += ask(client, node, ids.to_vec(), None).await?.changed;
        }
    }
    Ok(changed)
}

async fn ask(
    client: &Client,
    to: NodeId,
    discard: Vec<HintId>,
    list_after: Option<Bytes>,
) -> Result<QuarantineReply> {
    let view = client.view();
    let gone = || {
        Error::new(
            ErrorKind::Unavailable,
            format!("node {to} has left the cluster"),
        )
    };
    let address = &view.member(to).ok_or_else(gone)?.address;
    let request = QuarantineRequest {
        cluster: view.cluster,
        to,
        discard,
        list_after,
    };
    let reply = client
        .ask_at::<Quarantine>((to, address), &request, TIMEOUT)
        .await;
    reply.map_err(|error| match error.kind() {
        ErrorKind::Unavailable => {
            Error::new(error.kind(), format!("{address}: {}", error.message()))
        }
        _ => error,
    })
}

fn invalid(node: NodeId, why: impl std::fmt::Display) -> Error {
    let why = format!("invalid response from node {node}: {why}");
    Error::new(ErrorKind::Internal, why)
}

const TIMEOUT: Duration = Duration::from_mins(1);
