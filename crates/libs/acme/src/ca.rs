//! Requests to the CA: bounded in time and size, repeated when the CA fails, and with its errors kept word for word.

use crate::{
    Config, ConfigError,
    error::{ACME_ERROR_BYTES, Error},
};
use bytes::Bytes;
use holdfast_types::{Backoff, DurationMs, Timestamp, certificate::Cause};
use http_body_util::BodyExt;
use hyper::{HeaderMap, Method, Request, Response, StatusCode, header, http::response::Parts};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient, Problem, RenewalInfo};
use parking_lot::Mutex;
use reqwest::Url;
use serde::Deserialize;
use std::{
    path::Path,
    pin::Pin,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

/// Bytes of an answer of a CA.
const ACME_RESPONSE_BYTES: usize = 256 * 1024;
/// How long a CA may take for one answer.
pub(crate) const ACME_REQUEST_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// How often a request is sent if the CA fails or refuses its nonces.
pub const ACME_REQUEST_ATTEMPTS_MAX: u32 = 7;
/// The longest such pause, unless the CA asks for more.
const ACME_REQUEST_BACKOFF_MAX: DurationMs = DurationMs::from_secs(5);
/// The longest `Retry-After` that is obeyed for one name.
const ACME_RETRY_AFTER_MAX: DurationMs = DurationMs::from_secs(8 * 24 * 3600);

/// The client for one CA.
pub(crate) struct Ca {
    client: holdfast_egress::Client,
    url: String,
    pause: DurationMs,
}

/// What we read of a directory ourselves, and all of it for `instant-acme`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Directory {
    new_order: String,
    pub renewal_info: Option<String>,
    #[serde(skip)]
    text: Bytes,
}

/// A CA's renewal information for a certificate.
pub(crate) struct Window {
    pub span: (Timestamp, Timestamp),
    pub explanation: Option<String>,
    pub retry_after: Option<DurationMs>,
}

impl Ca {
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let url = match Url::parse(&config.directory) {
            Ok(url) if url.scheme() == "https" && config.directory.parse::<hyper::Uri>().is_ok() => url,
            _ => {
                return Err(ConfigError(format!(
                    "--acme-directory {} is not an https URL",
                    config.directory
                )));
            }
        };

        let mut roots = Vec::new();
        if let Some(path) = &config.ca_file {
            let pem = std::fs::read(path).map_err(|error| unusable_ca_file(path, error))?;
            roots = holdfast_egress::certificates(&pem).map_err(|why| unusable_ca_file(path, why))?;
        }

        let policy = holdfast_egress::Policy::new(Vec::new()).naming(&url);
        let client =
            holdfast_egress::Client::new(policy, |builder| builder.timeout(ACME_REQUEST_TIMEOUT.into()));
        let client = client.trusting(roots).with_proxies();
        Ok(Self { client, url: config.directory.clone(), pause: config.pause })
    }

    pub async fn directory(&self) -> Result<Directory, Error> {
        // Without the directory no name can be ordered, so every failure counts as an outage.
        let (_, text) =
            self.get(&self.url).await.map_err(|error| Error { cause: Cause::Unavailable, ..error })?;
        let directory = serde_json::from_slice(&text).map_err(|_| {
            Error::new(
                Cause::Unavailable,
                format!("{} is not an ACME directory; check --acme-directory", self.url),
            )
        })?;
        Ok(Directory { text, ..directory })
    }

    /// Fetches the renewal information of a certificate. `instant-acme` can do that too, but needs an account for it
    /// and refuses an answer without `Retry-After`.
    pub async fn window(&self, renewal_info: &str, id: &str) -> Result<Window, Error> {
        let (head, body) = self.get(&format!("{}/{id}", renewal_info.trim_end_matches('/'))).await?;
        let info: RenewalInfo = serde_json::from_slice(&body).map_err(instant_acme::Error::from)?;
        let [start, end] = [info.suggested_window.start, info.suggested_window.end]
            .map(|time| Timestamp::from_ms(u64::try_from(time.unix_timestamp()).unwrap_or(0) * 1000));
        if end <= start {
            return Err(Error::new(Cause::Refused, "the CA's window for renewal ends before it begins"));
        }

        let explanation = info.explanation_url.filter(|url| is_plain_https_url(url));
        Ok(Window { span: (start, end), explanation, retry_after: retry_after(&head.headers) })
    }

    /// How long to pause before a request is repeated. `earlier` is the number of pauses so far.
    pub fn retry_delay(&self, earlier: u32) -> Duration {
        Backoff::new(self.pause, ACME_REQUEST_BACKOFF_MAX).nth_wait(earlier).into()
    }

    async fn get(&self, url: &str) -> Result<(Parts, Bytes), Error> {
        let request = Request::get(url).body(Bytes::new()).map_err(instant_acme::Error::from)?;
        self.send(&request, ACME_REQUEST_ATTEMPTS_MAX).await
    }

    /// Sends a request, and repeats it after transient failures. Repeating a signed request is safe: if the CA has seen
    /// it, it refuses the nonce.
    async fn send(&self, request: &Request<Bytes>, max_attempts: u32) -> Result<(Parts, Bytes), Error> {
        let mut attempts = 0;
        let began = tokio::time::Instant::now();
        loop {
            let answer = self.send_once(request).await;
            attempts += 1;
            let may_retry = attempts < max_attempts && began.elapsed() < Duration::from(ACME_REQUEST_TIMEOUT);
            match answer {
                Err(error) if may_retry && is_transient(&error) => {
                    let retry_after = error.retry_after.map(Duration::from).unwrap_or_default();
                    tokio::time::sleep(self.retry_delay(attempts - 1).max(retry_after)).await;
                }
                answer => return answer,
            }
        }
    }

    /// Sends a request to the CA once and reads the whole response. Returns an error if the CA refuses the request.
    async fn send_once(&self, request: &Request<Bytes>) -> Result<(Parts, Bytes), Error> {
        let url = Url::parse(&request.uri().to_string()).map_err(|error| self.unreachable(&error))?;
        let mut builder = self
            .client
            .request(request.method().clone(), url, None)
            .await
            .map_err(|error| self.unreachable(&error))?;
        builder = builder.headers(request.headers().clone());
        if request.method() == Method::POST {
            builder = builder.body(request.body().clone());
        }
        let mut answer = builder.send().await.map_err(|error| self.unreachable(&error.without_url()))?;

        let mut body = Vec::new();
        while let Some(chunk) =
            answer.chunk().await.map_err(|error| self.unreachable(&error.without_url()))?
        {
            if body.len() + chunk.len() > ACME_RESPONSE_BYTES {
                let message = format!("the CA's answer is too large (maximum {} bytes)", ACME_RESPONSE_BYTES);
                return Err(Error::new(Cause::Refused, message));
            }
            body.extend_from_slice(&chunk);
        }

        // `Parts` has no constructor, so an empty response provides one.
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = answer.status();
        head.headers = std::mem::take(answer.headers_mut());

        // `badNonce` is not returned as an error. The ACME library needs that response, because it contains the new
        // nonce with which the request is signed again.
        if let Some(error) = refusal(&head, &body)
            && !error.has_problem_type("badNonce")
        {
            return Err(error);
        }
        Ok((head, body.into()))
    }

    fn unreachable(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let is_untrusted = holdfast_egress::Untrusted::of(error).is_some();
        let why = holdfast_egress::error_chain(error);
        let hint = if is_untrusted { "; if that is your CA, pass its root as --acme-ca-file" } else { "" };
        let message = format!("cannot reach the CA at {}: {why}{hint}", self.url);
        Error { is_untrusted, ..Error::new(Cause::Unavailable, message) }
    }
}

fn unusable_ca_file(path: &Path, why: impl std::fmt::Display) -> ConfigError {
    ConfigError(format!("--acme-ca-file {}: {why}", path.display()))
}

fn is_plain_https_url(url: &str) -> bool {
    url.starts_with("https://")
        && url.len() <= ACME_ERROR_BYTES
        && url.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Whether the same request may succeed in a moment.
pub(crate) fn is_transient(error: &Error) -> bool {
    let is_soon = error.retry_after.is_none_or(|wait| wait <= ACME_REQUEST_BACKOFF_MAX);
    error.cause == Cause::Unavailable && is_soon && !error.is_untrusted
}

fn refusal(head: &Parts, body: &[u8]) -> Option<Error> {
    let (cause, context) = match head.status {
        status if status.is_success() => return None,
        StatusCode::TOO_MANY_REQUESTS => (Cause::RateLimit, "the CA refused"),
        status if status.is_server_error() => (Cause::Unavailable, "the CA failed"),
        _ => (Cause::Refused, "the CA refused"),
    };
    let error = match serde_json::from_slice::<Problem>(body) {
        Ok(problem) if problem.r#type.is_some() => Error::of_problem(cause, context, &problem),
        _ => Error::new(cause, format!("{context}: HTTP {}", head.status)),
    };
    let cause = if error.has_problem_type("rateLimited") { Cause::RateLimit } else { cause };
    Some(Error { cause, retry_after: retry_after(&head.headers), ..error })
}

/// Reads `Retry-After`, which is a number of seconds or a date. A date is compared with the CA's own clock, if the
/// answer has a `Date`.
fn retry_after(headers: &HeaderMap) -> Option<DurationMs> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    let seconds = match text.trim().parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => {
            let now = date_header(headers, header::DATE).or_else(|| UNIX_EPOCH.elapsed().ok())?;
            let until = date_header(headers, header::RETRY_AFTER)?;
            until.saturating_sub(now).as_secs()
        }
    };
    Some(DurationMs::from_ms(seconds.saturating_mul(1000)).min(ACME_RETRY_AFTER_MAX))
}

/// The date in a header, as the time since the Unix epoch.
fn date_header(headers: &HeaderMap, name: header::HeaderName) -> Option<Duration> {
    let text = headers.get(name)?.to_str().ok()?;
    httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()
}

/// The client that `instant-acme` gets for one try.
#[derive(Clone)]
pub(crate) struct Transport {
    pub ca: Arc<Ca>,
    pub directory: Arc<Directory>,
    /// The `Retry-After` of the last good answer, which the library does not show.
    pub poll_after: Arc<Mutex<Option<DurationMs>>>,
}

impl Transport {
    async fn answer(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, body.to_bytes());
        if request.method() == Method::GET {
            // The library's only GET is for the directory, which is not fetched again for each name.
            let body = Box::new(self.directory.text.clone());
            return Ok(BytesResponse { parts: Response::new(()).into_parts().0, body });
        }

        // The caller repeats new orders itself, because it counts them.
        let max_attempts =
            if *request.uri() == *self.directory.new_order { 1 } else { ACME_REQUEST_ATTEMPTS_MAX };
        let (parts, body) = self.ca.send(&request, max_attempts).await?;
        *self.poll_after.lock() = retry_after(&parts.headers);
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let answer = self.clone().answer(request);
        Box::pin(async { answer.await.map_err(|error| instant_acme::Error::Other(Box::new(error))) })
    }
}

/// Repeats a call of `instant-acme` while the CA refuses its nonces; the library gives up after three.
macro_rules! with_nonces {
    ($call:expr) => {{
        let mut calls = 1;
        loop {
            match $call.map_err($crate::error::Error::from) {
                Err(error)
                    if error.has_problem_type("badNonce") && calls < $crate::ACME_REQUEST_ATTEMPTS_MAX =>
                {
                    calls += 1
                }
                result => break result,
            }
        }
    }};
}
pub(crate) use with_nonces;
