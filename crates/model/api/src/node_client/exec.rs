//! An agent answers an exec session.

use crate::{
    ClientError, NodeClient,
    exec::{Ask, Session},
    routes,
};

impl NodeClient {
    /// Fetches the grant of an ask, and joins its session.
    ///
    /// # Errors
    /// As any call; *not found* if the client has left.
    pub async fn answer_exec(&self, ask: &Ask) -> Result<Session, ClientError> {
        let wire = self.wire_of(ask.server.as_ref())?;
        wire.granted(wire.websocket(&routes::ASK_SESSION.filled(&[ask.ask])).await?).await
    }
}
