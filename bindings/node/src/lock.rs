//! A held lock.

use crate::port::Port;
use crate::result_buffer::ResultBuffer;
use crate::values::Encode;
use annulet::facade;
use napi_derive::napi;

/// A held lock. The garbage collector releases it, so `lock.cjs` keeps it reachable.
#[napi]
pub struct Lock {
    lock: facade::Lock,
}

impl Encode for facade::Lock {
    fn encode_into(self, buffer: &mut ResultBuffer) {
        buffer.handle(Lock { lock: self });
    }
}

#[napi]
impl Lock {
    /// A `bigint` in JavaScript.
    #[napi]
    pub fn token(&self) -> u64 {
        self.lock.token()
    }

    #[napi]
    pub fn is_held(&self) -> bool {
        self.lock.is_held()
    }

    #[napi]
    pub fn release(&self, port: &Port, id: u32) {
        port.begin(id, self.lock.release());
    }
}
