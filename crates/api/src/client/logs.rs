//! Reads the logs of instances.

use crate::{Client, ClientError, SseParser, logs::LogsQuery, operation::PathParams, routes};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use holdfast_types::{InstanceId, Name};
use reqwest::{Method, StatusCode};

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
        // A log that is not followed comes as text.
        let media = response.headers().get("content-type");
        let is_text = !media.is_some_and(|media| media.as_bytes().starts_with(b"text/event-stream"));
        let wire = self.wire.clone();
        let mut parser = SseParser::default();
        let pieces = self.wire.bytes(response).map(move |piece| {
            let piece = piece?;
            if is_text {
                return Ok(piece);
            }
            let messages = parser.push(&piece).map_err(|error| wire.unreadable(&error))?;
            let pieces = messages.iter().map(|message| STANDARD.decode(&message.data));
            let pieces = pieces.collect::<Result<Vec<_>, _>>();
            Ok(pieces.map_err(|error| wire.bad(StatusCode::OK, error.to_string()))?.concat().into())
        });
        Ok(pieces.filter(|piece| std::future::ready(!piece.as_ref().is_ok_and(Bytes::is_empty))))
    }
}
