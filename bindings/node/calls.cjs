'use strict'
// Operations of this thread that run, and their promises. Results come many with one wake-up.

// Node's own: the global one may be a browser's, as with jsdom and in Electron, or a test's.
const { clearInterval, setImmediate, setInterval } = require('node:timers')
const gets = require('./gets.cjs')
const { log } = require('./log.cjs')
const native = require('./native.cjs')
const { Parcel } = require('./parcel.cjs')
const { error: readError } = require('./values.cjs').read

/** Calls by the numbers of their operations, which are used again. */
const pending = []
/** Numbers of calls that are over. */
const free = []
const port = new native.Port()
/**
 * The timer that keeps the process alive during calls, which the native side does not. It exists
 * only while the port listens, so that an idle client has no handle for a test runner to report.
 */
let alive = null
let isIdleCheckDue = false

function listen() {
  if (alive === null) {
    port.listen(deliver)
    // The longest interval there is, so that it fires every 24 days.
    alive = setInterval(() => {}, 0x7fffffff)
  }
  alive.ref()
}

/** Frees the handles unless another call follows in this iteration of the event loop. */
function idle() {
  alive.unref()
  if (isIdleCheckDue) return
  isIdleCheckDue = true
  setImmediate(unlistenIfIdle).unref()
}

function unlistenIfIdle() {
  isIdleCheckDue = false
  if (pending.length > free.length) return
  clearInterval(alive)
  alive = null
  port.unlisten()
}

/** Whether what was begun is about to be let run: once for all that is begun in this turn. */
let isGoing = false
/** What follows it runs when this turn is over. Test frameworks replace `queueMicrotask`, not this. */
const soon = Promise.resolve()

function go() {
  isGoing = false
  gets.handOver()
  port.go()
}

/** Calls under way by their signals: one listener serves all calls of a signal. */
const watched = new WeakMap()

function deliver() {
  const parcel = new Parcel(port.take())
  while (!parcel.isOver) {
    const call = pending[parcel.count()]
    // Read to its end before anything else happens: other results follow.
    const isDone = parcel.flag()
    const shown = isDone ? call.show(parcel) : readError(parcel)
    release(call)
    settle(call, isDone ? call.resolve : (error) => fail(call, error), shown)
  }
  log(port.takeLogs())
}

/**
 * Rejects a call by an error that says where it is awaited. V8 finds that place from a callback of
 * a promise, through the call's own `resolve`, and a call that succeeds pays nothing for it.
 */
function fail({ resolve, reject }, error) {
  const trace = () => {
    Error.captureStackTrace(error, trace)
    throw error
  }
  soon.then(trace).then(resolve, reject)
}

/** Hands what a call gave, or its error, to one of the functions that settle it. */
function settle(call, tell, shown) {
  try {
    if (call.signal !== undefined) unwatch(call)
    tell(shown)
  } catch (error) {
    // What is the matter with one call is no other's business.
    call.reject(error)
  }
}

/** Gives a call its number. */
function reserve(call) {
  if (pending.length === free.length) listen()
  call.id = free.length > 0 ? free.pop() : pending.length
  pending[call.id] = call
}

function release({ id }) {
  pending[id] = undefined
  free.push(id)
  if (pending.length === free.length) idle()
}

function watch(call) {
  const { signal } = call
  let watch = watched.get(signal)
  if (watch === undefined) {
    const calls = new Set()
    const abort = () => {
      // Only what is begun can be given up.
      gets.handOver()
      for (const { id, reject } of calls) {
        port.cancel(id)
        reject(signal.reason)
      }
    }
    watch = { calls, abort }
    watched.set(signal, watch)
  }
  if (watch.calls.size === 0) signal.addEventListener('abort', watch.abort)
  watch.calls.add(call)
  // What the call was given may have aborted it meanwhile.
  if (signal.aborted) watch.abort()
}

function unwatch(call) {
  const watch = watched.get(call.signal)
  if (watch !== undefined && watch.calls.delete(call) && watch.calls.size === 0) {
    call.signal.removeEventListener('abort', watch.abort)
  }
}

/**
 * Lets an operation run that `start` begins, with the options that `read` makes of what was given:
 * a promise of what `show` reads of its result. When the signal is aborted the operation is given
 * up.
 */
function run(read, given, show, start) {
  // No get comes behind what was called after it, such as `close`.
  gets.handOver()
  return join(read, given, show, start)
}

/** The same for a get, which may join those that wait. */
function join(read, given, show, start) {
  return new Promise((resolve, reject) => {
    const options = read(given)
    const { signal } = options
    if (signal !== undefined) signal.throwIfAborted()
    const call = { id: 0, resolve, reject, show, signal }
    reserve(call)
    try {
      start(call.id, options)
    } catch (error) {
      release(call)
      throw error
    }
    if (!isGoing) {
      isGoing = true
      soon.then(go)
    }
    if (signal !== undefined) watch(call)
  })
}

/** What a function of the user's gives; once the signal is aborted nobody waits for it. */
function awaited(made, signal) {
  if (signal === undefined) return made
  return new Promise((resolve, reject) => {
    // No operation has this number: there is none to be given up.
    const call = { id: 0xffffffff, resolve, reject, signal }
    Promise.resolve(made).then(
      (given) => settle(call, resolve, given),
      (error) => settle(call, reject, error),
    )
    watch(call)
  })
}

/** What a call gives that is not awaited. */
function shown(parts, show) {
  return show(new Parcel(parts))
}

/** The same of one that may fail. */
function given(parts, show) {
  return shown(parts, (parcel) => {
    if (parcel.flag()) return show(parcel)
    throw readError(parcel)
  })
}

module.exports = { awaited, given, join, port, run, shown }
