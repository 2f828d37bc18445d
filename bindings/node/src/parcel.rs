//! Results on their way to JavaScript: bytes that `parcel.cjs` reads in the order in which they are
//! written here. Each object that the native side makes there costs more than reading a whole
//! result, so there are a few buffers for many results.

use bytes::Bytes;
use napi::bindgen_prelude::*;
use napi_derive::napi;

/// Bytes of a buffer that many values share. Whoever keeps one of them keeps all, so there are as
/// many as in the buffers that Node's own small ones share.
const SHARED: usize = 8 << 10;
/// Values from this length on have a buffer of their own.
const LONG: usize = 4 << 10;
/// Where shorter ones may begin, so that JavaScript can look at them as numbers of any kind.
const ALIGNMENT: usize = 8;

/// Something of this module's, made an object of JavaScript when it is handed over.
type Handle = Box<dyn for<'env> FnOnce(&'env Env) -> Result<Unknown<'env>> + Send>;

/// What reads results, as it was when this was built: `native.cjs` takes no module that was built
/// with anything else.
#[napi]
pub(crate) fn readers() -> String {
    [include_str!("../parcel.cjs"), include_str!("../values.cjs")].concat()
}

/// See the module.
#[derive(Default)]
pub(crate) struct Parcel {
    parts: Vec<Part>,
    /// What comes next; no item lies in two parts.
    open: Vec<u8>,
}

enum Part {
    Bytes(Bytes),
    Handle(Handle),
}

impl Parcel {
    fn item(&mut self) -> &mut Vec<u8> {
        if self.open.len() >= SHARED {
            self.begin_next();
        }
        &mut self.open
    }

    /// Where there is so much there is more: growing would copy it again and again.
    #[cold]
    fn begin_next(&mut self) {
        self.close();
        self.open.reserve(SHARED + LONG);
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

    /// A number of things: nobody holds four thousand million of any.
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
        if bytes.len() >= LONG {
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

    /// A text that is given as its bytes.
    pub(crate) fn ascii(&mut self, text: &[u8]) {
        self.count(text.len());
        self.open.extend_from_slice(text);
    }

    pub(crate) fn maybe<T>(&mut self, given: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.flag(given.is_some());
        if let Some(given) = given {
            write(self, given);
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

    /// Its parts, as JavaScript gets them.
    pub(crate) fn hand_over(mut self, env: &Env) -> Result<Vec<Unknown<'_>>> {
        self.close();
        let parts = self.parts.into_iter().map(|part| match part {
            Part::Bytes(bytes) => BufferSlice::copy_from(env, bytes)?.into_unknown(env),
            Part::Handle(handle) => handle(env),
        });
        parts.collect()
    }
}
