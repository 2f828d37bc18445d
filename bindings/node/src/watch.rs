//! A watch of one key.

use crate::port::Port;
use crate::result_buffer::ResultBuffer;
use crate::values::Encode;
use annulet::facade::{self, WatchEvent};
use napi_derive::napi;

/// A watch. It closes if it is garbage-collected.
#[napi]
pub struct Watch {
    watch: facade::Watch,
}

#[napi]
impl Watch {
    #[napi]
    pub fn next(&self, port: &Port, id: u32, seen: f64) {
        port.begin(id, self.watch.next(seen as u64));
    }

    #[napi]
    pub fn close(&self) {
        self.watch.close();
    }
}

impl Encode for facade::Watch {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Watch { watch: self });
    }
}

impl Encode for facade::NumberedEvent {
    /// `watch.cjs` makes one call at a time and counts the events, so it needs no number.
    fn encode_into(self, buffer: &mut ResultBuffer) {
        let (state, entry, error) = match self.event {
            WatchEvent::Value(entry) => ("value", Some(entry), None),
            WatchEvent::Absent => ("absent", None, None),
            WatchEvent::Unavailable(error) => ("unavailable", None, Some(error)),
        };
        buffer.text(state);
        entry.encode_into(buffer);
        error.encode_into(buffer);
    }
}
