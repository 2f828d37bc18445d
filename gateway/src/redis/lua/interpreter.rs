//! The virtual machine of one batch. Its scripts share only read-only tables.

use super::convert::{Abort, Extractor, InLua};
use super::threads::{Running, Shared, lock};
use super::{FULL, Limits, compile};
use crate::clock::{self, ThreadClock};
use annulet_protocol::sync::Mutex;
use annulet_redis::script::{Call, Interpreter, Purpose, sha1_hex};
use annulet_redis::{Reason, Reply};
use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, LuaString, StdLib, Value, Variadic, VmState};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

pub(in crate::redis) struct Luau {
    limits: Limits,
    started: Instant,
    /// Created for the first script.
    machine: Option<Machine>,
    has_exceeded_limits: bool,
    watched: Option<Arc<Mutex<Shared>>>,
    /// The number of scripts that have started.
    count: usize,
    /// The indexes of the scripts that are known to exceed the time limit.
    refused: Vec<usize>,
}

impl Luau {
    pub(in crate::redis) fn new(limits: Limits) -> Self {
        Self {
            limits,
            started: clock::now(),
            machine: None,
            has_exceeded_limits: false,
            watched: None,
            count: 0,
            refused: Vec::new(),
        }
    }

    pub(super) fn watched(limits: Limits, shared: Arc<Mutex<Shared>>, refused: Vec<usize>) -> Self {
        Self {
            watched: Some(shared),
            refused,
            ..Self::new(limits)
        }
    }

    fn report(&self, running: Option<Running>) {
        if let Some(shared) = &self.watched {
            lock(shared).running = running;
        }
    }

    pub(super) fn has_exceeded_limits(&self) -> bool {
        self.has_exceeded_limits
    }

    fn machine(&mut self) -> Result<&Machine, Abort> {
        let machine = self
            .machine
            .take()
            .map_or_else(|| Machine::new(self.limits), Ok);
        Ok(self.machine.insert(machine.map_err(|_| Abort::Memory)?))
    }
}

impl Interpreter for Luau {
    fn run(&mut self, call: &Call, seed: u64, command: &mut dyn FnMut(&[Bytes]) -> Reply) -> Reply {
        let script = &call.script;
        let bytecode = match script
            .compiled
            .get_or_init(|| compile::script(&script.body))
        {
            Err(error) => return error.clone(),
            Ok(_) if call.purpose == Purpose::Load => return Reply::bulk(script.sha.clone()),
            Ok(bytecode) => bytecode,
        };
        let index = self.count;
        self.count += 1;
        if self.refused.contains(&index) {
            return over_limit(&Abort::Time, FULL);
        }
        let used = clock::thread_time();
        let time_max = used + self.limits.time;
        let clock = ThreadClock::current(used);
        self.report(Some(Running {
            index,
            clock,
            time_max,
        }));
        let ran = self
            .machine()
            .and_then(|machine| machine.run(bytecode, call, seed, command));
        self.report(None);
        match ran {
            Ok(reply) | Err(Abort::Refused(reply)) => reply,
            Err(abort) => {
                self.machine = None;
                self.has_exceeded_limits = true;
                over_limit(&abort, self.limits)
            }
        }
    }

    fn is_batch_due(&self) -> bool {
        self.has_exceeded_limits || clock::now() - self.started > BATCH_TIME
    }
}

fn over_limit(abort: &Abort, limits: Limits) -> Reply {
    let limit = match abort {
        Abort::Time => format!("{} ms of processor time", limits.time.as_millis()),
        _ => format!("{} MiB of memory", limits.memory_bytes >> 20),
    };
    let why = format!("the script needs more than {limit}, and has changed nothing");
    Reply::refusal(Reason::Limit, why)
}

struct Machine {
    lua: Lua,
    /// The function that the prelude returns.
    runner: Function,
    guard: Rc<Guard>,
    limits: Limits,
}

impl Machine {
    fn new(limits: Limits) -> mlua::Result<Self> {
        static PRELUDE: LazyLock<Vec<u8>> = LazyLock::new(|| {
            compile::bytecode(include_bytes!("prelude.lua")).expect("the prelude is valid Lua")
        });
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::DEBUG;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let guard = Rc::new(Guard {
            abort: RefCell::new(None),
            next_check: Cell::new(clock::now()),
            thread_time_max: Cell::new(Duration::ZERO),
        });
        let refusing = guard.clone();
        let exceeding = guard.clone();
        let checking = guard.clone();
        let refuse = lua.create_function(move |_, feature: String| {
            let why = format!("Annulet does not support {feature} in scripts");
            Err::<(), _>(refusing.abort(Abort::Refused(Reply::refusal(Reason::Command, why))))
        })?;
        let exceed = lua.create_function(move |_, is_time: bool| {
            Err::<(), _>(exceeding.abort(if is_time { Abort::Time } else { Abort::Memory }))
        })?;
        let sha1 = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        let search_steps_max = limits.time.as_nanos() as f64;
        let prelude = lua
            .load(&PRELUDE[..])
            .set_name("=prelude")
            .set_mode(ChunkMode::Binary);
        let runner = prelude.call((refuse, exceed, sha1, search_steps_max))?;
        lua.set_interrupt(move |_| checking.check());
        lua.set_memory_limit(limits.memory_bytes)?;
        Ok(Self {
            lua,
            runner,
            guard,
            limits,
        })
    }

    fn run(
        &self,
        bytecode: &[u8],
        call: &Call,
        seed: u64,
        command: &mut dyn FnMut(&[Bytes]) -> Reply,
    ) -> Result<Reply, Abort> {
        let lua = &self.lua;
        let guard = &self.guard;
        let extractor = || Extractor {
            bytes_left: self.limits.memory_bytes,
        };
        guard.start(self.limits.time);
        let dispatch = |_: &Lua, arguments: Variadic<Value>| {
            let request = extractor()
                .request(&arguments)
                .map_err(|why| guard.abort(why))?;
            match request.map(|request| command(&request)) {
                None => Ok(InLua(Reply::error(
                    "ERR Command arguments must be strings or integers",
                ))),
                Some(refusal @ Reply::Refusal(..)) => Err(guard.abort(Abort::Refused(refusal))),
                Some(reply) => Ok(InLua(reply)),
            }
        };
        let result = lua.scope(|scope| {
            // Garbage counts against the memory limit.
            if lua.used_memory() > GARBAGE_BYTES_MAX {
                lua.gc_collect()?;
            }
            let script = lua
                .load(bytecode)
                .set_name("=user_script")
                .set_mode(ChunkMode::Binary);
            let list = |items: &[Bytes]| {
                InLua(Reply::Array(
                    items.iter().cloned().map(Reply::Bulk).collect(),
                ))
            };
            let keys = list(&call.keys);
            let arguments = list(&call.arguments);
            let dispatch = scope.create_function_mut(dispatch)?;
            let sha = call.script.sha.as_str();
            let inputs = (
                script.into_function()?,
                sha,
                keys,
                arguments,
                seed as i32,
                dispatch,
            );
            self.runner.call::<Value>(inputs)
        });
        if let Some(abort) = guard.abort.take() {
            return Err(abort);
        }
        // The prelude turns all other errors into replies.
        extractor().reply(&result.map_err(|_| Abort::Memory)?, 0)
    }
}

/// Ends a script. Its error is raised again at every call and loop, so `pcall` cannot hide it.
struct Guard {
    abort: RefCell<Option<Abort>>,
    /// Reading the processor time is slow, and the script cannot have used it up before this.
    next_check: Cell<Instant>,
    thread_time_max: Cell<Duration>,
}

impl Guard {
    fn start(&self, time: Duration) {
        self.next_check.set(clock::now() + time);
        self.thread_time_max.set(clock::thread_time() + time);
    }

    fn check(&self) -> mlua::Result<VmState> {
        if self.abort.borrow().is_some() {
            return Err(aborted());
        }
        let now = clock::now();
        if now >= self.next_check.get() {
            let left = self.thread_time_max.get().checked_sub(clock::thread_time());
            self.next_check
                .set(now + left.ok_or_else(|| self.abort(Abort::Time))?);
        }
        Ok(VmState::Continue)
    }

    fn abort(&self, why: Abort) -> mlua::Error {
        self.abort.borrow_mut().get_or_insert(why);
        aborted()
    }
}

fn aborted() -> mlua::Error {
    mlua::Error::runtime("the script was aborted")
}

/// After this long, a batch starts no further member.
const BATCH_TIME: Duration = Duration::from_millis(50);
const GARBAGE_BYTES_MAX: usize = 1 << 20;
