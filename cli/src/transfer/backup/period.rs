//! The periods of `--keep` and `--full-every`. They are days or weeks, unlike other durations.

use crate::units;
use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Period {
    pub(super) length: Duration,
    /// Why its writer probably meant a longer one.
    pub(super) doubt: Option<String>,
}

impl Period {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let length = units::duration(text)?;
        let doubt = if text.parse::<f64>().is_ok() && length < Duration::from_hours(1) {
            Some(format!(
                "`{text}` means seconds; write `{text}d` for days, or `{text}s` for seconds"
            ))
        } else if reads_as_months(text) {
            Some(format!(
                "the `m` in `{text}` means minutes; write `months`, or `min` for minutes"
            ))
        } else {
            None
        };
        Ok(Self { length, doubt })
    }
}

/// Parses `--keep`, and refuses a period that is probably far shorter than intended.
pub(super) fn keep(text: &str) -> Result<Duration, String> {
    let period = Period::parse(text)?;
    match period.doubt {
        Some(doubt) => Err(format!("{doubt}; --keep-last takes a number of backups")),
        None => Ok(period.length),
    }
}

/// Whether `m` stands where months would: after nothing but years, and not before seconds.
fn reads_as_months(text: &str) -> bool {
    let units = text.split(|c: char| !c.is_alphabetic());
    let mut units = units.skip_while(|unit| unit.is_empty() || unit.starts_with('y'));
    units.next() == Some("m") && !units.any(|unit| unit.starts_with('s'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_or_months_in_place_of_a_period_is_refused() {
        for text in ["30", "3599", "0.5", "6m", "1y 6m", "1m 15d", "1y6m", "1M"] {
            assert!(keep(text).unwrap_err().contains("write `"), "{text}");
        }
        for (text, seconds) in [
            ("1s", 1),
            ("3600", 3600),
            ("86400", 86_400),
            ("6min", 360),
            ("1h 30m", 5400),
            ("1d 1m", 86_460),
            ("1m 30s", 90),
            ("1month", 2_630_016),
        ] {
            assert_eq!(keep(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }
}
