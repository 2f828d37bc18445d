//! Raises the cluster's feature level once all members support a higher one.
//!
//! A silent member delays a raise, except the one to [`MINIMUM`], below which no node serves. That
//! raise needs only a majority of the voters.
//!
//! A report becomes false only if a node is downgraded within one disk format. Its next heartbeat
//! replaces the report; if the raise comes first, the node stops following the log at that record.
//!
//! A raise is proposed on top of the view whose members were checked, so it loses against a
//! concurrent join and is then checked again, with the new member.

use super::command::after;
use annulet_protocol::features::{BASE, Holdout, MINIMUM, SUPPORTED};
use annulet_protocol::ids::{ChangeId, NodeId};
use annulet_protocol::metadata::{EpochRecord, MemberChange};
use annulet_protocol::view::{Member, MemberState, View};
use std::collections::BTreeMap;

/// The most nodes that an obstacle names.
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

    /// Drops the report of a node that no longer answers.
    pub fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    /// The members that have not reported `level`, with the voters first.
    pub fn unconfirmed(&self, view: &View, level: u32) -> Vec<NodeId> {
        let ids = counted(view).map(|member| member.id);
        let mut ids: Vec<_> = ids.filter(|id| self.0.get(id) < Some(&level)).collect();
        ids.sort_by_key(|id| !view.tip.keepers.contains(id));
        ids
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
    /// it is at that level, or there is an [obstacle](Self::obstacle).
    pub fn raise(&self, view: &View, change: ChangeId) -> Option<EpochRecord> {
        let levels = counted(view).map(|member| self.level_of(view, member));
        let level = levels.min()?.min(SUPPORTED);
        (level > view.feature_level() && self.obstacle(view).is_none()).then(|| EpochRecord {
            feature_level: Some(level),
            ..after(view, change)
        })
    }

    /// Why a cluster below [`MINIMUM`] cannot rise to it, and what to do.
    pub fn obstacle(&self, view: &View) -> Option<String> {
        let level = view.feature_level();
        if level >= MINIMUM {
            return None;
        }
        let mut holdouts = self.holdouts(view, MINIMUM);
        let named = holdouts.by_ref().take(NAMED_MAX);
        let mut named: Vec<_> = named.map(|holdout| holdout.to_string()).collect();
        match holdouts.count() {
            0 => {}
            more => named.push(format!("and {more} more")),
        }
        let voters = &view.tip.keepers;
        let reported = voters.iter().filter(|id| self.0.contains_key(id)).count();
        let remedy = if !named.is_empty() {
            format!(
                "upgrade or stop these nodes, or restart them without `feature_level_max`: {}",
                named.join(", ")
            )
        } else if reported <= voters.len() / 2 {
            // A node that votes in vain can no longer take a corrected cluster file.
            "start a majority of the metadata voters, with the same cluster file if they have one, \
             or run `annulet cluster recover` if they are permanently lost"
                .into()
        } else {
            return None;
        };
        Some(format!(
            "the cluster is at feature level {level}, and this version serves only from level \
             {MINIMUM}; {remedy}"
        ))
    }

    /// Every member supports the cluster's level, whether or not it has reported.
    fn level_of(&self, view: &View, member: &Member) -> u32 {
        let reported = self.0.get(&member.id).copied();
        reported.unwrap_or(MINIMUM).max(view.feature_level())
    }
}

/// The members whose level counts. A lost node never returns.
fn counted(view: &View) -> impl Iterator<Item = &Member> {
    let members = view.members.iter();
    members.filter(|member| member.state != MemberState::Lost)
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
