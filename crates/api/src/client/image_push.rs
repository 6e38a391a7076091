//! Pushes images to the cluster.

use crate::{
    Client, ClientError,
    pushed_images::{IMAGE_COPY_TIMEOUT, UPLOAD_OFFSET, UPLOAD_STALL},
    routes,
};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{Digest, registry::Repository};
use reqwest::{Body, Method, header};
use std::io;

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
        let call =
            self.wire.open(Method::POST, &routes::UPLOAD_START.filled(&[&repository.org, &repository.app]));
        // The server may still wait for the connection that was cut.
        let call = call.timeout(3 * std::time::Duration::from(UPLOAD_STALL));
        let answer =
            self.wire.send(call.query(&[("resume", digest.to_string()), ("size", size.to_string())])).await?;
        let text = |name: &str| answer.headers().get(name)?.to_str().ok();
        let path = text("location").filter(|path| path.starts_with("/v2/")).map(str::to_owned);
        path.zip(text(UPLOAD_OFFSET).and_then(|offset| offset.parse().ok()))
            .ok_or_else(|| self.wire.bad(answer.status(), "it names no upload".to_owned()))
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
