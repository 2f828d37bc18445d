//! Signing in: a browser exchanges a one-time token for the session's secret.
//!
//! The token is in the fragment of a link, which browsers do not send, so fetching the link does
//! not spend it. The secret is a bearer token and not a cookie, because browsers send a cookie to
//! every port of a host.

use crate::failure::Failure;
use crate::{output, seeds};
use annulet_gateway::reply::Refusal;
use annulet_protocol::sync::Mutex;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, StatusCode};
use serde_json::json;
use std::net::SocketAddr;
use subtle::ConstantTimeEq;

pub(super) struct Session {
    address: SocketAddr,
    json: bool,
    /// Valid until the process exits.
    secret: String,
    /// The token of the link that was printed last.
    token: Mutex<String>,
}

impl Session {
    /// Prints the first link.
    pub(super) fn start(address: SocketAddr, json: bool) -> Result<Self, Failure> {
        let token = random()?;
        let session = Self {
            address,
            json,
            secret: random()?,
            token: Mutex::new(token.clone()),
        };
        let printed = session.print("Open the dashboard (the link works once)", &token);
        printed.map_err(Failure::cut_off)?;
        Ok(session)
    }

    /// Spends the request's token, prints a new link, and returns the secret.
    pub(super) fn sign_in(&self, headers: &HeaderMap) -> Result<&str, Refusal> {
        let mut token = self.token.lock();
        let why = "the link is wrong or was already used: open the last one that `annulet ui` \
                   printed";
        require(headers, &token, why)?;
        *token = random().map_err(|failure| {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            Refusal::new(status, "Internal", failure.to_string())
        })?;
        // A script may have closed the pipe after the first line.
        self.print("Signed in. For another browser", &token).ok();
        Ok(&self.secret)
    }

    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let why = "not signed in: open the last link that `annulet ui` printed";
        require(headers, &self.secret, why)
    }

    fn print(&self, label: &str, token: &str) -> Result<(), Failure> {
        let url = format!("http://{}/#token={token}", self.address);
        if self.json {
            return output::json(&json!({ "url": url }));
        }
        output::line(&format!("{label}: {url}"))
    }
}

fn require(headers: &HeaderMap, expected: &str, why: &str) -> Result<(), Refusal> {
    let given = annulet_gateway::headers::bearer(headers).unwrap_or_default();
    if given.ct_eq(expected.as_bytes()).into() {
        return Ok(());
    }
    Err(Refusal::new(StatusCode::UNAUTHORIZED, "Unauthorized", why))
}

fn random() -> Result<String, Failure> {
    Ok(URL_SAFE_NO_PAD.encode(seeds::draw::<24>()?))
}
