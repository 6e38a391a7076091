//! Switches a connection to WebSocket (RFC 6455).

use crate::response::{ApiError, Result, refused};
use axum::{
    extract::FromRequestParts,
    http::{StatusCode, header, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::Code;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// What RFC 6455 appends to the client's key.
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The server's end of a WebSocket.
pub type Socket = tokio_websockets::WebSocketStream<TokioIo<Upgraded>>;

/// A request for a WebSocket.
pub struct Upgrade {
    connection: OnUpgrade,
    accept: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Upgrade {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        let key = parts.headers.get(header::SEC_WEBSOCKET_KEY);
        let Some((key, connection)) = key.zip(parts.extensions.remove::<OnUpgrade>()) else {
            let hint = "a proxy in front of the server must pass on the headers Upgrade and Connection";
            return Err(refused(Code::InvalidRequest, "this operation needs a WebSocket").with_hint(hint));
        };
        let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[key.as_bytes(), KEY_SUFFIX].concat());
        Ok(Self { connection, accept: STANDARD.encode(hash) })
    }
}

impl Upgrade {
    /// The response. Once it is sent, `serve` runs in a task of its own, and must end when the server stops.
    pub fn then<F>(self, serve: impl FnOnce(Socket) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send,
    {
        let Self { connection, accept } = self;
        tokio::spawn(async move {
            if let Ok(connection) = connection.await {
                serve(holdfast_api::exec::accept(TokioIo::new(connection))).await;
            }
        });
        let headers = [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, "websocket"),
            (header::SEC_WEBSOCKET_ACCEPT, &accept),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}
