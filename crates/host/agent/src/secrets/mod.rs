//! Secrets of instances: fetched from the control plane, stored encrypted, and provided in memory.
//!
//! ```text
//!   control plane ──▶ sealed/ (encrypted copies and their key) ──▶ tmpfs ──▶ variables, arguments, files
//! ```
//! Plans contain only references and a version. A copy is kept as long as its instance, so that it can start without a
//! server. If secrets are missing, the instance waits with *secrets_injection_failed*, and the start is retried.
//!
//! Logins for pulling images are stored in the same way. They are requested for each pull, so that a new password is used
//! immediately, and the stored one is used when no server answers.

mod encrypted_cache;

use crate::{
    control_link::{CREDENTIALS_FETCH_TIMEOUT, ControlLink},
    runtime::{StartError, secrets_file::SecretsFile},
};
use encrypted_cache::{SealedError, SealedStore};
use holdfast_agent_host::paths::AgentPaths;

use holdfast_os::{Disk, DiskError, OsRandom};
use holdfast_types::{
    EnvId, InstanceId, NodeId,
    plan::{InstanceSpec, NodePlan, Reason},
    registry::{Credential, login_name},
    secret_file, secret_reference,
};
use std::{collections::BTreeSet, sync::Arc};

/// Identifies the secrets of an instance: one version of those of its environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SecretsId {
    instance: InstanceId,
    env: EnvId,
    version: u32,
}

impl SecretsId {
    fn of(instance: InstanceId, spec: &InstanceSpec) -> Option<Self> {
        spec.secrets.map(|version| Self { instance, env: spec.env_id, version })
    }

    /// The id of a login, which has no version.
    fn of_login(instance: InstanceId, spec: &InstanceSpec) -> Self {
        Self { instance, env: spec.env_id, version: 0 }
    }

    /// The secrets of all instances in a plan.
    fn in_plan(plan: &NodePlan) -> BTreeSet<Self> {
        plan.instances.iter().filter_map(|(id, planned)| Self::of(*id, &planned.spec)).collect()
    }
}

/// The secrets and registry logins of this node's instances.
pub(crate) struct Secrets {
    link: Arc<dyn ControlLink>,
    copies: Arc<SealedStore>,
    logins: Arc<SealedStore>,
}

impl Secrets {
    /// Opens the stored copies.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        paths: &AgentPaths,
        node: NodeId,
        link: Arc<dyn ControlLink>,
    ) -> Result<Self, DiskError> {
        let copies = SealedStore::open(Arc::clone(disk), paths.sealed.clone(), node, &OsRandom)?;
        let logins = SealedStore::open(Arc::clone(disk), paths.logins.clone(), node, &OsRandom)?;
        Ok(Self { link, copies: Arc::new(copies), logins: Arc::new(logins) })
    }

    /// Returns the secrets of an instance, or `None` if it has none. Uses this node's stored copy if there is one.
    /// Otherwise it fetches the secrets from the control plane and stores a copy.
    ///
    /// # Errors
    /// The secrets can be neither read nor fetched, or the copy cannot be stored.
    pub(crate) async fn ensure(
        &self,
        instance: InstanceId,
        spec: &InstanceSpec,
    ) -> Result<Option<SecretsFile>, StartError> {
        let Some(id) = SecretsId::of(instance, spec) else { return Ok(None) };
        let copy_error = match self.stored(id).await? {
            Ok(Some(secrets)) => return Ok(Some(secrets)),
            Ok(None) => None,
            Err(error) => {
                tracing::warn!(env = %id.env, version = id.version, %error, "cannot open the copy of secrets");
                Some(error.to_string())
            }
        };

        let fetched = self.link.secrets(id.env, id.version).await.map_err(|error| {
            let copy_problem = copy_error.map(|why| format!("{why}; ")).unwrap_or_default();
            failed(&format!("{copy_problem}version {} of the secrets cannot be fetched: {error}", id.version))
        })?;

        // The response also has the secrets of other instances on this node, so keep only those that this instance
        // names. An instance that names none gets them all.
        let wants_all = spec.secret_names.is_empty();
        let needed =
            fetched.secrets.into_iter().filter(|(name, _)| wants_all || spec.secret_names.contains(name));
        let secrets = SecretsFile(needed.map(|(name, value)| (name, value.reveal().to_owned())).collect());

        // The start fails if the copy cannot be stored, because the instance must be able to restart without a server.
        let copies = Arc::clone(&self.copies);
        let copy = secrets.text();
        let stored = blocking(move || copies.put(id, &copy, &OsRandom)).await?;
        stored.map_err(|error| failed(&format!("the secrets cannot be stored: {error}")))?;
        Ok(Some(secrets))
    }

    /// A command of an instance's specification, with values in the place of its references.
    ///
    /// # Errors
    /// It has references, and the secrets are not available.
    pub(crate) async fn expand(
        &self,
        id: InstanceId,
        spec: &InstanceSpec,
        command: &[String],
    ) -> Result<Vec<String>, StartError> {
        let mut command = command.to_vec();
        if !spec.secret_names.is_empty()
            && command.iter().any(|word| secret_reference::is_special(word))
            && let Some(secrets) = self.ensure(id, spec).await?
        {
            secrets.expand_texts(command.iter_mut()).map_err(|error| failed(&error))?;
        }
        Ok(command)
    }

    /// A message with output of an instance, with references in the place of its secrets: messages go into events.
    pub(crate) async fn redact(&self, id: InstanceId, spec: &InstanceSpec, message: String) -> String {
        let Some(id) = SecretsId::of(id, spec) else { return message };
        match self.stored(id).await {
            Ok(Ok(Some(secrets))) => secret_reference::redact(&message, &secrets.0),
            _ => message,
        }
    }

    async fn stored(&self, id: SecretsId) -> Result<Result<Option<SecretsFile>, SealedError>, StartError> {
        let copies = Arc::clone(&self.copies);
        blocking(move || {
            let Some(text) = copies.get(id)? else { return Ok(None) };
            let values = secret_file::parse(&text).ok_or(SealedError::Damaged)?;
            Ok(Some(SecretsFile(values)))
        })
        .await
    }

    /// The login for an instance's image, if its org has one. If no server answers, the last one is used.
    pub(crate) async fn login(&self, id: InstanceId, spec: &InstanceSpec) -> Option<Credential> {
        let registry = login_name(&spec.image.reference)?;
        let logins = Arc::clone(&self.logins);
        let id = SecretsId::of_login(id, spec);
        let request = self.link.registry_login(spec.env_id, &registry);
        let answer = tokio::time::timeout(CREDENTIALS_FETCH_TIMEOUT.into(), request).await;

        let login = tokio::task::spawn_blocking(move || match answer {
            Ok(Ok(answer)) => {
                let text = serde_json::to_string(&answer.login).expect("two texts");
                if let Err(error) = logins.put(id, &text, &OsRandom) {
                    tracing::warn!(%error, "cannot store the login of a registry; it will be unavailable \
                        while no server is reachable");
                }
                answer.login
            }
            Ok(Err(_)) | Err(_) => {
                let Ok(Some(stored)) = logins.get(id) else { return None };
                serde_json::from_str(&stored).ok()?
            }
        });
        login.await.ok()?
    }

    /// Deletes the copies that no instance of this plan needs.
    pub(crate) fn retain(&self, plan: &NodePlan) {
        let logins = plan.instances.iter().map(|(id, planned)| SecretsId::of_login(*id, &planned.spec));
        let deleted =
            self.copies.retain(&SecretsId::in_plan(plan)).and(self.logins.retain(&logins.collect()));
        if let Err(error) = deleted {
            tracing::warn!(%error, "unused copies of secrets cannot be deleted; retrying");
        }
    }
}

fn failed(text: &dyn std::fmt::Display) -> StartError {
    StartError::new(Reason::SecretsInjectionFailed, text)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, StartError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| failed(&error))
}
