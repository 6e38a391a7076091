//! Follows the event log.

use crate::{
    Client, ClientError,
    events::{EventRow, EventsQuery},
    routes,
};
use futures_util::{Stream, StreamExt as _};
use holdfast_types::EventId;

impl Client {
    /// Streams the events after this one. Ends with an error if the connection is lost; reopen it after the last event
    /// received.
    pub async fn event_stream(
        &self,
        after: EventId,
    ) -> Result<impl Stream<Item = Result<EventRow, ClientError>> + Send + use<>, ClientError> {
        let query = EventsQuery { after, ..EventsQuery::default() };
        let response = self.wire.send(self.wire.stream(routes::EVENTS.path()).query(&query)).await?;
        Ok(self
            .wire
            .messages(response)
            .map(|message| message.and_then(|(wire, message)| wire.read(&message.data))))
    }
}
