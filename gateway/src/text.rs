//! Keys and durations as text, in the forms that the gateway and the CLI share.

use annulet::Ttl;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;
use std::io::Write;
use std::time::Duration;

/// Makes a key or value safe for a terminal by escaping control characters and backslashes. Data
/// that is not UTF-8 is shown as its length.
pub fn readable(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return format!("<{} bytes that are not text>", bytes.len());
    };
    let mut readable = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '\\' => readable.push_str("\\\\"),
            _ if character.is_control() => readable.extend(character.escape_default()),
            _ => readable.push(character),
        }
    }
    readable
}

/// Like [`readable`], but truncates a long key.
pub fn brief(key: &[u8]) -> String {
    let readable = readable(key);
    match readable.char_indices().nth(BRIEF_CHARACTERS) {
        Some((end, _)) => format!("{}... ({} bytes)", &readable[..end], key.len()),
        None => readable,
    }
}

/// The JSON fields `key` and `key_base64`. The second is used if the key is not UTF-8, and the
/// unused one is null.
pub fn key_json(key: &[u8]) -> (Value, Value) {
    match std::str::from_utf8(key) {
        Ok(text) => (text.into(), Value::Null),
        Err(_) => (Value::Null, BASE64.encode(key).into()),
    }
}

/// Parses a positive duration such as `500ms`, `90s` or `1h 30m`. A bare number is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let parsed = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    match parsed {
        Some(Duration::ZERO) => Err("the duration must be longer than zero".to_owned()),
        Some(_) if text.contains('M') => {
            Err("the unit M is ambiguous: write `min` for minutes, or `months`".to_owned())
        }
        Some(duration) => Ok(duration),
        None => {
            Err("expected a duration such as 500ms, 90s or 1h; a bare number is seconds".to_owned())
        }
    }
}

/// Parses a TTL: a duration, or `never`.
pub fn ttl(text: &str) -> Result<Ttl, String> {
    match text {
        "never" => Ok(Ttl::Never),
        _ => duration(text)
            .map(Ttl::After)
            .map_err(|error| format!("{error}; use `never` for no expiry")),
    }
}

/// Prints a warning on standard error, whatever the log level. A closed stream is ignored.
pub(crate) fn warn(text: &str) {
    writeln!(std::io::stderr(), "warning: {text}").ok();
}

const BRIEF_CHARACTERS: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        let check = |bytes: &[u8], expected: &str| assert_eq!(readable(bytes), expected);
        check("plain, ä and 😀".as_bytes(), "plain, ä and 😀");
        check(b"a\\b\n\tc\r", r"a\\b\n\tc\r");
        check(b"\x1b[31mred\x07", r"\u{1b}[31mred\u{7}");
        check("\u{9b}31m".as_bytes(), r"\u{9b}31m");
        check(b"\xff\xfe", "<2 bytes that are not text>");
    }

    #[test]
    fn long_key_is_truncated_for_display() {
        assert_eq!(brief(b"user:1"), "user:1");
        let long = "ä".repeat(2_000);
        let shown = format!("{}... (4000 bytes)", "ä".repeat(100));
        assert_eq!(brief(long.as_bytes()), shown);
    }
}
