//! The HTTP client of buckets.
//!
//! It gives up on a store that does not answer long before it gives up on a slow line.
//!
//! `rclone serve s3` answers a ranged read with the range and its `Content-Range`, but with status 200. The client of
//! `object_store` accepts only 206, and checks the range itself.

use holdfast_types::DurationMs;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
        ReqwestConnector,
    },
};
use reqwest::{
    StatusCode,
    header::{CONTENT_RANGE, RANGE},
};
use std::time::Duration;

/// The wait for the head of a response, besides the time for the body of the request.
const BACKUP_RESPONSE_TIMEOUT: DurationMs = DurationMs::from_secs(120);
/// The bytes a second that an upload is expected to reach at least.
const BACKUP_UPLOAD_RATE_MIN: u64 = 8 << 10;

/// Makes such clients.
#[derive(Debug)]
pub(crate) struct Connector;

#[derive(Debug)]
struct Service(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(ReqwestConnector::default().connect(options)?)))
    }
}

#[async_trait::async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_ranged = request.headers().contains_key(RANGE);
        let answered =
            tokio::time::timeout(head_wait(request.body().content_length()), self.0.execute(request)).await;
        let mut response = answered.map_err(|late| HttpError::new(HttpErrorKind::Timeout, late))??;
        if is_ranged && response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE)
        {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}

/// How long the head of the response to a request with so many bytes may take.
fn head_wait(bytes: usize) -> Duration {
    Duration::from(BACKUP_RESPONSE_TIMEOUT) + Duration::from_secs(bytes as u64 / BACKUP_UPLOAD_RATE_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers after ten minutes.
    #[derive(Debug)]
    struct Slow;

    #[async_trait::async_trait]
    impl HttpService for Slow {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            tokio::time::sleep(Duration::from_secs(600)).await;
            Ok(HttpResponse::new(String::new().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_large_uploads_may_take_long() {
        let service = Service(HttpClient::new(Slow));
        let put = |bytes: usize| HttpRequest::new(vec![0_u8; bytes].into());
        assert!(service.call(put(8 << 20)).await.is_ok());
        assert_eq!(
            service.call(put(200)).await.err().map(|error| error.kind()),
            Some(HttpErrorKind::Timeout)
        );
    }
}
