//! Pushes images to the cluster.

use crate::{
    Client, ClientError,
    pushed_images::{IMAGE_COPY_TIMEOUT, UPLOAD_OFFSET, UPLOAD_STALL},
    routes,
};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{Digest, limits, registry::Repository};
use reqwest::{Body, Method, header};
use std::io;

/// The path of the upload that a response names, and the bytes that it has.
fn upload_of(headers: &header::HeaderMap) -> Option<(String, u64)> {
    let path = headers.get("location")?.to_str().ok()?;
    if !path.starts_with("/v2/") {
        return None;
    }
    let offset = headers.get(UPLOAD_OFFSET)?.to_str().ok()?.parse().ok()?;
    Some((path.to_owned(), offset))
}

impl Client {
    /// Whether this server has a blob for an app.
    ///
    /// # Errors
    /// As any call.
    pub async fn has_blob(&self, repository: &Repository, digest: &Digest) -> Result<bool, ClientError> {
        let path = routes::BLOB.filled(&names(repository, digest.as_str()));
        match self.wire.send(self.wire.call(Method::HEAD, &path)).await {
            // The answer to `HEAD` has no problem in it. An upload gets the same refusal, with its reason.
            Err(ClientError::BadAnswer { .. }) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// The manifest or the configuration of one of an app's images.
    ///
    /// # Errors
    /// As any call, and if the document is larger than [`limits::IMAGE_METADATA_BYTES`].
    pub async fn image_document(
        &self,
        repository: &Repository,
        digest: &Digest,
    ) -> Result<Vec<u8>, ClientError> {
        let path = routes::BLOB.filled(&names(repository, digest.as_str()));
        let response = self.wire.send(self.wire.call(Method::GET, &path)).await?;
        self.wire.body_within(response, limits::IMAGE_METADATA_BYTES.bytes() as usize).await
    }

    /// Starts the upload of a blob, or finds this caller's earlier one. Returns its path, and the bytes that it has.
    ///
    /// # Errors
    /// As any call.
    pub async fn start_upload(
        &self,
        repository: &Repository,
        digest: &Digest,
        size: u64,
    ) -> Result<(String, u64), ClientError> {
        let path = routes::UPLOAD_START.filled(&[&repository.org, &repository.app]);
        let query = [("resume", digest.to_string()), ("size", size.to_string())];
        // The timeout is long because the server may still wait for an earlier connection that was cut.
        let request =
            self.wire.open(Method::POST, &path).timeout(3 * std::time::Duration::from(UPLOAD_STALL));
        let response = self.wire.send(request.query(&query)).await?;

        upload_of(response.headers())
            .ok_or_else(|| self.wire.bad_answer(response.status(), "it names no upload".to_owned()))
    }

    /// Sends the bytes of a blob in `range`, which ends it. There is no timeout.
    ///
    /// # Errors
    /// As any call. What has arrived is kept.
    pub async fn finish_upload(
        &self,
        path: &str,
        digest: &Digest,
        range: std::ops::Range<u64>,
        bytes: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<(), ClientError> {
        let call = self.wire.open(Method::PUT, path).query(&[("digest", digest)]);
        let call =
            call.header(header::CONTENT_RANGE, format!("{}-{}", range.start, range.end.saturating_sub(1)));
        self.wire.send(call.body(Body::wrap_stream(bytes))).await.map(drop)
    }

    /// Pushes a manifest whose blobs the server has, and waits until a second server has all of it.
    ///
    /// # Errors
    /// As any call.
    pub async fn push_manifest(
        &self,
        repository: &Repository,
        digest: &Digest,
        manifest: Vec<u8>,
    ) -> Result<(), ClientError> {
        let call =
            self.wire.open(Method::PUT, &routes::IMAGE_PUSH.filled(&names(repository, digest.as_str())));
        self.wire.send(call.timeout(IMAGE_COPY_TIMEOUT.into()).body(manifest)).await.map(drop)
    }
}

pub(crate) fn names<'a>(repository: &'a Repository, last: &'a str) -> [&'a str; 3] {
    [repository.org.as_str(), repository.app.as_str(), last]
}
