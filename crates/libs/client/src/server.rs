//! One server, as a configuration client sees it. Tests and nodes have their own implementations of [`Server`].

use async_trait::async_trait;
use futures_util::{StreamExt, stream::BoxStream};
use holdfast_api::{Client, ClientError, ClientHeartbeat, ConfigNews, ConfigNewsPage, WatchQuery, routes};
use holdfast_types::{Name, NamespacePath};
use std::{fmt, sync::Arc};

/// A stream of updates, until the connection is lost.
pub type News = BoxStream<'static, Result<ConfigNews, ClientError>>;

/// What is asked of a server.
#[async_trait]
pub trait Server: Send + Sync + fmt::Debug + 'static {
    /// What it is called, for people.
    fn name(&self) -> String;

    /// The changes since an event, or all values; waits for an update if the query asks for it. It times out on
    /// silence, but its total duration is unbounded.
    async fn page(&self, query: &WatchQuery) -> Result<ConfigNewsPage, ClientError>;

    /// Streams the changes as they happen.
    async fn stream(&self, query: &WatchQuery) -> Result<News, ClientError>;

    /// Reports this client's release and health. Implementations may ignore it.
    async fn send_heartbeat(&self, _heartbeat: &ClientHeartbeat) -> Result<(), ClientError> {
        Ok(())
    }
}

/// A server that is asked with a token.
#[derive(Debug)]
pub struct Remote {
    client: Client,
    org: Name,
    namespace: NamespacePath,
}

impl Remote {
    /// One server for each client, all asked for the same namespace.
    pub fn each(
        clients: impl IntoIterator<Item = Client>,
        org: &Name,
        namespace: &NamespacePath,
    ) -> Vec<Arc<dyn Server>> {
        let mut servers: Vec<Arc<dyn Server>> = Vec::new();
        for client in clients {
            servers.push(Arc::new(Self { client, org: org.clone(), namespace: namespace.clone() }));
        }
        servers
    }
}

#[async_trait]
impl Server for Remote {
    fn name(&self) -> String {
        // The fingerprint behind it is for programs.
        let server = self.client.server();
        server.split('#').next().unwrap_or_default().to_owned()
    }

    async fn page(&self, query: &WatchQuery) -> Result<ConfigNewsPage, ClientError> {
        self.client.config_news(&[&self.org, &self.namespace], query).await
    }

    async fn stream(&self, query: &WatchQuery) -> Result<News, ClientError> {
        Ok(self.client.config_stream(&[&self.org, &self.namespace], query).await?.boxed())
    }

    async fn send_heartbeat(&self, heartbeat: &ClientHeartbeat) -> Result<(), ClientError> {
        self.client
            .post(routes::CONFIG_CLIENT_HEARD, &[&self.org, &self.namespace], heartbeat)
            .await
            .map(drop)
    }
}
