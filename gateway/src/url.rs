//! The path of a request. Keys are bytes, so it is not assumed to be UTF-8.

use crate::query::{decode, text};
use crate::reply::Refusal;
use bytes::Bytes;
use http::StatusCode;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Health,
    Ready,
    Metrics,
    OpenApi,
    Bucket(String),
    Key(String, Bytes),
}

impl Route {
    /// The key is all the rest of the path. Its slashes and dots have no special meaning.
    pub(crate) fn parse(path: &str) -> Result<Self, Refusal> {
        let bucket = |name| text("the bucket name", decode(name)?);
        match (path, path.strip_prefix("/v1/kv/")) {
            ("/healthz", _) => Ok(Self::Health),
            ("/readyz", _) => Ok(Self::Ready),
            ("/metrics", _) => Ok(Self::Metrics),
            ("/v1/openapi.json", _) => Ok(Self::OpenApi),
            (_, Some(rest)) => match rest.split_once('/') {
                Some((name, key)) => Ok(Self::Key(bucket(name)?, decode(key)?.into())),
                None => Ok(Self::Bucket(bucket(rest)?)),
            },
            (_, None) => Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "NoSuchRoute",
                "keys are at /v1/kv/BUCKET/KEY, and /v1/openapi.json describes the API",
            )),
        }
    }
}
