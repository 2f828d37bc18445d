//! Operations that run, and how their results reach the event loop of one thread: threads of the
//! core add them to a parcel and wake the loop, which takes all that are there at once.

use crate::parcel::Parcel;
use crate::values::Show;
use annulet::facade::{self, Call, Completions};
use napi::bindgen_prelude::*;
use napi::threadsafe_function::ThreadsafeFunctionCallMode;
use napi_derive::napi;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Where the results for one thread arrive.
#[napi]
#[derive(Clone)]
pub struct Port {
    /// Operations by their numbers, to be given up. JavaScript gives the numbers, and the one of an
    /// operation that is over to another one, so there are as many as ever ran at once.
    running: Arc<Running>,
    completions: Arc<Completions<Parcel>>,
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
    /// Nothing panics while it is held, and nothing tears the list.
    fn lock(&self) -> MutexGuard<'_, Vec<Option<Call>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the operation that has this number now; `None`: it could not be begun.
    fn note(&self, id: u32, call: Option<Call>) {
        let mut running = self.lock();
        let place = id as usize;
        if running.len() <= place {
            running.resize_with(place + 1, || None);
        }
        running[place] = call;
    }
}

impl Drop for Running {
    /// The thread has ended: nobody waits for any of them.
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
        let listener = Arc::<Listener>::default();
        let current = Arc::clone(&listener);
        let wake = move || current.lock().iter().for_each(|wake| wake());
        Self {
            running: Arc::default(),
            completions: Arc::new(Completions::new(wake)),
            listener,
        }
    }

    /// From now on the event loop calls `deliver` whenever there are results to be taken. It does
    /// not keep the loop alive. It must be called before an operation begins.
    #[napi]
    pub fn listen(&self, deliver: Function<(), ()>) -> Result<()> {
        let deliver = deliver
            .build_threadsafe_function::<()>()
            .callee_handled::<false>()
            .weak::<true>()
            .build()?;
        *self.listener.lock() = Some(Box::new(move || {
            // If the loop has ended nobody waits.
            deliver.call((), ThreadsafeFunctionCallMode::NonBlocking);
        }));
        Ok(())
    }

    /// Undoes `listen`. No operation may be in flight, since its result would wake nobody.
    #[napi]
    pub fn unlisten(&self) {
        *self.listener.lock() = None;
    }

    /// Lets everything run that was begun.
    #[napi]
    pub fn go(&self) {
        facade::go();
    }

    /// Gives an operation up, unless it is over.
    #[napi]
    pub fn cancel(&self, id: u32) {
        let running = self.running.lock();
        if let Some(Some(call)) = running.get(id as usize) {
            call.cancel();
        }
    }

    /// All results that are there: of each the operation's number, whether it went well, and what
    /// it gave or what is wrong.
    #[napi]
    pub fn take<'env>(&self, env: &'env Env) -> Result<Vec<Unknown<'env>>> {
        self.completions.take(Parcel::default()).hand_over(env)
    }
}

impl Port {
    /// Begins an operation, under this number.
    pub(crate) fn begin<T: Show>(
        &self,
        id: u32,
        work: impl Future<Output = annulet::Result<T>> + Send + 'static,
    ) {
        self.begin_by(id, |caller| {
            facade::begin(work, |result| caller.tell(result))
        });
    }

    /// The same of one that `begin` begins, and whose result it tells.
    pub(crate) fn begin_by(&self, id: u32, begin: impl FnOnce(Caller) -> annulet::Result<Call>) {
        let caller = || Caller {
            completions: Arc::clone(&self.completions),
            id,
        };
        let call = begin(caller()).map_err(|error| caller().tell::<()>(Err(error)));
        self.running.note(id, call.ok());
    }
}

/// Who waits for the result of an operation.
pub(crate) struct Caller {
    completions: Arc<Completions<Parcel>>,
    id: u32,
}

impl Caller {
    pub(crate) fn tell<T: Show>(self, result: annulet::Result<T>) {
        self.completions.add(|parcel| {
            parcel.count(self.id as usize);
            result.show(parcel);
        });
    }
}
