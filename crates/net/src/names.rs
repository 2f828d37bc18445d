//! The table of host names, and the threads that look them up.
//!
//! A lookup blocks and cannot be cancelled. It has a thread of its own, because a runtime waits for
//! its blocking tasks when it shuts down.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::watch;

pub(crate) type Lookup = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

pub(crate) struct Names {
    lookup: Lookup,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    names: HashMap<String, watch::Sender<Name>>,
    /// The names whose lookups are running.
    running: BTreeMap<String, watch::Sender<Name>>,
    has_been_slow: bool,
    warned: Option<Instant>,
}

/// What is known about one `host:port`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Name {
    /// The last good answer.
    pub(crate) addresses: Vec<SocketAddr>,
    /// When it arrived.
    answered: Option<Instant>,
    /// When the running lookup began.
    pub(crate) asked: Option<Instant>,
    /// The error and the duration of the last lookup.
    pub(crate) error: Option<String>,
    took: Duration,
}

impl Names {
    pub(crate) fn new(lookup: Lookup) -> Self {
        let table = Mutex::default();
        Self { lookup, table }
    }

    /// Starts a lookup, unless one is running or has just succeeded.
    pub(crate) fn look_up(self: &Arc<Self>, address: &str) -> watch::Receiver<Name> {
        let mut table = self.table();
        table.make_room();
        let name = table.names.entry(address.to_owned()).or_default().clone();
        let receiver = name.subscribe();
        if name.borrow().asked.is_some() || name.borrow().is_newer_than(CURRENT) {
            return receiver;
        }
        name.send_modify(|name| name.asked = Some(Instant::now()));
        table.running.insert(address.to_owned(), name);
        let has_room = table.running.len() <= RUNNING_MAX;
        drop(table);
        let names = Arc::clone(self);
        let owned = address.to_owned();
        let started = if has_room {
            let thread = std::thread::Builder::new().name("annulet-dns".into());
            let started = thread.spawn(move || names.finish(&owned, (names.lookup)(&owned)));
            started.map(drop)
        } else {
            Err(io::Error::other("too many other lookups are running"))
        };
        if let Err(error) = started {
            self.finish(address, Err(error));
        }
        receiver
    }

    pub(crate) fn find(&self, address: &str) -> Option<Name> {
        Some(self.table().names.get(address)?.borrow().clone())
    }

    /// Describes the running lookup of a name that has no address, if it is slow.
    pub(crate) fn awaited(&self) -> Option<String> {
        self.table().running.iter().find_map(|(address, name)| {
            let name = name.borrow();
            name.trouble(address).filter(|_| name.addresses.is_empty())
        })
    }

    pub(crate) fn has_been_slow(&self) -> bool {
        self.table().has_been_slow
    }

    fn finish(&self, address: &str, answer: io::Result<Vec<SocketAddr>>) {
        let mut table = self.table();
        let Some(name) = table.running.remove(address) else {
            return;
        };
        let mut news = None;
        name.send_modify(|name| {
            let was_troubled = name.error.is_some() || name.took >= SLOW;
            name.record(answer);
            table.has_been_slow |= name.took >= SLOW;
            // Without an address, the caller reports the failure.
            let is_news = !was_troubled && !name.addresses.is_empty();
            news = name.trouble(address).filter(|_| is_news);
        });
        if let Some(why) = news
            && table.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
        {
            table.warned = Some(Instant::now());
            drop(table);
            tracing::warn!(
                why,
                "DNS is slow or failing; using the last known addresses"
            );
        }
    }

    /// No code that holds the lock can panic between two changes, so poisoning is harmless.
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    /// Forgets the older half of the names if there are too many.
    fn make_room(&mut self) {
        if self.names.len() < NAMES_MAX {
            return;
        }
        let names = self.names.values();
        let mut times: Vec<_> = names.map(|name| name.borrow().answered).collect();
        let (_, median, _) = times.select_nth_unstable(NAMES_MAX / 2);
        self.names.retain(|_, name| {
            let name = name.borrow();
            name.asked.is_some() || name.answered > *median
        });
    }
}

impl Name {
    /// Whether no lookup has ended yet.
    pub(crate) fn is_new(&self) -> bool {
        self.addresses.is_empty() && self.error.is_none()
    }

    /// Whether waiting for the running lookup is unlikely to pay.
    pub(crate) fn is_troubled(&self) -> bool {
        self.error.is_some() || self.took >= SLOW || self.waited() >= SLOW
    }

    /// Whether the running lookup may well bring other addresses.
    pub(crate) fn awaits_news(&self) -> bool {
        self.asked.is_some() && self.error.is_none() && !self.is_newer_than(RECENT)
    }

    pub(crate) fn trouble(&self, address: &str) -> Option<String> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let what = match (&self.error, self.waited()) {
            (Some(error), _) => format!("failed: {error}"),
            (None, waited) if waited >= SLOW => format!("has had no answer for {waited:.1?}"),
            (None, _) if self.took >= SLOW => format!("took {:.1?}", self.took),
            (None, _) => return None,
        };
        Some(format!("the DNS lookup of `{host}` {what}"))
    }

    fn record(&mut self, answer: io::Result<Vec<SocketAddr>>) {
        self.took = self.waited();
        self.asked = None;
        match answer {
            Ok(addresses) if addresses.is_empty() => self.error = Some("no address".into()),
            Ok(addresses) => {
                self.addresses = addresses;
                self.answered = Some(Instant::now());
                self.error = None;
            }
            Err(error) => self.error = Some(error.to_string()),
        }
    }

    fn waited(&self) -> Duration {
        self.asked.map_or(Duration::ZERO, |at| at.elapsed())
    }

    fn is_newer_than(&self, age: Duration) -> bool {
        self.answered.is_some_and(|at| at.elapsed() < age)
    }
}

/// A lookup that takes this long is slow.
const SLOW: Duration = Duration::from_millis(500);
/// An answer this young needs no new lookup. It is the one that the connection has waited for.
const CURRENT: Duration = Duration::from_millis(100);
/// If addresses this young refuse a connection, the node is down and has not moved.
const RECENT: Duration = Duration::from_secs(10);
/// The shortest time between two warnings.
const WARN_EVERY: Duration = Duration::from_mins(1);
/// The most lookups at a time, and the most names that are remembered.
const RUNNING_MAX: usize = 1_024;
const NAMES_MAX: usize = 1 << 17;
