//! Raises the cluster's feature level once all members support a higher one.
//!
//! A report becomes false only if a node is downgraded within one disk format. Its next heartbeat
//! replaces the report; if the raise comes first, the node stops following the log at that record.
//!
//! A raise is proposed on top of the view whose members were checked, so it loses against a
//! concurrent join and is then checked again, with the new member.

use super::command::{Rejection, after};
use annulet_protocol::features::{BASE, Holdout, SUPPORTED};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::metadata::{EpochRecord, MemberChange};
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::BTreeMap;

/// The most nodes that a rejection names.
const NAMED_MAX: usize = 8;

/// The feature levels that members have reported.
#[derive(Clone, Debug, Default)]
pub struct Reports(BTreeMap<NodeId, u32>);

impl Reports {
    /// Records the highest level that a node supports. Ignores a node that is not a member.
    pub fn record(&mut self, view: &View, node: NodeId, level: u32) {
        if view.member(node).is_none() {
            return;
        }
        self.0.insert(node, level);
        if self.0.len() > view.members.len() {
            self.0.retain(|node, _| view.member(*node).is_some());
        }
    }

    /// The members that keep the cluster below `level`, in order of id.
    pub fn holdouts<'a>(
        &'a self,
        view: &'a View,
        level: u32,
    ) -> impl Iterator<Item = Holdout> + 'a {
        counted(view)
            .filter(move |member| self.level_of(view, member) < level)
            .map(|member| Holdout::new(member, self.0.get(&member.id).copied()))
    }

    /// The record that raises the cluster to the highest level that all members support. `None` if
    /// it is at that level.
    pub fn raise(&self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let levels = counted(view).map(|member| self.level_of(view, member));
        let level = levels.min()?.min(SUPPORTED);
        (level > view.feature_level()).then(|| EpochRecord {
            feature_level: Some(level),
            ..after(view, change)
        })
    }

    /// Rejects a `setting` that needs `level`, and names the nodes to upgrade.
    pub fn rejection(&self, view: &View, setting: &str, level: u32) -> Rejection {
        let mut holdouts = self.holdouts(view, level);
        let named = holdouts.by_ref().take(NAMED_MAX);
        let mut named: Vec<_> = named.map(|holdout| holdout.to_string()).collect();
        match holdouts.count() {
            0 => {}
            more => named.push(format!("and {more} more")),
        }
        Rejection::Invalid(format!(
            "{}; upgrade or start these nodes, and the level rises by itself: {}",
            requires(view, setting, level),
            named.join(", ")
        ))
    }

    /// Every member supports the cluster's level, whether or not it has reported.
    fn level_of(&self, view: &View, member: &Member) -> u32 {
        let reported = self.0.get(&member.id).copied();
        reported.unwrap_or(BASE).max(view.feature_level())
    }
}

/// The members whose level counts. A lost node never returns.
fn counted(view: &View) -> impl Iterator<Item = &Member> {
    let members = view.members.iter();
    members.filter(|member| member.state != MemberState::Lost)
}

/// Checks that the cluster's level allows a setting.
pub(super) fn require(view: &View, setting: &str, level: u32) -> Result<(), String> {
    if view.feature_level() < level {
        return Err(requires(view, setting, level));
    }
    Ok(())
}

fn requires(view: &View, setting: &str, level: u32) -> String {
    let current = view.feature_level();
    format!("{setting} requires feature level {level}, but the cluster is at level {current}")
}

/// The level that a record states if it admits a node. A joining node writes that record itself,
/// and a version below the level cannot write this field.
pub(super) fn stated_by_join(view: &View) -> Option<u32> {
    Some(view.feature_level()).filter(|level| *level > BASE)
}

/// Applies a record's feature level.
pub(super) fn change(view: &mut View, record: &EpochRecord) -> Result<(), String> {
    let current = view.feature_level();
    let is_join = |change: &MemberChange| matches!(change, MemberChange::Joined(_));
    match record.feature_level {
        None if current > BASE && record.members.iter().any(is_join) => Err(format!(
            "the cluster is at feature level {current}, which the joining node does not support: \
             upgrade the node, and start it with an empty data directory"
        )),
        None => Ok(()),
        Some(level) if level > SUPPORTED => Err(format!(
            "feature level {level} requires a newer version; this one supports level {SUPPORTED}"
        )),
        Some(level) if level < current => Err(format!(
            "the feature level cannot fall from {current} to {level}"
        )),
        Some(level) => {
            view.tip.features.set_level(level);
            Ok(())
        }
    }
}
