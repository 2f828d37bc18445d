//! Names nodes, counts and durations in messages for operators.

use crate::rebalance::replacement::successor;
use annulet_protocol::ids::NodeId;
use annulet_protocol::view::{Member, View};
use std::fmt::Display;

/// The most names in a list within a sentence.
const NAMES_LISTED: usize = 3;

/// Names a node in a message by its id and address, and any member that has the same address.
pub fn name(view: &View, id: NodeId) -> String {
    let Some(member) = view.member(id) else {
        return format!("node {id}");
    };
    let other = match successor(view, member) {
        None => String::new(),
        Some(new) if member.state.is_to_go() => format!(", replaced by node {}", new.id),
        Some(other) => format!(", shared with node {}", other.id),
    };
    format!("node {id} ({}{other})", member.address)
}

/// A node's address, or its [`name`] if the address alone is ambiguous.
pub fn short_name(view: &View, id: NodeId) -> String {
    let is_unique = |member: &&Member| {
        let mut others = view.members.iter().filter(|other| other.id != id);
        others.all(|other| other.address != member.address)
    };
    let member = view.member(id).filter(is_unique);
    member.map_or_else(|| name(view, id), |member| member.address.clone())
}

/// Whether another member has taken the address of this unreachable node. No message may advise a
/// restart then, because that would stop the replacement.
pub fn is_replaced(view: &View, id: NodeId) -> bool {
    let member = view.member(id);
    member.is_some_and(|member| successor(view, member).is_some())
}

/// A count and its noun, as in "1 node" or "2 nodes".
pub fn counted(count: u64, what: &str) -> String {
    match count {
        1 => format!("1 {what}"),
        _ => format!("{count} {what}s"),
    }
}

/// The first few names, and how many more there are.
pub fn listed(names: &[impl Display]) -> String {
    let first = names.iter().take(NAMES_LISTED).map(ToString::to_string);
    let first = first.collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_LISTED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// A duration, rounded down to its largest unit, so that nodes with similar figures say the same.
pub(super) fn roughly(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 86_400.. => format!("{}d", seconds / 86_400),
        seconds @ 3_600.. => format!("{}h", seconds / 3_600),
        seconds @ 60.. => format!("{}m", seconds / 60),
        seconds => format!("{seconds}s"),
    }
}
