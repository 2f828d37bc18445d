//! The address of a server, as given to `annulet init`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::str::FromStr;

/// A host name in lower case or an IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    host: String,
    port: u16,
}

impl Host {
    pub(super) fn without_port(&self) -> &str {
        &self.host
    }

    /// The name of its bundle and its certificate.
    pub(super) fn name(&self) -> String {
        let host = if self.is_ipv6() {
            format!("ipv6-{}", self.host.replace(':', "-"))
        } else {
            self.host.clone()
        };
        match self.port {
            DEFAULT_PORT => host,
            port => format!("{host}-{port}"),
        }
    }

    /// Where to listen: on all interfaces, because the address may be translated, unless it is a
    /// loopback address.
    pub(super) fn listen(&self) -> String {
        match (self.is_loopback(), self.is_ipv6()) {
            (true, _) => self.to_string(),
            (false, true) => format!("[::]:{}", self.port),
            (false, false) => format!("0.0.0.0:{}", self.port),
        }
    }

    pub(super) fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Whether another of these addresses is on the same machine.
    pub(super) fn shares_machine(&self, addresses: &[String]) -> bool {
        let hosts = addresses
            .iter()
            .filter_map(|address| address.parse::<Self>().ok());
        let mut others = hosts.filter(|other| other != self);
        others.any(|other| other.host == self.host || other.is_loopback() && self.is_loopback())
    }

    fn is_ipv6(&self) -> bool {
        self.host.contains(':')
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("`{text}` is not a host name or IP address with an optional port");
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (
                host,
                port.parse::<NonZeroU16>().map_err(|_| invalid())?.get(),
            ),
            _ => (text, DEFAULT_PORT),
        };
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        if let Ok(ip) = bare.unwrap_or(host).parse::<Ipv6Addr>() {
            let host = ip.to_string();
            return Ok(Self { host, port });
        }
        // The rule by which clients and peers check certificates.
        rustls_pki_types::ServerName::try_from(host).map_err(|_| invalid())?;
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        Ok(Self { host, port })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_ipv6() {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

const DEFAULT_PORT: u16 = 7400;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gives_an_address_a_name_and_a_place_to_listen() {
        for (text, expected) in [
            (
                "KV-1.example.net.",
                "kv-1.example.net:7400 kv-1.example.net 0.0.0.0:7400",
            ),
            ("10.0.0.1:7401", "10.0.0.1:7401 10.0.0.1-7401 0.0.0.0:7401"),
            ("127.0.0.2:7400", "127.0.0.2:7400 127.0.0.2 127.0.0.2:7400"),
            (
                "2001:DB8::1",
                "[2001:db8::1]:7400 ipv6-2001-db8--1 [::]:7400",
            ),
            ("[::1]", "[::1]:7400 ipv6---1 [::1]:7400"),
            ("[::1]:9", "[::1]:9 ipv6---1-9 [::1]:9"),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!(
                format!("{host} {} {}", host.name(), host.listen()),
                expected
            );
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in [
            "",
            "..",
            "a/b",
            "a,b",
            "a:",
            "a:0",
            "a:70000",
            "https://a",
            "*.a",
            "[a]:1",
        ] {
            assert!(text.parse::<Host>().is_err(), "{text}");
        }
    }
}
