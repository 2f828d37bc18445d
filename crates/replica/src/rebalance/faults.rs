//! Deliberate faults in rebalancing, with which tests prove that they detect a broken rule. Without
//! the `faults` feature, each check is a constant that the compiler removes.

use super::stream::Streamer;

/// A rule to break deliberately. Available only in test builds.
#[cfg(feature = "faults")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One source suffices to complete a stream.
    OneCopy,
    /// A replica that stays does not compare.
    StayerSkips,
    /// A stream needs a majority of the whole preference list, instead of each prefix.
    ListMajority,
    /// Progress made under an earlier next list counts for the current one.
    OldCopy,
}

impl Streamer {
    #[cfg(feature = "faults")]
    fn breaks(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(super) fn takes_one_copy(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::OneCopy);
        #[cfg(not(feature = "faults"))]
        false
    }
    pub(super) fn skips_comparing(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::StayerSkips);
        #[cfg(not(feature = "faults"))]
        false
    }
    pub(super) fn takes_list_majority(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::ListMajority);
        #[cfg(not(feature = "faults"))]
        false
    }
    pub(super) fn takes_old_copies(&self) -> bool {
        #[cfg(feature = "faults")]
        return self.breaks(Fault::OldCopy);
        #[cfg(not(feature = "faults"))]
        false
    }
}
