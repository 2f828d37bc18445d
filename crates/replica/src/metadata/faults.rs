//! Deliberate faults in the metadata log, with which tests prove that they detect a broken rule.
//! Without the `faults` feature, each check is a constant that the compiler removes.

use super::MetadataLog;

/// A rule to break deliberately. Available only in test builds.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Votes are lost in a crash.
    VotesForgotten,
    /// A record is accepted although a higher ballot was promised.
    AcceptsBelowPromises,
    /// A record takes effect before its voters hold it.
    ActsUnsettled,
    /// A node that is asked to fence itself reports its state, but is not fenced.
    Unsealed,
    /// After a torn write-ahead log, one voter too few is merged.
    RecoversEarly,
}

impl MetadataLog {
    #[cfg(feature = "faults")]
    fn breaks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(super) fn forgets_votes(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::VotesForgotten);
        #[cfg(not(feature = "faults"))]
        false
    }

    pub(super) fn accepts_below_promises(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::AcceptsBelowPromises);
        #[cfg(not(feature = "faults"))]
        false
    }

    pub(super) fn seals_nothing(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::Unsealed);
        #[cfg(not(feature = "faults"))]
        false
    }

    pub(super) fn recovers_early(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::RecoversEarly);
        #[cfg(not(feature = "faults"))]
        false
    }

    pub(super) fn acts_unsettled(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::ActsUnsettled);
        #[cfg(not(feature = "faults"))]
        false
    }
}
