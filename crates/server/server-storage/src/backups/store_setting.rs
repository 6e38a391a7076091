//! The setting of a backup store: its address and its secrets, which are sealed in the log.

use super::catalog;
use holdfast_api::{Code, Problem};
use holdfast_domain::State;
use holdfast_server_core::Core;
use holdfast_types::{ByteSize, NodeId, OrgId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The place that the secrets are sealed for.
pub const ENCRYPTION_CONTEXT: &str = "backup store of volumes";

/// The variables of an access key.
pub const ACCESS_KEY: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Former passwords of an org that are kept. A restore tries each.
const FORMER_PASSWORDS: usize = 8;

/// In the place of an org, for sealing the cluster's store. No org has this id.
pub const CLUSTER: OrgId = OrgId::from_u128(0);

/// A store with its secrets. It is sealed as JSON.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreSettings {
    pub url: String,
    /// The org's password.
    pub password: String,
    pub variables: BTreeMap<String, String>,
    /// How often the password has changed.
    pub generation: u32,
    /// Earlier passwords, newest first.
    pub former_passwords: Vec<String>,
    /// The access keys of nodes that have their own.
    pub node_keys: BTreeMap<NodeId, BTreeMap<String, String>>,
    /// The store forbade deleting when it was tried.
    pub keeps_everything: bool,
    /// Backups that it had of volumes which this cluster has no record of: repository and size, by `ORG/APP/ENV/NAME`.
    pub found: BTreeMap<String, (String, ByteSize)>,
}

impl StoreSettings {
    /// A store that is only read.
    pub fn new(url: String, password: String, variables: BTreeMap<String, String>) -> Self {
        Self { url, password, variables, ..Self::default() }
    }

    /// The part of the cluster's store that has the repositories of volumes.
    pub fn of_volumes(&self) -> Self {
        Self { url: format!("{}/{}", self.url, catalog::VOLUMES), ..self.clone() }
    }

    /// Whether it is a bucket.
    pub fn is_s3(&self) -> bool {
        self.url.starts_with("s3://")
    }

    /// The access key of a node, if it has its own.
    pub fn key_of(&self, node: NodeId) -> Option<&BTreeMap<String, String>> {
        if self.is_s3() { self.node_keys.get(&node) } else { None }
    }

    /// The URL that the repositories of a node are below, and its variables.
    pub fn for_node(&self, node: NodeId) -> (String, BTreeMap<String, String>) {
        let mut variables = self.variables.clone();
        let Some(key) = self.key_of(node) else { return (self.url.clone(), variables) };
        variables.retain(|name, _| !ACCESS_KEY.contains(&name.as_str()));
        variables.extend(key.clone());
        (format!("{}/{node}", self.url), variables)
    }

    /// Changes the password, which gives every volume a new repository.
    pub fn set_password(&mut self, password: String) {
        if password != self.password {
            self.former_passwords.retain(|former| *former != password);
            self.former_passwords.insert(0, std::mem::replace(&mut self.password, password));
            self.former_passwords.truncate(FORMER_PASSWORDS);
            self.generation += 1;
        }
    }
}

/// Decrypts the store of an org or, with `None`, of the cluster.
pub async fn decrypt(
    core: &Core,
    state: &State,
    of: Option<OrgId>,
) -> Result<Option<StoreSettings>, Box<Problem>> {
    let org = of.filter(|org| state.volumes.stores.contains_key(org)).unwrap_or(CLUSTER);
    let Some(store) = state.volumes.store_of(org) else { return Ok(None) };
    let text = core.decrypt_password(org, ENCRYPTION_CONTEXT, &store.sealed).await.map_err(Problem::from)?;
    // The error of the parser could quote a secret.
    let store: StoreSettings = serde_json::from_str(&text)
        .map_err(|_| Problem::new(Code::Internal, "the backup store cannot be read"))?;
    Ok(Some(if of.is_some() && org == CLUSTER { store.of_volumes() } else { store }))
}
