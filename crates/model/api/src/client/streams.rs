//! Event streams of a server.

use crate::{ClientError, SseMessage, SseParser, client::Wire, sse::STREAM_MESSAGE_BYTES};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use reqwest::Response;
use serde::de::DeserializeOwned;

impl Wire {
    /// The messages of an event stream. Its end is an error like any other loss: it does not mean that nothing more
    /// will happen.
    pub(crate) fn messages(
        &self,
        response: Response,
    ) -> impl Stream<Item = Result<(Self, SseMessage), ClientError>> + Send + use<> {
        let state = Reading {
            bytes: Box::pin(self.bytes(response)),
            parser: SseParser::with_bound(STREAM_MESSAGE_BYTES),
            ready: Default::default(),
            wire: Some(self.current()),
        };
        futures_util::stream::unfold(state, |mut state| async move {
            let next = state.next().await?;
            Some((next, state))
        })
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, data: &str) -> Result<T, ClientError> {
        serde_json::from_slice(data.as_bytes())
            .map_err(|error| self.bad_answer(reqwest::StatusCode::OK, error.to_string()))
    }
}

/// The state of a stream. Without a wire it has failed and ended.
struct Reading<S> {
    bytes: std::pin::Pin<Box<S>>,
    parser: SseParser,
    ready: std::collections::VecDeque<SseMessage>,
    wire: Option<Wire>,
}

impl<S: Stream<Item = Result<Bytes, ClientError>>> Reading<S> {
    async fn next(&mut self) -> Option<Result<(Wire, SseMessage), ClientError>> {
        let wire = self.wire.clone()?;
        match self.next_message(&wire).await {
            Ok(message) => Some(Ok((wire, message))),
            Err(error) => {
                // The stream ends after its first error.
                self.wire = None;
                Some(Err(error))
            }
        }
    }

    async fn next_message(&mut self, wire: &Wire) -> Result<SseMessage, ClientError> {
        loop {
            if let Some(message) = self.ready.pop_front() {
                return Ok(message);
            }

            let Some(chunk) = self.bytes.next().await else {
                let why = "the server ended the stream".to_owned();
                return Err(ClientError::Unknown { server: wire.server.clone(), why });
            };
            let messages = self.parser.push(&chunk?).map_err(|error| wire.unreadable(&error))?;
            self.ready.extend(messages);
        }
    }
}
