//! Turns a request into calls of the client.

mod read;
mod write;

use crate::access::{self, Rights};
use crate::budget::Budget;
use crate::connections::Handler;
use crate::credentials::Credentials;
use crate::metrics::{self, Metrics};
use crate::readiness::Readiness;
use crate::reads::Reads;
use crate::reply::{self, JSON, Refusal, Response};
use crate::text;
use crate::url::Route;
use annulet::{Bucket, Client};
use annulet_protocol::limits::{BUCKET_NAME_LENGTH_MAX, KEY_BYTES_MAX};
use bytes::Bytes;
use http::header::{ETAG, HeaderName};
use http::request::Parts;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use rustls::ServerConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) struct Api {
    pub(crate) client: Client,
    pub(crate) credentials: watch::Receiver<Credentials>,
    pub(crate) rights: Rights,
    pub(crate) budget: Budget,
    pub(crate) reads: Reads,
    pub(crate) metrics: Metrics,
    pub(crate) readiness: Readiness,
    pub(crate) precise_statuses: bool,
    /// Time that a caller has to send a body, and that a listing has to fill a page.
    pub(crate) request_timeout: Duration,
    /// Timeout of a cluster operation; `None`: the profile's.
    pub(crate) timeout: Option<Duration>,
}

impl Handler for Api {
    async fn handle(&self, request: Request<Incoming>) -> Response {
        let (request, body) = request.into_parts();
        let routed = self.route(&request, body).await;
        let response = routed.unwrap_or_else(|mut refusal| {
            if is_write(&request) {
                refusal = refusal.of_write();
            }
            if self.precise_statuses {
                refusal = refusal.forbidden_if_out_of_scope();
            }
            refusal.into_response()
        });
        self.metrics.count(response.status());
        response
    }

    fn tls(&self) -> Option<Arc<ServerConfig>> {
        self.credentials.borrow().tls.clone()
    }
}

impl Api {
    async fn route(&self, request: &Parts, body: Incoming) -> Result<Response, Refusal> {
        let route = Route::parse(request.uri.path())?;
        let is_read = matches!(request.method, Method::GET | Method::HEAD);
        let document = |text: &'static str| reply::with_body(StatusCode::OK, JSON, text.into());
        match route {
            Route::Health if is_read => Ok(document(r#"{"status":"ok"}"#)),
            Route::Ready if is_read => {
                self.readiness.check(&self.client).await?;
                Ok(document(r#"{"status":"ok"}"#))
            }
            Route::Metrics if is_read => {
                access::authenticate(request, &self.credentials.borrow().tokens)?;
                let body = self.metrics.render().into();
                Ok(reply::with_body(StatusCode::OK, metrics::MEDIA_TYPE, body))
            }
            Route::OpenApi if is_read => Ok(document(include_str!("openapi.json"))),
            Route::Bucket(name) if is_read => {
                self.list(&self.bucket(&name, request).await?, request)
                    .await
            }
            Route::Key(name, key) if is_read || is_write(request) => {
                let bucket = self.bucket(&name, request).await?;
                if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
                    return Err(Refusal::invalid(format!(
                        "the key has {} bytes, but must have 1 to {KEY_BYTES_MAX}; to list a \
                         bucket, omit the slash after its name",
                        key.len()
                    )));
                }
                match request.method {
                    Method::PUT => self.put(&bucket, &key, request, body).await,
                    Method::DELETE => self.delete(&bucket, &key, request).await,
                    _ => self.get(&bucket, &key, request).await,
                }
            }
            Route::Key(..) => Ok(reply::method_not_allowed("GET, HEAD, PUT, DELETE")),
            Route::Health | Route::Ready | Route::Metrics | Route::OpenApi | Route::Bucket(_) => {
                Ok(reply::method_not_allowed("GET, HEAD"))
            }
        }
    }

    /// The only way to a bucket, so that every data request is authenticated and authorised.
    async fn bucket(&self, name: &str, request: &Parts) -> Result<Bucket, Refusal> {
        access::authenticate(request, &self.credentials.borrow().tokens)?;
        self.rights.check(name, is_write(request))?;
        let can_exist = (1..=BUCKET_NAME_LENGTH_MAX).contains(&name.chars().count());
        if can_exist && self.client.find_bucket(name).await?.is_some() {
            return Ok(self.client.bucket(name));
        }
        let why = format!("bucket `{}` does not exist", text::brief(name.as_bytes()));
        Err(Refusal::new(StatusCode::NOT_FOUND, "NoSuchBucket", why))
    }
}

fn is_write(request: &Parts) -> bool {
    matches!(request.method, Method::PUT | Method::DELETE)
}

/// A sibling expires without a change of version. Under one version the live siblings can only
/// become fewer, so their number identifies them.
fn entity_tag(version: &str, live_siblings: usize) -> String {
    match live_siblings {
        0 | 1 => version.to_owned(),
        several => format!("{version}-{several}"),
    }
}

fn set_tag(response: &mut Response, tag: &str) {
    reply::set(response, ETAG, format_args!("\"{tag}\""));
}

fn json_bytes(value: &serde_json::Value) -> Bytes {
    value.to_string().into()
}

const CONTEXT: HeaderName = HeaderName::from_static("annulet-context");
