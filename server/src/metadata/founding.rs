//! Obtains the first view of a node that has `peers` and no data: it joins the cluster that its
//! peers run, or founds one with them. [`rules`] makes the decision; this module supplies timers
//! and connections.

pub(crate) mod rules;

use super::first_view::{self, fetch_from_any};
use crate::clock;
use crate::config::Config;
use crate::error::ServerError;
use crate::peers::link::Link;
use crate::tls::Tls;
use annulet_protocol::features::SUPPORTED;
use annulet_protocol::founding::{ADVICE, AWAITED};
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::route::Endpoint;
use annulet_protocol::sync::Mutex;
use annulet_protocol::view::View;
use annulet_replica::storage::Batch;
use futures_util::future::join_all;
use rules::{Answer, Candidate, Decision, Founding, StartupReport};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// What a starting node tells its peers and its operator.
#[derive(Debug, Default)]
pub(crate) struct Notice {
    report: Mutex<StartupReport>,
    /// When a member of a cluster last sent a heartbeat to this address.
    heard_at: Mutex<Option<Instant>>,
    /// Each open request of `annulet cluster found` holds a clone.
    permits: Arc<()>,
    /// Why the latest round led to neither joining nor founding.
    obstacle: Mutex<String>,
}

impl Notice {
    pub(crate) fn report(&self) -> StartupReport {
        let mut report = lock(&self.report).clone();
        if let StartupReport::Empty(candidate) = &mut report {
            let heard_at = *lock(&self.heard_at);
            candidate.is_known_to_a_cluster =
                heard_at.is_some_and(|at| clock::since(at) < HEARTBEAT_KEPT);
            candidate.is_permitted = Arc::strong_count(&self.permits) > 1;
        }
        report
    }

    /// Permits a founding for [`PERMIT`], or until the future is dropped with its request. Returns
    /// the reason for which this node still waits.
    pub(crate) async fn permit(&self) -> String {
        let _permit = Arc::clone(&self.permits);
        sleep(PERMIT).await;
        lock(&self.obstacle).clone()
    }

    pub(crate) fn record_heartbeat(&self) {
        *lock(&self.heard_at) = Some(clock::now());
    }

    fn set(&self, report: StartupReport) {
        *lock(&self.report) = report;
    }
}

/// Waits without limit until this node can join or found the cluster. Returns its first view, and
/// the records of the epochs before that view.
///
/// # Errors
/// If the settings of the founders do not form a valid view.
pub(super) async fn first_view(
    cluster: ClusterId,
    config: &Config,
    node: NodeId,
    tls: &Tls,
    notice: &Notice,
) -> Result<(View, Batch), ServerError> {
    let own = candidate(config, node);
    let mut founding = Founding::new(own.clone());
    let started = clock::now();
    let mut logged = None;
    loop {
        notice.set(StartupReport::Empty(own.clone()));
        let addresses = founding.addresses();
        let asked = addresses.iter().map(|address| ask(cluster, address, tls));
        let answers = join_all(asked).await;
        let why = match founding.handle_answers(addresses.into_iter().zip(answers).collect()) {
            Decision::Confirm => continue,
            Decision::Found { members, level } => {
                notice.set(StartupReport::Starting);
                tracing::info!(
                    nodes = members.len(),
                    "no peer has data; founding the cluster"
                );
                let view = first_view::create(cluster, config, members, level)?;
                return Ok((view, Batch::new()));
            }
            Decision::Join(running) => {
                // A node must not count as empty while a view may be on its way to it.
                notice.set(StartupReport::Starting);
                match fetch_from_any(cluster, &running, tls).await {
                    Ok(first) => return Ok(first),
                    Err(errors) => format!("cannot get the view from {}", errors.join("; ")),
                }
            }
            Decision::Wait(why) => why,
        };
        notice.set(StartupReport::Empty(own.clone()));
        why.clone_into(&mut lock(&notice.obstacle));
        let is_logged = |(last, at): &(String, Instant)| *last == why && clock::since(*at) < REMIND;
        if !logged.as_ref().is_some_and(is_logged) {
            tracing::info!(why, "this node {AWAITED}: {ADVICE}");
            logged = Some((why, clock::now()));
        }
        sleep((clock::since(started) / 10).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

fn candidate(config: &Config, node: NodeId) -> Candidate {
    Candidate {
        member: first_view::member(config, node),
        peers: config.peers.iter().cloned().collect(),
        value_bytes_max: config.value_bytes_max,
        feature_level: SUPPORTED,
        is_known_to_a_cluster: false,
        is_permitted: false,
    }
}

async fn ask(cluster: ClusterId, address: &str, tls: &Tls) -> Answer {
    let asked = async {
        let mut link = Link::open(cluster, tls, address).await?;
        let path = Endpoint::Founding.path();
        let Some(body) = link.get_unless_refused(path, REPORT_BYTES_MAX).await? else {
            return Ok(Answer::Running);
        };
        let report = toml::from_slice(&body).map_err(|error| error.message().to_owned());
        report.map(Answer::Report)
    };
    let answer = timeout(ASK, asked).await;
    let answer = answer.unwrap_or_else(|_| Err("timed out".into()));
    answer.unwrap_or_else(Answer::Unreachable)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// The time that a peer has to answer.
const ASK: Duration = Duration::from_secs(3);
/// The pause between two rounds grows from the first of these to the second.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long one request permits a founding: enough for the founder's pause and two rounds.
const PERMIT: Duration = Duration::from_secs(2);
/// The interval at which an unchanged reason for waiting is logged again.
const REMIND: Duration = Duration::from_secs(30);
/// How long a heartbeat prevents founding: three intervals at the default `limits.hello_ms`.
const HEARTBEAT_KEPT: Duration = Duration::from_secs(15);
const REPORT_BYTES_MAX: usize = 64 << 10;
