//! An agent pulls images that were pushed to the cluster.

use crate::{ClientError, Code, NodeClient, client::image_push::names, routes};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{Digest, limits, registry::Repository};
use reqwest::Response;

impl NodeClient {
    /// Downloads a blob of an image in this node's plan, starting at the byte offset `from`.
    ///
    /// If the current server cannot deliver the blob, the other servers are tried in turn.
    ///
    /// # Errors
    /// The request fails on every server. The error is *image not found* only if all servers report that.
    pub async fn blob(
        &self,
        repository: &Repository,
        digest: &Digest,
        from: u64,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let path = format!("{}?from={from}", routes::NODE_BLOB.filled(&names(repository, digest.as_str())));
        let mut wire = self.wire();
        let mut untried = self.servers();
        let mut result: Result<Response, _> = wire.send(wire.download(&path)).await;

        for _ in 0..untried.len() {
            let Err(error) = &result else { break };
            // `result` is "not found" only if every server tried so far has reported that.
            let is_missing_so_far = error.code() == Some(Code::ImageNotFound);

            let last_tried = wire.pinned_url();
            untried.retain(|server| *server != last_tried);
            let Some(next_server) = untried.first().cloned() else { break };

            // The remaining servers are probed concurrently, because an unreachable address may never answer.
            let Some(ready) = wire.first_ready(&untried, limits::CLIENT_CONNECT_TIMEOUT.into()).await else {
                // A server that does not answer may have the image, so "not found" would be the wrong error.
                if is_missing_so_far {
                    let why = "it does not answer, and the servers that do lack the image".to_owned();
                    result = Err(ClientError::not_sent(next_server, why));
                }
                break;
            };

            wire = ready;
            let next_result = wire.send(wire.download(&path)).await;

            // A new error replaces only "not found". Any other earlier error is kept, because the server that failed
            // may have the image.
            if next_result.is_ok() || is_missing_so_far {
                result = next_result;
            }
        }
        Ok(wire.bytes(result?))
    }
}
