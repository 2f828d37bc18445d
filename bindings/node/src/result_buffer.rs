//! Encodes a batch of results as bytes, which `parcel.cjs` reads in the order of writing. Creating
//! one JavaScript object from native code costs more than decoding a whole result, so many results
//! share a few buffers.

use bytes::Bytes;
use napi::bindgen_prelude::*;
use napi_derive::napi;

/// The target size of a shared buffer. Retaining one value retains its whole buffer, so this
/// matches the size of Node's own `Buffer` pool.
const SHARED_BYTES: usize = 8 << 10;
/// Values of at least this length get their own buffer.
const OWN_BUFFER_BYTES_MIN: usize = 4 << 10;
/// The alignment of shorter values, so that JavaScript can view them as any typed array.
const ALIGNMENT: usize = 8;

/// A native handle, which becomes a JavaScript object when the buffer is delivered.
type Handle = Box<dyn for<'env> FnOnce(&'env Env) -> Result<Unknown<'env>> + Send>;

/// The source of the decoders at build time. `native.cjs` refuses a module that was built with
/// different ones.
#[napi]
pub(crate) fn readers() -> String {
    [include_str!("../parcel.cjs"), include_str!("../values.cjs")].concat()
}

/// A batch of encoded results.
#[derive(Default)]
pub(crate) struct ResultBuffer {
    parts: Vec<Part>,
    /// The part being written. No item spans two parts.
    open: Vec<u8>,
}

enum Part {
    Bytes(Bytes),
    Handle(Handle),
}

impl ResultBuffer {
    fn item(&mut self) -> &mut Vec<u8> {
        if self.open.len() >= SHARED_BYTES {
            self.begin_next();
        }
        &mut self.open
    }

    /// Starts the next part at full capacity, because a large batch is likely to fill it too.
    #[cold]
    fn begin_next(&mut self) {
        self.close();
        self.open.reserve(SHARED_BYTES + OWN_BUFFER_BYTES_MIN);
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            let whole = std::mem::take(&mut self.open);
            self.parts.push(Part::Bytes(whole.into()));
        }
    }

    pub(crate) fn flag(&mut self, flag: bool) {
        self.item().push(flag.into());
    }

    /// A length or count, which always fits in 32 bits.
    pub(crate) fn count(&mut self, count: usize) {
        self.item().extend_from_slice(&(count as u32).to_le_bytes());
    }

    pub(crate) fn number(&mut self, number: f64) {
        self.item().extend_from_slice(&number.to_le_bytes());
    }

    /// An integer that JavaScript reads as a `bigint`.
    pub(crate) fn integer(&mut self, integer: i64) {
        self.item().extend_from_slice(&integer.to_le_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &Bytes) {
        self.count(bytes.len());
        if bytes.len() >= OWN_BUFFER_BYTES_MIN {
            self.close();
            self.parts.push(Part::Bytes(bytes.clone()));
        } else if !bytes.is_empty() {
            let begins = self.open.len().next_multiple_of(ALIGNMENT);
            self.open.resize(begins, 0);
            self.open.extend_from_slice(bytes);
        }
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.ascii(text.as_bytes());
    }

    /// Text that is already encoded as bytes.
    pub(crate) fn ascii(&mut self, text: &[u8]) {
        self.count(text.len());
        self.open.extend_from_slice(text);
    }

    pub(crate) fn maybe<T>(&mut self, option: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.flag(option.is_some());
        if let Some(value) = option {
            write(self, value);
        }
    }

    pub(crate) fn list<T>(
        &mut self,
        list: impl ExactSizeIterator<Item = T>,
        write: impl Fn(&mut Self, T),
    ) {
        self.count(list.len());
        list.for_each(|one| write(self, one));
    }

    pub(crate) fn handle<T: ToNapiValue + Send + 'static>(&mut self, handle: T) {
        self.close();
        let made: Handle = Box::new(move |env| handle.into_unknown(env));
        self.parts.push(Part::Handle(made));
    }

    /// Converts the parts to JavaScript values.
    pub(crate) fn into_js(mut self, env: &Env) -> Result<Vec<Unknown<'_>>> {
        self.close();
        let parts = self.parts.into_iter().map(|part| match part {
            Part::Bytes(bytes) => BufferSlice::copy_from(env, bytes)?.into_unknown(env),
            Part::Handle(handle) => handle(env),
        });
        parts.collect()
    }
}
