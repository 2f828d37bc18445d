//! The client: connecting, closing and querying the status of nodes.

use crate::admin::ask::{ASKED_MAX, REPORT_MAX};
use crate::bucket::Bucket;
use crate::bucket::fill::turns::Fills;
use crate::bucket::increment::IncrementQueues;
use crate::bucket::near_cache::own_writes::NearCaches;
use crate::bucket::route::gather::Gather;
use crate::config::Config;
use crate::connect::ConnectOptions;
use crate::driver::shared::Shared;
use crate::net::connection;
use crate::net::host::Host;
use crate::profile::Profile;
use crate::session::Session;
use crate::statistics::Statistics;
use annulet_coordinator::Result;
use annulet_coordinator::SendFailure;
use annulet_coordinator::lww::write::CLOSING_UNHEARD_HINT_AFTER_MS;
use annulet_coordinator::policy::breaker::Breaker;
use annulet_protocol::hints::HintsReport;
use annulet_protocol::ids::NodeId;
use annulet_protocol::metadata::ordinal;
use annulet_protocol::route::{Empty, Endpoint, Hints, Status};
use annulet_protocol::status::{NodeHealth, Readiness, StatusReport};
use annulet_protocol::view::{Member, View};
use futures_util::stream::{self, StreamExt};
use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// How long `close` waits for requests in flight, and how often it polls.
const DRAIN_MAX: Duration = Duration::from_secs(1);
/// The part of that which a single silent replica gets.
const DRAIN_ONE_NODE_MS: u64 = 200;
/// The same if it has never answered. Its hints have been sent by then.
const DRAIN_UNHEARD_NODE_MS: u64 = CLOSING_UNHEARD_HINT_AFTER_MS + 5;
const DRAIN_POLL: Duration = Duration::from_millis(1);

/// A client of one cluster. It is cheap to clone, and all clones share one set of connections.
/// Connect once per program and reuse the client.
///
/// ```
#[doc = connected!()]
/// let profiles = client.bucket("default");
/// // A client and its clones accept any number of concurrent calls.
/// let same = client.clone().bucket("default");
/// tokio::try_join!(profiles.put("client:1", "Ada"), same.put("client:2", "Grace"))?;
/// assert!(profiles.exists("client:1").await? && profiles.exists("client:2").await?);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    has_breaker: bool,
    fails_over: bool,
}

/// The state that the clones of a client share.
#[derive(Debug)]
struct Inner {
    shared: Arc<Shared>,
    gather: Gather,
    increments: IncrementQueues,
    fills: Arc<Fills>,
    near_caches: NearCaches,
}

/// The status of one node, as [`Client::members`] reports it.
///
/// ```
#[doc = connected!()]
/// for member in client.members().await {
///     let stored = member.report.map_or(0, |report| report.stored_bytes);
///     println!("{} is {} and holds {stored} bytes", member.address, member.state);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The node's id.
    pub id: NodeId,
    /// Its `host:port`.
    pub address: String,
    /// One of `up`, `full` (its disk is full, so it rejects new values), `starting`, `stopping` and
    /// `down`.
    pub state: &'static str,
    /// Its share of the data, relative to the other nodes.
    pub capacity: u32,
    /// Its zone.
    pub zone: String,
    /// Its region.
    pub region: String,
    /// The fraction of its region's data that it holds, from 0 to 1.
    pub share: f64,
    /// Why it is not `up`, or a warning that its disk is filling.
    pub error: Option<String>,
    /// Its data size and rebalance progress; `None` if it is down.
    pub report: Option<StatusReport>,
    /// The problems that the node reports about itself; `None` if it is down.
    pub health: Option<NodeHealth>,
}

/// The hints that one node holds for unreachable replicas.
///
/// ```
#[doc = connected!()]
/// for member in client.hints().await {
///     match member.report {
///         Ok(report) => println!("{}: {} of {} bytes", member.id, report.bytes, report.bytes_max),
///         Err(why) => println!("{}: {why}", member.id),
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberHints {
    /// The node's id.
    pub id: NodeId,
    /// Its `host:port`.
    pub address: String,
    /// Its hints, or why the request for them failed.
    pub report: std::result::Result<HintsReport, String>,
}

impl Client {
    /// Connects to the cluster of a profile, by fetching the view from the first seed that
    /// responds.
    ///
    /// Call it inside a tokio runtime. The client runs on that runtime, and is closed when the
    /// runtime shuts down. Use [`ConnectOptions`] to connect without a profile, lazily, or with
    /// retries.
    ///
    /// ```
    /// #[tokio::main]
    /// async fn main() -> annulet::Result<()> {
    ///     # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    ///     let client = annulet::Client::connect(annulet::Profile::find(None)?).await?;
    ///     let profiles = client.bucket("default");
    ///     profiles.put("connect:1", "Ada").await?;
    ///     client.close().await;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the profile's files cannot be used, `Unauthorized` if the nodes reject its
    /// certificate, `Unavailable` if no node responds within 5 s. A slow DNS lookup, or the
    /// download of a large cluster's view, may take up to a minute.
    pub async fn connect(profile: Profile) -> Result<Self> {
        let config = Config::of(&profile);
        Self::connect_with(profile, config).await
    }

    /// [`Client::connect`] with a [`Config`] that replaces the profile's settings.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// use annulet::{Client, Config, Level, Profile};
    ///
    /// let profile = Profile::find(None)?;
    /// let config = Config {
    ///     level: Some(Level::LocalQuorum),
    ///     ..Config::of(&profile)
    /// };
    /// let client = Client::connect_with(profile, config).await?;
    /// client.bucket("default").put("connect_with:1", "Ada").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As `connect`, and `InvalidInput` if a setting is out of its range.
    pub async fn connect_with(profile: Profile, config: Config) -> Result<Self> {
        let options = ConnectOptions::from(profile).with_config(config);
        options.prepare()?.connect().await
    }

    pub(crate) fn of(shared: Arc<Shared>) -> Self {
        let inner = Arc::new(Inner {
            shared,
            gather: Gather::default(),
            increments: IncrementQueues::default(),
            fills: Arc::default(),
            near_caches: NearCaches::default(),
        });
        Self {
            inner,
            has_breaker: false,
            fails_over: false,
        }
    }

    /// Turns the circuit breaker on or off for this handle, and for the clones, buckets and
    /// sessions made from it afterwards. It is off unless [`ConnectOptions::circuit_breaker`] is
    /// set.
    ///
    /// Once the replicas that a call's level needs have been unreachable for the client's timeout,
    /// the call fails unsent with `Unavailable`. Background probes detect their recovery. While the
    /// cluster makes no progress, no call queues longer than its timeout.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> annulet::Result<()> {
    /// # if std::env::var_os("ANNULET_TESTBED").is_none() { return Ok(()) }
    /// let client = annulet::ConnectOptions::default().connect().await?;
    /// let cache = client.with_circuit_breaker(true).bucket("default");
    /// // In an outage, this is an immediate miss.
    /// let page = cache.get("breaker:1").await.unwrap_or(None);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn with_circuit_breaker(mut self, enabled: bool) -> Self {
        if enabled {
            self.shared().enable_breaker();
        }
        self.has_breaker = enabled;
        self
    }

    /// See [`ConnectOptions::failover`]. The circuit breaker finds the nodes that are down.
    pub(crate) fn with_failover(mut self, enabled: bool) -> Self {
        if enabled {
            self.shared().enable_breaker();
        }
        self.fails_over = enabled;
        self
    }

    pub(crate) fn fails_over(&self) -> bool {
        self.fails_over
    }

    /// The circuit breaker, if this handle uses it.
    pub(crate) fn breaker(&self) -> Option<MutexGuard<'_, Breaker>> {
        self.has_breaker.then(|| self.shared().breaker())?
    }

    /// See [`Breaker::check_cluster`].
    pub(crate) fn check_cluster(&self) -> Result<()> {
        self.breaker().map_or(Ok(()), |mut breaker| {
            breaker.check_cluster(&self.view(), self.shared().clock.mono_ms())
        })
    }

    /// The name of the bucket that the URL or the profile gives, or else `default`.
    ///
    /// ```
    #[doc = connected!()]
    /// let bucket = client.bucket(client.default_bucket());
    /// assert_eq!(bucket.name(), "default");
    /// # Ok(()) }
    /// ```
    pub fn default_bucket(&self) -> &str {
        &self.shared().default_bucket
    }

    /// Returns a handle to a bucket, whose name has 1 to 64 characters. It contacts no node: if the
    /// bucket does not exist, operations on the handle fail.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::ErrorKind;
    ///
    /// let profiles = client.bucket("default");
    /// assert_eq!(profiles.name(), "default");
    ///
    /// let misspelt = client.bucket("defualt").get("user:1").await;
    /// assert_eq!(misspelt.map_err(|error| error.kind()), Err(ErrorKind::InvalidInput));
    /// # Ok(()) }
    /// ```
    pub fn bucket(&self, name: impl Into<String>) -> Bucket {
        Bucket::new(self.clone(), name.into())
    }

    /// Starts a session, whose buckets provide read-your-writes and monotonic reads.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::{Level, ReadOptions};
    ///
    /// let session = client.session();
    /// let profiles = session.bucket("default");
    /// profiles.put("session:1", "Ada").await?;
    /// // Reads from one replica, and from others only if that one lacks the write.
    /// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
    /// let seen = profiles.get_with("session:1", &quick).await?;
    /// assert_eq!(seen.map(|entry| entry.value), Some("Ada".into()));
    /// # Ok(()) }
    /// ```
    pub fn session(&self) -> Session {
        Session::new(self.clone())
    }

    /// Resumes a session from a token that [`Session::to_bytes`] exported.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::{Level, ReadOptions};
    ///
    /// let session = client.session();
    /// session.bucket("default").put("session_from:1", "Ada").await?;
    /// let token = session.to_bytes().await?;
    ///
    /// // Later, perhaps in another process:
    /// let session = client.session_from(&token)?;
    /// let quick = ReadOptions { level: Some(Level::One), ..ReadOptions::default() };
    /// let seen = session.bucket("default").get_with("session_from:1", &quick).await?;
    /// assert_eq!(seen.map(|entry| entry.value), Some("Ada".into()));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` if the token is malformed or belongs to another cluster.
    pub fn session_from(&self, bytes: &[u8]) -> Result<Session> {
        Session::from_bytes(self.clone(), bytes)
    }

    /// The client's cached view of the cluster. A lazy client's view has no members and no buckets
    /// until a call has connected it.
    ///
    /// ```
    #[doc = connected!()]
    /// let view = client.view();
    /// assert!(view.bucket_named("default").is_some());
    /// println!("{} nodes, values of up to {} bytes", view.members.len(), view.value_bytes_max);
    /// # Ok(()) }
    /// ```
    pub fn view(&self) -> Arc<View> {
        self.shared().view()
    }

    /// A snapshot of this client's counters.
    ///
    /// ```
    #[doc = connected!()]
    /// client.bucket("default").get("statistics:1").await?;
    /// let statistics = client.statistics();
    /// assert_eq!((statistics.reads, statistics.errors), (1, 0));
    /// # Ok(()) }
    /// ```
    pub fn statistics(&self) -> Statistics {
        let counts = self.shared().core().counts;
        self.shared().counters.read(counts)
    }

    /// Queries the status of every node, for display to an operator.
    ///
    /// The call never fails: a node that does not respond within two seconds is `down`. Up to 512
    /// nodes are queried at a time, each over its own connection, so a large cluster needs a
    /// matching open-file limit.
    ///
    /// It also refreshes the view to the newest epoch that any node reports, so that a finished
    /// move does not look like one without progress reports.
    ///
    /// ```
    #[doc = connected!()]
    /// for member in client.members().await {
    ///     match member.error {
    ///         None => assert_eq!(member.state, "up"),
    ///         Some(why) => println!("{} is {}: {why}", member.address, member.state),
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn members(&self) -> Vec<MemberStatus> {
        let view = self.connected_view().await;
        let mut probed = self.probe_members(view.members.iter()).await;
        let reports = probed.values().filter_map(|member| member.report.as_ref());
        let newest = reports.map(|report| report.epoch).max().unwrap_or(0);
        // Reports carry the epoch's number, without its generation.
        let newest = ordinal(view.tip.generation, newest);
        self.catch_up(newest).await;
        // Callers show the result beside this view, in which nodes may have joined or left.
        let view = self.view();
        let is_probed = |member: &&Member| {
            let status = probed.get(&member.id);
            status.is_some_and(|status| status.address == member.address)
        };
        let others: Vec<_> = view.members.iter().filter(|m| !is_probed(m)).collect();
        probed.extend(self.probe_members(others.into_iter()).await);
        let each = view.members.iter().zip(shares(&view));
        let restate = |(member, share): (&Member, f64)| {
            Some(MemberStatus {
                capacity: member.capacity,
                zone: member.zone.clone(),
                share,
                ..probed.remove(&member.id)?
            })
        };
        each.filter_map(restate).collect()
    }

    /// Asks these nodes for their status. The shares in the result are 0.
    async fn probe_members(
        &self,
        members: impl Iterator<Item = &Member>,
    ) -> HashMap<NodeId, MemberStatus> {
        let members: Vec<Member> = members.cloned().collect();
        let each = members.into_iter().map(|member| async move {
            let probe = self.probe(&member.address).await;
            // Do not wait for a second timeout.
            let report = match probe.0 {
                "down" => None,
                _ => {
                    let node = (member.id, member.address.as_str());
                    self.ask_at::<Status>(node, &Empty, REPORT_MAX).await.ok()
                }
            };
            let others = report.as_ref().map(|reply| reply.report.node);
            let others = others.filter(|node| *node != member.id);
            let ((state, error), report) = match others {
                // A replacement node has taken over the address.
                Some(node) => {
                    let why = format!("node {node} responds at this address");
                    (("down", Some(why)), None)
                }
                None => (probe, report),
            };
            let (report, health) = report.map(|reply| (reply.report, reply.health)).unzip();
            let status = MemberStatus {
                id: member.id,
                address: member.address,
                state,
                capacity: member.capacity,
                zone: member.zone,
                region: member.region,
                share: 0.0,
                error,
                report,
                health: health.flatten(),
            };
            (member.id, status)
        });
        stream::iter(each).buffered(ASKED_MAX).collect().await
    }

    /// Closes the client. Later calls fail with `Closed`, and calls in flight run to completion.
    /// The steps of an `update` or a large multi-call that have not started also fail.
    ///
    /// Writes that a quorum has acknowledged, and read repairs, may still be in flight to other
    /// replicas. This waits up to a second until they are delivered or stored as hints, and then
    /// closes the connections. In a cluster of one region, it waits only 200 ms for a single silent
    /// replica. A busy connection closes a few seconds after it becomes idle.
    ///
    /// Within the same second it finishes releases of locks. A held lock is no longer renewed.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::ErrorKind;
    ///
    /// let profiles = client.bucket("default");
    /// profiles.put("close:1", "Ada").await?;
    /// client.close().await;
    ///
    /// let late = profiles.get("close:1").await;
    /// assert_eq!(late.map_err(|error| error.kind()), Err(ErrorKind::Closed));
    /// # Ok(()) }
    /// ```
    pub async fn close(&self) {
        self.start_gathered();
        self.shared()
            .close("this client was closed: connect a new one");
        let began_ms = self.shared().clock.mono_ms();
        let drained = async {
            loop {
                let waited_ms = self.shared().clock.mono_ms() - began_ms;
                self.shared().on_closing();
                if self.is_drained(waited_ms) {
                    break;
                }
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        if tokio::time::timeout(DRAIN_MAX, drained).await.is_err() {
            tracing::debug!("client closed with requests still in flight");
        }
        for link in self.shared().pool.links() {
            link.close_if_idle();
        }
    }

    /// Whether nothing is in flight, or only messages to one replica that has had its time. The
    /// other nodes have then stored the hints for it.
    fn is_drained(&self, waited_ms: u64) -> bool {
        let is_late = |node| {
            let has_answered = self.shared().core().peers.has_answered(node);
            let most_ms = if has_answered {
                DRAIN_ONE_NODE_MS
            } else {
                DRAIN_UNHEARD_NODE_MS
            };
            // Writes to several regions wait longer before they leave hints.
            waited_ms >= most_ms && self.view().table.regions.len() == 1
        };
        let channels = self.shared().pool.channels();
        let busy = channels.iter().filter(|channel| channel.is_busy());
        let mut nodes = busy.map(|channel| channel.plain_replica());
        let first = nodes.next();
        let is_spared = |first: Option<_>| first.is_some_and(is_late) && nodes.all(|n| n == first);
        !self.shared().writes.leases.is_busy() && first.is_none_or(is_spared)
    }

    /// The view for calls that cannot fail. It is empty if a lazy client cannot connect.
    pub(crate) async fn connected_view(&self) -> Arc<View> {
        if let Err(why) = self.shared().ready().await {
            tracing::debug!(%why, "the client is not connected");
        }
        self.view()
    }

    /// Makes all later requests yield to those of applications. It is for the CLI, and unstable.
    #[doc(hidden)]
    pub fn mark_bulk(&self) {
        use std::sync::atomic::Ordering::Relaxed;
        self.shared().is_bulk.store(true, Relaxed);
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }

    pub(crate) fn gather(&self) -> &Gather {
        &self.inner.gather
    }

    pub(crate) fn increments(&self) -> &IncrementQueues {
        &self.inner.increments
    }

    pub(crate) fn fills(&self) -> &Arc<Fills> {
        &self.inner.fills
    }

    pub(crate) fn near_caches(&self) -> &NearCaches {
        &self.inner.near_caches
    }

    /// Queries the hints that every node holds, for display to an operator. The call never fails.
    /// Up to 512 nodes are queried at a time, each with a timeout of two seconds.
    ///
    /// ```
    #[doc = connected!()]
    /// let reports = client.hints().await.into_iter().filter_map(|member| member.report.ok());
    /// let waiting: u64 = reports.flat_map(|report| report.waiting).map(|one| one.count).sum();
    /// println!("{waiting} hints are waiting for unreachable replicas");
    /// # Ok(()) }
    /// ```
    pub async fn hints(&self) -> Vec<MemberHints> {
        let view = self.connected_view().await;
        let each = view.members.iter().map(|member| {
            let member = member.clone();
            async move {
                let node = (member.id, member.address.as_str());
                let report = self.ask_at::<Hints>(node, &Empty, REPORT_MAX).await;
                let report = report.map_err(|error| error.message().to_owned());
                MemberHints {
                    id: member.id,
                    address: member.address,
                    report,
                }
            }
        });
        stream::iter(each).buffered(ASKED_MAX).collect().await
    }

    async fn probe(&self, address: &str) -> (&'static str, Option<String>) {
        let answer = self.get_text(address, Endpoint::Ready).await;
        let readiness = answer.and_then(|(status, body)| match Readiness::of(&body) {
            Some(readiness) => Ok(readiness),
            None => connection::accepted(status, body).map(|_| Readiness::Ready),
        });
        match readiness {
            Ok(readiness) => (readiness.state(), readiness.reason().map(str::to_owned)),
            // The node responds, but does not serve.
            Err(SendFailure::Rejected(error, _)) => ("stopping", Some(error.message().to_owned())),
            Err(SendFailure::NotSent(why) | SendFailure::Unanswered(why)) => ("down", Some(why)),
        }
    }
}

/// The fraction of its region's data that each member holds.
fn shares(view: &View) -> Vec<f64> {
    let mut held = vec![0u64; view.members.len()];
    let mut shares = vec![0.0; view.members.len()];
    for table in &view.table.regions {
        let mut all = 0u64;
        for partition in 0..view.table.partitions {
            for index in table.list(partition) {
                held[index] += 1;
                all += 1;
            }
        }
        for (index, member) in view.members.iter().enumerate() {
            if member.region == table.region {
                shares[index] = held[index] as f64 / all.max(1) as f64;
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Silent;
    use annulet_protocol::view::Member;

    #[tokio::test]
    async fn unresponsive_nodes_are_probed_concurrently() {
        let mut view = View::clone(&annulet_coordinator::testing::view(1));
        let first = view.members[0].clone();
        let more = (5..=160).map(|id| Member {
            id: NodeId(id),
            ..first.clone()
        });
        view.members.extend(more);
        let silent = Silent::of(view).await;
        let members = tokio::time::timeout(3 * REPORT_MAX, silent.client.members()).await;
        let members = members.expect("the nodes were not probed concurrently");
        assert_eq!(members.len(), 160);
        assert!(members.iter().all(|member| member.state == "down"));
    }
}
