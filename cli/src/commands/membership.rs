//! Node lookup, node names and membership errors, shared by `annulet cluster` and `annulet node`.

use crate::failure::Failure;
use annulet::admin::{Member, NodeId, View};
use annulet::{Error, ErrorKind};
pub(super) use annulet_ring::health::wording::{is_replaced, name, short_name};

/// The most nodes that an error lists.
const KNOWN_LISTED: usize = 20;

/// Whether `node` is the member's id or address.
pub(super) fn is_named(member: &Member, node: &str) -> bool {
    member.address == node || node.parse::<NodeId>().is_ok_and(|id| id == member.id)
}

/// Looks up a member by id or address.
pub(super) fn find<'a>(view: &'a View, node: &str) -> Result<&'a Member, Failure> {
    let mut named = view.members.iter().filter(|member| is_named(member, node));
    let found = named.next();
    if let (Some(one), Some(other)) = (found, named.next()) {
        let why = format!(
            "nodes {} and {} both have the address `{node}`",
            one.id, other.id
        );
        return Err(
            Failure::usage(why).advise("one is replacing the other; specify the node by its id")
        );
    }
    found.ok_or_else(|| {
        let known = view.members.iter().take(KNOWN_LISTED);
        let mut known: Vec<_> = known.map(|member| member.address.clone()).collect();
        let more = view.members.len() - known.len();
        known.extend((more > 0).then(|| format!("and {more} more")));
        let known = known.join(", ");
        Failure::usage(format!(
            "the cluster has no node `{node}`; its nodes are {known}"
        ))
    })
}

/// The step that follows a decommission, unless a replacement keeps the address in use.
pub(super) fn peers_advice(view: &View, id: NodeId) -> Option<String> {
    let member = view.member(id).filter(|_| !is_replaced(view, id))?;
    Some(format!(
        "once it has left, remove {} from `peers` on every node and from `certs/seeds`, wherever \
         it is listed; otherwise the nodes cannot found a cluster again after losing all disks",
        member.address
    ))
}

/// Like [`not_made`], but an invalid change is a usage error.
pub(super) fn refused(error: Error) -> Failure {
    match error.kind() {
        ErrorKind::InvalidInput | ErrorKind::Conflict => Failure::usage(error.message()),
        _ => not_made(error),
    }
}

/// Adds advice to the error of a membership change.
pub(super) fn not_made(error: Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::Conflict => "check the state of the nodes with `annulet cluster status`",
        ErrorKind::Unavailable | ErrorKind::Timeout => {
            "membership changes need a majority of the metadata voters: `annulet cluster status` \
             shows whether they are reachable, and whether the change was applied anyway"
        }
        _ => return error.into(),
    };
    Failure::from(error).advise(advice)
}
