//! Reads the logs of instances.

use crate::{Client, ClientError, SseParser, logs::LogsQuery, operation::PathParams, routes};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use holdfast_types::{InstanceId, Name};
use reqwest::{Method, StatusCode};

/// Returns the log text in the SSE messages that this chunk completes.
fn decode_chunk(wire: &super::Wire, parser: &mut SseParser, chunk: &[u8]) -> Result<Bytes, ClientError> {
    let mut text = Vec::new();
    for message in parser.push(chunk).map_err(|error| wire.unreadable(&error))? {
        STANDARD
            .decode_vec(&message.data, &mut text)
            .map_err(|error| wire.bad_answer(StatusCode::OK, error.to_string()))?;
    }
    Ok(text.into())
}

impl Client {
    /// The log of an instance, as text.
    pub async fn logs(
        &self,
        org: &Name,
        instance: InstanceId,
        query: LogsQuery,
    ) -> Result<impl Stream<Item = Result<Bytes, ClientError>> + Send + use<>, ClientError> {
        let path: PathParams<'_> = &[org, &instance];
        let mut request = self.wire.open(Method::GET, &routes::LOGS.filled(path)).query(&query);
        if query.follow {
            // SSE comments keep the connection open through proxies while nothing is printed.
            request = request.header("accept", "text/event-stream, text/plain");
        }
        let response = self.wire.send(request).await?;

        // A log that is not followed comes as plain text, and otherwise as SSE messages in base64.
        let content_type = response.headers().get("content-type");
        let is_sse = content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"));
        let wire = self.wire.clone();

        let mut parser = SseParser::default();
        let chunks = self
            .wire
            .bytes(response)
            .map(move |chunk| if is_sse { decode_chunk(&wire, &mut parser, &chunk?) } else { chunk });
        Ok(chunks.filter(|chunk| {
            let is_empty = chunk.as_ref().is_ok_and(Bytes::is_empty);
            std::future::ready(!is_empty)
        }))
    }
}
