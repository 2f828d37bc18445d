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
    /// `deliver` is called, by the event loop, whenever there are results to be taken. It does not
    /// keep the loop alive.
    #[napi(constructor)]
    pub fn new(deliver: Function<(), ()>) -> Result<Self> {
        // Node cannot fork itself.
        facade::count_forks();
        let deliver = deliver
            .build_threadsafe_function::<()>()
            .callee_handled::<false>()
            .weak::<true>()
            .build()?;
        let wake = move || {
            // If the loop has ended nobody waits.
            deliver.call((), ThreadsafeFunctionCallMode::NonBlocking);
        };
        Ok(Self {
            running: Arc::default(),
            completions: Arc::new(Completions::new(wake)),
        })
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
