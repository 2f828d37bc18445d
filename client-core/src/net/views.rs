//! Fetches the view from any node. A client that has a view asks for the epochs after it, and
//! falls back to fetching the whole view.

use super::connection::{Connection, Frames};
use super::dialer::Dialer;
use super::transport::Transport;
use crate::system::Clock;
use annulet_coordinator::SendFailure;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::ids::{ClusterId, NodeId};
use annulet_protocol::message::Request;
use annulet_protocol::metadata::Deltas;
use annulet_protocol::metadata::{EpochId, EpochRecord};
use annulet_protocol::route::{Endpoint, Epochs, Message as _, Route as _};
use annulet_protocol::view::{Member, View};
use annulet_protocol::{codec, founding};
use annulet_ring::metadata;
use annulet_ring::peers::overlay::SMALL_MAX;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The delay before the next node is asked in parallel.
pub(crate) const NEXT_AFTER: Duration = Duration::from_millis(300);
/// The delay before a second connection is opened, in case the first node is frozen.
const SECOND_AFTER: Duration = Duration::from_millis(50);
/// The longer delay once a view has started to arrive. A large cluster's view has megabytes, and
/// parallel downloads would only slow it down.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// A download that makes progress may take this multiple of the silence limit.
const LIMITS_MAX: u32 = 12;
/// The most requests for epochs to one node.
const DELTAS_MAX: usize = 4;
/// The most epochs that are applied incrementally. Each builds a whole view, which takes a
/// millisecond with 10,000 nodes, so a client that is far behind would time out.
const STEPS_MAX: u64 = 100;
/// The most nodes that are asked for one view.
pub(crate) const ASKED_MAX: usize = 16;

/// A node's address and an open connection to it. Without one, a temporary one is opened.
pub(crate) type Source = (String, Option<Transport>);

/// The view that a client has already.
#[derive(Clone, Debug)]
pub(crate) enum Known {
    Nothing,
    /// From an earlier run. A node must confirm it, because a cluster file can change addresses
    /// within an epoch. That reply also has the node's time.
    Cached(Arc<View>),
    /// In use.
    Current(Arc<View>),
}

/// A view that a node returned.
#[derive(Debug)]
pub(crate) struct FetchedView {
    /// The node's address.
    pub(crate) from: String,
    pub(crate) view: View,
    /// Its cluster time, if it sent that, and a clock that was started when it was asked.
    pub(crate) time: Option<(u64, Clock)>,
}

/// Returns the first view that `wanted` accepts, given the node's address and the view. Nodes are
/// asked in order, the next as soon as one fails or is silent for `next_after`. The further
/// addresses of their names come last.
///
/// # Errors
/// `Unauthorized` if a node rejects the client and none returns a view. `Unavailable` if no data
/// arrives for `limit` after the last lookup, or no complete view within [`LIMITS_MAX`] times that.
pub(crate) async fn fetch(
    servers: Vec<Source>,
    dialer: &Arc<Dialer>,
    next_after: Duration,
    limit: Duration,
    known: Known,
    wanted: impl Fn(&str, &View) -> bool,
) -> Result<FetchedView> {
    let no_source = if servers.is_empty() {
        "no node address is known"
    } else {
        "no node responded"
    };
    let mut last = Error::new(ErrorKind::Unavailable, no_source);
    let mut left = servers.into_iter().take(ASKED_MAX);
    let (mut dialed, mut alternatives) = (Vec::new(), Vec::new());
    let mut asked = JoinSet::new();
    let asker = Asker {
        dialer: Arc::clone(dialer),
        limit,
        arrives: watch::Sender::new(()),
        lookups: watch::Sender::new(0),
        has_connected: Arc::default(),
    };
    let silence = silence(&asker.arrives, asker.lookups.subscribe(), limit);
    let over = tokio::time::timeout(limit * LIMITS_MAX, silence);
    tokio::pin!(over);
    let mut is_first_dial = false;
    loop {
        let is_first = asked.is_empty() && dialed.is_empty();
        let more = match left.next() {
            Some(server) => {
                dialed.extend(server.1.is_none().then(|| server.0.clone()));
                Some((server, None))
            }
            None => (dialer.next_alternative(&dialed, &mut alternatives))
                .map(|(name, at)| ((name, None), Some(at))),
        };
        let is_early = std::mem::replace(&mut is_first_dial, is_first && !dialed.is_empty());
        let patience = next_after.min(if is_first_dial {
            SECOND_AFTER
        } else {
            next_after
        });
        if let Some((server, at)) = more {
            let races = is_first_dial || is_early && !asked.is_empty();
            let (asker, known) = (asker.clone(), known.clone());
            let ask = async move {
                let address = server.0.clone();
                let connection = asker.connect(server, at).await?;
                // Of the first two, only one downloads the view, unless that one stalls.
                if races && asker.has_connected.swap(true, Ordering::Relaxed) {
                    quiet(asker.arrives.subscribe(), next_after, STALLED_AFTER).await;
                }
                ask(address, connection, known, asker.arrives).await
            };
            // The failure at a name's first address says more than that at one where no node is.
            asked.spawn(async move { ask.await.map_err(|error| at.is_none().then_some(error)) });
        } else if asked.is_empty() {
            return Err(last);
        }
        tokio::select! {
            answer = asked.join_next() => match answer {
                Some(Ok(Ok(fetched))) if wanted(&fetched.from, &fetched.view) => return Ok(fetched),
                Some(Ok(Ok(fetched))) => {
                    let why = format!("a node is still at epoch {}", fetched.view.epoch);
                    last = Error::new(ErrorKind::Unavailable, why);
                }
                Some(Ok(Err(Some(error)))) if rank(&error) >= rank(&last) => last = error,
                Some(Err(panic)) => last = Error::new(ErrorKind::Internal, panic.to_string()),
                Some(Ok(Err(_))) | None => {}
            },
            // Even with no node left to ask, because a lookup may yet bring addresses.
            () = quiet(asker.arrives.subscribe(), patience, STALLED_AFTER) => {}
            ended = &mut over => return Err(timed_out(last, limit, ended.is_err())),
        }
    }
}

/// How much a node's failure explains, although it may come from that node only.
fn rank(error: &Error) -> (bool, bool) {
    (error.kind() == ErrorKind::Unauthorized, is_awaited(error))
}

/// Whether the error is the refusal of a node that has no data.
#[doc(hidden)]
pub fn is_awaited(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable && error.message().contains(founding::AWAITED)
}

/// The error of a fetch whose time is up. `last` is the latest failure of a node.
fn timed_out(last: Error, limit: Duration, was_arriving: bool) -> Error {
    let limit_ms = limit.as_millis();
    let why = match last.kind() {
        ErrorKind::Unauthorized => return last,
        _ if was_arriving => format!("view incomplete after {LIMITS_MAX} times {limit_ms} ms"),
        _ => format!("no view received within {limit_ms} ms: {}", last.message()),
    };
    Error::new(ErrorKind::Unavailable, why)
}

/// Completes once no data has arrived for `limit`, and no lookup has been running meanwhile.
async fn silence(
    arrives: &watch::Sender<()>,
    mut lookups: watch::Receiver<usize>,
    limit: Duration,
) {
    loop {
        let is_idle = *lookups.borrow_and_update() == 0;
        tokio::select! {
            () = quiet(arrives.subscribe(), limit, limit), if is_idle => return,
            _ = lookups.changed() => {}
        }
    }
}

/// Completes after a silence of `first`, or of `later` once any data has arrived.
async fn quiet(mut arrived: watch::Receiver<()>, first: Duration, later: Duration) {
    let mut pause = first;
    while let Ok(Ok(())) = tokio::time::timeout(pause, arrived.changed()).await {
        pause = later;
    }
}

/// What the requests for one view share.
#[derive(Clone)]
struct Asker {
    dialer: Arc<Dialer>,
    limit: Duration,
    /// Signals each part of a view.
    arrives: watch::Sender<()>,
    /// The number of running DNS lookups.
    lookups: watch::Sender<usize>,
    has_connected: Arc<AtomicBool>,
}

impl Asker {
    async fn connect(&self, source: Source, at: Option<SocketAddr>) -> Result<Transport> {
        let (address, open) = source;
        if let Some(connection) = open {
            return Ok(connection);
        }
        let fail = |failure| failed(&address, failure);
        if !self.dialer.is_resolved(&address) {
            self.lookups.send_modify(|running| *running += 1);
            let resolved = self.dialer.resolve(&address).await;
            self.lookups.send_modify(|running| *running -= 1);
            resolved.map_err(fail)?;
        }
        let opened = self.dialer.open_at(&address, at, Frames::Short, self.limit);
        opened.await.map(Transport::Http).map_err(fail)
    }
}

async fn ask(
    address: String,
    mut connection: Transport,
    known: Known,
    arrives: watch::Sender<()>,
) -> Result<FetchedView> {
    let fail = |failure| failed(&address, failure);
    let followed = match &known {
        Known::Cached(view) | Known::Current(view) if !view.tip.keepers.is_empty() => {
            follow(&mut connection, view, &arrives).await
        }
        _ => None,
    };
    let fetched = |view, time| FetchedView {
        from: address.clone(),
        view,
        time,
    };
    let note_arrival = || arrives.send_replace(());
    let (body, time) = match (followed, known, &mut connection) {
        (Some(view), Known::Current(_), _) => return Ok(fetched(view, None)),
        (Some(view), _, Transport::Http(connection)) => {
            let tag = codec::view_tag(&codec::encode(&view));
            let clock = Clock::start();
            let got = connection.get_if_changed(Endpoint::View.path(), &tag, note_arrival);
            let (body, time_ms) = got.await.map_err(fail)?;
            let time = time_ms.map(|time_ms| (time_ms, clock));
            match body {
                Some(body) => (body, time),
                None => return Ok(fetched(view, time)),
            }
        }
        (_, _, connection) => {
            let clock = Clock::start();
            let got = connection.get_timed(Endpoint::View.path(), note_arrival);
            let (body, time_ms) = got.await.map_err(fail)?;
            (body, time_ms.map(|time_ms| (time_ms, clock)))
        }
    };
    let view = codec::decode_view(&body).map_err(|e| {
        Error::new(
            ErrorKind::Internal,
            format!("invalid view from {address}: {e}"),
        )
    })?;
    Ok(fetched(view, time))
}

/// The node at the other end. Even the reply to an empty request names it.
pub(crate) async fn identify(connection: &mut Connection, cluster: ClusterId) -> Option<NodeId> {
    let empty = codec::encode(&Request {
        cluster,
        epoch: 0,
        budget_ms: 1_000,
        operations: Vec::new(),
        bulk: false,
        to: None,
        groups: true,
    });
    let body = connection
        .post(Endpoint::Ops.path(), empty.into())
        .await
        .ok()?;
    Some(codec::decode_reply(&body).ok()?.node)
}

fn failed(address: &str, failure: SendFailure) -> Error {
    match failure {
        SendFailure::NotSent(why) => Error::new(ErrorKind::Unavailable, why),
        SendFailure::Unanswered(why) => {
            Error::new(ErrorKind::Unavailable, format!("{address}: {why}"))
        }
        SendFailure::Rejected(error, _) => error,
    }
}

/// Updates a view by applying the epochs after it. `None` if this node cannot supply them, or there
/// are too many.
async fn follow(
    connection: &mut Transport,
    known: &View,
    arrives: &watch::Sender<()>,
) -> Option<View> {
    let mut view = known.clone();
    for _ in 0..DELTAS_MAX {
        let (path, _) = Epochs::encode(&view.point());
        let got = connection.get_timed(&path, || arrives.send_replace(()));
        let (body, _) = got.await.ok()?;
        let deltas = Deltas::decode(&body).ok()?;
        if deltas.fork || deltas.cluster != view.cluster || !is_near(&view, deltas.newest) {
            return None;
        }
        // A node that is behind cannot tell whether the view is of its own history.
        if deltas.newest.ordinal() < known.ordinal() && known.members.len() <= SMALL_MAX {
            return None;
        }
        for bytes in &deltas.records {
            let record = EpochRecord::decode(bytes).ok()?;
            view = metadata::apply(&view, &record).ok()?;
        }
        if view.ordinal() >= deltas.newest.ordinal() {
            return Some(view);
        }
        if deltas.records.is_empty() {
            // The node's metadata log starts after this view.
            return None;
        }
    }
    None
}

/// Whether an epoch is within [`STEPS_MAX`] of a view.
fn is_near(view: &View, newest: EpochId) -> bool {
    newest.number.saturating_sub(view.epoch) <= STEPS_MAX
}

/// Samples [`ASKED_MAX`] addresses evenly from the members. The first members may be gone, and all
/// clients that start together would ask them.
pub(crate) fn some_of(members: &[Member], seed: u64) -> impl Iterator<Item = String> {
    let first = (seed % members.len().max(1) as u64) as usize;
    let step = (members.len() / ASKED_MAX).max(1);
    let all_from_first = members.iter().cycle().skip(first).step_by(step);
    let some = all_from_first.take(members.len().min(ASKED_MAX));
    some.map(|member| member.address.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{dialer, listen};
    use bytes::Bytes;
    use http::Response;
    use tokio::io::AsyncWriteExt;

    #[test]
    fn clients_sample_nodes_from_the_whole_cached_view() {
        let one = annulet_coordinator::testing::view(1).members[0].clone();
        let member = |number: u64| Member {
            address: number.to_string(),
            ..one.clone()
        };
        let members: Vec<_> = (0..100).map(member).collect();
        for seed in 0..100 {
            let mut asked: Vec<_> = some_of(&members, seed).collect();
            assert_eq!(
                asked[0],
                seed.to_string(),
                "each client starts at another node"
            );
            let is_late = |address: &String| address.parse::<u64>().is_ok_and(|n| n >= 50);
            assert!(asked.iter().any(is_late), "{asked:?}");
            asked.sort_unstable();
            asked.dedup();
            assert_eq!(asked.len(), ASKED_MAX, "{asked:?}");
        }
        assert!(some_of(&members[..3], 4).eq(["1", "2", "0"]));
        assert_eq!(some_of(&[], 4).count(), 0);
    }

    #[test]
    fn client_many_epochs_behind_fetches_the_whole_view() {
        let view = annulet_coordinator::testing::view(2);
        let is_near = |number| {
            let newest = EpochId {
                number,
                ..view.point()
            };
            is_near(&view, newest)
        };
        assert!(is_near(1) && is_near(2 + STEPS_MAX));
        assert!(!is_near(3 + STEPS_MAX));
    }

    #[tokio::test]
    async fn certificate_error_from_one_node_does_not_stop_the_fetch() {
        let (stranger, first) = listen().await;
        let (other, second) = listen().await;
        let dialer = dialer();
        let limit = Duration::from_millis(200);
        let servers = vec![(first, None), (second, None)];
        let fetched = fetch(
            servers,
            &dialer,
            NEXT_AFTER,
            limit,
            Known::Nothing,
            |_, _| true,
        );
        let asked = async {
            let (mut socket, _) = stranger.accept().await.expect("a connection");
            // The alert `unknown_ca`.
            let alert = [21, 3, 3, 0, 2, 2, 48];
            socket.write_all(&alert).await.expect("an open socket");
            tokio::time::timeout(limit, other.accept()).await.is_ok()
        };
        let (fetched, asked) = tokio::join!(fetched, asked);
        assert!(asked, "the next node was not tried");
        assert_eq!(
            fetched.expect_err("no node returns a view").kind(),
            ErrorKind::Unauthorized
        );
    }

    #[tokio::test]
    async fn slow_view_download_is_neither_timed_out_nor_hedged() {
        let (here, there) = tokio::io::duplex(1 << 16);
        let (connection, server) = tokio::join!(
            Connection::over(here, "slow:1", Frames::Short, false),
            h2::server::handshake(there)
        );
        let mut server = server.expect("a connection");
        let dialer = dialer();
        let limit = Duration::from_secs(1);
        let served = async move {
            let asked = server.accept().await.expect("an open connection");
            let (_, mut answer) = asked.expect("a request");
            // Polling for the next request drives the connection, which sends the response.
            tokio::spawn(async move { while let Some(Ok(_)) = server.accept().await {} });
            let mut body = answer
                .send_response(Response::new(()), false)
                .expect("an open stream");
            let view = codec::encode(&*annulet_coordinator::testing::view(1));
            for part in view.chunks(view.len().div_ceil(10)) {
                tokio::time::sleep(limit / 8).await;
                let part = Bytes::copy_from_slice(part);
                body.send_data(part, false).expect("an open stream");
            }
            body.send_data(Bytes::new(), true).expect("an open stream");
        };
        let (other, address) = listen().await;
        let slow = (
            "slow:1".into(),
            Some(Transport::Http(connection.expect("a connection"))),
        );
        let fetched = fetch(
            vec![slow, (address, None)],
            &dialer,
            NEXT_AFTER,
            limit,
            Known::Nothing,
            |_, _| true,
        );
        let (fetched, ()) = tokio::join!(fetched, served);
        assert_eq!(fetched.expect("the slow download failed").view.epoch, 1);
        let asked = tokio::time::timeout(Duration::from_millis(20), other.accept()).await;
        assert!(asked.is_err(), "a second node was asked for the same view");
    }

    #[tokio::test]
    async fn unresponsive_nodes_are_not_reported_as_unknown() {
        let (_silent, address) = listen().await;
        let limit = Duration::from_millis(20);
        let fetched = fetch(
            vec![(address, None)],
            &dialer(),
            NEXT_AFTER,
            limit,
            Known::Nothing,
            |_, _| true,
        )
        .await;
        let error = fetched.expect_err("no node responds");
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(!error.message().contains("is known"), "{error}");
    }
}
