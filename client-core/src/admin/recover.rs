//! Forced reconfiguration: restarts the metadata log after a majority of the metadata voters is
//! permanently lost.

use crate::admin::changes::{Timeouts, make};
use crate::client::Client;
use crate::system;
use annulet_coordinator::Result;
use annulet_protocol::metadata::recovery::{
    RECOVERY_SECONDS_MAX, RecoverOutcome, RecoverReply, RecoverRequest,
};
use annulet_protocol::route::Recover;
use std::time::Duration;

/// Recovery waits several times for unreachable nodes, of which there may be thousands.
const TIMEOUTS: Timeouts = Timeouts {
    total: Duration::from_mins(5),
    server: Duration::from_secs(RECOVERY_SECONDS_MAX),
};

impl Client {
    /// A dry run of [`Client::recover`]: reports what it would find and do, and changes nothing.
    ///
    /// ```
    #[doc = connected!()]
    /// use annulet::admin::RecoverOutcome;
    ///
    /// let found = client.plan_recovery().await?;
    /// // A majority of the metadata voters is reachable, so recovery is refused.
    /// assert!(matches!(found.outcome, RecoverOutcome::Refused(_)));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::recover`].
    pub async fn plan_recovery(&self) -> Result<RecoverReply> {
        self.ask_to_recover(false).await
    }

    /// Forces a reconfiguration after a majority of the metadata voters is **permanently lost**.
    ///
    /// Bucket and membership changes known only to the lost voters are discarded. A lost voter that
    /// returns with such a change exits. The request is refused while a majority of the voters
    /// responds. The reply reports the state of the nodes and the outcome.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// use annulet::admin::RecoverOutcome;
    ///
    /// match client.recover().await?.outcome {
    ///     RecoverOutcome::Done(forced) => println!("recovered at epoch {}", forced.epoch.number),
    ///     RecoverOutcome::Unsettled(_) => println!("recovered; some voters lack the new epoch"),
    ///     RecoverOutcome::Refused(why) | RecoverOutcome::Interrupted(why) => println!("{why}"),
    ///     other => println!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Unauthorized` if the client lacks the `admin` role, `Unavailable` if no node is reachable,
    /// and `Timeout` if none responds within 5 minutes.
    pub async fn recover(&self) -> Result<RecoverReply> {
        self.ask_to_recover(true).await
    }

    async fn ask_to_recover(&self, proceed: bool) -> Result<RecoverReply> {
        let shared = self.shared();
        shared.ready().await?;
        let request = RecoverRequest {
            cluster: self.view().cluster,
            recovery: system::change()?,
            proceed,
        };
        let reply = make::<Recover>(shared, &request, TIMEOUTS).await?;
        if let RecoverOutcome::Done(reconfiguration) = &reply.outcome {
            self.catch_up(reconfiguration.epoch.ordinal()).await;
        }
        Ok(reply)
    }
}
