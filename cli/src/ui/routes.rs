//! The dashboard's requests. They are private to the page, and may change with any release.

use super::assets;
use super::keys::Keys;
use super::poller::Poller;
use super::session::Session;
use super::snapshot::Snapshot;
use crate::clock;
use crate::commands::top;
use annulet::Client;
use annulet_gateway::connections::Handler;
use annulet_gateway::query::Query;
use annulet_gateway::reply::{self, JSON, Refusal, Response};
use bytes::Bytes;
use http::header::AGE;
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use rustls::ServerConfig;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const LOAD_SAMPLE: Duration = Duration::from_secs(2);
const LOAD_ROWS: u8 = 100;

pub(super) struct Dashboard {
    pub(super) session: Session,
    pub(super) poller: Arc<Poller>,
    pub(super) client: Client,
    pub(super) keys: Keys,
}

impl Handler for Dashboard {
    async fn handle(&self, request: Request<Incoming>) -> Response {
        let (request, _) = request.into_parts();
        let routed = self.route(&request).await;
        routed.unwrap_or_else(Refusal::into_response)
    }

    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }
}

impl Dashboard {
    async fn route(&self, request: &Parts) -> Result<Response, Refusal> {
        if !annulet_gateway::headers::names_loopback(request) {
            let why = "the dashboard requires a Host header with localhost or a loopback address";
            return Err(Refusal::new(StatusCode::FORBIDDEN, "Unauthorized", why));
        }
        let path = request.uri.path();
        let query = request.uri.query();
        if path == "/api/session" {
            if request.method != Method::POST {
                return Ok(reply::method_not_allowed("POST"));
            }
            let secret = self.session.sign_in(&request.headers)?;
            return Ok(document(json!({ "secret": secret }).to_string()));
        }
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Ok(reply::method_not_allowed("GET, HEAD"));
        }
        if let Some(asset) = assets::find(path) {
            return Ok(asset);
        }
        if !path.starts_with("/api/") {
            return Err(no_such_route());
        }
        self.session.check(&request.headers)?;
        match path {
            "/api/status" => self.status(query),
            "/api/buckets" => Ok(match self.latest()? {
                Some(snapshot) => document(snapshot.buckets),
                None => reply::empty(StatusCode::NO_CONTENT),
            }),
            "/api/load" => self.load().await,
            "/api/keys" => Ok(document(self.keys.list(query).await?.to_string())),
            "/api/value" => Ok(document(self.keys.read(query).await?.to_string())),
            _ => Err(no_such_route()),
        }
    }

    fn latest(&self) -> Result<Option<Snapshot>, Refusal> {
        let latest = self.poller.latest();
        latest.map_err(|report| Refusal::new(StatusCode::BAD_GATEWAY, "Failed", report))
    }

    /// Samples the load, on as many nodes as can take their samples at a time.
    async fn load(&self) -> Result<Response, Refusal> {
        let view = self.client.view();
        let step = view.members.len().div_ceil(top::CONCURRENT_MAX).max(1);
        let nodes: Vec<_> = view.members.iter().step_by(step).collect();
        let sample = top::sample(&self.client, &nodes, LOAD_SAMPLE, LOAD_ROWS).await?;
        let failure = sample.errors.first();
        let failure = failure.map(|(address, error)| format!("{address}: {}", error.message()));
        let load = json!({
            "failure": failure,
            "hottest": sample.hottest_json(&view, LOAD_SAMPLE),
            "buckets": sample.buckets,
            "certificates": sample.certificates,
            "sampled": nodes.len() - sample.errors.len(),
            "nodes": view.members.len(),
        });
        Ok(document(load.to_string()))
    }

    /// The latest snapshot, unless the page already has it. `Age` tells the page if it is stale.
    fn status(&self, query: Option<&str>) -> Result<Response, Refusal> {
        let known = Query::parse(query, &["known"])?.parsed("known", str::parse::<u64>)?;
        let Some(snapshot) = self.latest()? else {
            return Ok(reply::empty(StatusCode::NO_CONTENT));
        };
        let mut response = if known == Some(snapshot.sequence) {
            reply::empty(StatusCode::NO_CONTENT)
        } else {
            document(snapshot.status)
        };
        let now_ms = clock::since_epoch().as_millis() as u64;
        let age_ms = now_ms.saturating_sub(snapshot.time_ms);
        reply::set(&mut response, AGE, age_ms / 1_000);
        Ok(response)
    }
}

fn document(json: impl Into<Bytes>) -> Response {
    reply::with_body(StatusCode::OK, JSON, json.into())
}

fn no_such_route() -> Refusal {
    let why = "there is no such page: the dashboard is at /";
    Refusal::new(StatusCode::NOT_FOUND, "NoSuchRoute", why)
}
