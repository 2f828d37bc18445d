//! Cancellation of operations.

use crate::values::Failure;
use annulet::facade::{self, Call};
use annulet::{Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Cancels one operation, whether or not it has started.
#[derive(Default, uniffi::Object)]
pub(crate) struct Token {
    state: Mutex<TokenState>,
}

#[derive(Default)]
enum TokenState {
    #[default]
    Waiting,
    Running(Call),
    Cancelled,
}

#[uniffi::export]
impl Token {
    #[uniffi::constructor]
    fn new() -> Arc<Self> {
        Arc::default()
    }

    fn cancel(&self) {
        let before = std::mem::replace(&mut *self.lock(), TokenState::Cancelled);
        if let TokenState::Running(call) = before {
            call.cancel();
        }
    }
}

impl Token {
    /// Runs an operation on the runtime that all clients of the process share.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl Future<Output = annulet::Result<T>> + Send + 'static,
    ) -> Result<T, Failure> {
        let task = self.start(|| {
            let task = facade::spawn(operation)?;
            let call = task.call();
            Ok((task, call))
        })?;
        Ok(task.await?)
    }

    /// Calls `start` unless the token is cancelled, and returns the future that it creates.
    pub(crate) fn start<F>(
        &self,
        start: impl FnOnce() -> annulet::Result<(F, Call)>,
    ) -> annulet::Result<F> {
        let mut state = self.lock();
        if matches!(*state, TokenState::Cancelled) {
            return Err(Error::new(ErrorKind::Closed, "the operation was cancelled"));
        }
        let (future, call) = start()?;
        *state = TokenState::Running(call);
        Ok(future)
    }

    /// No panic can leave the state inconsistent, so poisoning needs no handling.
    fn lock(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
