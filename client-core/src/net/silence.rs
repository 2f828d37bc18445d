//! Detects dead connections with pings. TCP would take minutes to notice them.

use h2::{Ping, PingPong};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

/// Recent activity on a connection.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The number of requests in flight.
    under_way: AtomicUsize,
    /// Whether a request was sent, and whether data arrived, since the last check.
    sent: AtomicBool,
    heard: AtomicBool,
}

impl Activity {
    /// Records that data arrived.
    pub(super) fn record_heard(&self) {
        self.heard.store(true, Relaxed);
    }
}

/// Counts a request as in flight until it is dropped.
pub(super) struct RequestGuard<'a>(&'a Activity);

impl<'a> RequestGuard<'a> {
    pub(super) fn new(activity: &'a Activity) -> Self {
        activity.under_way.fetch_add(1, Relaxed);
        activity.sent.store(true, Relaxed);
        Self(activity)
    }
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Relaxed);
    }
}

/// Completes once the peer is dead: it sent nothing for `most` despite a request, and then did not
/// answer a ping within `most` either.
pub(super) async fn silence(pings: Option<PingPong>, activity: Arc<Activity>, most: Duration) {
    let Some(mut pings) = pings else {
        // Another task owns the pings.
        return std::future::pending().await;
    };
    loop {
        tokio::time::sleep(most).await;
        let sent = activity.sent.swap(false, Relaxed);
        let is_asked = sent || activity.under_way.load(Relaxed) > 0;
        if activity.heard.swap(false, Relaxed) || !is_asked {
            continue;
        }
        let mut pong = std::pin::pin!(pings.ping(Ping::opaque()));
        loop {
            match tokio::time::timeout(most, &mut pong).await {
                Ok(Ok(_)) => break,
                // The connection reports its own error.
                Ok(Err(_)) => std::future::pending().await,
                // The pong is queued behind a large response.
                Err(_) if activity.heard.swap(false, Relaxed) => {}
                Err(_) => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::JoinHandle;

    /// The silence limit in these tests. A live peer answers within one turn of the runtime.
    const SILENCE_LIMIT: Duration = Duration::from_millis(50);
    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Opens an in-memory connection. Returns a task that finishes when silence is detected,
    /// and the peer, which answers only while it is polled.
    async fn connected(activity: Arc<Activity>) -> (JoinHandle<()>, impl Future<Output = ()>) {
        let (here, there) = tokio::io::duplex(1 << 16);
        let server = tokio::spawn(h2::server::handshake(there));
        let (sender, mut client) = h2::client::handshake(here).await.expect("a connection");
        let pings = client.ping_pong();
        tokio::spawn(async move {
            let _sender = sender;
            let _ = client.await;
        });
        let mut server = server.await.expect("no panic").expect("a connection");
        let served = async move { while server.accept().await.is_some() {} };
        let silent = tokio::spawn(silence(pings, activity, SILENCE_LIMIT));
        (silent, served)
    }

    #[tokio::test]
    async fn peer_that_ignores_pings_after_a_request_is_silent() {
        let activity = Arc::new(Activity::default());
        // The request finishes long before the first check.
        drop(RequestGuard::new(&activity));
        let (silent, _stopped) = connected(Arc::clone(&activity)).await;
        let noticed = tokio::time::timeout(TIMEOUT, silent).await;
        noticed
            .expect("silence was not detected")
            .expect("no panic");
    }

    #[tokio::test]
    async fn peer_that_is_idle_or_answers_pings_is_not_silent() {
        let activity = Arc::new(Activity::default());
        let (mut silent, served) = connected(Arc::clone(&activity)).await;
        let is_noticed = async |silent: &mut JoinHandle<()>| {
            tokio::time::timeout(5 * SILENCE_LIMIT, silent)
                .await
                .is_ok()
        };
        assert!(
            !is_noticed(&mut silent).await,
            "an idle peer was reported silent"
        );
        let _under_way = RequestGuard::new(&activity);
        tokio::spawn(served);
        assert!(
            !is_noticed(&mut silent).await,
            "a live peer was reported silent"
        );
    }
}
