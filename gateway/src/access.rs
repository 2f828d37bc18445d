//! Decides who may send a request, and what it may touch.

use crate::credentials::Tokens;
use crate::headers;
use crate::reply::Refusal;
use http::StatusCode;
use http::header::ORIGIN;
use http::request::Parts;

/// What callers may do, within the rights of the gateway's profile.
pub struct Rights {
    /// Empty: all buckets.
    pub buckets: Vec<String>,
    pub read_only: bool,
}

impl Rights {
    pub(crate) fn check(&self, bucket: &str, writes: bool) -> Result<(), Refusal> {
        if writes && self.read_only {
            return Err(forbidden("this gateway was started with --read-only"));
        }
        if !self.buckets.is_empty() && !self.buckets.iter().any(|name| name == bucket) {
            return Err(forbidden(
                "this gateway's --bucket flags do not name the bucket",
            ));
        }
        Ok(())
    }
}

/// Requires one of the tokens or, if there are none, a request that no web page has caused.
pub(crate) fn authenticate(request: &Parts, tokens: &Tokens) -> Result<(), Refusal> {
    if tokens.is_empty() {
        return refuse_web_pages(request);
    }
    if headers::bearer(&request.headers).is_some_and(|token| tokens.contains(token)) {
        return Ok(());
    }
    let why = "the token is missing or wrong: send `Authorization: Bearer TOKEN`";
    Err(Refusal::new(StatusCode::UNAUTHORIZED, "Unauthorized", why))
}

/// Any web page can make a browser on this machine send requests to loopback. A cross-site request
/// shows in the browser's own headers, and DNS rebinding shows in `Host`.
fn refuse_web_pages(request: &Parts) -> Result<(), Refusal> {
    let is_from_page = request
        .headers
        .get("sec-fetch-site")
        .is_some_and(|site| site != "none");
    if is_from_page || request.headers.contains_key(ORIGIN) {
        return Err(forbidden(
            "a gateway without a token refuses requests from web pages",
        ));
    }
    if headers::names_loopback(request) {
        return Ok(());
    }
    Err(forbidden(
        "a gateway without a token requires a Host header with localhost or a loopback address",
    ))
}

fn forbidden(why: &str) -> Refusal {
    Refusal::new(StatusCode::FORBIDDEN, "Unauthorized", why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(headers: &[(&str, &str)], tokens: &Tokens) -> u16 {
        let add = |request: http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        let request = headers.iter().fold(http::Request::builder(), add);
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let refusal = authenticate(&parts, tokens).err();
        refusal.map_or(200, |refusal| refusal.into_response().status().as_u16())
    }

    #[test]
    fn without_tokens_only_local_programs_are_served() {
        let check = |headers: &[_], expected| {
            assert_eq!(status(headers, &Tokens::default()), expected, "{headers:?}");
        };
        for host in ["localhost", "LOCALHOST:1", "127.0.0.1:7480", "[::1]:7480"] {
            check(&[("host", host)], 200);
        }
        for host in [
            "",
            "a.test",
            "localhost.a.test",
            "127.0.0.1.a.test",
            "0.0.0.0",
        ] {
            check(&[("host", host)], 403);
        }
        check(&[], 403);
        let local = ("host", "localhost");
        check(&[local, ("sec-fetch-site", "none")], 200);
        check(&[local, ("sec-fetch-site", "same-site")], 403);
        check(&[local, ("origin", "null")], 403);
    }

    #[test]
    fn a_token_must_match_as_a_whole() {
        let tokens = Tokens::parse(b"0123456789abcdefg\r\n\n second-token-0000 \n").unwrap();
        let check = |header, expected| {
            assert_eq!(
                status(&[("authorization", header)], &tokens),
                expected,
                "{header}"
            );
        };
        check("Bearer 0123456789abcdefg", 200);
        check("bearer  second-token-0000", 200);
        check("Bearer 0123456789abcdef", 401);
        check("Bearer 0123456789abcdefgh", 401);
        check("Digest 0123456789abcdefg", 401);
        check("Bearer ", 401);
        assert_eq!(status(&[("host", "localhost")], &tokens), 401);
        for weak in ["", "\n", "short", "sixteen with spaces", &"x".repeat(257)] {
            assert!(Tokens::parse(weak.as_bytes()).is_err(), "{weak}");
        }
    }
}
