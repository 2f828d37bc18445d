//! The expiry of a row, from the fields that `--expires-at` and `--ttl-field` name. A field with
//! two possible meanings refuses the import until a flag chooses one.

mod flags;

use self::Problem::{Ambiguous, Invalid};
pub(in crate::transfer::import) use self::flags::{ExpiryFields, Notation};
use self::flags::{Meaning, Numbers};
use super::{Lifetime, Position, find_name};
use crate::output;
use crate::transfer::import::warnings::Warnings;
use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use serde_json::Value;
use std::borrow::Cow;
use std::time::Duration;

/// One field of a row.
pub(super) struct Field<'a> {
    pub(super) name: &'a str,
    pub(super) text: Cow<'a, str>,
    /// JSON's numbers have no thousands separators, and no spreadsheet has rounded them.
    pub(super) is_json_number: bool,
}

/// The indexes of a row's fields that concern its expiry.
pub(super) struct Selection {
    expires_at: Option<usize>,
    ttl_field: Option<usize>,
    /// Fields that no flag names, although their names suggest an expiry.
    unused: Vec<usize>,
}

impl ExpiryFields {
    /// `used`: the indexes of the key and the value.
    ///
    /// # Errors
    /// As for [`find_name`].
    pub(super) fn select<'a>(
        &self,
        names: impl Iterator<Item = &'a str> + Clone,
        used: &[usize],
    ) -> Result<Selection, String> {
        let find = |name: &Option<String>| match name {
            Some(name) => find_name(names.clone(), name),
            None => Ok(None),
        };
        let expires_at = find(&self.expires_at)?;
        let ttl_field = find(&self.ttl_field)?;
        let is_used = |at| used.contains(&at) || [expires_at, ttl_field].contains(&Some(at));
        let unused = names
            .enumerate()
            .filter(|(at, name)| !self.allow_no_expiry && !is_used(*at) && suggests_expiry(name));
        Ok(Selection {
            expires_at,
            ttl_field,
            unused: unused.map(|(at, _)| at).collect(),
        })
    }
}

impl Selection {
    /// Reads a row's expiry, and records a refusal in `warnings` if it is ambiguous.
    pub(super) fn lifetime<'a>(
        &self,
        field: impl Fn(usize) -> Field<'a>,
        notation: &Notation,
        position: &Position,
        warnings: &mut Warnings,
    ) -> Result<Lifetime, String> {
        let filled = |at: &usize| Some(field(*at)).filter(|field| !is_null(field.text.trim()));
        // An expiry time is exact, whereas a TTL has been running since the dump was made.
        let named = [(self.expires_at, Kind::Time), (self.ttl_field, Kind::Ttl)];
        for (at, kind) in named {
            let Some(field) = at.as_ref().and_then(filled) else {
                continue;
            };
            return match notation.read(kind, &field) {
                Ok(lifetime) => Ok(lifetime),
                Err(Invalid(why)) => Err(field.described(why)),
                Err(Ambiguous(why)) => {
                    warnings.refuse(format!("{position}: {}", field.described(why)));
                    Ok(Lifetime::Unspecified)
                }
            };
        }
        for field in self.unused.iter().filter_map(filled) {
            if let Some(flag) = flag_for(&field) {
                let name = output::brief(field.name.as_bytes());
                let why = format!(
                    "which looks like an expiry; apply it with {flag} '{name}', or ignore it with \
                     --allow-no-expiry"
                );
                warnings.refuse(format!("{position}: {}", field.described(&why)));
            }
        }
        Ok(Lifetime::Unspecified)
    }
}

impl Field<'_> {
    fn described(&self, why: &str) -> String {
        let [name, text] = [self.name, &self.text].map(|text| output::brief(text.as_bytes()));
        format!("{name} is {text}, {why}")
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Time,
    Ttl,
}

/// Each has the end of a sentence about the field.
#[derive(PartialEq)]
enum Problem {
    /// The row is skipped.
    Invalid(&'static str),
    /// The import is refused.
    Ambiguous(&'static str),
}

type Reading = Result<Lifetime, Problem>;

impl Notation {
    fn read(&self, kind: Kind, field: &Field<'_>) -> Reading {
        let text = field.text.trim();
        if is_any_of(text, &["never", "infinity"]) {
            return Ok(Lifetime::Never);
        }
        if text.starts_with('{') {
            return self.read_extended_json(kind, field);
        }
        let meaning = |meaning, problem| match meaning {
            Some(Meaning::Never) => Ok(Lifetime::Never),
            Some(Meaning::Expired) => Ok(Lifetime::Until(0)),
            None => Err(problem),
        };
        match (kind, self.number(kind, field)?) {
            (_, Some(0.0)) => meaning(self.zero_expiry, ZERO),
            (_, Some(-1.0)) => Ok(Lifetime::Never),
            (_, Some(..0.0)) => meaning(self.negative_expiry, NEGATIVE),
            (Kind::Time, Some(number)) => unix_time(text, number),
            (Kind::Time, None) => self.date(text),
            (Kind::Ttl, Some(number)) => {
                let unit_ms = self.ttl_unit.map(|unit| unit.as_secs_f64() * 1e3);
                ttl(number * unit_ms.or_else(|| unit_of(field.name)).ok_or(NO_UNIT)?)
            }
            (Kind::Ttl, None) => ttl(self.duration(text)?.as_secs_f64() * 1e3),
        }
    }

    fn number(&self, kind: Kind, field: &Field<'_>) -> Result<Option<f64>, Problem> {
        let text = field.text.trim();
        let parse = |text: &str| text.parse::<f64>().ok().filter(|number| number.is_finite());
        let mantissa = text.split_once(['e', 'E']).map(|(mantissa, _)| mantissa);
        let is_rounded = mantissa.is_some_and(|digits| digits.len() <= "1.234567".len());
        match (self.expiry_numbers, kind, parse(text)) {
            (.., number) if field.is_json_number => Ok(number),
            (Some(Numbers::Decimal), _, number) => Ok(number),
            (Some(Numbers::Grouped), ..) if is_grouped(text) => Ok(parse(&text.replace('.', ""))),
            (None, Kind::Ttl, Some(_)) if is_grouped(text) => Err(GROUPED),
            (_, Kind::Time, Some(at)) if is_rounded && unix_time(text, at).is_ok() => Err(ROUNDED),
            (.., number) => Ok(number),
        }
    }

    fn duration(&self, text: &str) -> Result<Duration, Problem> {
        let parse = |text: &str| humantime::parse_duration(text).map_err(|_| NO_TTL);
        let duration = parse(text)?;
        if !text.contains('M') || self.ttl_unit == parse("1month").ok() {
            Ok(duration)
        } else if self.ttl_unit == Some(Duration::from_mins(1)) {
            parse(&text.replace('M', "m"))
        } else {
            Err(CAPITAL_M)
        }
    }

    fn date(&self, text: &str) -> Reading {
        let spaced = text.replacen('T', " ", 1);
        let zoned = ZONED_FORMATS
            .iter()
            .find_map(|format| DateTime::parse_from_str(&spaced, format).ok())
            .or_else(|| text.parse().ok())
            .or_else(|| DateTime::parse_from_rfc2822(text).ok());
        if let Some(time) = zoned {
            return until(time.timestamp_millis() as f64);
        }
        let local = LOCAL_FORMATS
            .iter()
            .find_map(|format| NaiveDateTime::parse_from_str(&spaced, format).ok())
            .or_else(|| Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN)));
        let local = local.ok_or(NO_TIME)?;
        // No time zone would make a two-digit year valid.
        until(local.and_utc().timestamp_millis() as f64)?;
        let at_ms = self.time_zone.ok_or(NO_ZONE)?.unix_ms(local);
        until(at_ms.ok_or(Invalid("which the local clocks skip"))? as f64)
    }

    /// Reads MongoDB's Extended JSON, in which the number of a `$date` is always milliseconds.
    fn read_extended_json(&self, kind: Kind, field: &Field<'_>) -> Reading {
        let json: Value = serde_json::from_str(&field.text).unwrap_or_default();
        let number = |json: &Value| {
            let types = ["$numberLong", "$numberInt", "$numberDouble"];
            let digits = types.iter().find_map(|name| json[name].as_str());
            json.as_f64().or_else(|| digits?.parse().ok())
        };
        let time = &json["$date"];
        match (kind, time.as_str(), number(time), number(&json)) {
            (Kind::Time, Some(text), ..) => self.date(text),
            (Kind::Time, _, Some(at_ms), _) => until(at_ms),
            (.., Some(number)) => {
                let inner = Field {
                    name: field.name,
                    text: number.to_string().into(),
                    is_json_number: true,
                };
                self.read(kind, &inner)
            }
            (Kind::Time, ..) => Err(NO_TIME),
            (Kind::Ttl, ..) => Err(NO_TTL),
        }
    }
}

/// The unit is the largest that gives a date before the year 10000.
fn unix_time(text: &str, number: f64) -> Reading {
    if number < UNIX_SECONDS_MIN {
        return Err(Invalid(
            "which is too small for a Unix time; write a spreadsheet's day number as a date such \
             as 2030-01-31, and for a TTL, use --ttl-field",
        ));
    }
    // Such as 20300131120000. As a Unix time, it would be centuries away.
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if is_digits && matches!(text.len(), 12 | 14) && text.starts_with("20") {
        let why = "which looks like a date without separators; write it as 2030-01-31T12:00:00Z";
        return Err(Invalid(why));
    }
    let mut times_ms = [number * 1e3, number, number / 1e3, number / 1e6].into_iter();
    let at_ms = times_ms.find(|at_ms| *at_ms <= YEAR_10000_MS);
    until(at_ms.ok_or(Invalid("which is too large for a Unix time"))?)
}

/// A date before 1970 is a placeholder such as the year 1, or has a two-digit year.
fn until(at_ms: f64) -> Reading {
    if at_ms < 0.0 {
        let why = "which is before 1970; start a date with its four-digit year, or omit it";
        return Err(Invalid(why));
    }
    Ok(Lifetime::Until(at_ms.round() as u64))
}

fn ttl(ttl_ms: f64) -> Reading {
    if ttl_ms >= TTL_SECONDS_MAX * 1e3 {
        let why = "which is too large for a TTL; for a Unix time, use --expires-at";
        return Err(Invalid(why));
    }
    let ttl = Duration::from_millis((ttl_ms.round() as u64).max(1));
    Ok(Lifetime::After(ttl))
}

/// The flag that would apply an unused field, or `None` if ignoring the field loses no expiry.
fn flag_for(field: &Field<'_>) -> Option<&'static str> {
    match Notation::default().read(Kind::Ttl, field) {
        Ok(Lifetime::Never) | Err(ZERO) => None,
        Ok(_) | Err(Ambiguous(_)) => Some("--ttl-field"),
        Err(_) => (!is_any_of(field.text.trim(), &["true", "false"])).then_some("--expires-at"),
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

/// The milliseconds in the unit that a field's name gives, which is seconds by default. `None` if
/// the name has several units, or an unclear one.
fn unit_of(name: &str) -> Option<f64> {
    let has = |units: &[&str]| words(name).any(|word| is_any_of(word, units));
    let mut found = UNITS.iter().filter(|(units, _)| has(units));
    match (found.next(), found.next()) {
        (Some((_, unit_ms)), None) => Some(*unit_ms),
        (None, _) if !UNCLEAR_UNITS.split(' ').any(|unit| has(&[unit])) => Some(1e3),
        _ => None,
    }
}

/// Whether the dots in a number such as `86.400` can be thousands separators.
fn is_grouped(number: &str) -> bool {
    number.split_once('.').is_some_and(|(first, rest)| {
        let is_first = (1..=3).contains(&first.len()) && !first.starts_with(['0', '-']);
        is_first && rest.split('.').all(|group| group.len() == 3)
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

const NO_TIME: Problem =
    Invalid("which is neither a Unix time nor a date such as 2030-01-31T12:00:00Z");
const NO_TTL: Problem = Invalid(
    "which is neither a number of seconds nor a duration such as 90m; for an expiry time, use \
     --expires-at",
);
const ZERO: Problem =
    Ambiguous("which has two meanings; pass --zero-expiry never, or --zero-expiry expired");
const NEGATIVE: Problem =
    Ambiguous("which has two meanings; pass --negative-expiry never, or --negative-expiry expired");
const NO_ZONE: Problem =
    Ambiguous("which has no time zone; pass --time-zone UTC, an offset such as +01:00, or `local`");
const NO_UNIT: Problem =
    Ambiguous("whose unit is unclear; pass --ttl-unit min, or another unit such as s or d");
const CAPITAL_M: Problem =
    Ambiguous("in which M is minutes or months; pass --ttl-unit min, or --ttl-unit months");
const GROUPED: Problem = Ambiguous(
    "in which the dot may separate thousands; pass --expiry-numbers grouped, or --expiry-numbers \
     decimal",
);
const ROUNDED: Problem = Ambiguous(
    "which a spreadsheet may have rounded; export all of its digits, or accept it with \
     --expiry-numbers decimal",
);
const UNITS: [(&[&str], f64); 6] = [
    (
        &[
            "ms",
            "msec",
            "msecs",
            "millis",
            "millisecond",
            "milliseconds",
            "pttl",
        ],
        1.0,
    ),
    (&["s", "sec", "secs", "second", "seconds"], 1e3),
    (&["mins", "minute", "minutes"], 6e4),
    (&["hr", "hrs", "hour", "hours"], 3.6e6),
    (&["day", "days"], 8.64e7),
    (&["week", "weeks"], 6.048e8),
];
/// These may be units. `min` is also a minimum, and months and years have no fixed length.
const UNCLEAR_UNITS: &str = "m min h d w wk wks mo month months y yr yrs year years us usec micros \
                             microseconds ns nanos nanoseconds";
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
