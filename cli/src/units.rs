//! Parses and formats durations, sizes and TTLs.

use std::time::Duration;

pub(crate) use annulet_gateway::text::{duration, ttl};
pub(crate) use annulet_server::config::size::parse as size;

/// A duration as flags accept it, such as `7d` or `1h 30m`. The largest unit is the day.
pub(crate) fn format_duration(duration: Duration) -> String {
    let days = duration.as_secs() / 86_400;
    let rest = duration - Duration::from_secs(days * 86_400);
    match days {
        0 => humantime::format_duration(rest).to_string(),
        _ if rest.is_zero() => format!("{days}d"),
        _ => format!("{days}d {}", humantime::format_duration(rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulet::Ttl;
    use std::assert_matches;

    #[test]
    fn durations_are_numbers_with_a_unit_and_bare_numbers_are_seconds() {
        let check = |text: &str, ms: u64| {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        };
        check("500ms", 500);
        check("90s", 90_000);
        check("1h", 3_600_000);
        check("1h 30m", 5_400_000);
        check("5", 5_000);
        check("0.25", 250);
        for bad in [
            "",
            "0",
            "0s",
            "-1",
            "soon",
            "5 parsecs",
            "NaN",
            "inf",
            "1e300",
            "30M",
            "1h 30M",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn durations_are_printed_as_flags_accept_them() {
        for text in ["500ms", "1h 30m", "7d", "365d", "1d 1s"] {
            assert_eq!(format_duration(duration(text).unwrap()), text);
        }
    }

    #[test]
    fn sizes_count_in_units_of_1024() {
        let check = |text: &str, bytes: usize| assert_eq!(size(text), Ok(bytes), "{text}");
        check("0", 0);
        check("4096", 4096);
        check("64KiB", 64 << 10);
        check("512 MB", 512 << 20);
        check("2g", 2 << 30);
        check("3TiB", 3 << 40);
        for bad in [
            "",
            "-1",
            "1.5M",
            "KiB",
            "1TiBs",
            "99999999999999999999",
            "99999999999999999g",
        ] {
            assert!(size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn ttl_is_never_or_a_positive_duration() {
        assert_matches!(ttl("never"), Ok(Ttl::Never));
        assert_matches!(ttl("90s"), Ok(Ttl::After(d)) if d.as_secs() == 90);
        assert!(ttl("0").is_err());
    }
}
