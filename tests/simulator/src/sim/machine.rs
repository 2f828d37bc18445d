//! The coordinators that a simulated client runs, behind one type.

use super::batch::Batched;
use annulet_coordinator::batch::read::BatchRead;
use annulet_coordinator::batch::write::BatchWrite;
use annulet_coordinator::client::Core;
use annulet_coordinator::lww::touch::{TouchDone, TouchOperation};
use annulet_coordinator::lww::write::{WriteDone, WriteOperation};
use annulet_coordinator::read::{ReadDone, ReadOperation};
use annulet_coordinator::scan::search::{SearchDone, SearchOperation};
use annulet_coordinator::scan::{ScanDone, ScanOperation};
use annulet_coordinator::siblings::delete::{DeleteDone, SiblingsDelete};
use annulet_coordinator::siblings::put::{PutDone, SiblingsPut};
use annulet_coordinator::siblings::read::{SiblingsDone, SiblingsRead};
use annulet_coordinator::strong::{StrongDone, StrongOperation};
use annulet_coordinator::time::check::TimeCheck;
use annulet_coordinator::{Attempt, Coordinator, Effect, Effects, Error, Outgoing};
use annulet_protocol::ids::NodeId;

/// A coordinator of any kind.
#[derive(Debug)]
pub(crate) enum Machine {
    Get(ReadOperation),
    BatchedGet(Batched<BatchRead<ReadOperation>, ReadDone>),
    BatchedSiblings(Batched<BatchRead<SiblingsRead>, SiblingsDone>),
    BatchedStrong(Batched<BatchRead<StrongOperation>, StrongDone>),
    BatchedWrite(Batched<BatchWrite, WriteDone>),
    Exists(ReadOperation),
    Write(WriteOperation),
    Touch(TouchOperation),
    Scan(ScanOperation),
    Search(SearchOperation),
    GetSiblings(SiblingsRead),
    ExistsSiblings(SiblingsRead),
    PutSiblings(SiblingsPut),
    DeleteSiblings(SiblingsDelete),
    DeleteUnder(WriteOperation),
    Strong(StrongOperation),
    Time(TimeCheck),
}

/// An effect of any kind of coordinator.
#[derive(Debug)]
pub(crate) enum Step {
    Send(Outgoing),
    Cancel(NodeId, Attempt),
    NeedView(u64),
    Read(Result<ReadDone, Error>),
    Written(Result<WriteDone, Error>),
    Touched(Result<TouchDone, Error>),
    Scanned(Result<ScanDone, Error>),
    Searched(Result<SearchDone, Error>),
    SiblingsRead(Result<SiblingsDone, Error>),
    SiblingsPut(Result<PutDone, Error>),
    SiblingsDeleted(Result<DeleteDone, Error>),
    SiblingsDeletedUnder(Result<WriteDone, Error>),
    Strong(Result<StrongDone, Error>),
    TimeChecked,
}

impl Step {
    pub(super) fn time_checked(_: Result<(), Error>) -> Self {
        Self::TimeChecked
    }
}

pub(super) fn steps<T>(mut effects: Effects<T>, done: fn(Result<T, Error>) -> Step) -> Vec<Step> {
    let step = |effect| match effect {
        Effect::Send(send) => Step::Send(send),
        Effect::Cancel(node, attempt) => Step::Cancel(node, attempt),
        Effect::NeedView(epoch) => Step::NeedView(epoch),
        Effect::Complete(result) => done(result),
    };
    // Drained in place: `into_iter` would move the inline storage for four effects.
    effects.drain(..).map(step).collect()
}

/// Calls a coordinator of any kind, and converts its effects to steps. `$then` replaces that
/// conversion.
macro_rules! with {
    ($machine:expr, $it:ident => $call:expr) => {
        with!($machine, $it => $call, $crate::sim::machine::steps)
    };
    ($machine:expr, $it:ident => $call:expr, $then:path) => {
        match $machine {
            Machine::Get($it) | Machine::Exists($it) => $then($call, Step::Read),
            Machine::BatchedGet($it) => $then($call, Step::Read),
            Machine::BatchedSiblings($it) => $then($call, Step::SiblingsRead),
            Machine::BatchedStrong($it) => $then($call, Step::Strong),
            Machine::BatchedWrite($it) => $then($call, Step::Written),
            Machine::Write($it) => $then($call, Step::Written),
            Machine::Touch($it) => $then($call, Step::Touched),
            Machine::Scan($it) => $then($call, Step::Scanned),
            Machine::Search($it) => $then($call, Step::Searched),
            Machine::GetSiblings($it) | Machine::ExistsSiblings($it) => {
                $then($call, Step::SiblingsRead)
            }
            Machine::PutSiblings($it) => $then($call, Step::SiblingsPut),
            Machine::DeleteSiblings($it) => $then($call, Step::SiblingsDeleted),
            Machine::DeleteUnder($it) => $then($call, Step::SiblingsDeletedUnder),
            Machine::Strong($it) => $then($call, Step::Strong),
            Machine::Time($it) => $then($call, Step::time_checked),
        }
    };
}
pub(super) use with;

/// Makes `with!` return the call's own result.
fn unchanged<R, T>(result: R, _: fn(Result<T, Error>) -> Step) -> R {
    result
}

impl Machine {
    pub(crate) fn is_batch(&self) -> bool {
        self.is_batched_read() || matches!(self, Self::BatchedWrite(_))
    }

    pub(crate) fn is_batched_read(&self) -> bool {
        matches!(
            self,
            Self::BatchedGet(_) | Self::BatchedSiblings(_) | Self::BatchedStrong(_)
        )
    }

    pub(crate) fn next_wake_ms(&self) -> Option<u64> {
        with!(self, it => it.next_wake_ms(), unchanged)
    }

    pub(crate) fn awaits(&self, node: NodeId, attempt: Attempt) -> bool {
        with!(self, it => it.awaits(node, attempt), unchanged)
    }

    pub(crate) fn is_finished(&self) -> bool {
        with!(self, it => it.is_finished(), unchanged)
    }

    /// Returns the outstanding requests. Nodes still answer them, but the answers are ignored.
    pub(crate) fn cancel(&mut self, core: &mut Core) -> Vec<(NodeId, Attempt)> {
        with!(self, it => it.cancel(core), unchanged)
    }
}
