//! The operator's confirmation that the nodes' clocks are right.

use crate::client::Client;
use annulet_coordinator::{Error, ErrorKind, Result};
use annulet_protocol::route::{Empty, TrustClocks};
use futures_util::future::join_all;
use std::time::Duration;

impl Client {
    /// Moves the cluster's safe time to the present, so that expired and deleted data is reclaimed
    /// without the wait that follows a jump of all clocks or a stop of the whole cluster.
    ///
    /// **If the nodes' clocks are ahead, this destroys values before their TTLs end.**
    ///
    /// The call tells the metadata voters, and the other nodes follow within a few heartbeats.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// client.trust_clocks().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unauthorized` if the client lacks the `admin` role. `Unavailable` if no voter responds
    /// whose peers confirm its time.
    pub async fn trust_clocks(&self) -> Result<()> {
        let view = self.newest_view().await?;
        let voters = view.tip.keepers.iter().filter_map(|id| view.member(*id));
        let asked = voters.map(|voter| self.ask::<TrustClocks>(voter.id, &Empty, LIMIT));
        let results = join_all(asked).await.into_iter();
        let rank = |error: &Error| error.kind() == ErrorKind::Unavailable;
        let best = results.min_by_key(|result| result.as_ref().err().map(rank));
        let why = "no metadata voter responded: check that the nodes are running";
        best.unwrap_or_else(|| Err(Error::new(ErrorKind::Unavailable, why)))
    }
}

/// How long a voter has to answer.
const LIMIT: Duration = Duration::from_secs(5);
