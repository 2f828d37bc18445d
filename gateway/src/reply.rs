//! Responses, and the HTTP status of each error.

use annulet::{Error, ErrorKind, OpId, Outcome, Reason};
use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderName, HeaderValue};
use http_body_util::Full;
use serde_json::json;

pub type Response = http::Response<Full<Bytes>>;

pub const JSON: &str = "application/json";

/// A response that no browser runs, embeds or stores.
pub fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    for (name, value) in [
        ("x-content-type-options", "nosniff"),
        ("content-security-policy", "sandbox; default-src 'none'"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

pub fn with_body(status: StatusCode, media_type: &str, body: Bytes) -> Response {
    let mut response = empty(status);
    set(&mut response, header::CONTENT_TYPE, media_type);
    // Explicit, so that the response to HEAD has it for an empty value too.
    set(&mut response, header::CONTENT_LENGTH, body.len());
    *response.body_mut() = Full::new(body);
    response
}

pub fn method_not_allowed(allowed: &str) -> Response {
    let why = format!("this path supports {allowed}");
    let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "InvalidInput", why);
    let mut response = refusal.into_response();
    set(&mut response, header::ALLOW, allowed);
    response
}

/// Sets a header to text of ours. Keys and values never go into headers.
pub fn set(response: &mut Response, name: HeaderName, value: impl ToString) {
    if let Ok(value) = HeaderValue::try_from(value.to_string()) {
        response.headers_mut().insert(name, value);
    }
}

/// Why a request failed.
#[derive(Debug)]
pub struct Refusal {
    status: StatusCode,
    kind: &'static str,
    message: String,
    reason: Option<Reason>,
    outcome: Option<Outcome>,
    op_id: Option<Box<OpId>>,
    retryable: bool,
}

impl Refusal {
    pub fn new(status: StatusCode, kind: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            kind,
            message: message.into(),
            reason: None,
            outcome: None,
            op_id: None,
            retryable: status == StatusCode::REQUEST_TIMEOUT,
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "InvalidInput", message)
    }

    pub fn precondition_failed() -> Self {
        let why = "If-Match or If-None-Match does not hold: read the key again";
        Self::new(StatusCode::PRECONDITION_FAILED, "Conflict", why)
    }

    /// The same refusal of a write: unless the cluster says otherwise, it was not applied.
    pub fn of_write(mut self) -> Self {
        self.outcome.get_or_insert(Outcome::NotApplied);
        self
    }

    /// Turns a 502 into 403 if the cluster accepts the certificate, but not for this request.
    pub fn forbidden_if_out_of_scope(mut self) -> Self {
        if self.status == StatusCode::BAD_GATEWAY && self.reason == Some(Reason::OutOfScope) {
            self.status = StatusCode::FORBIDDEN;
        }
        self
    }

    pub fn to_json(&self) -> serde_json::Value {
        json!({ "error": {
            "kind": self.kind,
            "reason": self.reason.map(Reason::as_str),
            "message": self.message,
            "outcome": self.outcome.map(Outcome::as_str),
            "op_id": self.op_id.as_deref().map(OpId::to_string),
            "retryable": self.retryable,
        }})
    }

    pub fn into_response(self) -> Response {
        let mut response = with_body(self.status, JSON, self.to_json().to_string().into());
        match self.status {
            StatusCode::UNAUTHORIZED => set(&mut response, header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::SERVICE_UNAVAILABLE => set(&mut response, header::RETRY_AFTER, 1),
            _ => {}
        }
        response
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self {
            reason: error.reason(),
            outcome: error.outcome(),
            op_id: error.op_id().copied().map(Box::new),
            retryable: error.is_retryable(),
            ..Self::new(status_of(&error), error.kind().as_str(), error.message())
        }
    }
}

/// 504 is exactly the writes that may have been applied, so that any other status means none was.
fn status_of(error: &Error) -> StatusCode {
    if error.outcome() == Some(Outcome::Unknown) {
        return StatusCode::GATEWAY_TIMEOUT;
    }
    match error.kind() {
        ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
        ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded | ErrorKind::Closed => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        // The cluster refuses the profile's certificate, which no caller can fix.
        ErrorKind::Unauthorized => StatusCode::BAD_GATEWAY,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_is_a_gateway_timeout() {
        let statuses = |outcome| -> Vec<u16> {
            let error = |kind: &ErrorKind| Error::new(*kind, "why").with_outcome(outcome);
            let errors = ErrorKind::ALL.iter().map(error);
            errors.map(|error| status_of(&error).as_u16()).collect()
        };
        let expected = [400, 409, 503, 503, 503, 502, 503, 500];
        assert_eq!(statuses(Outcome::NotApplied), expected);
        assert_eq!(statuses(Outcome::Unknown), [504; 8]);
    }
}
