//! Extractors: bodies with limits of size and time, JSON, query and path parameters.

use crate::response::{ApiError, Result, refused};
use axum::{
    body::Body,
    extract::{self, FromRequestParts, RawPathParams, Request},
    http::{HeaderMap, Method, header, request::Parts},
};
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use holdfast_api::{Code, Problem, routes::IDEMPOTENCY_KEY};
use holdfast_types::{ByteSize, DurationMs, RequestId, limits};
use serde::de::DeserializeOwned;
use std::{ops::Index, time::Duration};

/// The timeout for reading a request body.
const REQUEST_BODY_WAIT: DurationMs = DurationMs::from_secs(30);
/// How long a server drains an oversized body, so that the client reads the response.
const REQUEST_DRAIN_WAIT: DurationMs = DurationMs::from_secs(5);

/// Reads the whole body.
pub(crate) async fn body(headers: &HeaderMap, body: Body) -> Result<Bytes> {
    within(limits::REQUEST_BODY, headers, body).await
}

/// The fields of a form of the console, whose body has at most `most` bytes.
pub async fn form(
    max: usize,
    headers: &HeaderMap,
    body: Body,
) -> std::result::Result<Vec<(String, String)>, Box<Problem>> {
    let bytes = within(ByteSize::from_bytes(max as u64), headers, body).await;
    let bytes = bytes.map_err(|refused| refused.problem)?;
    Ok(form_urlencoded::parse(&bytes).into_owned().collect())
}

async fn within(max: ByteSize, headers: &HeaderMap, mut body: Body) -> Result<Bytes> {
    let announced = headers.get(header::CONTENT_LENGTH);
    let announced: Option<u64> =
        announced.and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok());
    if announced.is_some_and(|length| length > max.bytes()) {
        return Err(too_large(max, &mut body).await);
    }
    let wait = REQUEST_BODY_WAIT;
    let Ok(read) = tokio::time::timeout(wait.into(), take(max, &mut body)).await else {
        return Err(refused(Code::InvalidRequest, format!("timed out reading the body after {wait}")));
    };
    match read? {
        Some(bytes) => Ok(bytes),
        None => Err(too_large(max, &mut body).await),
    }
}

/// The whole body, or none if it is too large. A body in one piece is not copied.
async fn take(max: ByteSize, body: &mut Body) -> Result<Option<Bytes>> {
    let mut first = Bytes::new();
    let mut whole = BytesMut::new();
    let mut chunks = std::mem::take(body).into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk =
            chunk.map_err(|error| refused(Code::InvalidRequest, format!("incomplete body: {error}")))?;
        if first.len() + whole.len() + chunk.len() > max.bytes() as usize {
            *body = Body::from_stream(chunks);
            return Ok(None);
        }
        if first.is_empty() && whole.is_empty() {
            first = chunk;
            continue;
        }
        whole.extend_from_slice(&std::mem::take(&mut first));
        whole.extend_from_slice(&chunk);
    }
    Ok(Some(if whole.is_empty() { first } else { whole.freeze() }))
}

/// Reads on for a while and drops the rest: a client that is still sending when the connection is closed never sees the
/// answer.
async fn too_large(max: ByteSize, body: &mut Body) -> ApiError {
    let mut chunks = std::mem::take(body).into_data_stream();
    let drain = async { while let Some(Ok(_)) = chunks.next().await {} };
    // After that the connection is closed while the client sends.
    let _drained = tokio::time::timeout(Duration::from(REQUEST_DRAIN_WAIT), drain).await;
    let detail = format!("the body is larger than {max}");
    refused(Code::BodyTooLarge, detail)
}

/// Reads a body that is refused for a while in the background, so that a client that is still sending sees the answer.
pub(crate) fn drain(body: Body) {
    let mut chunks = body.into_data_stream();
    let read = async move { while let Some(Ok(_)) = chunks.next().await {} };
    tokio::spawn(tokio::time::timeout(REQUEST_DRAIN_WAIT.into(), read));
}

/// Parses JSON. An empty body is an empty object. Numbers that would be rounded are refused: see [`holdfast_api::exact_json`].
pub(crate) fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let bytes = if bytes.iter().all(u8::is_ascii_whitespace) { b"{}" } else { bytes };
    holdfast_api::exact_json::read(bytes).map_err(|error| Problem::of_body(&error).into())
}

/// The parameters of a path by their names, decoded. The default has none, for a read that the server makes itself.
#[derive(Default)]
pub struct PathParams(Option<RawPathParams>);

impl PathParams {
    /// The parameter that the operation declares as `{name}`, if it declares one.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.as_ref()?.iter().find(|(key, _)| *key == name).map(|(_, value)| value)
    }
}

impl Index<&str> for PathParams {
    type Output = str;

    fn index(&self, name: &str) -> &str {
        self.get(name).expect("the path of the operation has this parameter")
    }
}

impl<S: Send + Sync> FromRequestParts<S> for PathParams {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        let params = RawPathParams::from_request_parts(parts, state).await;
        let params = params.map_err(|error| refused(Code::InvalidRequest, error.body_text()))?;
        Ok(Self(Some(params)))
    }
}

/// The parameters of the path, decoded.
pub struct Path<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Path<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        let path = extract::Path::<T>::from_request_parts(parts, state).await;
        path.map(|extract::Path(values)| Self(values))
            .map_err(|error| refused(Code::InvalidRequest, error.body_text()))
    }
}

/// The query parameters.
pub struct Query<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Query<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        query(&parts.uri).map(Self)
    }
}

/// Parses the query of a request.
pub(crate) fn query<T: DeserializeOwned>(uri: &axum::http::Uri) -> Result<T> {
    let query = extract::Query::try_from_uri(uri);
    query
        .map(|extract::Query(values)| values)
        .map_err(|error| refused(Code::InvalidRequest, error.body_text()))
}

/// A request whose body was read but not parsed.
pub struct RawRequest {
    pub parts: Parts,
    pub body: Bytes,
}

impl RawRequest {
    /// Parses a JSON body.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        json(&self.body)
    }

    /// The body of an operation. One that is declared without a body has `()`.
    pub(crate) fn body_of<T: DeserializeOwned>(&self, has_body: bool) -> Result<T> {
        json(if has_body { &self.body } else { b"null" })
    }

    /// The request id of a write.
    pub fn id(&self) -> Option<RequestId> {
        request_id(&self.parts.headers)
    }

    /// Whether the body is the value itself and not JSON: a `PUT` with another media type. Some clients send everything as a
    /// form by default.
    pub fn is_raw(&self) -> bool {
        is_raw(&self.parts)
    }

    /// The media type of the body, without its parameters.
    pub fn media(&self) -> Option<String> {
        media(&self.parts)
    }
}

/// Whether the headers say that the body is raw content.
pub(crate) fn is_raw(parts: &Parts) -> bool {
    if parts.method != Method::PUT {
        return false;
    }
    match media(parts).as_deref() {
        None | Some("application/json" | "application/x-www-form-urlencoded") => false,
        Some(_) => true,
    }
}

/// The request id in the headers of a write.
pub(crate) fn request_id(headers: &HeaderMap) -> Option<RequestId> {
    headers.get(IDEMPOTENCY_KEY)?.to_str().ok()?.parse().ok()
}

fn media(parts: &Parts) -> Option<String> {
    let text = parts.headers.get(header::CONTENT_TYPE)?.to_str().ok()?;
    Some(text.split(';').next()?.trim().to_ascii_lowercase())
}

impl<S: Send + Sync> axum::extract::FromRequest<S> for RawRequest {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self> {
        let (parts, whole) = request.into_parts();
        Ok(Self { body: body(&parts.headers, whole).await?, parts })
    }
}
