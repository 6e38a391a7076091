//! Images that are pushed to the cluster, by the OCI distribution protocol. Unlike commands, all its requests can be
//! repeated.

use crate::{
    Client, ClientError, Code, NodeClient,
    pagination::{Cell, Column, Listed},
    routes, whole_mib,
};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{ByteSize, Digest, DurationMs, Name, Timestamp, limits, registry::Repository};
use reqwest::{Body, Method, Response, header};
use serde::{Deserialize, Serialize};
use std::io;
use utoipa::ToSchema;

/// The header with the bytes that an upload has. `Range` cannot say that it has none.
pub const UPLOAD_OFFSET: &str = "upload-offset";
/// How long a server waits for the next bytes of an upload.
pub const UPLOAD_STALL: DurationMs = DurationMs::from_secs(30);
/// How long a server may take to copy an image from another one.
pub const IMAGE_COPY_TIMEOUT: DurationMs = DurationMs::from_secs(900);

/// The pushed images of an app.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PushedImages {
    /// The processor architecture of the cluster, as images name it: `amd64`, `arm64`.
    pub architecture: String,
    /// What the app's images and uploads take on this server. Shared layers count once.
    pub used: ByteSize,
    /// The most that they may take.
    pub quota: ByteSize,
    /// The images, newest first.
    pub images: Vec<PushedImageRow>,
}

/// A pushed image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PushedImageRow {
    /// The digest of its manifest or index.
    pub digest: Digest,
    /// Its tags.
    pub tags: Vec<String>,
    /// The compressed size of its layers.
    pub size: ByteSize,
    /// The environments that run it, or can roll back to it, as far as the caller sees them.
    pub environments: Vec<Name>,
    /// When it was pushed last.
    pub pushed: Timestamp,
}

impl Listed for PushedImageRow {
    const EMPTY: &'static str = "no image was pushed for this app";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Digest", |row, _| Cell::Id(row.digest.to_string())),
        ("Tags", |row, _| Cell::maybe((!row.tags.is_empty()).then(|| row.tags.join(",")))),
        ("Size", |row, _| Cell::text(whole_mib(row.size))),
        ("Needed by", |row, _| {
            let names: Vec<_> = row.environments.iter().map(Name::as_str).collect();
            Cell::maybe((!names.is_empty()).then(|| names.join(",")))
        }),
        ("Pushed", |row, _| Cell::Ago(row.pushed)),
    ];
}

fn names<'a>(repository: &'a Repository, last: &'a str) -> [&'a str; 3] {
    [repository.org.as_str(), repository.app.as_str(), last]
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

impl NodeClient {
    /// A part of an image in this node's plan, without its first `from` bytes, from the first server that has it.
    ///
    /// # Errors
    /// As any call; *image not found* only if every server says so.
    pub async fn blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        from: u64,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let path = format!("{}?from={from}", routes::NODE_BLOB.filled(&names(repository, digest.as_str())));
        let mut wire = self.wire();
        let mut left = self.servers();
        let mut answer: Result<Response, _> = wire.send(wire.download(&path)).await;
        for _ in 0..left.len() {
            let Err(before) = &answer else { break };
            let is_missing = before.code() == Some(Code::ImageNotFound);
            let asked = wire.pinned_url();
            left.retain(|server| *server != asked);
            let Some(unasked) = left.first().cloned() else { break };
            // Side by side: many addresses may drop packets.
            let Some(found) = wire.first_ready(&left, limits::CLIENT_CONNECT_TIMEOUT.into()).await else {
                if is_missing {
                    let why = "it does not answer, and the servers that do lack the image".to_owned();
                    answer = Err(ClientError::not_sent(unasked, why));
                }
                break;
            };
            wire = found;
            let next = wire.send(wire.download(&path)).await;
            if next.is_ok() || is_missing {
                answer = next;
            }
        }
        Ok(wire.bytes(answer?))
    }
}
