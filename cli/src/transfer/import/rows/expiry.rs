//! The expiry of a row, from the fields that `--expires-at` and `--ttl-field` name.

use super::{Lifetime, Position, find_name};
use crate::output;
use crate::transfer::import::warnings::{Warning, Warnings};
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use clap::Args;
use serde_json::Value;
use std::borrow::Cow;
use std::time::Duration;

/// Flags that name the fields with a row's expiry.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::transfer::import) struct ExpiryFields {
    /// Column or field that holds the row's expiry time, as a Unix time or a date such as
    /// 2030-01-31T12:00:00Z. Expired rows are skipped and counted
    #[arg(long, value_name = "FIELD")]
    pub(in crate::transfer::import) expires_at: Option<String>,
    /// Column or field that holds the row's TTL, counted from the import. It is in seconds, unless
    /// the name has a unit, as in ttl_days. A negative TTL means no expiry
    #[arg(long, value_name = "FIELD")]
    pub(in crate::transfer::import) ttl_field: Option<String>,
}

/// The indexes of a row's fields that concern its expiry.
pub(super) struct Selection {
    expires_at: Option<usize>,
    ttl_field: Option<usize>,
    /// Fields that no flag names, although their names suggest an expiry.
    unused: Vec<usize>,
}

impl ExpiryFields {
    /// The names that were given.
    pub(in crate::transfer::import) fn names(&self) -> impl Iterator<Item = &String> {
        self.expires_at.iter().chain(&self.ttl_field)
    }

    /// `used`: the indexes of the key and the value.
    ///
    /// # Errors
    /// As for [`find_name`].
    pub(super) fn select<'a>(
        &self,
        names: impl Iterator<Item = &'a str> + Clone,
        used: [Option<usize>; 2],
    ) -> Result<Selection, String> {
        let find = |name: &Option<String>| match name {
            Some(name) => find_name(names.clone(), name),
            None => Ok(None),
        };
        let expires_at = find(&self.expires_at)?;
        let ttl_field = find(&self.ttl_field)?;
        let is_used = |at| used.contains(&at) || at == expires_at || at == ttl_field;
        let unused = names
            .enumerate()
            .filter(|(at, name)| !is_used(Some(*at)) && suggests_expiry(name));
        Ok(Selection {
            expires_at,
            ttl_field,
            unused: unused.map(|(at, _)| at).collect(),
        })
    }
}

impl Selection {
    /// Reads a row's expiry. `field` returns the name and the text at an index.
    pub(super) fn lifetime<'a>(
        &self,
        field: impl Fn(usize) -> (&'a str, Cow<'a, str>),
        position: &Position,
        warnings: &mut Warnings,
    ) -> Result<Lifetime, String> {
        let filled = |at: &usize| Some(field(*at)).filter(|(_, text)| !is_null(text.trim()));
        // An expiry time is exact, whereas a TTL has been running since the dump was made.
        let named = [(self.expires_at, Kind::Time), (self.ttl_field, Kind::Ttl)];
        for (at, kind) in named {
            let Some((name, text)) = at.as_ref().and_then(filled) else {
                continue;
            };
            let (lifetime, warning) = kind.read(name, &text).map_err(|why| {
                let text = output::brief(text.as_bytes());
                format!("{} is {text}, {why}", output::brief(name.as_bytes()))
            })?;
            if let Some(warning) = warning {
                warnings.add(warning, position.clone());
            }
            return Ok(lifetime);
        }
        for (name, text) in self.unused.iter().filter_map(filled) {
            if let Some(flag) = flag_for(name, &text) {
                let name = output::brief(name.as_bytes());
                warnings.add(Warning::UnusedExpiry { name, flag }, position.clone());
            }
        }
        Ok(Lifetime::Unspecified)
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Time,
    Ttl,
}

/// An expiry and a warning about how it was read, or the end of a sentence about the field.
type Reading = Result<(Lifetime, Option<Warning>), &'static str>;

impl Kind {
    fn read(self, name: &str, text: &str) -> Reading {
        let text = text.trim();
        if is_any_of(text, &["never", "infinity"]) {
            return Ok((Lifetime::Never, None));
        }
        let number = text.parse::<f64>().ok().filter(|number| number.is_finite());
        match (self, number) {
            (_, None) if text.starts_with('{') => self.read_extended_json(name, text),
            (_, Some(0.0)) => Ok((Lifetime::Never, Some(ZERO))),
            (_, Some(-1.0)) => Ok((Lifetime::Never, None)),
            (_, Some(..0.0)) => Ok((Lifetime::Never, Some(NEGATIVE))),
            (Self::Time, Some(number)) => unix_time(text, number),
            (Self::Time, None) => date(text),
            (Self::Ttl, Some(number)) => {
                let (unit_ms, doubt) = unit_of(name);
                let grouped = resembles_thousands(text).then_some(READ_AS_FRACTION);
                ttl(number * unit_ms, grouped.or(doubt))
            }
            (Self::Ttl, None) => {
                let duration = humantime::parse_duration(text).map_err(|_| self.expected())?;
                ttl(duration.as_secs_f64() * 1e3, None)
            }
        }
    }

    /// Reads MongoDB's Extended JSON, in which the number of a `$date` is always milliseconds.
    fn read_extended_json(self, name: &str, text: &str) -> Reading {
        let json: Value = serde_json::from_str(text).map_err(|_| self.expected())?;
        let number = |json: &Value| {
            let types = ["$numberLong", "$numberInt", "$numberDouble"];
            let digits = types.iter().find_map(|name| json[name].as_str());
            json.as_f64().or_else(|| digits?.parse().ok())
        };
        let time = &json["$date"];
        match (self, time.as_str(), number(time), number(&json)) {
            (Self::Time, Some(text), ..) => date(text),
            (Self::Time, _, Some(at_ms), _) => until(at_ms, None),
            (.., Some(number)) => self.read(name, &number.to_string()),
            _ => Err(self.expected()),
        }
    }

    fn expected(self) -> &'static str {
        match self {
            Self::Time => "which is neither a Unix time nor a date such as 2030-01-31T12:00:00Z",
            Self::Ttl => {
                "which is neither a number of seconds nor a duration such as 90m; for an expiry \
                 time, use --expires-at"
            }
        }
    }
}

/// The unit is the largest that gives a date before the year 10000.
fn unix_time(text: &str, number: f64) -> Reading {
    if number < UNIX_SECONDS_MIN {
        return Err(
            "which is too small for a Unix time; write a spreadsheet's day number as a date such \
             as 2030-01-31, and for a TTL, use --ttl-field",
        );
    }
    // Such as 20300131120000. As a Unix time, it would be centuries away.
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if is_digits && matches!(text.len(), 12 | 14) && text.starts_with("20") {
        return Err("which looks like a date without separators; write it as 2030-01-31T12:00:00Z");
    }
    let mut times_ms = [number * 1e3, number, number / 1e3, number / 1e6].into_iter();
    let at_ms = times_ms.find(|at_ms| *at_ms <= YEAR_10000_MS);
    let mantissa = text.split_once(['e', 'E']).map(|(mantissa, _)| mantissa);
    let is_rounded = mantissa.is_some_and(|digits| digits.len() <= "1.234567".len());
    let at_ms = at_ms.ok_or("which is too large for a Unix time")?;
    until(at_ms, is_rounded.then_some(ROUNDED))
}

fn date(text: &str) -> Reading {
    let spaced = text.replacen('T', " ", 1);
    let zoned = ZONED_FORMATS
        .iter()
        .find_map(|format| DateTime::parse_from_str(&spaced, format).ok())
        .or_else(|| text.parse().ok())
        .or_else(|| DateTime::parse_from_rfc2822(text).ok());
    if let Some(time) = zoned {
        return until(time.timestamp_millis() as f64, None);
    }
    let local = LOCAL_FORMATS
        .iter()
        .find_map(|format| NaiveDateTime::parse_from_str(&spaced, format).ok())
        .or_else(|| Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN)));
    let at_ms = local.ok_or(Kind::Time.expected())?.and_utc();
    until(at_ms.timestamp_millis() as f64, Some(READ_AS_UTC))
}

/// A date before 1970 is a placeholder such as the year 1, or has a two-digit year.
fn until(at_ms: f64, warning: Option<Warning>) -> Reading {
    if at_ms < 0.0 {
        return Err("which is before 1970; start a date with its four-digit year, or omit it");
    }
    Ok((Lifetime::Until(at_ms.round() as u64), warning))
}

fn ttl(ttl_ms: f64, warning: Option<Warning>) -> Reading {
    if ttl_ms >= TTL_SECONDS_MAX * 1e3 {
        return Err("which is too large for a TTL; for a Unix time, use --expires-at");
    }
    let ttl = Duration::from_millis((ttl_ms.round() as u64).max(1));
    Ok((Lifetime::After(ttl), warning))
}

/// The flag that would apply an unused field, or `None` if ignoring the field loses no expiry.
fn flag_for(name: &str, text: &str) -> Option<&'static str> {
    match Kind::Ttl.read(name, text) {
        Ok((Lifetime::Never, warning)) if warning != Some(NEGATIVE) => None,
        Ok(_) => Some("--ttl-field"),
        Err(_) => (!is_any_of(text.trim(), &["true", "false"])).then_some("--expires-at"),
    }
}

fn suggests_expiry(name: &str) -> bool {
    let contains = |part: &&str| {
        let mut windows = name.as_bytes().windows(part.len());
        windows.any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
    };
    EXPIRY_PARTS.iter().any(contains)
        || is_any_of(name.trim(), &["exp"])
        || words(name).any(|word| is_any_of(word, &["ttl", "pttl"]))
}

/// The milliseconds in the unit that a field's name gives, which is seconds by default.
fn unit_of(name: &str) -> (f64, Option<Warning>) {
    let has = |units: &[&str]| words(name).any(|word| is_any_of(word, units));
    match UNITS.iter().find(|(units, _)| has(units)) {
        Some((_, unit_ms)) => (*unit_ms, None),
        None => (1e3, has(&UNCLEAR_UNITS).then_some(READ_AS_SECONDS)),
    }
}

/// Whether a number such as `86.400` may have a thousands separator.
fn resembles_thousands(number: &str) -> bool {
    let parts = number.split_once('.');
    parts.is_some_and(|(whole, rest)| {
        (1..=3).contains(&whole.len()) && !whole.starts_with('0') && rest.len() == 3
    })
}

/// The words of a name in snake case, camel case or the like.
fn words(name: &str) -> impl Iterator<Item = &str> {
    let is_joined = |left: &u8, right: &u8| {
        let starts_word = left.is_ascii_lowercase() && right.is_ascii_uppercase();
        left.is_ascii_alphabetic() && right.is_ascii_alphabetic() && !starts_word
    };
    let words = name.as_bytes().chunk_by(is_joined);
    words.filter_map(|word| std::str::from_utf8(word).ok())
}

fn is_null(text: &str) -> bool {
    is_any_of(text, &["", "null", "\\N"])
}

fn is_any_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(text))
}

const ZERO: Warning = Warning::GuessedExpiry("an expiry of 0, which was read as never");
const NEGATIVE: Warning = Warning::GuessedExpiry(
    "a negative expiry other than -1, which was read as never; if they have expired, delete their \
     keys",
);
const ROUNDED: Warning = Warning::GuessedExpiry(
    "an expiry like 1.89609E+12, which a spreadsheet has probably rounded; export the column with \
     all of its digits",
);
const READ_AS_UTC: Warning = Warning::GuessedExpiry("an expiry without a time zone, read as UTC");
const READ_AS_SECONDS: Warning = Warning::GuessedExpiry(
    "a TTL that was read as seconds, although its name suggests another unit; if that is wrong, \
     rename the field as in ttl_minutes or ttl_days",
);
const READ_AS_FRACTION: Warning = Warning::GuessedExpiry(
    "a TTL like 86.400, which was read as a fraction; if the dot is a thousands separator, remove \
     it and import again",
);
const UNITS: [(&[&str], f64); 6] = [
    (&["ms", "msec", "millis", "milliseconds", "pttl"], 1.0),
    (&["s", "sec", "secs", "second", "seconds"], 1e3),
    (&["mins", "minute", "minutes"], 6e4),
    (&["hr", "hrs", "hour", "hours"], 3.6e6),
    (&["day", "days"], 8.64e7),
    (&["week", "weeks"], 6.048e8),
];
/// These may be units. `min` is also a minimum, and months and years have no fixed length.
const UNCLEAR_UNITS: [&str; 14] = [
    "m",
    "min",
    "h",
    "d",
    "month",
    "months",
    "year",
    "years",
    "us",
    "micros",
    "microseconds",
    "ns",
    "nanos",
    "nanoseconds",
];
const EXPIRY_PARTS: [&str; 7] = [
    "expir",
    "time_to_live",
    "timetolive",
    "valid_until",
    "validuntil",
    "valid until",
    "valid-until",
];
/// `%#z` also reads PostgreSQL's offsets, which have no minutes.
const ZONED_FORMATS: [&str; 2] = ["%Y-%m-%d %H:%M:%S%.f %#z", "%Y-%m-%d %H:%M %#z"];
const LOCAL_FORMATS: [&str; 2] = ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"];
/// In 1973. A smaller number is probably a TTL, a year or a spreadsheet's day number.
const UNIX_SECONDS_MIN: f64 = 1e8;
/// About 31 years. A larger number is probably a Unix time, as in DynamoDB's `ttl` attribute.
const TTL_SECONDS_MAX: f64 = 1e9;
const YEAR_10000_MS: f64 = 253_402_300_800_000.0;

#[cfg(test)]
mod tests;
