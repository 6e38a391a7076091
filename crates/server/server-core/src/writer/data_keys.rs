//! Encryption with the data keys in the log: of configuration values and registry passwords, and keys derived for
//! other purposes.

use super::Core;
use crate::encryption::{AssociatedData, DataKey, KeyError, Keyring};
use holdfast_domain::{
    Actor, Command, State,
    config::{ChangeStep, ConfigCommand, Edit, Put, Value},
    secrets::{KeyName, Sealed, SecretsCommand},
    state::RegistryLogin,
};
use holdfast_os::Failpoint;
use holdfast_types::{ConfigKey, NamespaceId, OrgId, ValueKind, registry::Credential};
use std::sync::Arc;

/// The result of wrapping the data keys again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewrapped {
    /// The master key that wraps them now.
    pub by: KeyName,
    /// The number of data keys.
    pub keys: usize,
    /// How many were wrapped again.
    pub rewrapped: usize,
}

impl Core {
    /// Sets the master keys.
    pub fn set_keyring(&self, keyring: Keyring) {
        let _once = self.0.keyring.set(keyring);
    }

    /// The master keys.
    ///
    /// # Errors
    /// This server has none.
    pub fn keyring(&self) -> Result<&Keyring, KeyError> {
        self.0.keyring.get().ok_or_else(|| KeyError::NoKey("it was started without one".to_owned()))
    }

    /// Why secrets of this log cannot be decrypted on this member; none if they can.
    pub async fn key_error(&self) -> Option<KeyError> {
        self.keyring().ok()?.current_error(&self.state()).await
    }

    /// Derives 32 bytes for a purpose and an id (`webhook` and its id, for example). They are the same on every member
    /// and do not depend on the master key. The first call writes the cluster's data key to the log, so it needs the
    /// leader.
    ///
    /// # Errors
    /// The master key is missing, or the data key could not be written.
    pub async fn derive_key(&self, purpose: &str, id: &str) -> Result<[u8; 32], KeyError> {
        Ok(self.cluster_key().await?.derive(purpose, id))
    }

    /// Makes sure that the log has the cluster's data key, and that this server can read it.
    ///
    /// # Errors
    /// As [`Self::derive_key`].
    pub async fn ensure_cluster_key(&self) -> Result<(), KeyError> {
        self.cluster_key().await.map(drop)
    }

    async fn cluster_key(&self) -> Result<DataKey, KeyError> {
        let keyring = self.keyring()?;
        if self.state().secrets.own.is_none() {
            let (_, key) = keyring.new_data_key(self.random(), None).await?;
            self.write_key(SecretsCommand::MakeKey { key }).await?;
        }

        let state = self.state();
        let Some(wrapped) = &state.secrets.own else {
            return Err(KeyError::NotNow("it is not in the log".into()));
        };
        keyring.open(None, wrapped).await
    }

    async fn write_key(&self, command: SecretsCommand) -> Result<(), KeyError> {
        match self.submit(Command::Secrets(command), Actor::System, None).await.failure() {
            Some(why) => Err(KeyError::NotNow(why)),
            None => Ok(()),
        }
    }

    /// Wraps all data keys with the newest master key. If it fails half way, the next call continues.
    ///
    /// # Errors
    /// A master key is missing, or the log did not accept a key.
    pub async fn rewrap_keys(&self) -> Result<Rewrapped, KeyError> {
        let keyring = self.keyring()?;
        // New data keys must not be wrapped with the previous master key meanwhile.
        let _guard = keyring.lock().await;
        let master_keys = keyring.reload().await?;
        let newest = master_keys.newest();

        let state = self.state();
        let mut rewrapped = 0;
        for (env, wrapped) in state.secrets.keys() {
            if wrapped.by == newest.name() {
                continue;
            }
            let data_key = master_keys.require(wrapped.by)?.unwrap(env, wrapped)?;
            let key = newest.wrap(self.random(), env, &data_key);
            self.write_key(SecretsCommand::Wrap { env, was: wrapped.by, key }).await?;
            rewrapped += 1;
            Failpoint::KeyWrapped.reached();
        }

        Ok(Rewrapped { by: newest.name(), keys: state.secrets.keys().count(), rewrapped })
    }

    async fn registry_key(&self, org: OrgId) -> Result<DataKey, KeyError> {
        Ok(DataKey::new(self.derive_key("registry", &org.to_string()).await?))
    }

    /// Encrypts a password of an org for a registry, or another credential of that org; `registry` then names it.
    pub async fn encrypt_password(
        &self,
        org: OrgId,
        registry: &str,
        password: &str,
    ) -> Result<Sealed, KeyError> {
        let key = self.registry_key(org).await?;
        Ok(key.seal(self.random(), &AssociatedData::Registry { org, registry }, password))
    }

    /// Decrypts what [`Core::encrypt_password`] made for this org and `registry`.
    pub async fn decrypt_password(
        &self,
        org: OrgId,
        registry: &str,
        sealed: &Sealed,
    ) -> Result<String, KeyError> {
        self.registry_key(org).await?.open(&AssociatedData::Registry { org, registry }, sealed)
    }

    /// Decrypts the login of an org for a registry.
    pub async fn decrypt_login(
        &self,
        org: OrgId,
        registry: &str,
        login: &RegistryLogin,
    ) -> Result<Credential, KeyError> {
        let secret = self.decrypt_password(org, registry, &login.sealed).await?;
        Ok(Credential { username: login.username.to_string(), secret })
    }

    async fn config_key(&self, namespace: NamespaceId) -> Result<DataKey, KeyError> {
        Ok(DataKey::new(self.derive_key("configuration", &namespace.to_string()).await?))
    }

    /// Encrypts the secrets among the values of a command; the domain accepts no others.
    ///
    /// # Errors
    /// There is one, and no key for it.
    pub async fn encrypt_values(&self, mut command: Command) -> Result<Command, KeyError> {
        let state = self.state();
        let Command::Config(config_command) = &mut command else { return Ok(command) };
        let Some((namespace, edits)) = edits(&state, config_command) else { return Ok(command) };
        // Commands for a deleted namespace are refused later.
        let Some(&org) = state.config.owners.get(&namespace) else { return Ok(command) };
        if !edits.iter().any(sets_plaintext_secret) {
            return Ok(command);
        }

        let data_key = self.config_key(namespace).await?;
        for Edit { key, put, .. } in edits.iter_mut().filter(|edit| sets_plaintext_secret(edit)) {
            let Put::Set(value) = put else { continue };
            let text = std::str::from_utf8(value.bytes.as_bytes()).map_err(|_| KeyError::Changed)?;
            let sealed = data_key.seal(self.random(), &AssociatedData::Config { org, namespace, key }, text);
            *value = Arc::new(value.sealed(&sealed));
        }
        Ok(command)
    }

    /// Decrypts a secret of a namespace.
    ///
    /// # Errors
    /// The data key is missing, or the value was changed.
    pub async fn decrypt_value(
        &self,
        org: OrgId,
        namespace: NamespaceId,
        key: &ConfigKey,
        value: &Value,
    ) -> Result<String, KeyError> {
        let sealed = value.as_sealed().ok_or(KeyError::Changed)?;
        self.config_key(namespace).await?.open(&AssociatedData::Config { org, namespace, key }, &sealed)
    }
}

fn sets_plaintext_secret(edit: &Edit) -> bool {
    let Put::Set(value) = &edit.put else { return false };
    value.kind == ValueKind::Secret && value.as_sealed().is_none()
}

/// The edits of a command, with their namespace.
fn edits<'c>(state: &State, command: &'c mut ConfigCommand) -> Option<(NamespaceId, &'c mut Vec<Edit>)> {
    match command {
        ConfigCommand::OnlyIf { write, .. } => edits(state, write),
        ConfigCommand::Write { namespace, edits, .. }
        | ConfigCommand::WriteInStages { namespace, edits, .. }
        | ConfigCommand::Draft { namespace, edits, .. } => Some((*namespace, edits)),
        ConfigCommand::Change { change, step: ChangeStep::Edit { edits, .. } } => {
            Some((state.config.changes.get(change)?.namespace, edits))
        }
        _ => None,
    }
}
