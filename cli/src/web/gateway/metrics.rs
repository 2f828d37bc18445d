//! The gateway's metrics, in the Prometheus text format.

use super::budget::Budget;
use http::StatusCode;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const MEDIA_TYPE: &str = "text/plain; version=0.0.4";

#[derive(Default)]
pub(super) struct Metrics {
    /// In the order of [`STATUSES`].
    responses: [AtomicU64; STATUSES.len()],
}

impl Metrics {
    pub(super) fn count(&self, status: StatusCode) {
        let index = STATUSES.iter().position(|known| status == *known);
        debug_assert!(index.is_some(), "{status} is missing from STATUSES");
        if let Some(index) = index {
            self.responses[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn render(&self, budget: &Budget) -> String {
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
        text
    }
}

fn header(name: &str, kind: &str, help: &str) -> String {
    format!("# HELP {PREFIX}{name} {help}\n# TYPE {PREFIX}{name} {kind}\n")
}

const PREFIX: &str = "annulet_gateway_";
/// Each series starts at zero, or `rate` would miss its first burst.
const STATUSES: [u16; 19] = [
    200, 201, 204, 304, 400, 401, 403, 404, 405, 408, 409, 412, 413, 415, 500, 501, 502, 503, 504,
];
