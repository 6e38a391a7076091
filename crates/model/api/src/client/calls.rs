//! Calls of [`Client`] by declaration: `client.rows(routes::WEBHOOKS, &[org])`.
//!
//! Each sends one request, once; [`ClientError`] says what is known if it fails.

use crate::{
    Client, ClientError, ConfirmedBy, Explained, Page,
    operation::{List, One, Operation, PathParams},
    routes,
};
use holdfast_types::RequestId;
use reqwest::{Method, RequestBuilder};
use serde::{Serialize, de::DeserializeOwned};

impl Client {
    /// Reads the one object that an operation returns.
    pub async fn read<T: DeserializeOwned>(
        &self,
        operation: One<T>,
        path: PathParams<'_>,
    ) -> Result<T, ClientError> {
        self.wire.json(self.request(&operation, path)).await
    }

    /// Reads one thing, with query parameters.
    pub async fn read_with<T: DeserializeOwned>(
        &self,
        operation: One<T>,
        path: PathParams<'_>,
        query: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.wire.json(self.request(&operation, path).query(query)).await
    }

    /// Reads all pages of a list.
    pub async fn rows<T: DeserializeOwned>(
        &self,
        operation: List<T>,
        path: PathParams<'_>,
    ) -> Result<Vec<T>, ClientError> {
        self.rows_with(operation, path, &()).await
    }

    /// Reads all pages of a list, with query parameters.
    pub async fn rows_with<T: DeserializeOwned>(
        &self,
        operation: List<T>,
        path: PathParams<'_>,
        query: &impl Serialize,
    ) -> Result<Vec<T>, ClientError> {
        let mut rows = Vec::new();
        let mut cursor = None::<String>;
        loop {
            let call = self.request(&operation, path).query(query).query(&[("cursor", &cursor)]);
            let page: Page<T> = self.wire.json(call).await?;
            rows.extend(page.rows);
            match page.next {
                // A cursor that does not advance would loop.
                Some(next) if cursor.as_ref() != Some(&next) => cursor = Some(next),
                _ => return Ok(rows),
            }
        }
    }

    /// Sends a write with its request id. Operations without a body take `&()`.
    pub async fn write<I: Serialize, O: DeserializeOwned>(
        &self,
        operation: Operation<I, O>,
        path: PathParams<'_>,
        id: RequestId,
        body: &I,
    ) -> Result<O, ClientError> {
        let call = self.request(&operation, path).header(routes::IDEMPOTENCY_KEY, id.to_string());
        self.wire.json(if operation.declared().body.is_some() { call.json(body) } else { call }).await
    }

    /// Sends a write without a body.
    pub async fn order<O: DeserializeOwned>(
        &self,
        operation: Operation<(), O>,
        path: PathParams<'_>,
        id: RequestId,
    ) -> Result<O, ClientError> {
        self.write(operation, path, id, &()).await
    }

    /// Runs an operation that takes neither a body nor a request id.
    pub async fn start<O: DeserializeOwned>(
        &self,
        operation: Operation<(), O>,
        path: PathParams<'_>,
    ) -> Result<O, ClientError> {
        self.read(operation, path).await
    }

    /// Sends a body to an operation that takes no request id.
    pub async fn post<I: Serialize, O: DeserializeOwned>(
        &self,
        operation: Operation<I, O>,
        path: PathParams<'_>,
        body: &I,
    ) -> Result<O, ClientError> {
        self.wire.json(self.request(&operation, path).json(body)).await
    }

    fn request<I, O>(&self, operation: &Operation<I, O>, path: PathParams<'_>) -> RequestBuilder {
        let declared = operation.declared();
        let method = declared.method.parse().expect("declared methods are valid");
        let call = self.wire.call(method, &operation.filled(path));
        match self.at_least {
            Some(event) if declared.query.contains(&"at_least") => call.query(&[("at_least", event.get())]),
            _ => call,
        }
    }

    /// What a guarded act would do, and the token that confirms it. Changes nothing.
    pub async fn explain_act(
        &self,
        path: &str,
        id: RequestId,
        body: &(impl Serialize + Sync),
    ) -> Result<Explained, ClientError> {
        self.wire.write(&format!("{path}?{}", routes::EXPLAIN_FLAG), id, body).await
    }

    /// Runs a guarded act, with its confirmation unless the explanation asks for none.
    pub async fn run_act<T: DeserializeOwned>(
        &self,
        path: &str,
        id: RequestId,
        confirmation: Option<(&str, ConfirmedBy)>,
        body: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        let mut call = self.wire.call(Method::POST, path).header(routes::IDEMPOTENCY_KEY, id.to_string());
        if let Some((token, by)) = confirmation {
            call = call.header(routes::CONFIRM, token).header(routes::CONFIRMED_BY, by.as_str());
        }
        self.wire.json(call.json(body)).await
    }
}
