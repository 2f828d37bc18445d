//! Tracks running operations and delivers their results to one thread's event loop. Client threads
//! append results to a buffer and wake the loop, which takes them in one batch.

use crate::result_buffer::ResultBuffer;
use crate::values::Encode;
use annulet::facade::{self, Call, Completions};
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The completion queue of one JavaScript thread.
#[napi]
#[derive(Clone)]
pub struct Port {
    /// Operations by id, for cancellation. JavaScript assigns the ids and reuses those of finished
    /// operations, so the table grows only to the peak concurrency.
    running: Arc<Running>,
    completions: Arc<Completions<ResultBuffer>>,
    listener: Arc<Listener>,
}

/// Wakes the event loop. Test runners report a thread-safe function as an open handle even if it is
/// unreferenced, so there is none while no call is in flight.
#[derive(Default)]
struct Listener(Mutex<Option<Wake>>);

type Wake = Box<dyn Fn() + Send>;

impl Listener {
    /// The function is replaced as a whole, so poisoning needs no handling.
    fn lock(&self) -> MutexGuard<'_, Option<Wake>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct Running(Mutex<Vec<Option<Call>>>);

impl Running {
    /// No panic can leave the table inconsistent, so poisoning needs no handling.
    fn lock(&self) -> MutexGuard<'_, Vec<Option<Call>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the operation that now has this id, or `None` if it failed to start.
    fn set(&self, id: u32, call: Option<Call>) {
        let mut running = self.lock();
        let index = id as usize;
        if running.len() <= index {
            running.resize_with(index + 1, || None);
        }
        running[index] = call;
    }
}

impl Drop for Running {
    /// Cancels all operations, because their JavaScript thread has exited.
    fn drop(&mut self) {
        self.lock().iter().flatten().for_each(Call::cancel);
    }
}

#[napi]
impl Port {
    #[napi(constructor)]
    pub fn new() -> Self {
        // Node cannot fork itself.
        facade::count_forks();
        facade::collect_logs();
        let listener = Arc::<Listener>::default();
        let current = Arc::clone(&listener);
        let wake = move || current.lock().iter().for_each(|wake| wake());
        Self {
            running: Arc::default(),
            completions: Arc::new(Completions::new(wake)),
            listener,
        }
    }

    /// Makes the event loop call `deliver` whenever results are ready, without keeping the loop
    /// alive. It must be called before an operation starts.
    #[napi]
    pub fn listen(&self, deliver: Function<(), ()>) -> Result<()> {
        let deliver = deliver
            .build_threadsafe_function::<()>()
            .callee_handled::<false>()
            .weak::<true>()
            .build()?;
        *self.listener.lock() = Some(Box::new(move || {
            // This fails only if the loop has exited, and then there are no waiters.
            deliver.call((), ThreadsafeFunctionCallMode::NonBlocking);
        }));
        Ok(())
    }

    /// Undoes `listen`. No operation may be in flight, because its result would not wake the loop.
    #[napi]
    pub fn unlisten(&self) {
        *self.listener.lock() = None;
    }

    /// Runs all operations that were started since the last call.
    #[napi]
    pub fn go(&self) {
        facade::go();
    }

    /// Cancels an operation, unless it has finished.
    #[napi]
    pub fn cancel(&self, id: u32) {
        let running = self.running.lock();
        if let Some(Some(call)) = running.get(id as usize) {
            call.cancel();
        }
    }

    /// Takes the core's events, if there are any: whether each is a warning, and its message.
    #[napi]
    pub fn take_logs(&self) -> Option<Vec<(bool, String)>> {
        let records = facade::take_logs().into_iter();
        (records.len() > 0).then(|| records.map(|one| (one.is_warning, one.message)).collect())
    }

    /// Takes all ready results. Each is an operation's id, a success flag, and the value or error.
    #[napi]
    pub fn take<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        self.completions.take(ResultBuffer::default()).into_js(env)
    }
}

impl Port {
    /// Starts an operation with this id.
    pub(crate) fn begin<T: Encode>(
        &self,
        id: u32,
        work: impl Future<Output = annulet::Result<T>> + Send + 'static,
    ) {
        self.begin_with(id, |caller| {
            facade::begin(work, |result| caller.complete(result))
        });
    }

    /// Starts an operation through `begin`, which must report the result to the `Caller`.
    pub(crate) fn begin_with(&self, id: u32, begin: impl FnOnce(Caller) -> annulet::Result<Call>) {
        let caller = || Caller {
            completions: Arc::clone(&self.completions),
            id,
        };
        let call = begin(caller()).map_err(|error| caller().complete::<()>(Err(error)));
        self.running.set(id, call.ok());
    }
}

/// The destination of one operation's result.
pub(crate) struct Caller {
    completions: Arc<Completions<ResultBuffer>>,
    id: u32,
}

impl Caller {
    pub(crate) fn complete<T: Encode>(self, result: annulet::Result<T>) {
        self.completions.add(|buffer| {
            buffer.count(self.id as usize);
            result.encode_into(buffer);
        });
    }
}
