//! One acceptor of single-decree Paxos, as CASPaxos uses it: for one key of a strong bucket, or for
//! the successor of one epoch.
//!
//! Sources: Lamport, "Paxos made simple", 2001; Rystsov, "CASPaxos", arXiv 1802.07000. An accept
//! may carry the prepare of the proposer's next round, as in section 2.2.1 there ("one round
//! trip"). That reserved ballot is promised at once, and stored with the accepted value as `next`.
//!
//! The caller must make each state change durable before it answers.

use annulet_protocol::ballot::Ballot;

/// An acceptor's state. `V` is a value, or enough of one to tell values apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acceptor<V> {
    promised: Ballot,
    accepted: Option<Accepted<V>>,
}

/// An accepted proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Accepted<V> {
    /// The ballot of its round.
    pub ballot: Ballot,
    /// The value.
    pub value: V,
    /// The ballot that the proposer reserved. It may be used only if a quorum took this exact
    /// accept, and only for a successor of this value.
    pub next: Option<Ballot>,
}

/// Why a prepare or an accept was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// This equal or higher ballot was already promised.
    Promised(Ballot),
    /// A different value was accepted at the same ballot, which is a bug in the proposer.
    Contradiction(Ballot),
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self {
            promised: Ballot::default(),
            accepted: None,
        }
    }
}

impl<V: PartialEq> Acceptor<V> {
    /// Restores an acceptor from its state.
    pub fn new(promised: Ballot, accepted: Option<Accepted<V>>) -> Self {
        Self { promised, accepted }
    }

    /// The highest promised ballot. Nothing lower is accepted.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// The accepted proposal with the highest ballot.
    pub fn accepted(&self) -> Option<&Accepted<V>> {
        self.accepted.as_ref()
    }

    /// Promises a ballot, which must exceed every earlier promise. A repeated prepare is rejected,
    /// because its proposer may have forgotten what it proposed.
    ///
    /// # Errors
    /// [`Rejection::Promised`], which leaves the state unchanged.
    pub fn prepare(&mut self, ballot: Ballot) -> Result<(), Rejection> {
        if ballot <= self.promised {
            return Err(Rejection::Promised(self.promised));
        }
        self.promised = ballot;
        Ok(())
    }

    /// Accepts a value unless a higher ballot was promised. It needs no prepare, which may have
    /// been lost. A duplicate succeeds, unless no ballot was reserved and a higher one has been
    /// promised.
    ///
    /// # Errors
    /// A [`Rejection`], which leaves the state unchanged.
    pub fn accept(&mut self, accept: Accepted<V>) -> Result<(), Rejection> {
        let ballot = accept.ballot;
        let same = self.accepted.as_ref().filter(|a| a.ballot == ballot);
        if let Some(Accepted { value, next, .. }) = same {
            let differs = next.is_some() && accept.next.is_some() && *next != accept.next;
            if *value != accept.value || differs {
                return Err(Rejection::Contradiction(ballot));
            }
            // A learned value has no reserved ballot, and may have been learned despite a higher
            // promise. That promise still forbids acknowledging the accept.
            if next.is_none() && self.promised > ballot {
                return Err(Rejection::Promised(self.promised));
            }
            let completes = next.is_none() && self.promised == ballot;
            if !completes {
                return Ok(());
            }
        }
        if ballot < self.promised {
            return Err(Rejection::Promised(self.promised));
        }
        let promised = accept.next.unwrap_or(ballot).max(ballot);
        debug_assert!(promised >= self.promised, "a promise never falls");
        self.promised = promised;
        self.accepted = Some(accept);
        Ok(())
    }

    /// Adopts another acceptor's value, without its reserved ballot, and returns whether anything
    /// changed. A higher promise stays.
    pub fn learn(&mut self, ballot: Ballot, value: V) -> bool {
        let known = self.accepted.as_ref().map(|accepted| accepted.ballot);
        if known.is_some_and(|known| known >= ballot) {
            return false;
        }
        self.promised = self.promised.max(ballot);
        let next = None;
        self.accepted = Some(Accepted {
            ballot,
            value,
            next,
        });
        true
    }

    /// Adopts another acceptor's value as if its accept arrived late, so with its reserved ballot.
    /// If a higher promise forbids that, the value is only [learned](Self::learn).
    pub fn adopt(&mut self, accepted: &Accepted<V>)
    where
        V: Clone,
    {
        if self.accept(accepted.clone()).is_err() {
            self.learn(accepted.ballot, accepted.value.clone());
        }
    }

    /// Adopts another acceptor's promise, which a replacement must honour.
    pub fn promise_too(&mut self, promised: Ballot) {
        self.promised = self.promised.max(promised);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet_protocol::ids::Incarnation;
    use proptest::prelude::*;

    fn ballot(number: u64, proposer: u8) -> Ballot {
        Ballot {
            number,
            proposer: Incarnation([proposer; 16]),
        }
    }

    fn accept(number: u64, value: u8, next: Option<u64>) -> Accepted<u8> {
        Accepted {
            ballot: ballot(number, 1),
            value,
            next: next.map(|number| ballot(number, 1)),
        }
    }

    #[test]
    fn promise_rejects_lower_ballots_and_a_repeated_prepare() {
        let mut acceptor = Acceptor::<u8>::default();
        assert_eq!(acceptor.prepare(ballot(5, 1)), Ok(()));
        let refused = Err(Rejection::Promised(ballot(5, 1)));
        assert_eq!(acceptor.prepare(ballot(5, 1)), refused);
        assert_eq!(acceptor.prepare(ballot(4, 9)), refused);
        assert_eq!(acceptor.accept(accept(4, 1, None)), refused);
        assert_eq!(acceptor.accept(accept(5, 1, None)), Ok(()));
        assert_eq!(
            acceptor.prepare(ballot(5, 2)),
            Ok(()),
            "the proposer breaks ties"
        );
        assert_eq!(acceptor.accepted(), Some(&accept(5, 1, None)));
    }

    #[test]
    fn a_reserved_ballot_is_promised_with_the_accept() {
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.accept(accept(5, 1, Some(8))), Ok(()));
        assert_eq!(acceptor.promised(), ballot(8, 1));
        let refused = Err(Rejection::Promised(ballot(8, 1)));
        assert_eq!(acceptor.accept(accept(7, 2, None)), refused);
        assert_eq!(acceptor.accept(accept(8, 2, None)), Ok(()));
    }

    #[test]
    fn repeated_accept_is_idempotent_and_a_conflicting_one_is_rejected() {
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.accept(accept(5, 1, Some(6))), Ok(()));
        assert_eq!(acceptor.accept(accept(5, 1, Some(6))), Ok(()));
        assert_eq!(acceptor.promised(), ballot(6, 1));
        assert_eq!(acceptor.prepare(ballot(9, 2)), Ok(()));
        assert_eq!(acceptor.accept(accept(5, 1, Some(6))), Ok(()));
        assert_eq!(acceptor.promised(), ballot(9, 2), "the later promise stays");
        let fault = Err(Rejection::Contradiction(ballot(5, 1)));
        assert_eq!(acceptor.accept(accept(5, 2, Some(6))), fault);
    }

    #[test]
    fn learned_value_is_adopted_without_its_reservation() {
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.prepare(ballot(9, 2)), Ok(()));
        assert!(acceptor.learn(ballot(5, 1), 7));
        assert_eq!(acceptor.promised(), ballot(9, 2));
        assert!(!acceptor.learn(ballot(5, 1), 7) && !acceptor.learn(ballot(4, 1), 6));
        assert!(acceptor.learn(ballot(10, 1), 8));
        assert_eq!(acceptor.promised(), ballot(10, 1));
        assert_eq!(acceptor.accepted(), Some(&accept(10, 8, None)));
        assert_eq!(acceptor.accept(accept(10, 8, Some(11))), Ok(()), "late");
        assert_eq!(acceptor.promised(), ballot(11, 1));
        let fault = Err(Rejection::Contradiction(ballot(10, 1)));
        assert_eq!(acceptor.accept(accept(10, 8, Some(12))), fault);
    }

    #[test]
    fn accept_below_the_promise_is_rejected_even_if_learned() {
        // The proposer of ballot 9 was told of no value. Then 5 is learned from another acceptor.
        let mut acceptor = Acceptor::default();
        assert_eq!(acceptor.prepare(ballot(9, 2)), Ok(()));
        assert!(acceptor.learn(ballot(5, 1), 7));
        let refused = Err(Rejection::Promised(ballot(9, 2)));
        assert_eq!(acceptor.accept(accept(5, 7, Some(6))), refused);
    }

    proptest! {
        #[test]
        fn promised_and_accepted_ballots_never_decrease(
            steps in prop::collection::vec((0u8..3, 1u64..8, 1u8..3, 0u8..2), 1..60)
        ) {
            let mut acceptor = Acceptor::default();
            for (kind, number, proposer, value) in steps {
                let before = acceptor.clone();
                let ballot = ballot(number, proposer);
                let next = (value == 1).then(|| ballot.next(ballot.proposer));
                let _ = match kind {
                    0 => acceptor.prepare(ballot),
                    1 => acceptor.accept(Accepted { ballot, value, next }),
                    _ => {
                        acceptor.learn(ballot, value);
                        Ok(())
                    }
                };
                let of = |acceptor: &Acceptor<u8>| acceptor.accepted().map(|a| a.ballot);
                prop_assert!(acceptor.promised() >= before.promised());
                prop_assert!(of(&acceptor) >= of(&before));
                prop_assert!(of(&acceptor).unwrap_or_default() <= acceptor.promised());
                if of(&acceptor) == of(&before) {
                    let value = |acceptor: &Acceptor<u8>| acceptor.accepted().map(|a| a.value);
                    prop_assert_eq!(value(&acceptor), value(&before));
                }
            }
        }
    }
}
