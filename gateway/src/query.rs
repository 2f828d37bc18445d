//! The query of a request. Keys are bytes, so it is not assumed to be UTF-8.

use crate::reply::Refusal;
use crate::text::brief;
use percent_encoding::percent_decode_str;
use std::fmt::Display;

pub struct Query(Vec<(&'static str, Vec<u8>)>);

impl Query {
    /// Refuses other parameters than those `allowed`, so that a misspelt TTL is not ignored.
    pub fn parse(query: Option<&str>, allowed: &[&'static str]) -> Result<Self, Refusal> {
        let mut parsed = Self(Vec::new());
        let pairs = query.unwrap_or_default().split('&');
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(name) = allowed.iter().find(|known| **known == name) else {
                return Err(Refusal::invalid(format!(
                    "unknown parameter `{}`: this request takes {}; write a `?` in a key as %3F",
                    brief(name.as_bytes()),
                    allowed.join(", ")
                )));
            };
            if parsed.bytes(name).is_some() {
                return Err(Refusal::invalid(format!("parameter {name} is given twice")));
            }
            parsed.0.push((name, decode(&value.replace('+', " "))?));
        }
        Ok(parsed)
    }

    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        let found = self.0.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| &value[..])
    }

    pub fn parsed<T, E: Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, Refusal> {
        let Some(value) = self.bytes(name) else {
            return Ok(None);
        };
        let parsed = parse(&text(name, value.to_vec())?).map(Some);
        parsed.map_err(|why| Refusal::invalid(format!("parameter {name}: {why}")))
    }
}

/// A stray `%` is refused: taken literally, it would make two URLs name one key.
pub(crate) fn decode(encoded: &str) -> Result<Vec<u8>, Refusal> {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !encoded.split('%').skip(1).all(is_escape) {
        let why = "a `%` in the URL is not followed by two hexadecimal digits: write it as %25";
        return Err(Refusal::invalid(why));
    }
    Ok(percent_decode_str(encoded).collect())
}

pub(crate) fn text(what: &str, bytes: Vec<u8>) -> Result<String, Refusal> {
    String::from_utf8(bytes).map_err(|_| Refusal::invalid(format!("{what} is not UTF-8")))
}
