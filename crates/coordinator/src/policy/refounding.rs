//! Decides whether a client follows a cluster that was founded again.
//!
//! Such a cluster has the old one's id, which comes from its CA, but its epochs and bucket numbers
//! start again. Its hash seed tells it apart. Silence is no evidence: during an outage, a stray
//! node would otherwise win the clients, acknowledge their writes and grant locks that are held.

use annulet_protocol::view::View;

/// Whether two views of a cluster come from different foundings.
pub fn is_refounded(old: &View, new: &View) -> bool {
    old.cluster == new.cluster && old.seed != new.seed
}

/// The view to follow, given what `asked` addresses of the old view's nodes have returned. A
/// majority of them must agree, and none may serve the old cluster.
pub fn successor<'a>(old: &View, asked: usize, answers: &'a [View]) -> Option<&'a View> {
    if answers.iter().any(|view| is_same(old, view)) {
        return None;
    }
    let votes = |new: &View| answers.iter().filter(|view| is_same(new, view)).count();
    answers
        .iter()
        .filter(|new| is_refounded(old, new) && votes(new) > asked / 2)
        .max_by_key(|new| new.ordinal())
        // One node can answer at many addresses, for example through a wildcard name.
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

    #[test]
    fn a_majority_of_the_addresses_leads_to_its_newest_view() {
        let old = founded(0, 9);
        let answers = [founded(1, 2), founded(1, 3)];
        assert_eq!(successor(&old, 3, &answers), Some(&answers[1]));
        assert_eq!(successor(&old, 4, &answers), None);
    }

    #[test]
    fn an_old_node_or_a_disagreement_prevents_it() {
        let old = founded(0, 9);
        let with_old = [founded(1, 20), founded(1, 20), founded(0, 8)];
        assert_eq!(successor(&old, 3, &with_old), None);
        assert_eq!(successor(&old, 3, &[founded(1, 20), founded(2, 20)]), None);
        assert_eq!(successor(&old, 3, &[]), None);
    }

    #[test]
    fn neither_another_cluster_nor_one_node_at_all_addresses_is_followed() {
        let old = founded(0, 9);
        let mut other = founded(1, 20);
        other.cluster = ClusterId([0xee; 16]);
        let mut stray = founded(1, 20);
        stray.members = vec![stray.members[0].clone()].into();
        for view in [other, stray] {
            assert_eq!(successor(&old, 3, &vec![view; 3]), None);
        }
    }
}
