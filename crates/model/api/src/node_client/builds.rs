//! An agent speaks for a build on its node, and uploads its images.

use crate::{ClientError, Code, NodeClient, builds::BuildCall, pushed_images::IMAGE_COPY_TIMEOUT, routes};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{Digest, InstanceId};
use reqwest::{Body, Method};
use std::io;

impl NodeClient {
    /// Asks or reports for a build. The call says what the answer is.
    ///
    /// # Errors
    /// As any call; *not found* if the build does not run on this node.
    pub async fn build_call(
        &self,
        run: InstanceId,
        call: &BuildCall,
    ) -> Result<serde_json::Value, ClientError> {
        let wire = self.wire();
        wire.json(wire.call(Method::POST, &routes::NODE_BUILD.filled(&[run])).json(call)).await
    }

    /// Whether the current server has a blob for the app of a build.
    ///
    /// # Errors
    /// As any call.
    pub async fn has_built_blob(&self, run: InstanceId, digest: &Digest) -> Result<bool, ClientError> {
        let wire = self.wire();
        let path = routes::NODE_BUILD_BLOB.filled(&[run.to_string(), digest.to_string()]);
        match wire.send(wire.call(Method::GET, &path)).await {
            Err(error) if error.code() == Some(Code::NotFound) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Uploads a whole blob of a build. Only the build's own timeout limits the time.
    ///
    /// # Errors
    /// As any call.
    pub async fn push_built_blob(
        &self,
        run: InstanceId,
        digest: &Digest,
        bytes: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
    ) -> Result<(), ClientError> {
        let wire = self.wire();
        let path = routes::NODE_BUILD_UPLOAD.filled(&[run.to_string(), digest.to_string()]);
        wire.send(wire.open(Method::PUT, &path).body(Body::wrap_stream(bytes))).await.map(drop)
    }

    /// Pushes the manifest of an image of a build.
    ///
    /// # Errors
    /// As any call.
    pub async fn push_built_image(
        &self,
        run: InstanceId,
        digest: &Digest,
        manifest: &str,
    ) -> Result<(), ClientError> {
        let wire = self.wire();
        let call =
            wire.open(Method::PUT, &routes::NODE_BUILD_PUSH.filled(&[run.to_string(), digest.to_string()]));
        wire.send(call.timeout(IMAGE_COPY_TIMEOUT.into()).body(manifest.to_owned())).await.map(drop)
    }
}
