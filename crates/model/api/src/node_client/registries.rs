//! An agent fetches the login for a registry.

use crate::{
    ClientError, NodeClient,
    registries::{NodeRegistry, NodeRegistryQuery},
    routes,
};
use holdfast_types::EnvId;
use reqwest::Method;

impl NodeClient {
    /// The login with which this node pulls an image of an environment.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn registry_login(&self, env: EnvId, registry: &str) -> Result<NodeRegistry, ClientError> {
        let wire = self.wire();
        let query = NodeRegistryQuery { env, registry: registry.to_owned() };
        wire.json(wire.call(Method::GET, routes::NODE_REGISTRY.path()).query(&query)).await
    }
}
