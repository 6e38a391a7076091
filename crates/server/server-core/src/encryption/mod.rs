//! Encryption of secrets in the log.
//!
//! ```text
//!   master key (a file or a command; in no log, and in backups only under the recovery key)
//!      └─ wraps ─▶ data keys, one per environment and one of the cluster (in the log, wrapped)
//!                     └─ seal ─▶ values, each for its home (in the log, sealed)
//! ```
//! `secrets_stay_home`: a secret decrypts only with the key of its environment and only in its place: org,
//! environment, bundle, version and name. [`KeyError`] says why something cannot be decrypted.
//!
//! Other keys, such as those that sign webhooks, are derived: [`crate::Core::derive_key`].

mod cipher;
mod joining;
mod key_source;
mod route_passwords;
mod visitor_keys;

pub use cipher::AssociatedData;
pub use cipher::DataKey;
pub use joining::JoinKeyError;
pub use key_source::Source;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use cipher::MasterKey;
use holdfast_api::{Code, Problem};
use holdfast_domain::{
    State,
    secrets::{KeyName, Wrapped},
};
use holdfast_types::{DurationMs, EnvId};
use parking_lot::Mutex;
use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

/// How often a server without a master key checks for it during health checks.
const MASTER_KEY_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(1);

/// Why something cannot be encrypted or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// There is no master key.
    #[error("this server has no master key: {0}")]
    NoKey(String),
    /// The data key was encrypted under another master key.
    #[error("secrets are encrypted with master key {wanted}, and this server has {}", listed(.here))]
    OtherKey {
        /// The required master key.
        wanted: KeyName,
        /// The available master keys.
        here: Vec<KeyName>,
    },
    /// The ciphertext was changed or moved.
    #[error("the stored value cannot be decrypted: it was changed or moved")]
    Changed,
    /// A key is missing in the log and could not be written now.
    #[error("the cluster's data key could not be created: {0}")]
    NotNow(String),
}

fn listed(names: &[KeyName]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}

impl From<KeyError> for Problem {
    fn from(error: KeyError) -> Self {
        let hint = match &error {
            KeyError::NoKey(_) | KeyError::OtherKey { .. } => {
                "start this server with the cluster's master key: --master-key-file FILE"
            }
            KeyError::Changed => "check the log for damage: holdfast log verify",
            KeyError::NotNow(_) => "try again later",
        };
        Self::new(Code::SecretsSealed, error.to_string()).with_hint(hint)
    }
}

/// The master keys of a server: the first encrypts, all decrypt.
#[derive(Debug)]
pub(crate) struct MasterKeys(Vec<Arc<MasterKey>>);

impl MasterKeys {
    pub(crate) fn names(&self) -> Vec<KeyName> {
        self.0.iter().map(|key| key.name()).collect()
    }

    fn get(&self, name: KeyName) -> Option<&MasterKey> {
        self.0.iter().map(Arc::as_ref).find(|key| key.name() == name)
    }

    /// The key with this name, or an error that lists the keys that there are.
    pub(crate) fn require(&self, wanted: KeyName) -> Result<&MasterKey, KeyError> {
        self.get(wanted).ok_or_else(|| KeyError::OtherKey { wanted, here: self.names() })
    }

    pub(crate) fn newest(&self) -> &MasterKey {
        &self.0[0]
    }
}

/// The master keys of one server.
pub struct Keyring {
    source: Source,
    keys: Mutex<Result<Arc<MasterKeys>, KeyError>>,
    /// Held while a new version of secrets is encrypted and submitted: two at once would get the same version.
    write_lock: Arc<tokio::sync::Mutex<()>>,
    /// When [`Keyring::current_error`] last read the source.
    last_check: Mutex<Option<Instant>>,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({:?})", self.source)
    }
}

impl Keyring {
    /// Reads the master keys. Without one nothing can be encrypted or decrypted.
    pub async fn new(source: Source) -> Self {
        let keys = source.read().await.map(|keys| Arc::new(MasterKeys(keys)));
        Self { source, keys: Mutex::new(keys), write_lock: Default::default(), last_check: Mutex::default() }
    }

    /// Locks the secrets of all environments for a change.
    pub async fn lock(&self) -> tokio::sync::OwnedMutexGuard<()> {
        self.write_lock.clone().lock_owned().await
    }

    fn loaded_keys(&self) -> Result<Arc<MasterKeys>, KeyError> {
        self.keys.lock().clone()
    }

    /// The master keys that this server has read, as the text of a key file.
    pub fn export(&self) -> Result<String, KeyError> {
        let keys = self.loaded_keys()?;
        Ok(keys.0.iter().map(|key| STANDARD.encode(key.bytes) + "\n").collect())
    }

    /// Reads the source again. Keys that were removed from it stay usable: an operator may have replaced the old key
    /// instead of adding the new one before it.
    pub(crate) async fn reload(&self) -> Result<Arc<MasterKeys>, KeyError> {
        let read_result = self.source.read().await;
        let mut loaded = self.keys.lock();
        let mut keys = match read_result {
            Ok(keys) => keys,
            Err(error) => {
                // The error replaces an earlier error, but never keys that are loaded.
                if loaded.is_err() {
                    *loaded = Err(error.clone());
                }
                return Err(error);
            }
        };

        if let Ok(old_keys) = &*loaded {
            let mut removed_keys = old_keys.0.clone();
            removed_keys.retain(|old_key| keys.iter().all(|key| key.name() != old_key.name()));
            keys.extend(removed_keys);
        }

        let keys = Arc::new(MasterKeys(keys));
        *loaded = Ok(Arc::clone(&keys));
        Ok(keys)
    }

    /// The master keys, including this one. Reads the source again if it is missing: keys are rotated without a
    /// restart.
    async fn keys_with(&self, wanted: KeyName) -> Result<Arc<MasterKeys>, KeyError> {
        if let Ok(keys) = self.loaded_keys()
            && keys.get(wanted).is_some()
        {
            return Ok(keys);
        }

        let keys = self.reload().await?;
        keys.require(wanted)?;
        Ok(keys)
    }

    /// Decrypts a data key.
    ///
    /// # Errors
    /// The master key is missing, or the wrapped key was changed.
    pub async fn open(&self, env: Option<EnvId>, wrapped: &Wrapped) -> Result<DataKey, KeyError> {
        let keys = self.keys_with(wrapped.by).await?;
        let master_key = keys.get(wrapped.by).ok_or(KeyError::Changed)?;
        master_key.unwrap(env, wrapped)
    }

    /// Creates a data key; returns it and its wrapped form.
    ///
    /// # Errors
    /// There is no master key.
    pub async fn new_data_key(
        &self,
        random: &dyn holdfast_os::Random,
        env: Option<EnvId>,
    ) -> Result<(DataKey, Wrapped), KeyError> {
        // Read again: data keys that an old master key wraps are lost when it is removed.
        let keys = self.reload().await?;
        let key = DataKey::fresh(random);
        let wrapped = keys.newest().wrap(random, env, &key);
        Ok((key, wrapped))
    }

    /// Why secrets of this log cannot be decrypted here; none if they can.
    pub fn error(&self, state: &State) -> Option<KeyError> {
        // A log without data keys needs no master key.
        let mut required_names = state.secrets.keys().map(|(_, key)| key.by).peekable();
        required_names.peek()?;

        let keys = match self.loaded_keys() {
            Ok(keys) => keys,
            Err(error) => return Some(error),
        };
        let wanted = required_names.find(|name| keys.get(*name).is_none())?;
        Some(KeyError::OtherKey { wanted, here: keys.names() })
    }

    /// Like [`Keyring::error`], after reading the source again, at most once per [`MASTER_KEY_CHECK_INTERVAL`]:
    /// another member may have rotated the keys.
    pub(crate) async fn current_error(&self, state: &State) -> Option<KeyError> {
        let error = self.error(state)?;
        if !self.is_due() {
            return Some(error);
        }
        // The error of the source is part of the answer.
        let _read = self.reload().await;
        self.error(state)
    }

    fn is_due(&self) -> bool {
        let mut last_check = self.last_check.lock();
        let is_due =
            last_check.is_none_or(|last| last.elapsed() >= Duration::from(MASTER_KEY_CHECK_INTERVAL));
        if is_due {
            *last_check = Some(Instant::now());
        }
        is_due
    }
}
