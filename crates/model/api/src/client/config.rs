//! Reads of configuration that need more than one request, or stay open.

use crate::{
    ChangeQuery, ChangeView, Client, ClientError, ConfigNews, ConfigNewsPage, Page, ValueRow, ValuesQuery,
    WatchQuery, operation::PathParams, routes,
};
use futures_util::{Stream, StreamExt};
use holdfast_types::{ChangeId, EventId, Name};
use reqwest::{Method, Response, header::ETAG};

/// The event that an answer reflects.
fn event_of(response: &Response) -> Option<EventId> {
    response.headers().get(routes::HOLDFAST_EVENT)?.to_str().ok()?.parse().ok()
}

impl Client {
    /// All effective values of a namespace that match a query, as of one event: if a value changes between two
    /// pages, the rest is read as of the first page's event.
    pub async fn values(
        &self,
        path: PathParams<'_>,
        query: &ValuesQuery,
    ) -> Result<Vec<ValueRow>, ClientError> {
        let path = routes::VALUES.filled(path);
        let mut query = query.clone();
        let mut rows = Vec::new();
        let mut first_page = None;
        loop {
            let response = self.wire.send(self.wire.call(Method::GET, &path).query(&query)).await?;
            let tag = response.headers().get(ETAG).cloned();
            let (first_event, first_tag) = first_page.get_or_insert((event_of(&response), tag.clone()));

            // If values have changed since the first page, this page is requested again as of that page's event.
            let reads_current_values = query.release.is_none() && query.event.is_none();
            if reads_current_values && first_event.is_some() && *first_tag != tag {
                query.event = *first_event;
                continue;
            }

            let page: Page<ValueRow> = self.wire.answer(response).await?;
            rows.extend(page.rows);
            match page.next {
                // A cursor that does not advance would loop.
                Some(next) if query.cursor.as_ref() != Some(&next) => query.cursor = Some(next),
                _ => return Ok(rows),
            }
        }
    }

    /// Changes since an event, or all effective values.
    pub async fn config_news(
        &self,
        path: PathParams<'_>,
        query: &WatchQuery,
    ) -> Result<ConfigNewsPage, ClientError> {
        self.wire.news(&routes::CONFIG_WATCH.filled(path), query).await
    }

    /// Changes of a namespace as a stream. Ends with an error when the connection is lost; reopen it after the last
    /// event received, at any server.
    pub async fn config_stream(
        &self,
        path: PathParams<'_>,
        query: &WatchQuery,
    ) -> Result<impl Stream<Item = Result<ConfigNews, ClientError>> + Send + use<>, ClientError> {
        let response =
            self.wire.send(self.wire.stream(&routes::CONFIG_WATCH.filled(path)).query(query)).await?;
        let messages = self.wire.messages(response);
        Ok(messages.map(|message| message.and_then(|(wire, message)| wire.read(&message.data))))
    }

    /// One change, with all of its edits. Everything else is as of the first page, so that approving it is refused if
    /// the change was edited since.
    pub async fn change(&self, org: &Name, change: ChangeId) -> Result<ChangeView, ClientError> {
        let path: PathParams<'_> = &[org, &change];
        let mut view = self.read(routes::CHANGE, path).await?;
        while let Some(next) = view.next.take() {
            let query = ChangeQuery { cursor: Some(next.clone()), ..ChangeQuery::default() };
            let more = self.read_with(routes::CHANGE, path, &query).await?;
            view.edits.extend(more.edits);
            // A cursor that does not advance would loop.
            view.next = more.next.filter(|after| *after > next);
        }
        Ok(view)
    }
}
