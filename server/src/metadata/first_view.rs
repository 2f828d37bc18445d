//! Obtains a node's first view: from the cluster file, from a node of the cluster that it joins, or
//! by creating one when it founds a cluster. Later starts continue from the stored log.

use super::founding::{self, Notice};
use crate::cluster_file::{ClusterFile, MemberEntry};
use crate::config::{Config, PEERS_MAX};
use crate::error::ServerError;
use crate::net;
use crate::peers::link::Link;
use crate::random;
use crate::storage::identity::Claim;
use crate::tls::{self, Tls};
use annulet_protocol::codec;
use annulet_protocol::features::{MINIMUM, SUPPORTED};
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::limits::VIEW_BYTES_MAX;
use annulet_protocol::metadata::EpochId;
use annulet_protocol::metadata::EpochRecord;
use annulet_protocol::route::{Endpoint, Epochs};
use annulet_protocol::view::View;
use annulet_replica::metadata::LOOKED_BACK;
use annulet_replica::metadata::open::earlier;
use annulet_replica::storage::Batch;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The timeout for fetching the view from one seed.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before the next seed is tried in parallel, because any of them may be down.
const NEXT_AFTER: Duration = Duration::from_millis(500);
/// The most rounds over all `join` addresses.
const ROUNDS: usize = 20;
/// The pause between two rounds.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The display name of a cluster that is founded without a cluster file.
const NAME: &str = "annulet";

/// The source of a node's first view.
pub(crate) enum FirstView {
    /// The cluster file's view, this node's id in it, and its `feature_level_max`.
    File(Box<View>, NodeId, Option<u32>),
    /// The view of a running node of this cluster.
    Join(ClusterId),
    /// A new view with this node as its only member.
    Bootstrap(ClusterId),
    /// The view that the `peers` have, or else a new one with all of them as members.
    Peers(ClusterId),
}

impl FirstView {
    /// # Errors
    /// If a file cannot be used, or the cluster file does not list this node.
    pub(crate) fn of(config: &Config) -> Result<Self, ServerError> {
        if config.cluster.is_some() {
            return of_file(config);
        }
        let cluster = tls::cluster_of(config).map_err(ServerError::Tls)?;
        Ok(if config.bootstrap {
            Self::Bootstrap(cluster)
        } else if config.peers.is_empty() {
            Self::Join(cluster)
        } else {
            Self::Peers(cluster)
        })
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        match self {
            Self::File(view, ..) => view.cluster,
            Self::Join(cluster) | Self::Bootstrap(cluster) | Self::Peers(cluster) => *cluster,
        }
    }

    /// The feature level that this node reports.
    pub(crate) fn feature_level(&self) -> u32 {
        match self {
            Self::File(_, _, Some(level_max)) => (*level_max).clamp(MINIMUM, SUPPORTED),
            Self::File(_, _, None) | Self::Join(_) | Self::Bootstrap(_) | Self::Peers(_) => {
                SUPPORTED
            }
        }
    }

    /// Whether a node with a new directory serves only once half of the others have answered it.
    /// Under an id from a cluster file, it may have had other data. As a founder, it may be the
    /// only node with the view, and another cluster would be founded if it lost its disk.
    pub(crate) fn needs_witnesses(&self) -> bool {
        match self {
            Self::File(view, ..) => view.members.len() > 1,
            Self::Peers(_) => true,
            Self::Join(_) | Self::Bootstrap(_) => false,
        }
    }

    /// The node id with which to open the data directory.
    ///
    /// # Errors
    /// If the system provides no randomness, because ids must be unique.
    pub(crate) fn claim(&self) -> Result<Claim, ServerError> {
        Ok(match self {
            Self::File(_, node, _) => Claim::Is(*node),
            Self::Join(_) | Self::Bootstrap(_) | Self::Peers(_) => {
                let [a, b, c, d, e, f, g, h, ..] = random::bytes()?;
                Claim::New(NodeId(u64::from_be_bytes([a, b, c, d, e, f, g, h])))
            }
        })
    }

    /// The cluster file's view, if any, for comparison with the stored log.
    pub(crate) fn of_file(self) -> Option<View> {
        match self {
            Self::File(view, ..) => Some(*view),
            Self::Join(_) | Self::Bootstrap(_) | Self::Peers(_) => None,
        }
    }

    /// The first view of a new data directory, and a batch with the records of earlier epochs.
    ///
    /// # Errors
    /// [`ServerError::NoSeed`], or if the settings do not form a valid view.
    pub(crate) async fn get(
        self,
        config: &Config,
        node: NodeId,
        tls: &Tls,
        notice: &Notice,
    ) -> Result<(View, Batch), ServerError> {
        let view = match self {
            Self::File(view, ..) => *view,
            Self::Join(cluster) => return join(cluster, &config.join, tls).await,
            Self::Peers(cluster) => {
                return founding::first_view(cluster, config, node, tls, notice).await;
            }
            Self::Bootstrap(cluster) => bootstrap(cluster, config, node)?,
        };
        Ok((view, Batch::new()))
    }
}

/// Logs the founding settings that differ from the cluster's.
pub(crate) fn warn_of_differences(config: &Config, view: &View, node: NodeId) {
    let in_effect = view.value_bytes_max;
    if let Some(value_bytes_max) = config.value_bytes_max.filter(|own| *own != in_effect) {
        tracing::warn!(
            value_bytes_max,
            in_effect,
            "ignoring `value_bytes_max`, which differs from the limit that the cluster was founded \
             with; to change the limit, restore a backup into a new cluster"
        );
    }
    // The list of a joining node is ahead of the view.
    if config.peers.is_empty() || view.member(node).is_none() {
        return;
    }
    let peers: BTreeSet<_> = config.peers.iter().collect();
    let members: BTreeSet<_> = view.members.iter().map(|member| &member.address).collect();
    let not_members: Vec<_> = peers.difference(&members).collect();
    let room = PEERS_MAX.saturating_sub(peers.len());
    let unlisted: Vec<_> = members.difference(&peers).take(room).collect();
    if !(not_members.is_empty() && unlisted.is_empty()) {
        tracing::warn!(
            ?not_members,
            ?unlisted,
            "`peers` differs from the members that this node knows; unless nodes are being added \
             or moved, list exactly the members on every node, for the case that disks are lost"
        );
    }
}

fn of_file(config: &Config) -> Result<FirstView, ServerError> {
    let path = config.cluster.as_deref().unwrap_or_else(|| "".as_ref());
    let file = ClusterFile::read(path).map_err(ServerError::ClusterFile)?;
    let named =
        |why: String| ServerError::ClusterFile(format!("cluster file `{}`: {why}", path.display()));
    let view = file.view().map_err(named)?;
    let address = config.advertised();
    let Some(member) = file.member_at(address) else {
        let members: Vec<_> = file
            .members
            .iter()
            .map(|member| member.address.as_str())
            .collect();
        return Err(ServerError::NotAMember {
            address: address.to_owned(),
            members: members.join(", "),
        });
    };
    let level_max = file.feature_level_max;
    if level_max.is_some_and(|level| level < MINIMUM) {
        tracing::warn!(
            "`feature_level_max` cannot hold the cluster below level {MINIMUM}: remove it from the \
             cluster file, and change buckets and members with `annulet bucket` and `annulet node`"
        );
    }
    Ok(FirstView::File(Box::new(view), member.id, level_max))
}

/// A view with this node as its only member.
fn bootstrap(cluster: ClusterId, config: &Config, node: NodeId) -> Result<View, ServerError> {
    create(cluster, config, vec![member(config, node)], SUPPORTED)
}

/// This node as a founder.
pub(super) fn member(config: &Config, node: NodeId) -> MemberEntry {
    MemberEntry {
        id: node,
        address: config.advertised().to_owned(),
        capacity: config.capacity,
        zone: config.zone.clone(),
        region: config.region.clone(),
    }
}

/// The first view of a new cluster. Its hash seed is random, so that clusters place keys
/// differently.
pub(super) fn create(
    cluster: ClusterId,
    config: &Config,
    members: Vec<MemberEntry>,
    feature_level: u32,
) -> Result<View, ServerError> {
    let mut file = ClusterFile::new(cluster, NAME, members);
    file.seed = random::spread() >> 1;
    file.value_bytes_max = config.value_bytes_max.unwrap_or(file.value_bytes_max);
    let mut view = file.view().map_err(ServerError::Config)?;
    // No other node computes this view, so it needs no epoch to reach its level.
    view.tip.features.set_level(feature_level);
    Ok(annulet_ring::metadata::begin(view))
}

/// Fetches the view from the seeds, retrying for [`ROUNDS`] rounds.
async fn join(
    cluster: ClusterId,
    seeds: &[String],
    tls: &Tls,
) -> Result<(View, Batch), ServerError> {
    let mut why = Vec::new();
    for round in 0..ROUNDS {
        if round > 0 {
            sleep(RETRY_DELAY).await;
        }
        match fetch_from_any(cluster, seeds, tls).await {
            Ok(first) => return Ok(first),
            Err(errors) => why = errors,
        }
        tracing::info!(
            why = why.join("; "),
            "cannot get the view from any `join` address yet"
        );
    }
    Err(ServerError::NoSeed(why.join("; ")))
}

/// Returns the first view that a seed provides, or all seeds' errors. The next seed is tried as
/// soon as one fails or is slow. The further addresses of their names come last.
pub(super) async fn fetch_from_any(
    cluster: ClusterId,
    seeds: &[String],
    tls: &Tls,
) -> Result<(View, Batch), Vec<String>> {
    let mut left = seeds.iter();
    let mut asked = FuturesUnordered::new();
    let (mut why, mut alternatives) = (Vec::new(), Vec::new());
    loop {
        let next = left.next().map(|seed| (seed, seed.clone())).or_else(|| {
            let names = seeds.iter().map(String::as_str);
            let (index, at) = net::RESOLVER.next_alternative(names, &mut alternatives)?;
            Some((&seeds[index], at.to_string()))
        });
        if next.is_none() && asked.is_empty() {
            return Err(why);
        }
        asked.extend(next.map(|(seed, dial)| ask(cluster, seed, dial, tls)));
        tokio::select! {
            Some(first) = asked.next() => match first {
                Ok(first) => return Ok(first),
                Err(error) => why.push(error),
            },
            // Even with no seed left to ask, because a lookup may yet bring addresses.
            () = sleep(NEXT_AFTER) => {}
        }
    }
}

async fn ask(
    cluster: ClusterId,
    seed: &str,
    dial: String,
    tls: &Tls,
) -> Result<(View, Batch), String> {
    let first = timeout(FETCH_TIMEOUT, fetch_view(cluster, seed, &dial, tls)).await;
    let first = first.unwrap_or_else(|_| Err("timed out".into()));
    first.map_err(|error| format!("`{seed}`: {error}"))
}

/// Fetches a seed's view, and the records of the epochs that led to it.
async fn fetch_view(
    cluster: ClusterId,
    seed: &str,
    dial: &str,
    tls: &Tls,
) -> Result<(View, Batch), String> {
    let mut link = Link::open_at(cluster, tls, seed, dial).await?;
    let body = link.get(Endpoint::View.path(), VIEW_BYTES_MAX).await?;
    let view = codec::decode_view(&body).map_err(|error| error.to_string())?;
    if view.cluster != cluster {
        return Err(format!("the node belongs to cluster {}", view.cluster));
    }
    if view.feature_level() > SUPPORTED {
        return Err(format!(
            "the cluster is at feature level {}, but this version supports only level \
             {SUPPORTED}: upgrade this node",
            view.feature_level()
        ));
    }
    let mut records = Vec::new();
    // A founder would not answer for its log until other founders have the first view.
    if view.epoch > 1
        && let Err(why) = records_before(&view, &mut link, &mut records).await
    {
        // They only serve to recognise a retry of an old change.
        tracing::info!(%why, "failed to fetch all earlier epochs");
    }
    let noted = earlier(&view, &records);
    Ok((view, noted))
}

/// Fetches the records before a view, as far back as retried changes are recognised. They may
/// include later epochs.
async fn records_before(
    view: &View,
    link: &mut Link,
    records: &mut Vec<Bytes>,
) -> Result<(), String> {
    let mut after = view.epoch.saturating_sub(LOOKED_BACK);
    while after < view.epoch {
        let point = EpochId {
            number: after,
            ..EpochId::default()
        };
        let found = link.ask::<Epochs>(&point).await?;
        let Some(last) = found.records.last() else {
            break;
        };
        let last = EpochRecord::decode(last).map_err(|error| error.to_string())?;
        if last.number <= after {
            return Err("the node returned different epochs than requested".into());
        }
        after = last.number;
        records.extend(found.records);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TlsFiles;

    #[test]
    fn bootstrapping_node_sets_the_maximum_value_size() {
        let tls = TlsFiles {
            ca: "ca.pem".into(),
            cert: "node.pem".into(),
            key: "node.key".into(),
        };
        let mut config = Config::new("data", "host:7400", tls);
        let begun = |config: &Config| bootstrap(ClusterId([1; 16]), config, NodeId(7)).unwrap();
        assert_eq!(begun(&config).value_bytes_max, 16 << 20);
        assert_eq!(begun(&config).feature_level(), SUPPORTED);
        config.value_bytes_max = Some(64 << 20);
        assert_eq!(begun(&config).value_bytes_max, 64 << 20);
    }
}
