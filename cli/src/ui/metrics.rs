//! The metrics that the dashboard uses, parsed from a node's OpenMetrics text.

/// One scrape of one node.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Metrics {
    /// When the node answered, on the monotonic clock.
    pub(super) at_ms: u64,
    pub(super) reads: u64,
    pub(super) writes: u64,
    /// Upper bounds in microseconds, ascending, each with the requests that took at most as long.
    pub(super) latency: Vec<(u64, u64)>,
    pub(super) hints: u64,
    pub(super) disk_free_bytes: u64,
    pub(super) disk_total_bytes: u64,
    pub(super) is_disk_bound: bool,
    pub(super) version: Option<String>,
}

/// The bound of the last histogram bucket, `+Inf`.
pub(super) const UNBOUNDED: u64 = u64::MAX;

impl Metrics {
    /// Ignores unknown and malformed lines.
    pub(super) fn parse(text: &str, at_ms: u64) -> Self {
        let mut metrics = Self {
            at_ms,
            ..Self::default()
        };
        for (name, labels, value) in text.lines().filter_map(sample) {
            match name {
                "reads_total" => metrics.reads = value,
                "writes_total" => metrics.writes = value,
                "hints_waiting" => metrics.hints = value,
                "disk_free_bytes" => metrics.disk_free_bytes = value,
                "disk_total_bytes" => metrics.disk_total_bytes = value,
                "disk_bound" => metrics.is_disk_bound = value == 1,
                "build_info" => metrics.version = label(labels, "version").map(str::to_owned),
                "request_seconds_bucket" => {
                    let seconds = label(labels, "le").and_then(|le| le.parse::<f64>().ok());
                    // The cast turns infinity into `UNBOUNDED`.
                    let bucket = seconds.map(|seconds| ((seconds * 1e6).round() as u64, value));
                    metrics.latency.extend(bucket);
                }
                _ => {}
            }
        }
        metrics
    }
}

/// The name, the labels and the value of a line.
fn sample(line: &str) -> Option<(&str, &str, u64)> {
    let (series, value) = line.strip_prefix("annulet_")?.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    Some((name, labels, value.parse::<f64>().ok()? as u64))
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    let value = |pair: &'a str| {
        pair.strip_prefix(name)?
            .strip_prefix("=\"")?
            .split('"')
            .next()
    };
    labels.split(',').find_map(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_metrics_are_read_and_other_lines_ignored() {
        let text = r#"# HELP annulet_reads Read operations.
annulet_reads_total 7
annulet_reads_from_memory_total 5
annulet_writes_total many
annulet_request_seconds_bucket{le="0.00005"} 1
annulet_request_seconds_bucket{le="+Inf"} 3
annulet_sync_seconds_bucket{le="0.00005"} 9
annulet_disk_bound 1
annulet_build_info{other="x",version="1.2.3"} 1
annulet_
# EOF"#;
        let expected = Metrics {
            at_ms: 4,
            reads: 7,
            latency: vec![(50, 1), (UNBOUNDED, 3)],
            is_disk_bound: true,
            version: Some("1.2.3".into()),
            ..Metrics::default()
        };
        assert_eq!(Metrics::parse(text, 4), expected);
    }
}
