//! An agent sends and receives the files of a copy.

use crate::{
    ClientError, NodeClient,
    client::{Wire, volume_copy::upload},
    routes,
    volume_copy::CopyAsk,
};
use bytes::Bytes;
use futures_util::Stream;
use holdfast_types::limits;
use reqwest::Method;
use tokio::time::timeout;

impl NodeClient {
    /// The server at which an ask waits, by its URLs. Only known ones get the node's credential.
    pub(crate) fn wire_of(&self, server: Option<&String>) -> Result<Wire, ClientError> {
        let own = self.wire();
        let Some(server) = server else { return Ok(own) };
        let known = self.servers();
        let urls: Vec<String> =
            server.split(',').map(str::to_owned).filter(|url| known.contains(url)).collect();
        let unknown = || ClientError::not_sent(server.clone(), "unknown to this node");
        let (first, others) = urls.split_first().ok_or_else(unknown)?;
        Ok(own.at(first)?.with_failover(others, None))
    }

    /// Answers a request for a copy with frames: the files, or how storing them has ended.
    ///
    /// # Errors
    /// As any call; *not found* if the client has left.
    pub async fn answer_copy(
        &self,
        ask: &CopyAsk,
        frames: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<(), ClientError> {
        let wire = self.wire_of(ask.server.as_ref())?;
        wire.send(upload(&wire, &routes::ASK.filled(&[ask.ask]), frames)).await.map(drop)
    }

    /// The frames that a client sends into a volume.
    ///
    /// # Errors
    /// As any call; *not found* if the client has left.
    pub async fn copy_input(
        &self,
        ask: &CopyAsk,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let wire = self.wire_of(ask.server.as_ref())?;
        let answer = wire.send(wire.open(Method::GET, &routes::ASK_INPUT.filled(&[ask.ask])));
        let late = |_| ClientError::Unknown { server: wire.server.clone(), why: "it did not answer".into() };
        Ok(wire.bytes(timeout(limits::CLIENT_RESPONSE_TIMEOUT.into(), answer).await.map_err(late)??))
    }
}
