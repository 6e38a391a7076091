//! `rclone serve s3` answers a ranged read with the range and its `Content-Range`, but with status 200. The client of
//! `object_store` accepts only 206, and checks the range itself.

use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
    },
};
use reqwest::{
    StatusCode,
    header::{CONTENT_RANGE, RANGE},
};

/// Makes clients that correct that status.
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
        let mut response = self.0.execute(request).await?;
        if is_ranged && response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE)
        {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}
