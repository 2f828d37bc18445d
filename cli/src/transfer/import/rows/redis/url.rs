//! `redis://` and `rediss://` URLs. No error quotes a URL, because it can hold a password.

use percent_encoding::percent_decode_str;

/// Deliberately not `Debug`.
pub(super) struct Url {
    pub(super) has_tls: bool,
    /// An IPv6 address keeps its brackets.
    host: String,
    port: u16,
    pub(super) database: u32,
    /// The arguments of `AUTH`: nothing, a password, or a user and a password.
    pub(super) credentials: Vec<Vec<u8>>,
}

impl Url {
    /// `password` applies if the URL has none.
    pub(super) fn parse(text: &str, password: Option<Vec<u8>>) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err("it must start with redis:// or rediss://"),
        };
        if rest.contains('?') {
            return Err("query parameters are not supported; in a password, write `?` as %3F");
        }
        // Split at the last `@` first, so that no part of a password is taken for the host.
        let (user_info, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !address.ends_with(']') => {
                (host, port.parse().map_err(|_| "the port is invalid")?)
            }
            _ => (address, DEFAULT_PORT),
        };
        if !is_host(host) {
            return Err("the host is missing or invalid");
        }
        let database = match database {
            "" => 0,
            number => number.parse().map_err(|_| "the database is not a number")?,
        };
        Ok(Self {
            has_tls,
            host: host.to_owned(),
            port,
            database,
            credentials: credentials(user_info, password),
        })
    }

    /// `HOST:PORT`, which is safe to print.
    pub(super) fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub(super) fn server_name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }
}

fn is_host(text: &str) -> bool {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    match text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !text.is_empty() && text.bytes().all(is_name),
    }
}

fn credentials(user_info: &str, fallback: Option<Vec<u8>>) -> Vec<Vec<u8>> {
    let decode = |text: &str| (!text.is_empty()).then(|| percent_decode_str(text).collect());
    let (user, password) = user_info.split_once(':').unwrap_or((user_info, ""));
    // A single word without a fallback becomes the password, as it does in redis-cli.
    let parts = [decode(user), decode(password).or(fallback)];
    parts.into_iter().flatten().collect()
}

const DEFAULT_PORT: u16 = 6379;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_server_a_database_and_credentials() {
        let check = |text, password: Option<&str>, expected: &str| {
            let url = Url::parse(text, password.map(Vec::from)).unwrap();
            let credentials = String::from_utf8(url.credentials.join(&b' ')).unwrap();
            let address = url.address();
            let database = url.database;
            let tls = url.has_tls;
            assert_eq!(
                format!("{address} {database} {tls} [{credentials}]"),
                expected
            );
        };
        check("redis://h", None, "h:6379 0 false []");
        check("REDISS://h:1/", Some("e"), "h:1 0 true [e]");
        check("valkey://[::1]/2", None, "[::1]:6379 2 false []");
        check("redis://u@[::1]:7", Some("e"), "[::1]:7 0 false [u e]");
        check("redis://p@h", None, "h:6379 0 false [p]");
        check("redis://:a%3Fb@h", Some("e"), "h:6379 0 false [a?b]");
        check("redis://u:1/2@3:#@h/4", None, "h:6379 4 false [u 1/2@3:#]");
    }

    #[test]
    fn a_malformed_url_is_refused() {
        for rest in [
            "",
            ":p",
            "u:p@",
            "h:65536",
            "h/x",
            "::1",
            "h?password=a@b",
            "a\nb",
        ] {
            assert!(
                Url::parse(&format!("redis://{rest}"), None).is_err(),
                "{rest}"
            );
        }
        assert!(Url::parse("https://h", None).is_err());
    }
}
