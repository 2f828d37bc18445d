//! Queues the core's events for the application's log.
//!
//! A binding takes them whenever a call ends, on the application's own thread. So no user code runs
//! on the runtime, and no thread or handle keeps the process alive or has to survive a fork.

use super::process::process;
use crate::platform::boot_us;
use arc_swap::ArcSwapOption;
use std::collections::HashMap;
use std::fmt::{Debug, Write};
use std::sync::Arc;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

const QUEUED_MAX: usize = 256;
/// One statement logs at most this many records in a window.
const BURST_MAX: u64 = 10;
const WINDOW_US: u64 = 60_000_000;

/// It has no lock, because one could be held during a fork.
static QUEUE: ArcSwapOption<Queue> = ArcSwapOption::const_empty();

/// An event of the core. It contains no key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// Otherwise it is for information.
    pub is_warning: bool,
    /// The text, followed by fields as `name=value`.
    pub message: String,
}

/// Starts to queue events, unless the library already has a `tracing` subscriber.
pub fn collect_logs() {
    static STARTED: std::sync::Once = std::sync::Once::new();
    STARTED.call_once(|| drop(tracing::subscriber::set_global_default(Collector)));
}

/// Takes the queued records of this process.
pub fn take_logs() -> Vec<LogRecord> {
    if QUEUE
        .load()
        .as_ref()
        .is_none_or(|queue| queue.records.is_empty())
    {
        return Vec::new();
    }
    let mut taken = Vec::new();
    update(|queue| taken = std::mem::take(&mut queue.records));
    taken
}

/// `change` runs again if another thread intervenes.
fn update(mut change: impl FnMut(&mut Queue)) {
    let process = process();
    QUEUE.rcu(|queue| {
        let own = queue.as_deref().filter(|queue| queue.process == process);
        let mut queue = own.cloned().unwrap_or_default();
        queue.process = process;
        change(&mut queue);
        Some(Arc::new(queue))
    });
}

#[derive(Clone, Default)]
struct Queue {
    process: u32,
    records: Vec<LogRecord>,
    windows: HashMap<&'static str, LogWindow>,
}

#[derive(Clone, Copy, Default)]
struct LogWindow {
    until_us: u64,
    logged: u64,
    suppressed: u64,
}

impl Queue {
    fn push(&mut self, statement: &'static str, mut record: LogRecord, now_us: u64) {
        let window = self.windows.entry(statement).or_default();
        if now_us >= window.until_us {
            window.until_us = now_us + WINDOW_US;
            window.logged = 0;
        }
        if window.logged == BURST_MAX || self.records.len() == QUEUED_MAX {
            window.suppressed += 1;
            return;
        }
        window.logged += 1;
        if let count @ 1.. = std::mem::take(&mut window.suppressed) {
            _ = write!(record.message, " suppressed={count}");
        }
        self.records.push(record);
    }
}

struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && *metadata.level() <= Level::INFO
            && metadata.target().starts_with("annulet")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn event(&self, event: &Event<'_>) {
        let mut message = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(message, " {name}={value:?}"),
            };
        });
        let is_warning = *event.metadata().level() <= Level::WARN;
        let record = LogRecord {
            is_warning,
            message,
        };
        update(|queue| queue.push(event.metadata().name(), record.clone(), boot_us()));
    }

    // No span is enabled.
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_statement() {
        let mut queue = Queue::default();
        let mut log = |text: &'static str, now_us| {
            let message = text.into();
            queue.push(
                text,
                LogRecord {
                    is_warning: true,
                    message,
                },
                now_us,
            );
        };
        (0..100).for_each(|_| log("flood", 0));
        log("other", 0);
        (1..1_000).for_each(|window| log("flood", window * WINDOW_US));
        let texts: Vec<_> = queue.records.iter().map(|one| &one.message[..]).collect();
        assert_eq!(
            texts[9..13],
            ["flood", "other", "flood suppressed=90", "flood"]
        );
        assert_eq!(texts.len(), QUEUED_MAX);
    }
}
