//! The steps of a get that computes a missing value.

use super::bucket::Bucket;
use super::client::Owned;
use crate::bucket::fill::{self, FillOptions, Lookup};
use crate::bucket::route::lock;
use crate::options::Entry;
use annulet_coordinator::{Error, Result};
use annulet_protocol::sync::Mutex;
use bytes::Bytes;
use std::sync::Arc;

/// Call [`Fill::hit`], then [`Fill::value`], and if neither has an entry, compute the value and
/// call [`Fill::commit`]. In every case, end with [`Fill::leave`].
#[derive(Debug)]
pub struct Fill(Arc<Owned<Call>>);

#[derive(Debug)]
struct Call {
    bucket: Bucket,
    key: Bytes,
    options: Result<FillOptions>,
    state: Mutex<FillState>,
}

#[derive(Debug)]
enum FillState {
    Reading,
    Computing(Box<fill::Fill>),
    Left,
}

impl Fill {
    pub(super) fn new(bucket: Bucket, key: Bytes, options: Result<FillOptions>) -> Self {
        let state = Mutex::new(FillState::Reading);
        Self(Arc::new(Owned::new(Call {
            bucket,
            key,
            options,
            state,
        })))
    }

    /// The entry, if the near cache has one.
    pub fn hit(&self) -> Option<Entry> {
        let call = self.0.get().ok()?;
        call.bucket
            .ours()
            .ok()?
            .fill_hit(&call.key, call.options.as_ref().ok()?)
    }

    /// The stored entry or another caller's; `None` if this caller must compute it.
    ///
    /// # Errors
    /// As [`crate::Bucket::get_or_compute`].
    pub fn value(&self) -> impl Future<Output = Result<Option<Entry>>> + Send + use<> {
        let owned = Arc::clone(&self.0);
        async move {
            let call = owned.get()?;
            let options = call.options.as_ref().map_err(Error::clone)?;
            match Box::pin(call.bucket.ours()?.begin_fill(call.key.clone(), options)).await? {
                Lookup::Hit(entry) => Ok(Some(entry)),
                Lookup::Miss(fill) => {
                    if let state @ FillState::Reading = &mut *lock(&call.state) {
                        *state = FillState::Computing(fill);
                    }
                    Ok(None)
                }
            }
        }
    }

    /// Stores the computed value if it can, and returns its entry.
    ///
    /// # Errors
    /// As [`crate::Bucket::get_or_compute`].
    pub fn commit(&self, value: Bytes) -> impl Future<Output = Result<Entry>> + Send + use<> {
        let owned = Arc::clone(&self.0);
        async move {
            match owned.get()?.take() {
                FillState::Computing(fill) => Box::pin(fill.commit(value)).await,
                FillState::Reading | FillState::Left => Err(Error::given_up()),
            }
        }
    }

    /// Lets the next caller compute, without waiting for a garbage collector.
    pub fn leave(&self) {
        drop(self.0.get().map(Call::take));
    }
}

impl Call {
    fn take(&self) -> FillState {
        std::mem::replace(&mut *lock(&self.state), FillState::Left)
    }
}
