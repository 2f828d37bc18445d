//! Permits nodes without data to found a cluster, for `annulet cluster found`. Not a stable API.

use super::ask::failed;
use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind};
use annulet_protocol::route::{Empty, Found};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::sleep;

#[doc(hidden)]
pub use crate::net::views::is_awaited;

/// Permits a founding through the first seed that answers, until the future is dropped, and reports
/// each reason for which that seed still waits. The client need not have a view. Returns only if a
/// node rejects the client's certificate.
///
/// It never turns to another seed, whose `peers` may found another cluster.
#[doc(hidden)]
pub async fn permit(client: &Client, report: impl Fn(&str)) -> Error {
    let seeds = client.shared().seeds.iter();
    let reached = seeds.map(|seed| reach(client, seed));
    let first = reached.collect::<FuturesUnordered<_>>().next().await;
    match first {
        Some(Ok(seed)) => permit_through(client, seed, &report).await,
        Some(Err(refusal)) => refusal,
        None => Error::new(ErrorKind::InvalidInput, "the profile has no seeds"),
    }
}

/// Returns the seed once it accepts a connection.
async fn reach<'a>(client: &Client, seed: &'a str) -> Result<&'a str, Error> {
    loop {
        match client.connect_to(seed).await.map_err(failed) {
            Ok(_) => return Ok(seed),
            Err(error) if error.kind() == ErrorKind::Unauthorized => return Err(error),
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn permit_through(client: &Client, seed: &str, report: &impl Fn(&str)) -> Error {
    loop {
        let posted = match client.connect_to(seed).await {
            Ok(mut connection) => connection.ask::<Found>(&Empty).await,
            Err(failure) => Err(failure),
        };
        match posted.map_err(failed) {
            Err(error) if error.kind() == ErrorKind::Unauthorized => return error,
            Err(error) if is_awaited(&error) => report(error.message()),
            // The node is down, starting or serving, which connecting shows too.
            Ok(()) | Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(250);
