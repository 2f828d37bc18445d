//! The flags that name the fields with a row's expiry, and that settle what those leave open.

use crate::units;
use chrono::{FixedOffset, Local, NaiveDateTime, TimeZone};
use clap::{Args, ValueEnum};
use std::time::Duration;

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::transfer::import) struct ExpiryFields {
    /// Column or field that holds the row's expiry time, as a Unix time or a date such as
    /// 2030-01-31T12:00:00Z. Expired rows are skipped and counted
    #[arg(long, value_name = "FIELD")]
    pub(in crate::transfer::import) expires_at: Option<String>,
    /// Column or field that holds the row's TTL, counted from the import. It is in seconds, unless
    /// the name has a unit, as in ttl_days. -1 means no expiry
    #[arg(long, value_name = "FIELD")]
    pub(in crate::transfer::import) ttl_field: Option<String>,
    #[command(flatten)]
    pub(in crate::transfer::import) notation: Notation,
    /// Import the rows although they seem to have an expiry that is not applied, or no row has the
    /// field that a flag names
    #[arg(long)]
    pub(in crate::transfer::import) allow_no_expiry: bool,
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::transfer::import) struct Notation {
    /// Time zone of the expiry dates that have none: UTC, an offset such as +01:00, or `local` for
    /// that of $TZ or this machine
    #[arg(long, value_name = "ZONE", requires = "expires_at", allow_hyphen_values = true,
        value_parser = Zone::parse)]
    pub(super) time_zone: Option<Zone>,
    /// Unit of the numbers in --ttl-field, such as ms, s, min, h or d. `min` or `months` is also
    /// the meaning of the M in 30M
    #[arg(long, value_name = "UNIT", requires = "ttl_field", value_parser = unit)]
    pub(super) ttl_unit: Option<Duration>,
    /// Meaning of an expiry of 0
    #[arg(long, value_enum, value_name = "MEANING")]
    pub(super) zero_expiry: Option<Meaning>,
    /// Meaning of a negative expiry other than -1
    #[arg(long, value_enum, value_name = "MEANING")]
    pub(super) negative_expiry: Option<Meaning>,
    /// Read an expiry such as 86.400 or 1.89609E+12 as a decimal number, or with dots between its
    /// thousands
    #[arg(long, value_enum, value_name = "FORM")]
    pub(super) expiry_numbers: Option<Numbers>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Meaning {
    Never,
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Numbers {
    Decimal,
    Grouped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Zone {
    Fixed(FixedOffset),
    Local,
}

impl ExpiryFields {
    /// The names that were given.
    pub(in crate::transfer::import) fn names(&self) -> impl Iterator<Item = &String> {
        self.expires_at.iter().chain(&self.ttl_field)
    }
}

impl Zone {
    /// The Unix time in milliseconds: the first one if the clocks repeat that hour, and `None` if
    /// they skip it.
    pub(super) fn unix_ms(self, time: NaiveDateTime) -> Option<i64> {
        let times = match self {
            Self::Fixed(offset) => offset.from_local_datetime(&time),
            Self::Local => Local.from_local_datetime(&time).map(Into::into),
        };
        let times = times.map(|time| time.timestamp_millis());
        times.earliest().min(times.latest())
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let offset = match text {
            "local" => return Ok(Self::Local),
            "UTC" | "utc" => "+00:00",
            offset => offset,
        };
        let expected = "expected UTC, an offset such as +01:00, or `local`, which follows a name \
                        such as TZ=Europe/Berlin";
        offset.parse().map(Self::Fixed).map_err(|_| expected)
    }
}

fn unit(text: &str) -> Result<Duration, &'static str> {
    let is_word = !text.is_empty() && text.chars().all(char::is_alphabetic);
    let length = units::duration(&format!("1{text}"))
        .ok()
        .filter(|_| is_word);
    length.ok_or("expected a unit such as ms, s, min, h, d or months")
}
