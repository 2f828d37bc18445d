//! `PUT` and `DELETE`, with or without conditions.

use super::{Api, CONTEXT, entity_tag, set_tag};
use crate::budget::Reservation;
use crate::conditions::{Conditions, Expected};
use crate::query::Query;
use crate::reply::{self, Refusal, Response};
use crate::text;
use annulet::{Bucket, Error, ErrorKind, Mode, Outcome, ReadOptions, WriteOptions, Written};
use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_RANGE, HeaderName, TRANSFER_ENCODING};
use http::request::Parts;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};

impl Api {
    /// Everything that can refuse the request is checked before its body is read.
    pub(super) async fn put(
        &self,
        bucket: &Bucket,
        key: &[u8],
        request: &Parts,
        body: Incoming,
    ) -> Result<Response, Refusal> {
        let write = self.write(bucket, key, request, &["level", "ttl"]).await?;
        refuse_transformed(request)?;
        let limit = self.client.view().value_bytes_max as usize;
        // Zero for a chunked body.
        let length = body.size_hint().lower().try_into().unwrap_or(usize::MAX);
        if length > limit {
            return Err(too_large(limit));
        }
        let mut memory = self.budget.reserve(length, self.request_timeout).await?;
        let value = self.receive(body, length, limit, &mut memory).await?;
        let written = write.run(Some(value)).await?;
        let mut response = acknowledge(&written);
        if self.precise_statuses && write.conditions.expected() == Some(Expected::Absent) {
            *response.status_mut() = StatusCode::CREATED;
        }
        if !written.superseded {
            set_tag(
                &mut response,
                &entity_tag(&written.version, written.siblings),
            );
        }
        Ok(response)
    }

    pub(super) async fn delete(
        &self,
        bucket: &Bucket,
        key: &[u8],
        request: &Parts,
    ) -> Result<Response, Refusal> {
        let write = self.write(bucket, key, request, &["level"]).await?;
        Ok(acknowledge(&write.run(None).await?))
    }

    /// Copies each frame, so that many small frames do not keep their read buffers alive.
    async fn receive(
        &self,
        mut body: Incoming,
        declared: usize,
        limit: usize,
        memory: &mut Reservation,
    ) -> Result<Bytes, Refusal> {
        let mut value = Vec::with_capacity(declared);
        let mut awaits_memory = false;
        let frames = async {
            while let Some(frame) = body.frame().await {
                let broken = |error| Refusal::invalid(format!("the body is incomplete: {error}"));
                let data = frame.map_err(broken)?.into_data().unwrap_or_default();
                let length = value.len() + data.len();
                if length > limit {
                    return Err(too_large(limit));
                }
                if length > value.capacity() {
                    let capacity = length.next_power_of_two().min(limit);
                    awaits_memory = true;
                    memory.grow(capacity, limit).await;
                    awaits_memory = false;
                    value.reserve_exact(capacity - value.len());
                }
                value.extend_from_slice(&data);
            }
            Ok(())
        };
        let received = tokio::time::timeout(self.request_timeout, frames).await;
        match received {
            Ok(received) => received.map(|()| value.into()),
            Err(_) if awaits_memory => Err(self.budget.refuse().into()),
            Err(_) => {
                let why = "the body did not arrive within the gateway's --request-timeout";
                Err(Refusal::new(StatusCode::REQUEST_TIMEOUT, "Timeout", why))
            }
        }
    }

    async fn write<'a>(
        &'a self,
        bucket: &'a Bucket,
        key: &'a [u8],
        request: &Parts,
        parameters: &[&'static str],
    ) -> Result<Write<'a>, Refusal> {
        let query = Query::parse(request.uri.query(), parameters)?;
        let context = request.headers.get(CONTEXT);
        let context = context.map(|text| String::from_utf8_lossy(text.as_bytes()).parse());
        let options = WriteOptions {
            keep_ttl: false,
            level: query.parsed("level", str::parse)?,
            ttl: query.parsed("ttl", text::ttl)?.unwrap_or_default(),
            timeout: self.timeout,
            context: context.transpose()?,
        };
        let conditions = Conditions::parse(&request.headers)?;
        if !conditions.is_empty() {
            self.require_strong(bucket.name()).await?;
        }
        Ok(Write {
            api: self,
            bucket,
            key,
            conditions,
            options,
        })
    }

    /// In other modes, another write could come between the check and the write.
    async fn require_strong(&self, name: &str) -> Result<(), Refusal> {
        let is_strong = || {
            let view = self.client.view();
            view.bucket_named(name)
                .is_some_and(|bucket| bucket.mode == Mode::Strong)
        };
        // The bucket may have been created again in another mode.
        if !is_strong() {
            self.client.newest_view().await?;
        }
        if is_strong() {
            return Ok(());
        }
        Err(Refusal::invalid(format!(
            "a write with If-Match or If-None-Match requires a strong bucket, but `{name}` is not \
             one: create one with `annulet bucket create NAME --mode strong`"
        )))
    }
}

struct Write<'a> {
    api: &'a Api,
    bucket: &'a Bucket,
    key: &'a [u8],
    conditions: Conditions,
    options: WriteOptions,
}

impl Write<'_> {
    /// Stores a value, or deletes the key.
    async fn run(&self, value: Option<Bytes>) -> Result<Written, Refusal> {
        let bucket = self.bucket;
        let key = self.key;
        let options = &self.options;
        if self.conditions.is_empty() {
            return Ok(match value {
                Some(value) => bucket.put_with(key, value, options).await?,
                None => bucket.delete_with(key, options).await?,
            });
        }
        // The cluster has no conditional delete of an absent key.
        let direct = self.conditions.expected();
        let direct = direct.filter(|expected| value.is_some() || *expected != Expected::Absent);
        if let Some(expected) = direct {
            let written = self.run_if(value, expected).await?;
            return written.ok_or_else(Refusal::precondition_failed);
        }
        for _ in 0..ATTEMPTS_MAX {
            let expected = self.read_and_check().await?;
            if let Some(written) = self.run_if(value.clone(), expected).await? {
                return Ok(written);
            }
        }
        let why = "other writers keep changing the key: retry later";
        Err(Error::new(ErrorKind::Overloaded, why).into())
    }

    /// The key's current state, if the conditions hold for it.
    async fn read_and_check(&self) -> Result<Expected, Refusal> {
        let options = ReadOptions {
            level: self.options.level,
            timeout: self.options.timeout,
            ..ReadOptions::default()
        };
        let reads = &self.api.reads;
        let version = reads.version(self.bucket, self.key, &options).await?;
        let current = version.as_deref();
        if !self.conditions.match_holds(current) || !self.conditions.none_match_holds(current) {
            return Err(Refusal::precondition_failed());
        }
        Ok(version.map_or(Expected::Absent, Expected::Version))
    }

    /// `None` if the key is not in the expected state.
    async fn run_if(
        &self,
        value: Option<Bytes>,
        expected: Expected,
    ) -> Result<Option<Written>, Error> {
        let bucket = self.bucket;
        let key = self.key;
        let options = &self.options;
        let written = match (value, &expected) {
            (Some(value), Expected::Absent) => bucket.put_if_absent_with(key, value, options).await,
            (Some(value), Expected::Version(version)) => {
                bucket
                    .put_if_version_with(key, value, version, options)
                    .await
            }
            (None, Expected::Version(version)) => {
                bucket.delete_if_version_with(key, version, options).await
            }
            (None, Expected::Absent) => Ok(Written::default()),
        };
        match written {
            Err(error)
                if error.kind() == ErrorKind::Conflict
                    && error.outcome() != Some(Outcome::Unknown) =>
            {
                Ok(None)
            }
            written => written.map(Some),
        }
    }
}

/// Refuses a body that is not the whole value as it is to be stored.
fn refuse_transformed(request: &Parts) -> Result<(), Refusal> {
    if request.headers.contains_key(CONTENT_RANGE) {
        return Err(Refusal::invalid(
            "Content-Range is not supported: send the whole value",
        ));
    }
    // hyper removes the final `chunked`, and ignores any coding before it.
    let lines = request.headers.get_all(TRANSFER_ENCODING).iter();
    let codings = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    if codings.filter(|name| !name.trim_ascii().is_empty()).count() > 1 {
        let why = "the only supported Transfer-Encoding is `chunked`";
        return Err(Refusal::new(
            StatusCode::NOT_IMPLEMENTED,
            "InvalidInput",
            why,
        ));
    }
    let mut encodings = request.headers.get_all(CONTENT_ENCODING).iter();
    if encodings.any(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        let why = "values are stored as they are sent: omit Content-Encoding";
        return Err(Refusal::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "InvalidInput",
            why,
        ));
    }
    Ok(())
}

fn too_large(limit: usize) -> Refusal {
    let why = format!("the value is longer than {limit} bytes, the cluster's maximum value size");
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "InvalidInput", why)
}

fn acknowledge(written: &Written) -> Response {
    let mut response = reply::empty(StatusCode::NO_CONTENT);
    if written.superseded {
        reply::set(&mut response, SUPERSEDED, true);
    }
    if let Some(context) = &written.context {
        reply::set(&mut response, CONTEXT, context);
    }
    response
}

const SUPERSEDED: HeaderName = HeaderName::from_static("annulet-superseded");
/// Reads and writes of a conditional request before it gives way to other writers.
const ATTEMPTS_MAX: usize = 8;
