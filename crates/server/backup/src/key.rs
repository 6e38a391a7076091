//! The backup key: 32 bytes in base64, from a file or the output of a command.

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_types::DurationMs;
use ring::{digest, hkdf, hmac};
use serde::{Deserialize, Serialize};
use std::{
    fmt, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::io::AsyncReadExt;

/// The timeout of the command that prints the backup key.
const KEY_COMMAND_TIMEOUT: DurationMs = DurationMs::from_secs(30);
/// The longest text that can be a key, whitespace around it included.
const KEY_TEXT_BYTES: usize = 4 << 10;

/// Names a key without giving it away.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyId(pub(crate) [u8; 8]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Why there is no key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read.
    #[error("cannot read the key from {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system error.
        #[source]
        source: io::Error,
    },
    /// Others may read it.
    #[error("other users may read the key in {0}: run `chmod 600 {0}`", path.display())]
    Open {
        /// The file.
        path: PathBuf,
    },
    /// The command did not run, or ended badly.
    #[error("the key command `{command}` {why}")]
    Command {
        /// The program.
        command: String,
        /// How it failed.
        why: String,
    },
    /// What was read is no key.
    #[error("invalid key from {origin}: expected 32 bytes in base64, as from `openssl rand -base64 32`")]
    NoKey {
        /// Where it was read.
        origin: String,
    },
}

/// A key. Never shown.
#[derive(Clone)]
pub struct Key {
    id: KeyId,
    /// For the key of one object, from its salt.
    master: [u8; 32],
    /// Derives the names of objects from their content.
    naming: hmac::Key,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

fn unreadable(path: &Path, source: io::Error) -> KeyError {
    KeyError::File { path: path.into(), source }
}

/// Returns the output of a command. An error continues the sentence that names the command.
async fn run_command(program: &str, arguments: &[String]) -> Result<Vec<u8>, String> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| format!("cannot be started: {error}"))?;
    let stdout = child.stdout.take().expect("it was asked for");

    let mut text = Vec::new();
    let finished = async {
        stdout.take(KEY_TEXT_BYTES as u64).read_to_end(&mut text).await?;
        child.wait().await
    };
    match tokio::time::timeout(KEY_COMMAND_TIMEOUT.into(), finished).await {
        Ok(Ok(status)) if status.success() => Ok(text),
        Ok(Ok(status)) => Err(format!("failed: {status}")),
        Ok(Err(error)) => Err(format!("failed while its output was read: {error}")),
        Err(_) => Err(format!("timed out after {}", KEY_COMMAND_TIMEOUT)),
    }
}

impl Key {
    /// The key of these bytes.
    pub fn new(master: [u8; 32]) -> Self {
        let id = derive(&master, &[], b"holdfast backup: the name of the key");
        let naming = derive(&master, &[], b"holdfast backup: the names of objects");
        Self {
            id: KeyId(id[..8].try_into().expect("a range of eight bytes")),
            naming: hmac::Key::new(hmac::HMAC_SHA256, &naming),
            master,
        }
    }

    /// Reads the key from a file that only its owner may read.
    ///
    /// # Errors
    /// The file cannot be read, is open to others, or holds no key.
    pub fn from_file(path: &Path) -> Result<Self, KeyError> {
        Self::parse(&text_of_file(path)?, || path.display().to_string())
    }

    /// Reads the key from the output of a command.
    ///
    /// # Errors
    /// It does not run, fails, takes longer than [`KEY_COMMAND_TIMEOUT`], or gives no key.
    pub async fn from_command(program: &str, arguments: &[String]) -> Result<Self, KeyError> {
        Self::parse(&text_of_command(program, arguments).await?, || format!("`{program}`"))
    }

    fn parse(text: &[u8], origin: impl FnOnce() -> String) -> Result<Self, KeyError> {
        bytes_of(text).map(Self::new).ok_or_else(|| KeyError::NoKey { origin: origin() })
    }

    pub fn id(&self) -> KeyId {
        self.id
    }

    /// The key of the object with this salt.
    pub(crate) fn of_object(&self, salt: &[u8]) -> [u8; 32] {
        derive(&self.master, salt, b"holdfast backup: one object")
    }

    /// The name of an object with this content. It reveals nothing without the key.
    pub(crate) fn name(&self, sha256: &[u8; 32]) -> [u8; 32] {
        hmac::sign(&self.naming, sha256).as_ref().try_into().expect("such a tag has 32 bytes")
    }
}

/// Reads a file that only its owner may read.
///
/// # Errors
/// The file cannot be read, or is open to others.
pub fn text_of_file(path: &Path) -> Result<Vec<u8>, KeyError> {
    let file = std::fs::File::open(path).map_err(|error| unreadable(path, error))?;
    let mode = file.metadata().map_err(|error| unreadable(path, error))?.permissions().mode();
    if mode & 0o077 != 0 {
        return Err(KeyError::Open { path: path.into() });
    }

    let mut text = Vec::new();
    let mut limited = io::Read::take(file, KEY_TEXT_BYTES as u64);
    io::Read::read_to_end(&mut limited, &mut text).map_err(|error| unreadable(path, error))?;
    Ok(text)
}

/// Reads the output of a command.
///
/// # Errors
/// It does not run, fails, or takes longer than [`KEY_COMMAND_TIMEOUT`].
pub async fn text_of_command(program: &str, arguments: &[String]) -> Result<Vec<u8>, KeyError> {
    run_command(program, arguments).await.map_err(|why| KeyError::Command { command: program.into(), why })
}

/// Decodes 32 bytes from base64.
pub fn bytes_of(text: &[u8]) -> Option<[u8; 32]> {
    STANDARD.decode(text.trim_ascii()).ok()?.try_into().ok()
}

/// Derives 32 bytes with HKDF-SHA-256 (RFC 5869).
fn derive(master: &[u8; 32], salt: &[u8], purpose: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    let purpose = [purpose];
    let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(master);
    let derived = derived.expand(&purpose, hkdf::HKDF_SHA256).expect("32 bytes are not too many");
    derived.fill(&mut out).expect("as many as were asked for");
    out
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    digest::digest(&digest::SHA256, bytes).as_ref().try_into().expect("such a digest has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn key_source_must_be_file_or_command() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        let text = STANDARD.encode([7; 32]);
        std::fs::write(&path, format!("{text}\n")).expect("a file");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("a mode");
        assert!(matches!(Key::from_file(&path), Err(KeyError::Open { .. })));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).expect("a mode");
        let key = Key::from_file(&path).expect("a key");
        assert_eq!(key.id(), Key::new([7; 32]).id());
        assert_ne!(key.id(), Key::new([8; 32]).id());
        assert!(!format!("{key:?}").contains(&text), "a key is never shown");

        let shell_args = |text: &str| vec!["-c".to_owned(), text.to_owned()];
        let key = Key::from_command("sh", &shell_args(&format!("echo {text}"))).await.expect("a key");
        assert_eq!(key.id(), Key::new([7; 32]).id());
        let failed = Key::from_command("sh", &shell_args("echo no; exit 3")).await.expect_err("it fails");
        assert!(failed.to_string().contains("exit status: 3"), "{failed}");
        let short = Key::from_command("sh", &shell_args("echo c2hvcnQ=")).await.expect_err("it is too short");
        assert!(matches!(short, KeyError::NoKey { .. }));
        assert!(Key::from_command("/nowhere/at/all", &[]).await.is_err());
    }
}
