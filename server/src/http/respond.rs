//! Builds responses and error responses.

use crate::budget::Share;
use annulet_protocol::codec::{self, DecodeError};
use annulet_protocol::ids::ClusterId;
use annulet_protocol::message::{Failure, FailureKind};
use annulet_protocol::status::Readiness;
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Method, StatusCode};

pub(crate) type Response = http::Response<Bytes>;

/// An extension of a response: the pieces that follow its body, so that a value is not copied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rest(pub(crate) Bytes, pub(crate) Bytes);

/// A refusal of a whole request.
#[derive(Debug)]
pub(crate) struct Refused {
    status: StatusCode,
    failure: Failure,
    allow: Option<String>,
}

impl Refused {
    pub(super) fn message(&self) -> &str {
        &self.failure.message
    }

    pub(crate) fn into_response(self) -> Response {
        let body = codec::encode(&self.failure).into();
        let mut response = of(self.status, codec::CONTENT_TYPE, body);
        let headers = response.headers_mut();
        let allow = self.allow.and_then(|m| HeaderValue::from_str(&m).ok());
        if let Some(allow) = allow {
            headers.insert(header::ALLOW, allow);
        }
        if let Some(ms) = self.failure.retry_after_ms {
            // HTTP knows whole seconds only; the body has the milliseconds.
            headers.insert(header::RETRY_AFTER, HeaderValue::from(ms.div_ceil(1000)));
        }
        response
    }
}

impl From<DecodeError> for Refused {
    fn from(error: DecodeError) -> Self {
        let status = match error {
            DecodeError::Malformed(_) => StatusCode::BAD_REQUEST,
            DecodeError::Limit(_) => StatusCode::PAYLOAD_TOO_LARGE,
        };
        refusal(status, FailureKind::InvalidInput, error.to_string())
    }
}

pub(crate) fn refusal(
    status: StatusCode,
    kind: FailureKind,
    message: impl Into<String>,
) -> Refused {
    let failure = Failure {
        kind,
        message: message.into(),
        retry_after_ms: None,
    };
    Refused {
        status,
        failure,
        allow: None,
    }
}

pub(crate) fn invalid(why: impl Into<String>) -> Refused {
    refusal(StatusCode::BAD_REQUEST, FailureKind::InvalidInput, why)
}

pub(crate) fn unavailable(why: impl Into<String>) -> Refused {
    let status = StatusCode::SERVICE_UNAVAILABLE;
    refusal(status, FailureKind::Unavailable, why)
}

pub(crate) fn internal(why: impl Into<String>) -> Refused {
    let status = StatusCode::INTERNAL_SERVER_ERROR;
    refusal(status, FailureKind::Internal, why)
}

/// A 503 that asks the client to retry shortly.
pub(crate) fn overloaded(message: &str) -> Refused {
    let kind = FailureKind::Overloaded;
    let mut refused = refusal(StatusCode::SERVICE_UNAVAILABLE, kind, message);
    refused.failure.retry_after_ms = Some(RETRY_MS);
    refused
}

/// About as long as the requests that hold the memory take.
const RETRY_MS: u32 = 100;

pub(crate) fn wrong_cluster(theirs: ClusterId, ours: ClusterId) -> Refused {
    let why =
        format!("the request is for cluster {theirs}, but this node belongs to cluster {ours}");
    refusal(
        StatusCode::MISDIRECTED_REQUEST,
        FailureKind::WrongCluster,
        why,
    )
}

pub(crate) fn wrong_method(allowed: impl Iterator<Item = &'static str>) -> Refused {
    let allowed: Vec<_> = allowed.collect();
    let why = format!("this endpoint accepts only {}", allowed.join(" and "));
    Refused {
        allow: Some(allowed.join(", ")),
        ..refusal(StatusCode::METHOD_NOT_ALLOWED, FailureKind::NotFound, why)
    }
}

/// Drops the body of a response to `HEAD`, which hyper does only for HTTP/1.1.
pub(crate) fn to_method(method: &Method, mut response: Response) -> Response {
    if method == Method::HEAD {
        let length = std::mem::take(response.body_mut()).len();
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, length.into());
    }
    response
}

/// A response of one line of text.
pub(crate) fn plain(status: StatusCode, line: &str) -> Response {
    let body = format!("{line}\n").into();
    of(status, "text/plain; charset=utf-8", body)
}

pub(crate) fn readiness(readiness: Readiness) -> Response {
    let status = if readiness.is_ready() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    plain(status, readiness.as_str())
}

pub(crate) fn of(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

/// A response that releases its share of the memory budget when its body is dropped.
pub(crate) fn held(bytes: Vec<u8>, share: Share) -> Response {
    struct Held(
        Vec<u8>,
        #[expect(dead_code, reason = "held, not read")] Share,
    );
    impl AsRef<[u8]> for Held {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let bytes = Bytes::from_owner(Held(bytes, share));
    of(StatusCode::OK, codec::CONTENT_TYPE, bytes)
}
