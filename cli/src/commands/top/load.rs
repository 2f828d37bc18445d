//! The busiest buckets or certificates, added up over the sampled nodes.

use crate::failure::Failure;
use crate::output;
use annulet::admin::RequestLoad;
use indicatif::BinaryBytes;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Totals(BTreeMap<String, RequestLoad>);

#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: String,
    reads_per_second: f64,
    writes_per_second: f64,
    bytes_per_second: f64,
    mean_wait_us: u64,
    longest_wait_us: u64,
}

impl Totals {
    pub(super) fn add(&mut self, loads: &[RequestLoad]) {
        for load in loads {
            self.0.entry(load.name.clone()).or_default().absorb(load);
        }
    }

    pub(super) fn busiest(self, limit: u8, seconds: f64) -> Vec<Row> {
        let mut loads = Vec::from_iter(self.0);
        loads.sort_by_key(|(_, load)| Reverse(load.cost()));
        let rows = loads.into_iter().map(|(name, load)| Row {
            name,
            reads_per_second: load.reads as f64 / seconds,
            writes_per_second: load.writes as f64 / seconds,
            bytes_per_second: load.bytes as f64 / seconds,
            mean_wait_us: load.waited_us / load.reads.saturating_add(load.writes).max(1),
            longest_wait_us: load.longest_us,
        });
        rows.take(limit.into()).collect()
    }
}

/// Prints a table and an empty line, unless there is no row.
pub(super) fn print(noun: &str, loads: &[Row]) -> Result<(), Failure> {
    if loads.is_empty() {
        return Ok(());
    }
    output::line(&format!("Busiest {noun}s, added up over the nodes:"))?;
    let noun = noun.to_uppercase();
    let heading = [
        noun.as_str(),
        "READS/S",
        "WRITES/S",
        "TRAFFIC/S",
        "MEAN WAIT",
        "LONGEST",
    ];
    let mut rows = vec![heading.map(str::to_owned).to_vec()];
    let ms = |us: u64| format!("{:.1} ms", us as f64 / 1e3);
    rows.extend(loads.iter().map(|load| {
        vec![
            output::brief(load.name.as_bytes()),
            format!("{:.1}", load.reads_per_second),
            format!("{:.1}", load.writes_per_second),
            BinaryBytes(load.bytes_per_second as u64).to_string(),
            ms(load.mean_wait_us),
            ms(load.longest_wait_us),
        ]
    }));
    output::table(&rows)?;
    output::line("")
}
