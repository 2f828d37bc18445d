//! `If-Match` and `If-None-Match`, as in RFC 9110, except that a weak tag counts as the strong one.
//! Compressing proxies weaken tags, and a tag names the stored version in any encoding.

use crate::reply::Refusal;
use annulet_protocol::ballot::Ballot;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName};

pub(crate) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// A condition that the cluster checks together with the write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Absent,
    Version(String),
}

enum Tags {
    Any,
    List(Vec<String>),
}

impl Conditions {
    pub(crate) fn parse(headers: &HeaderMap) -> Result<Self, Refusal> {
        Ok(Self {
            if_match: Tags::parse(headers, &IF_MATCH)?,
            if_none_match: Tags::parse(headers, &IF_NONE_MATCH)?,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Whether `If-Match` is absent or holds. `current` is `None` for a key without a value.
    pub(crate) fn match_holds(&self, current: Option<&str>) -> bool {
        let holds = |tags: &Tags| tags.contain(current);
        self.if_match.as_ref().is_none_or(holds)
    }

    /// Whether `If-None-Match` is absent or holds.
    pub(crate) fn none_match_holds(&self, current: Option<&str>) -> bool {
        let holds = |tags: &Tags| !tags.contain(current);
        self.if_none_match.as_ref().is_none_or(holds)
    }

    /// The only state of the key in which the conditions hold, if there is exactly one.
    pub(crate) fn expected(&self) -> Option<Expected> {
        match (&self.if_match, &self.if_none_match) {
            (None, Some(Tags::Any)) => Some(Expected::Absent),
            (Some(Tags::List(tags)), None) => {
                let [version] = &tags[..] else {
                    return None;
                };
                let ballot = version.parse::<Ballot>().ok()?;
                (ballot.to_string() == *version).then(|| Expected::Version(version.clone()))
            }
            _ => None,
        }
    }
}

impl Tags {
    fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>, Refusal> {
        let lines: Vec<&[u8]> = headers.get_all(name).iter().map(AsRef::as_ref).collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let text = lines.join(&b',');
        if text.trim_ascii() == b"*" {
            return Ok(Some(Self::Any));
        }
        // An empty header is refused too: it is usually an unset variable in a script.
        match list(&String::from_utf8_lossy(&text)) {
            Some(tags) if !tags.is_empty() => Ok(Some(Self::List(tags))),
            _ => Err(Refusal::invalid(format!(
                "{name} must be `*` or a list of ETags, each with its double quotes"
            ))),
        }
    }

    fn contain(&self, current: Option<&str>) -> bool {
        current.is_some_and(|current| match self {
            Self::Any => true,
            Self::List(tags) => tags.iter().any(|tag| tag == current),
        })
    }
}

fn list(mut text: &str) -> Option<Vec<String>> {
    let mut tags = Vec::new();
    loop {
        text = text.trim_start_matches([' ', '\t', ',']);
        if text.is_empty() {
            return Some(tags);
        }
        let quoted = text.strip_prefix("W/").unwrap_or(text);
        let (version, rest) = quoted.strip_prefix('"')?.split_once('"')?;
        tags.push(version.to_owned());
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: HeaderName, value: &str) -> Option<Conditions> {
        Conditions::parse(&HeaderMap::from_iter([(name, value.parse().unwrap())])).ok()
    }

    #[test]
    fn both_conditions_compare_tags_weakly() {
        let check = |value, current, expected: (bool, bool)| {
            let matches = parse(IF_MATCH, value).unwrap().match_holds(current);
            let none = parse(IF_NONE_MATCH, value).unwrap();
            assert_eq!(
                (matches, none.none_match_holds(current)),
                expected,
                "{value}"
            );
        };
        check("*", Some("a"), (true, false));
        check("*", None, (false, true));
        check(r#""a""#, None, (false, true));
        check(r#""a,b", "c""#, Some("a"), (false, true));
        check(r#""b" , "a""#, Some("a"), (true, false));
        check(r#"W/"a""#, Some("a"), (true, false));
    }

    #[test]
    fn a_malformed_condition_is_refused_and_not_ignored() {
        for value in ["", ",", "a", "\"a", "*, \"a\"", "\"a\" b"] {
            assert!(parse(IF_MATCH, value).is_none(), "{value}");
        }
    }
}
