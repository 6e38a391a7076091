//! The state of a process for all registries: egress policy, settings, logins and rate limits.

use crate::{DockerConfig, Settings, docker_config::DockerConfigError, settings::Setting};
use holdfast_egress::Policy;
use holdfast_types::{
    Timestamp, limits,
    registry::{Credential, registry_name},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The state for all registries. Clones share it.
#[derive(Clone, Debug)]
pub struct Registries {
    pub(crate) policy: Policy,
    settings: Arc<Settings>,
    machine: Option<DockerConfig>,
    pub(crate) cluster: Option<Arc<dyn crate::ClusterImages>>,
    sessions: Arc<Sessions>,
}

/// The login for a registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    /// Anonymous.
    #[default]
    None,
    /// The login in this machine's Docker configuration, if there is one.
    Machine,
    User(Credential),
}

impl From<Option<Credential>> for Login {
    /// Without a credential the login of the machine is used.
    fn from(credential: Option<Credential>) -> Self {
        credential.map_or(Self::Machine, Self::User)
    }
}

/// A registry or mirror, and the user. Rate limits and authorizations belong to both.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Account {
    pub(crate) registry: String,
    pub(crate) user: Option<Credential>,
}

/// The content of the `Authorization` header.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Authorization {
    Basic(Credential),
    Bearer(String),
}

/// What registries have granted and refused so far.
#[derive(Default)]
struct Sessions {
    /// By account and repository, with their expiry.
    authorized: Mutex<BTreeMap<(Account, String), (Authorization, Instant)>>,
    paused: Mutex<BTreeMap<Account, Timestamp>>,
}

impl fmt::Debug for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sessions(…)")
    }
}

impl From<Policy> for Registries {
    fn from(policy: Policy) -> Self {
        Self { policy, settings: Arc::default(), machine: None, cluster: None, sessions: Arc::default() }
    }
}

impl Registries {
    /// Adds settings, and the logins of this machine.
    #[must_use]
    pub fn with(self, settings: Settings, machine: DockerConfig) -> Self {
        Self { settings: Arc::new(settings), machine: Some(machine), ..self }
    }

    /// Adds the source of images that were pushed to the cluster.
    #[must_use]
    pub fn with_cluster(self, cluster: Arc<dyn crate::ClusterImages>) -> Self {
        Self { cluster: Some(cluster), ..self }
    }

    /// The settings as the text of a `registries.conf`, and their certificate authorities in PEM. Neither has a login.
    pub fn for_buildah(&self) -> (String, String) {
        self.settings.for_buildah()
    }

    pub(crate) fn setting(&self, registry: &str) -> Setting {
        self.settings.of(&registry_name(registry))
    }

    /// The login in this machine's Docker configuration.
    pub(crate) async fn machine_login(
        &self,
        registry: &str,
        repository: &str,
    ) -> Result<Option<Credential>, DockerConfigError> {
        match &self.machine {
            Some(file) => file.login(registry, repository).await,
            None => Ok(None),
        }
    }

    /// An authorization that the registry has accepted for a repository and that has not expired.
    pub(crate) fn authorization(&self, key: &(Account, String)) -> Option<Authorization> {
        let authorized = self.sessions.authorized.lock();
        let (authorization, expiry) = authorized.get(key)?;
        if Instant::now() < *expiry { Some(authorization.clone()) } else { None }
    }

    pub(crate) fn store_authorization(
        &self,
        key: (Account, String),
        authorization: Authorization,
        lifetime: Duration,
    ) {
        let mut authorized = self.sessions.authorized.lock();
        let now = Instant::now();
        authorized.retain(|_, (_, end)| now < *end);
        if authorized.len() < limits::REGISTRY_TOKENS {
            authorized.insert(key, (authorization, now + lifetime));
        }
    }

    /// The end of the current pause, if there is one.
    pub(crate) fn paused_until(&self, account: &Account) -> Option<Timestamp> {
        self.sessions.paused.lock().get(account).copied().filter(|until| now() < *until)
    }

    pub(crate) fn pause(&self, account: Account, until: Timestamp) {
        let mut paused = self.sessions.paused.lock();
        let now = now();
        paused.retain(|_, until| now < *until);
        if paused.len() < limits::REGISTRY_TOKENS {
            paused.insert(account, until);
        }
    }
}

/// The current time.
pub(crate) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_ms(since.as_millis() as u64)
}
