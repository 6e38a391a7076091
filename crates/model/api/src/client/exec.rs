//! Opens exec sessions over a WebSocket.

use crate::{
    Client, ClientError, Problem,
    client::Wire,
    exec::{CHUNK_BYTES, Frame, Request, Session, frame_limit, split},
    operation::PathParams,
    routes,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::{SinkExt as _, StreamExt as _};
use holdfast_types::limits;
use reqwest::{Method, StatusCode, Upgraded, header};
use tokio::time::timeout;
use tokio_websockets::{ClientBuilder, WebSocketStream};

impl Wire {
    pub(crate) async fn websocket(&self, path: &str) -> Result<WebSocketStream<Upgraded>, ClientError> {
        let mut key = [0; 16];
        getrandom::fill(&mut key).expect("the system has random numbers");
        let request = self
            .open(Method::GET, path)
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, STANDARD.encode(key));
        let response = timeout(limits::CLIENT_RESPONSE_TIMEOUT.into(), self.send(request)).await;
        let response = response.map_err(|_| self.lost("it did not answer"))??;
        let status = response.status();
        let connection =
            response.upgrade().await.map_err(|error| self.bad_answer(status, error.to_string()))?;
        Ok(ClientBuilder::new().limits(frame_limit()).take_over(connection))
    }

    /// Waits for the server's first frame.
    pub(crate) async fn granted(
        &self,
        mut socket: WebSocketStream<Upgraded>,
    ) -> Result<Session, ClientError> {
        loop {
            let message = timeout(limits::STREAM_READ_TIMEOUT.into(), socket.next()).await;
            let Ok(Some(Ok(message))) = message else { return Err(self.lost("it sent no grant")) };
            match Frame::decode(message) {
                Some(Frame::Ping) => {}
                Some(Frame::Grant(grant)) => {
                    let (sender, receiver) = split(socket);
                    return Ok(Session { grant, sender, receiver });
                }
                Some(Frame::Failed(problem)) => return Err(problem.into()),
                _ => return Err(self.bad_answer(StatusCode::SWITCHING_PROTOCOLS, "expected a grant".into())),
            }
        }
    }

    fn lost(&self, why: &str) -> ClientError {
        ClientError::Unknown { server: self.current().server, why: why.to_owned() }
    }
}

impl Client {
    /// Opens a session in an environment.
    ///
    /// # Errors
    /// As any call.
    pub async fn exec(&self, env: PathParams<'_>, request: Request) -> Result<Session, ClientError> {
        let message = Frame::Request(request).encode();
        if message.as_payload().len() > CHUNK_BYTES / 2 {
            let detail = format!("the command is too long (maximum {} bytes)", CHUNK_BYTES / 2);
            let problem = Problem::new(crate::Code::BodyTooLarge, detail);
            return Err(Box::new(problem.with_hint("send it as standard input")).into());
        }
        let mut socket = self.wire.websocket(&routes::EXEC.filled(env)).await?;
        socket.send(message).await.map_err(|error| self.wire.lost(&error.to_string()))?;
        self.wire.granted(socket).await
    }
}
