//! An agent pulls images that were pushed to the cluster.

use crate::{ClientError, Code, NodeClient, client::image_push::names, routes};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::{Digest, limits, registry::Repository};
use reqwest::Response;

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
            let tried = wire.pinned_url();
            left.retain(|server| *server != tried);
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
