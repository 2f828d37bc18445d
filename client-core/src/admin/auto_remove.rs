//! Configuring the automatic removal of dead nodes.

use crate::client::Client;
use annulet_coordinator::Result;
use annulet_protocol::auto_remove::{SetAutoRemove, SetMaintenance};
use annulet_protocol::ids::NodeId;
use annulet_protocol::members::MemberCommand;
use std::time::Duration;

/// Changes to the settings of automatic removal. The default value changes nothing.
///
/// ```
/// let mut changes = annulet::admin::AutoRemoveChanges::default();
/// changes.after = Some(None); // Turns it off.
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AutoRemoveChanges {
    /// How long a node must be unreachable until it is decommissioned: 10 seconds to 30 days.
    /// `Some(None)` turns automatic removal off.
    pub after: Option<Option<Duration>>,
    /// No node is removed while more than this percentage of all nodes is unreachable: 1 to 49.
    pub unreachable_percent_max: Option<u8>,
}

impl Client {
    /// Configures the automatic removal of dead nodes, which is off in a new cluster.
    /// [`View::auto_remove`](super::View::auto_remove) has the settings and the latest removals,
    /// and [`Client::summary`] the reasons why an unreachable node has not been removed.
    ///
    /// ```no_run
    /// # async fn example(client: annulet::Client) -> annulet::Result<()> {
    /// let mut changes = annulet::admin::AutoRemoveChanges::default();
    /// changes.after = Some(Some(std::time::Duration::from_mins(30)));
    /// client.set_auto_remove(&changes).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if a
    /// setting is out of range.
    pub async fn set_auto_remove(&self, changes: &AutoRemoveChanges) -> Result<()> {
        // On the wire 0 means off, so a tiny delay must not be rounded to that.
        let ms = |after: Duration| u64::try_from(after.as_millis()).unwrap_or(u64::MAX).max(1);
        let set = SetAutoRemove {
            after_ms: changes.after.map(|after| after.map_or(0, ms)),
            unreachable_percent_max: changes.unreachable_percent_max,
        };
        let command = MemberCommand::AutoRemove(set);
        self.change_member(command).await.map(drop)
    }

    /// Exempts a node from automatic removal, or ends its exemption. It does not stop a
    /// decommission that has begun.
    ///
    /// ```
    #[doc = connected!()]
    /// let node = client.view().members[0].id;
    /// client.set_maintenance(node, true).await?;
    /// assert!(client.view().auto_remove().is_in_maintenance(node));
    /// client.set_maintenance(node, false).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The same as [`Client::set_member`]. Also `InvalidInput` if 16,384
    /// nodes are in maintenance already.
    pub async fn set_maintenance(&self, id: NodeId, on: bool) -> Result<()> {
        let command = MemberCommand::Maintenance(SetMaintenance { id, on });
        self.change_member(command).await.map(drop)
    }
}
