//! A watch of one key.

use crate::token::Token;
use crate::values::{Failure, Read};
use annulet::facade::{self, WatchEvent};
use std::sync::Arc;

/// A watch. It closes when Swift releases it.
#[derive(uniffi::Object)]
pub(crate) struct Watch(pub(crate) facade::Watch);

/// See [`facade::NumberedEvent`].
#[derive(uniffi::Record)]
pub(crate) struct NumberedEvent {
    number: u64,
    read: Read,
}

#[uniffi::export]
impl Watch {
    async fn next(&self, token: Arc<Token>, seen: u64) -> Result<Option<NumberedEvent>, Failure> {
        let next = token.start(|| Ok(self.0.next(seen).cancellable()))?;
        Ok(next.await?.map(Into::into))
    }

    /// UniFFI reserves the name `close`.
    fn stop(&self) {
        self.0.close();
    }
}

impl From<facade::NumberedEvent> for NumberedEvent {
    fn from(facade::NumberedEvent { number, event }: facade::NumberedEvent) -> Self {
        let read = Read::from(match event {
            WatchEvent::Value(entry) => Ok(Some(entry)),
            WatchEvent::Absent => Ok(None),
            WatchEvent::Unavailable(error) => Err(error),
        });
        Self { number, read }
    }
}
