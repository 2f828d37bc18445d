//! The syntax of `annulet://` URLs, seed lists and address maps. A URL may contain a private key,
//! so no error quotes it whole. General URL parsers do not accept a list of hosts.

use super::{ConnectOptions, invalid};
use crate::net::connection::server_name;
use crate::pem::redacted;
use annulet_coordinator::Result;
use annulet_protocol::bucket::check_name;
use percent_encoding::percent_decode_str;
use std::collections::HashSet;
use std::str::FromStr;
use std::time::Duration;

pub(super) fn is_url(text: &str) -> bool {
    text.trim_start().starts_with(SCHEME)
}

/// The settings in a URL.
pub(super) fn parse(text: &str) -> Result<ConnectOptions> {
    parse_parts(text).map_err(|error| invalid(format!("invalid URL: {}", error.message())))
}

/// Parses `HOST:PORT,HOST:PORT`.
pub(super) fn parse_seeds(text: &str) -> Result<Vec<String>> {
    let seeds: Vec<_> = items(text).map(str::to_owned).collect();
    check_seeds(&seeds)?;
    Ok(seeds)
}

/// Parses `ADVERTISED=DIAL,ADVERTISED=DIAL`.
pub(super) fn parse_map(text: &str) -> Result<Vec<(String, String)>> {
    let pair = |item: &str| match item.split_once('=') {
        Some((advertised, dial)) => Ok((advertised.trim().to_owned(), dial.trim().to_owned())),
        None => Err(invalid(format!(
            "invalid address map entry `{}`: write ADVERTISED_HOST:PORT=HOST:PORT",
            redacted(item)
        ))),
    };
    let map = items(text).map(pair).collect::<Result<Vec<_>>>()?;
    check_map(&map)?;
    Ok(map)
}

pub(super) fn check_seeds(seeds: &[String]) -> Result<()> {
    if !(1..=ADDRESSES_MAX).contains(&seeds.len()) {
        let count = seeds.len();
        return Err(invalid(format!(
            "{count} seeds were given: there must be 1 to {ADDRESSES_MAX}"
        )));
    }
    seeds
        .iter()
        .try_for_each(|seed| check_address("seed", seed))
}

pub(super) fn check_map(map: &[(String, String)]) -> Result<()> {
    if map.len() > ADDRESSES_MAX {
        let count = map.len();
        return Err(invalid(format!(
            "the address map has {count} entries: it may have at most {ADDRESSES_MAX}"
        )));
    }
    let mut seen = HashSet::new();
    for (advertised, dial) in map {
        check_address("address map entry", advertised)?;
        check_address("address map entry", dial)?;
        if !seen.insert(advertised) {
            return Err(invalid(format!(
                "the address map has `{advertised}` twice: remove one entry"
            )));
        }
    }
    Ok(())
}

fn check_address(what: &str, address: &str) -> Result<()> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| {
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        host.contains(':') == is_bracketed && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_valid && server_name(address).is_ok() {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid {what} `{}`: write HOST:PORT, with an IPv6 address in brackets",
        redacted(address)
    )))
}

fn parse_parts(text: &str) -> Result<ConnectOptions> {
    if text.len() > URL_BYTES_MAX {
        return Err(invalid(format!("it is longer than {URL_BYTES_MAX} bytes")));
    }
    let Some(rest) = text.trim().strip_prefix(SCHEME) else {
        return Err(invalid(format!("it must start with {SCHEME}")));
    };
    if rest.contains('#') {
        return Err(invalid("it contains `#`: write that as %23".into()));
    }
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, bucket) = location.split_once('/').unwrap_or((location, ""));
    if hosts.contains('@') {
        let why = "it takes no user name or password: the certificate identifies the client";
        return Err(invalid(why.into()));
    }
    let mut options = ConnectOptions::default();
    if !hosts.is_empty() {
        options.seeds = Some(parse_seeds(hosts)?);
    }
    if !bucket.is_empty() {
        let bucket = decode("the bucket", bucket)?;
        check_name(&bucket).map_err(|why| invalid(redacted(&why).into()))?;
        options.bucket = Some(bucket);
    }
    let mut seen = HashSet::new();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let what = format!("parameter `{}`", redacted(name));
        let value = decode(&what, &value.replace('+', " "))?;
        set(&mut options, name, &value).map_err(|e| invalid(format!("{what}: {}", e.message())))?;
        if !seen.insert(name) {
            return Err(invalid(format!("{what} is given twice")));
        }
    }
    Ok(options)
}

fn set(options: &mut ConnectOptions, name: &str, value: &str) -> Result<()> {
    let duration = || whole(value).map(Duration::from_millis);
    match name {
        "ca" => options.ca = Some(value.into()),
        "cert" => options.cert = Some(value.into()),
        "key" => options.key = Some(value.into()),
        "address_map" => options.address_map = Some(parse_map(value)?),
        "failover" => options.failover = typed(value, "`true` or `false`")?,
        "lazy" => options.lazy = typed(value, "`true` or `false`")?,
        "connect_timeout_ms" => options.connect_timeout = Some(duration()?),
        "zone" => options.zone = Some(value.into()),
        "region" => options.region = Some(value.into()),
        "view_cache" => options.view_cache = Some(value.into()),
        "timeout_ms" => options.timeout = Some(duration()?),
        "level" => options.level = Some(redacted(value).parse().map_err(invalid)?),
        "connections_max" => options.connections_max = Some(whole(value)?),
        "idle_after_ms" => options.idle_after = Some(duration()?),
        "check_one_in" => options.check_one_in = Some(whole(value)?),
        _ => return Err(invalid(format!("it is unknown: use {PARAMETERS}"))),
    }
    Ok(())
}

fn whole<T: FromStr>(value: &str) -> Result<T> {
    typed(value, "a whole number in its range")
}

fn typed<T: FromStr>(value: &str, expected: &str) -> Result<T> {
    let wrong = |_| invalid(format!("`{}` is not {expected}", redacted(value)));
    value.parse().map_err(wrong)
}

fn decode(what: &str, text: &str) -> Result<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| invalid(format!("{what} is not valid UTF-8")))?;
    Ok(decoded.into_owned())
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

const SCHEME: &str = "annulet://";
const URL_BYTES_MAX: usize = 4 << 20;
/// Most seeds, and most entries of an address map.
const ADDRESSES_MAX: usize = 16_384;
const PARAMETERS: &str = "ca, cert, key, address_map, lazy, connect_timeout_ms, zone, region, \
                          view_cache, timeout_ms, level, connections_max, idle_after_ms, \
                          check_one_in or failover";
