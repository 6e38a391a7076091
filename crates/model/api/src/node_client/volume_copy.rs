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
    /// Connects to the server at which a request waits, given its URLs separated by commas. Only URLs that this node
    /// knows are used, since they get its credential.
    pub(crate) fn wire_of(&self, server: Option<&String>) -> Result<Wire, ClientError> {
        let current = self.wire();
        let Some(server) = server else { return Ok(current) };

        let known_urls = self.servers();
        let urls: Vec<String> =
            server.split(',').map(str::to_owned).filter(|url| known_urls.contains(url)).collect();
        let Some((first, others)) = urls.split_first() else {
            return Err(ClientError::not_sent(server.clone(), "unknown to this node"));
        };
        Ok(current.for_server(first)?.with_failover(others, None))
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
        let request = wire.open(Method::GET, &routes::ASK_INPUT.filled(&[ask.ask]));
        let Ok(response) = timeout(limits::CLIENT_RESPONSE_TIMEOUT.into(), wire.send(request)).await else {
            return Err(ClientError::Unknown {
                server: wire.server.clone(),
                why: "it did not answer".into(),
            });
        };
        Ok(wire.bytes(response?))
    }
}
