//! The gateway's metrics.

use crate::budget::Budget;
use crate::text;
use annulet_protocol::sync::Mutex;
use annulet_redis::session::Counts;
use http::StatusCode;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::{HashMap, HashSet};

pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4";

pub(crate) struct Metrics {
    registry: Registry,
    responses: Family<[(&'static str, u16); 1], Counter>,
    memory_used: Gauge,
    budget: Budget,
}

impl Metrics {
    pub(crate) fn new(budget: Budget, redis: Option<&RedisMetrics>) -> Self {
        let mut registry = Registry::with_prefix("annulet_gateway");
        let responses = Family::default();
        let memory_used = Gauge::default();
        for status in STATUSES {
            drop(responses.get_or_create(&[("status", status)]));
        }
        let memory_limit: Gauge = Gauge::default();
        memory_limit.set(i64::try_from(budget.limit_bytes()).unwrap_or(i64::MAX));
        registry.register("responses", "HTTP responses by status", responses.clone());
        let help = "Memory reserved for large values";
        registry.register("memory_used_bytes", help, memory_used.clone());
        registry.register(
            "memory_limit_bytes",
            "The value of --body-memory",
            memory_limit,
        );
        let help = "Requests refused for lack of memory";
        registry.register("memory_refusals", help, budget.refusals().clone());
        if let Some(redis) = redis {
            redis.register(registry.sub_registry_with_prefix("redis"));
        }
        Self {
            registry,
            responses,
            memory_used,
            budget,
        }
    }

    pub(crate) fn count(&self, status: StatusCode) {
        self.responses
            .get_or_create(&[("status", status.as_u16())])
            .inc();
    }

    pub(crate) fn render(&self) -> String {
        self.memory_used.set(self.budget.used_bytes() as i64);
        let mut body = String::new();
        encode(&mut body, &self.registry).expect("writing to a string cannot fail");
        // The library writes OpenMetrics. In the older format that the gateway has always served,
        // a counter's HELP and TYPE lines also have the suffix.
        let types = body.lines().filter_map(|line| line.strip_prefix("# TYPE "));
        let counters = types.filter_map(|line| line.strip_suffix(" counter"));
        counters.fold(body.clone(), |body, name| {
            body.replace(&format!(" {name} "), &format!(" {name}_total "))
        })
    }
}

type Labelled<const N: usize> = Family<[(&'static str, &'static str); N], Counter>;

#[derive(Default)]
pub(crate) struct RedisMetrics {
    pub(crate) connections: Gauge,
    pub(crate) accepted: Counter,
    pub(crate) commands: Counter,
    pub(crate) large_collections: Counter,
    pub(crate) abandoned_scripts: Gauge,
    errors: Counter,
    unknown: Counter,
    refusals: Labelled<2>,
    closed: Labelled<1>,
    /// The refusals that were logged, by their labels.
    logged: Mutex<HashMap<[&'static str; 2], HashSet<String>>>,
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
    /// Also logs the first refusal with each message, because many libraries hide them.
    pub(crate) fn count(&self, counts: Counts) {
        for (total, count) in [
            (&self.commands, counts.replies),
            (&self.errors, counts.errors),
            (&self.unknown, counts.unknown_outcomes),
        ] {
            if count > 0 {
                total.inc_by(count);
            }
        }
        for (command, reason, reply) in counts.refusals {
            let reason = reason.as_str();
            let labels = [("command", command), ("reason", reason)];
            self.refusals.get_or_create(&labels).inc();
            if self.is_new([command, reason], &reply) {
                text::warn(&format!(
                    "refused the Redis command `{command}`, and will only count repeats: {reply}"
                ));
            }
        }
    }

    fn is_new(&self, labels: [&'static str; 2], message: &str) -> bool {
        let mut logged = self.logged.lock();
        let logged = logged.entry(labels).or_default();
        logged.len() < MESSAGES_LOGGED_MAX && logged.insert(message.to_owned())
    }

    pub(crate) fn count_closed(&self, why: Closed) {
        self.closed
            .get_or_create(&[("why", CLOSE_REASONS[why as usize])])
            .inc();
    }

    fn register(&self, registry: &mut Registry) {
        for why in CLOSE_REASONS {
            drop(self.closed.get_or_create(&[("why", why)]));
        }
        let help = "Redis connections closed by the gateway";
        registry.register("connections_closed", help, self.closed.clone());
        registry.register(
            "connections",
            "Open Redis connections",
            self.connections.clone(),
        );
        let help = "Threads that still run a script which was refused at its time limit";
        registry.register("abandoned_scripts", help, self.abandoned_scripts.clone());
        let help = "Commands that Redis would accept and the gateway has refused";
        registry.register("refusals", help, self.refusals.clone());
        for (name, help, counter) in [
            (
                "connections_accepted",
                "Redis connections accepted",
                &self.accepted,
            ),
            ("commands", "Redis commands answered", &self.commands),
            (
                "errors",
                "Redis commands answered with an error",
                &self.errors,
            ),
            (
                "unknown_outcomes",
                "Redis commands that may or may not have been applied",
                &self.unknown,
            ),
            (
                "large_collection_writes",
                "Writes of a hash or set over 1 MiB",
                &self.large_collections,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}

/// For each command and reason.
const MESSAGES_LOGGED_MAX: usize = 64;
const CLOSE_REASONS: [&str; 5] = ["limit", "memory", "protocol", "revoked", "timeout"];
/// Each series starts at zero, or `rate` would miss its first burst.
const STATUSES: [u16; 19] = [
    200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 415, 500, 501, 502, 503, 504,
];
