//! The gateway's metrics, in the Prometheus text format.

use crate::budget::Budget;
use annulet_redis::session::Counts;
use http::StatusCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4";

pub(crate) struct Metrics {
    /// In the order of [`STATUSES`].
    responses: [AtomicU64; STATUSES.len()],
    redis: Option<Arc<RedisMetrics>>,
}

impl Metrics {
    pub(crate) fn new(redis: Option<Arc<RedisMetrics>>) -> Self {
        let responses = Default::default();
        Self { responses, redis }
    }

    pub(crate) fn count(&self, status: StatusCode) {
        let index = STATUSES.iter().position(|known| status == *known);
        debug_assert!(index.is_some(), "{status} is missing from STATUSES");
        if let Some(index) = index {
            self.responses[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn render(&self, budget: &Budget) -> String {
        let mut text = header("responses_total", "counter", "HTTP responses by status.");
        for (status, count) in STATUSES.iter().zip(&self.responses) {
            let count = count.load(Ordering::Relaxed);
            text += &format!("{PREFIX}responses_total{{status=\"{status}\"}} {count}\n");
        }
        let mut add = |name, kind, help, value: u64| {
            text += &format!("{}{PREFIX}{name} {value}\n", header(name, kind, help));
        };
        let (used, limit) = (budget.used_bytes() as u64, budget.limit_bytes() as u64);
        let help = "Memory reserved for large values.";
        add("memory_used_bytes", "gauge", help, used);
        let help = "The value of --body-memory.";
        add("memory_limit_bytes", "gauge", help, limit);
        let help = "Requests refused for lack of memory.";
        add("memory_refusals_total", "counter", help, budget.refusals());
        text.extend(self.redis.as_deref().map(RedisMetrics::render));
        text
    }
}

#[derive(Default)]
pub(crate) struct RedisMetrics {
    pub(crate) connections: AtomicU64,
    pub(crate) accepted: AtomicU64,
    pub(crate) commands: AtomicU64,
    errors: AtomicU64,
    unknown: AtomicU64,
    closed: [AtomicU64; CLOSE_REASONS.len()],
}

/// Why the gateway closed a Redis connection, in the order of [`CLOSE_REASONS`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Closed {
    Limit,
    Memory,
    Protocol,
    Revoked,
    Timeout,
}

impl RedisMetrics {
    pub(crate) fn count(&self, counts: &Counts) {
        for (total, count) in [
            (&self.commands, counts.replies),
            (&self.errors, counts.errors),
            (&self.unknown, counts.unknown_outcomes),
        ] {
            if count > 0 {
                total.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    pub(crate) fn count_closed(&self, why: Closed) {
        self.closed[why as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn render(&self) -> String {
        let name = "redis_connections_closed_total";
        let mut text = header(name, "counter", "Redis connections closed by the gateway.");
        for (why, count) in CLOSE_REASONS.iter().zip(&self.closed) {
            let count = count.load(Ordering::Relaxed);
            text += &format!("{PREFIX}{name}{{why=\"{why}\"}} {count}\n");
        }
        let mut add = |name, kind, help, value: &AtomicU64| {
            let value = value.load(Ordering::Relaxed);
            text += &format!("{}{PREFIX}{name} {value}\n", header(name, kind, help));
        };
        let help = "Open Redis connections.";
        add("redis_connections", "gauge", help, &self.connections);
        let help = "Redis connections accepted.";
        add(
            "redis_connections_accepted_total",
            "counter",
            help,
            &self.accepted,
        );
        let help = "Redis commands answered.";
        add("redis_commands_total", "counter", help, &self.commands);
        let help = "Redis commands answered with an error.";
        add("redis_errors_total", "counter", help, &self.errors);
        let help = "Redis commands that may or may not have been applied.";
        add(
            "redis_unknown_outcomes_total",
            "counter",
            help,
            &self.unknown,
        );
        text
    }
}

fn header(name: &str, kind: &str, help: &str) -> String {
    format!("# HELP {PREFIX}{name} {help}\n# TYPE {PREFIX}{name} {kind}\n")
}

const PREFIX: &str = "annulet_gateway_";
const CLOSE_REASONS: [&str; 5] = ["limit", "memory", "protocol", "revoked", "timeout"];
/// Each series starts at zero, or `rate` would miss its first burst.
const STATUSES: [u16; 19] = [
    200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 415, 500, 501, 502, 503, 504,
];
