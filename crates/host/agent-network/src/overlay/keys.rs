//! The WireGuard keys of this node. During a rotation there are two: the next one is announced, and used as soon as
//! the plan has it, which is when peers get it too.

use super::{store, wireguard::wg};
use holdfast_agent_host::command::ToolError;
use holdfast_types::overlay::{OverlayPlan, PublicKey};
use std::{
    fmt,
    io::ErrorKind,
    path::{Path, PathBuf},
};

const CURRENT: &str = "key";
const NEXT: &str = "key.next";

/// A private key in base64, and its public key.
pub(super) struct KeyPair {
    pub(super) private: String,
    pub(super) public: PublicKey,
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPair").field("public", &self.public).finish_non_exhaustive()
    }
}

impl KeyPair {
    async fn read(path: &Path) -> Result<Option<Self>, ToolError> {
        let private = match std::fs::read_to_string(path) {
            Ok(text) => text.trim().to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(file_error(path, &error)),
        };
        if PublicKey::try_from(private.clone()).is_err() {
            return Err(file_error(path, &"invalid key; delete the file to generate a new one"));
        }
        Self::of(private).await.map(Some)
    }

    async fn generate(path: &Path) -> Result<Self, ToolError> {
        let pair = Self::of(wg(&["genkey"], "").await?.trim().to_owned()).await?;
        pair.write(path).await.map(|()| pair)
    }

    async fn of(private: String) -> Result<Self, ToolError> {
        let public = PublicKey::try_from(wg(&["pubkey"], &private).await?.trim().to_owned());
        Ok(Self { private, public: public.map_err(|why| ToolError::new("wg pubkey", &why))? })
    }

    async fn write(&self, path: &Path) -> Result<(), ToolError> {
        store(path.to_owned(), self.private.clone().into_bytes())
            .await
            .map_err(|error| file_error(path, &error))
    }
}

fn file_error(path: &Path, error: &dyn fmt::Display) -> ToolError {
    ToolError::new(&path.to_string_lossy(), error)
}

/// The keys in a directory.
#[derive(Debug)]
pub(super) struct Keys {
    directory: PathBuf,
    /// The key of the interface.
    pub(super) current: KeyPair,
    next: Option<KeyPair>,
}

impl Keys {
    /// Reads the keys, or makes the first one.
    pub(super) async fn open(directory: &Path) -> Result<Self, ToolError> {
        let current = match KeyPair::read(&directory.join(CURRENT)).await? {
            Some(current) => current,
            None => KeyPair::generate(&directory.join(CURRENT)).await?,
        };
        let next = KeyPair::read(&directory.join(NEXT)).await?;
        Ok(Self { directory: directory.to_owned(), current, next })
    }

    /// Takes the step of a rotation that the plan asks for. Each step can be repeated after a crash.
    pub(super) async fn rotate(&mut self, plan: &OverlayPlan) -> Result<(), ToolError> {
        let recorded = plan.own.announced.as_ref().map(|own| &own.key);
        let path = self.directory.join(NEXT);
        if let Some(next) = self.next.as_ref().filter(|next| Some(&next.public) == recorded) {
            next.write(&self.directory.join(CURRENT)).await?;
            std::fs::remove_file(&path).map_err(|error| file_error(&path, &error))?;
            self.current = self.next.take().expect("it was just written");
            tracing::info!(key = %self.current.public, "rotated the WireGuard key");
        }
        if plan.is_key_retired && self.next.is_none() && recorded == Some(&self.current.public) {
            self.next = Some(KeyPair::generate(&path).await?);
        }
        Ok(())
    }

    /// The key that peers should have.
    pub(super) fn announced(&self) -> &PublicKey {
        &self.next.as_ref().unwrap_or(&self.current).public
    }
}
