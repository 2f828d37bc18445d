//! The lock handle of the bindings.

use super::client::Owned;
use annulet_coordinator::Result;
use std::mem::DropGuard;
use std::sync::Arc;

/// A held lock, see [`crate::Lock`]. Dropping the last handle releases it. A forked process does
/// not hold its parent's locks, and never releases them.
#[derive(Clone, Debug)]
pub struct Lock {
    owned: Arc<Owned<crate::Lock>>,
    token: u64,
}

impl Lock {
    pub(super) fn new(lock: crate::Lock) -> Self {
        Self {
            token: lock.token(),
            owned: Arc::new(Owned::new(lock)),
        }
    }

    /// See [`crate::Lock::token`].
    pub fn token(&self) -> u64 {
        self.token
    }

    /// See [`crate::Lock::is_held`].
    pub fn is_held(&self) -> bool {
        self.owned.get().is_ok_and(crate::Lock::is_held)
    }

    /// See [`crate::Lock::release`]. The lock is released even if the future is never polled,
    /// because a binding may cancel a call before it starts.
    ///
    /// # Errors
    /// As the linked method.
    pub fn release(&self) -> impl Future<Output = Result<()>> + Send + use<> {
        let guard = DropGuard::new(self.clone(), |lock| lock.abandon());
        async move { guard.owned.get()?.release().await }
    }

    /// Releases the lock in the background, although other handles of it remain.
    pub fn abandon(&self) {
        if let Ok(lock) = self.owned.get() {
            lock.abandon();
        }
    }
}
