//! Decides whether a client follows a cluster that was founded again.
//!
//! Such a cluster has the old one's id, which comes from its CA, but its epochs and bucket numbers
//! start again. Its hash seed tells it apart. Silence is no evidence: during an outage, a stray
//! node would otherwise win the clients, acknowledge their writes and grant locks that are held.

use annulet_protocol::ids::NodeId;
use annulet_protocol::view::View;
use std::collections::BTreeSet;

/// Whether two views of a cluster come from different foundings.
pub fn is_refounded(old: &View, new: &View) -> bool {
    old.cluster == new.cluster && old.seed != new.seed
}

/// The view to follow, given the nodes that have responded at `asked` addresses, and their views.
/// The addresses are the old view's or the seeds. A majority must agree, and none may serve the old
/// cluster. A node counts once, although it can answer at many addresses.
pub fn successor<'a>(old: &View, asked: usize, answers: &[(NodeId, &'a View)]) -> Option<&'a View> {
    let views = || answers.iter().map(|(_, view)| *view);
    if views().any(|view| is_same(old, view)) {
        return None;
    }
    let votes = |new: &View| {
        let voters = answers.iter().filter(|(_, view)| is_same(new, view));
        BTreeSet::from_iter(voters.map(|(node, _)| node)).len()
    };
    views()
        .filter(|new| is_refounded(old, new) && votes(new) > asked / 2)
        .max_by_key(|new| new.ordinal())
        // A client's only seed may be a stray node.
        .filter(|new| new.members.len() > old.members.len() / 2)
}

/// Whether two views come from the same founding of one cluster.
pub fn is_same(one: &View, other: &View) -> bool {
    one.cluster == other.cluster && one.seed == other.seed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view;
    use annulet_protocol::ids::ClusterId;

    fn founded(seed: u64, epoch: u64) -> View {
        let old = View::clone(&view(epoch));
        let seed = old.seed + seed;
        View { seed, ..old }
    }

    /// The answers of distinct nodes.
    fn each(views: &[View]) -> Vec<(NodeId, &View)> {
        (1..).map(NodeId).zip(views).collect()
    }

    #[test]
    fn a_node_at_several_addresses_has_one_vote() {
        let (old, new) = (founded(0, 9), founded(1, 2));
        assert_eq!(successor(&old, 3, &[(NodeId(1), &new); 3]), None);
    }

    #[test]
    fn a_majority_of_the_addresses_leads_to_its_newest_view() {
        let old = founded(0, 9);
        let answers = [founded(1, 2), founded(1, 3)];
        assert_eq!(successor(&old, 3, &each(&answers)), Some(&answers[1]));
        assert_eq!(successor(&old, 4, &each(&answers)), None);
    }

    #[test]
    fn an_old_node_or_a_disagreement_prevents_it() {
        let old = founded(0, 9);
        let with_old = [founded(1, 20), founded(1, 20), founded(0, 8)];
        assert_eq!(successor(&old, 3, &each(&with_old)), None);
        assert_eq!(
            successor(&old, 3, &each(&[founded(1, 20), founded(2, 20)])),
            None
        );
        assert_eq!(successor(&old, 3, &[]), None);
    }

    #[test]
    fn neither_another_cluster_nor_a_stray_only_seed_is_followed() {
        let old = founded(0, 9);
        let mut other = founded(1, 20);
        other.cluster = ClusterId([0xee; 16]);
        let mut stray = founded(1, 20);
        stray.members = vec![stray.members[0].clone()].into();
        for view in [other, stray] {
            assert_eq!(successor(&old, 1, &each(&[view])), None);
        }
    }
}
