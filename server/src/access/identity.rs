//! The `[[identity]]` settings, which give roles to certificates without an `annulet://` name.

use super::Scope;
use crate::tls::role::Role;
use serde::{Deserialize, Serialize};

/// The most `[[identity]]` entries of one node.
pub(crate) const IDENTITIES_MAX: usize = 1_024;
/// The longest pattern, in bytes, which is also the longest SPIFFE ID.
const PATTERN_BYTES_MAX: usize = 2_048;

/// Gives a role to the certificates that match every pattern that is set. In a pattern, `*` stands
/// for one whole path segment of a URI, or for one label between the dots of another name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// A URI name, such as a SPIFFE ID.
    pub uri: Option<String>,
    /// A DNS name.
    pub dns: Option<String>,
    /// The subject's common name (CN).
    pub common_name: Option<String>,
    /// The subject's organisation (O).
    pub organization: Option<String>,
    /// The subject's organisational unit (OU).
    pub organizational_unit: Option<String>,
    /// `peer`, `admin`, `client` or `scoped`.
    pub role: String,
    /// With role `scoped`, the buckets that can be read.
    #[serde(default)]
    pub read: Vec<String>,
    /// With role `scoped`, the buckets that can be read and written.
    #[serde(default)]
    pub write: Vec<String>,
}

/// The names in a certificate.
#[derive(Debug, Default)]
pub(crate) struct Names<'a> {
    pub(crate) uris: Vec<&'a str>,
    pub(crate) dns: Vec<&'a str>,
    pub(crate) common_names: Vec<&'a str>,
    pub(crate) organizations: Vec<&'a str>,
    pub(crate) organizational_units: Vec<&'a str>,
}

impl<'a> Names<'a> {
    /// The name that messages use for the certificate's holder.
    pub(crate) fn display(&self) -> &'a str {
        let mut names = self.uris.iter().chain(&self.common_names).chain(&self.dns);
        names.next().copied().unwrap_or("(no name)")
    }
}

impl Identity {
    /// The role and scope that the entry grants.
    pub(crate) fn grant(&self) -> Result<(Role, Option<Scope>), String> {
        let role = Role::parse(&self.role)?;
        if role == Role::Scoped {
            return Ok((role, Some(Scope::new(&self.read, &self.write)?)));
        }
        if !(self.read.is_empty() && self.write.is_empty()) {
            return Err("`read` and `write` require `role = \"scoped\"`".into());
        }
        Ok((role, None))
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        self.grant()?;
        let names = Names::default();
        let mut conditions = self.conditions(&names).peekable();
        if conditions.peek().is_none() {
            return Err(
                "set at least one of `uri`, `dns`, `common_name`, `organization` and \
                        `organizational_unit`"
                    .into(),
            );
        }
        for (pattern, separator, _) in conditions {
            if !(1..=PATTERN_BYTES_MAX).contains(&pattern.len()) {
                return Err(format!(
                    "a pattern must have 1 to {PATTERN_BYTES_MAX} bytes"
                ));
            }
            let mut parts = pattern.split(separator);
            if parts.any(|part| part != "*" && part.contains('*')) {
                return Err(format!(
                    "in `{pattern}`, `*` must stand alone between `{separator}` characters"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn matches(&self, names: &Names<'_>) -> bool {
        self.conditions(names).all(|(pattern, separator, names)| {
            names.iter().any(|name| matches(pattern, separator, name))
        })
    }

    /// Each pattern that is set, its separator, and the names that it is compared with.
    fn conditions<'a>(
        &'a self,
        names: &'a Names<'a>,
    ) -> impl Iterator<Item = (&'a str, char, &'a [&'a str])> {
        [
            (&self.uri, '/', &names.uris),
            (&self.dns, '.', &names.dns),
            (&self.common_name, '.', &names.common_names),
            (&self.organization, '.', &names.organizations),
            (&self.organizational_unit, '.', &names.organizational_units),
        ]
        .into_iter()
        .filter_map(|(pattern, separator, names)| {
            Some((pattern.as_deref()?, separator, &names[..]))
        })
    }
}

fn matches(pattern: &str, separator: char, name: &str) -> bool {
    let mut parts = name.split(separator);
    let is_match = |wanted: &str| {
        let part = parts.next();
        part.is_some_and(|part| part == wanted || wanted == "*" && !part.is_empty())
    };
    pattern.split(separator).all(is_match) && parts.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(text: &str) -> Identity {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn a_star_stands_for_exactly_one_segment() {
        let pattern = "spiffe://example.net/ns/shop/sa/*";
        for (name, expected) in [
            ("spiffe://example.net/ns/shop/sa/web", true),
            ("spiffe://example.net/ns/shop/sa/", false),
            ("spiffe://example.net/ns/shop/sa", false),
            ("spiffe://example.net/ns/shop/sa/web/more", false),
            ("spiffe://example.net/ns/shop2/sa/web", false),
            ("spiffe://example.net.other/ns/shop/sa/web", false),
        ] {
            assert_eq!(matches(pattern, '/', name), expected, "{name}");
        }
    }

    #[test]
    fn every_pattern_of_an_entry_must_match() {
        let entry = identity("dns = '*.shop.svc'\norganization = 'Shop'\nrole = 'client'");
        for (dns, organizations, expected) in [
            (vec!["other", "web.shop.svc"], vec!["Shop"], true),
            (vec!["web.shop.svc"], vec![], false),
            (vec!["a.web.shop.svc"], vec!["Shop"], false),
        ] {
            let names = Names {
                dns,
                organizations,
                ..Names::default()
            };
            assert_eq!(entry.matches(&names), expected, "{names:?}");
        }
    }

    #[test]
    fn an_entry_that_could_grant_more_than_intended_is_refused() {
        for (text, expected) in [
            ("role = 'admin'", "set at least one"),
            ("role = 'client'\ndns = 'a'\nread = ['b']", "require `role"),
            ("role = 'scoped'\ndns = 'a'", "names 0 buckets"),
            ("role = 'root'\ndns = 'a'", "unknown role"),
            ("role = 'peer'\ndns = 'kv-*.svc'", "must stand alone"),
            ("role = 'peer'\ndns = ''", "1 to 2048 bytes"),
        ] {
            let error = identity(text).validate().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
