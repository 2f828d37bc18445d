//! Numbers in arguments and values.

/// Parses a 64-bit integer in canonical form: no plus sign, spaces or leading zeros.
pub fn integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !is_canonical || text.len() > INTEGER_BYTES_MAX {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// An operand of `INCRBYFLOAT`.
///
/// Redis adds in `long double` and prints 17 decimal places, so 0.1 + 0.2 is 0.3. An `f64` would
/// give 0.30000000000000004. Numbers are therefore added in fixed point if they fit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Float {
    nearest: f64,
    /// In units of the last decimal place.
    fixed: Option<i128>,
}

/// It is never NaN.
impl Eq for Float {}

impl Float {
    pub(crate) const ZERO: Self = Self {
        nearest: 0.0,
        fixed: Some(0),
    };

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > FLOAT_BYTES_MAX {
            return None;
        }
        let text = std::str::from_utf8(text).ok()?;
        let nearest = text.parse().ok().filter(|number: &f64| !number.is_nan())?;
        let fixed = fixed(text)
            .or_else(|| fixed(&nearest.to_string()))
            .or_else(|| fixed(&format!("{nearest:.PLACES$}")));
        Some(Self { nearest, fixed })
    }

    pub(crate) fn is_finite(self) -> bool {
        self.nearest.is_finite()
    }

    /// The sum as text, or `None` if it is not finite.
    pub(crate) fn sum(self, other: Self) -> Option<String> {
        let both = self.fixed.zip(other.fixed);
        let Some(sum) = both.and_then(|(a, b)| a.checked_add(b)) else {
            let sum = self.nearest + other.nearest;
            return sum.is_finite().then(|| sum.to_string());
        };
        let sign = if sum < 0 { "-" } else { "" };
        let units = sum.unsigned_abs();
        let one = 10u128.pow(PLACES as u32);
        let text = format!("{sign}{}.{:0PLACES$}", units / one, units % one);
        Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
    }
}

fn fixed(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits = (fraction.len() <= PLACES).then(|| format!("{whole}{fraction:0<PLACES$}"));
    digits?.parse().ok()
}

const PLACES: usize = 17;
const INTEGER_BYTES_MAX: usize = 20;
const FLOAT_BYTES_MAX: usize = 5 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_are_parsed() {
        for number in [0, -1, 10, i64::MIN, i64::MAX] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
        for text in [
            "",
            "-",
            "-0",
            "+1",
            "01",
            " 1",
            "1 ",
            "1.0",
            "9223372036854775808",
        ] {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn decimal_fractions_add_exactly() {
        let parse = |text: &str| Float::parse(text.as_bytes());
        for (a, b, sum) in [
            ("0.1", "0.2", Some("0.3")),
            ("5.0e3", "2e2", Some("5200")),
            ("-.5", "+0.5", Some("0")),
            ("-1", "0.75", Some("-0.25")),
            ("9007199254740993", "1e-30", Some("9007199254740993")),
            ("1e22", "1e22", Some("20000000000000000000000")),
            ("1", "inf", None),
        ] {
            assert_eq!(parse(a).unwrap().sum(parse(b).unwrap()).as_deref(), sum);
        }
        assert_eq!(["", " 1", "nan", "1\0"].map(parse), [None; 4]);
    }
}
