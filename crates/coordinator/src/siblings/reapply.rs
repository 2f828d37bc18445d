//! Applies a quarantined `siblings` hint, whose values the replicas reject as too old.
//!
//! The missing values are first put as new siblings, without a context. The rest of the hint is
//! merged afterwards, which removes the values that its writers had replaced. In the other order,
//! an interruption would leave the key with neither.

use crate::Result;
use crate::client::OpContext;
use crate::lww::write::WriteOperation;
use annulet_protocol::siblings::merges::Merge;
use annulet_protocol::siblings::{Dot, Sibling, Siblings, Write};

/// The values of `hint` to put again, given the record that all replicas hold together. Values that
/// an earlier attempt has put are left out.
pub fn missing<'a>(hint: &'a Siblings, held: &Siblings, merge: Option<Merge>) -> Vec<&'a Write> {
    let is_needed = |one: &&Sibling| {
        // A base covers a dot whether or not it was seen, unless the value has outlived that base.
        let was_seen =
            |dot: Dot| dot.stamp <= hint.base() || dot.stamp > held.base() && held.knows(&dot);
        let is_copy = |other: &Sibling| {
            other.write.value == one.write.value
                && other.write.expires_at_ms == one.write.expires_at_ms
        };
        // Under this merge, a new dot would make the value win over later writes.
        let latest = |sibling| dots(sibling).map(|dot| dot.stamp).max();
        let loses = merge == Some(Merge::Lww)
            && hint
                .iter()
                .chain(held.iter())
                .any(|other| latest(other) > latest(one));
        !(held.has_done(&one.write.op)
            || dots(one).all(was_seen)
            || held.iter().any(is_copy)
            || loses)
    };
    hint.iter()
        .filter(is_needed)
        .map(|one| &one.write)
        .collect()
}

/// The write that follows the puts of the [`missing`] values.
///
/// # Errors
/// `InvalidInput` if the level needs more replicas than the key has.
pub fn closing(ctx: OpContext, hint: &Siblings, held: &Siblings) -> Result<WriteOperation> {
    let rest = hint.filtered(|one| held.has_done(&one.write.op));
    let rest = rest.seal(ctx.bucket().number, &ctx.key);
    WriteOperation::merge(ctx, rest, 0)
}

fn dots(sibling: &Sibling) -> impl Iterator<Item = Dot> {
    sibling.dots.iter().map(|sibling_dot| sibling_dot.dot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::{Incarnation, NodeId, OpId};
    use annulet_protocol::siblings::Actor;
    use annulet_protocol::timestamp::Stamp;

    fn written(value: &'static str, ms: u64) -> Siblings {
        let client = Incarnation([1; 16]);
        let op = OpId {
            client,
            sequence: ms,
            first_sent_ms: ms,
        };
        let actor = Actor {
            node: NodeId(ms),
            incarnation: client,
            tenure: 1,
        };
        let write = (Write::seal(1, b"k", op, value.into(), None), false);
        let mut record = Siblings::default();
        record
            .put(&Siblings::default(), write, (actor, Stamp::at(ms)), 100)
            .unwrap();
        record
    }

    #[track_caller]
    fn check(hint: &Siblings, held: &Siblings, merge: Option<Merge>, expected: &[&str]) {
        let values = missing(hint, held, merge).into_iter();
        let values: Vec<_> = values.map(|write| write.value.clone()).collect();
        assert_eq!(values, expected);
    }

    #[test]
    fn only_values_that_the_replicas_may_never_have_had_are_put() {
        let a = written("a", 10);
        let b = written("b", 20);
        let hint = a.merge(&b);
        let purged = Siblings::default().trimmed(Stamp::at(50));
        check(&hint, &purged, None, &["a", "b"]);
        check(&hint, &a, None, &["b"]);
        check(&hint, &a.filtered(|_| false), None, &["b"]);
        check(&hint.trimmed(Stamp::at(15)), &purged, None, &["b"]);
        check(&hint, &purged.merge(&written("a", 90)), None, &["b"]);
        check(&hint, &purged, Some(Merge::Lww), &["b"]);
        check(&hint, &written("c", 30), Some(Merge::Lww), &[]);
    }
}
