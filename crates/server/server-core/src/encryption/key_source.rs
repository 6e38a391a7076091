//! The source of master keys: a file or a command.
//!
//! Each line is a 32-byte key in base64. The first one encrypts; the others decrypt older values during a rotation.

use super::{KeyError, cipher::MasterKey};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_backup::key::{bytes_of, text_of_command, text_of_file};
use holdfast_domain::State;
use std::{
    fs::{File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The default file in the data directory.
const FILE: &str = "master.key";

/// The source of master keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A file that only its owner can read.
    File(PathBuf),
    /// What a command for the shell prints.
    Command(String),
}

impl Source {
    /// The default file of a server.
    pub fn of(data_dir: &Path) -> Self {
        Self::File(data_dir.join(FILE))
    }

    /// Creates the file with a random key if there is none and nothing was ever encrypted: a new key cannot replace a
    /// lost one.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn create_if_first(&self, random: &dyn holdfast_os::Random, state: &State) -> io::Result<()> {
        let Self::File(path) = self else { return Ok(()) };
        if path.exists() || state.secrets.keys().next().is_some() {
            return Ok(());
        }

        let key = [random.u128().to_le_bytes(), random.u128().to_le_bytes()].concat();

        // The key is written under another name first, so that a crash cannot leave a partial key file.
        let temp_path = path.with_extension("new");
        if let Err(error) = std::fs::remove_file(&temp_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temp_path)?;
        writeln!(file, "{}", STANDARD.encode(key))?;
        file.sync_all()?;
        std::fs::rename(&temp_path, path)?;

        let dir = match path.parent() {
            Some(dir) if !dir.as_os_str().is_empty() => dir,
            _ => Path::new("."),
        };
        File::open(dir)?.sync_all()
    }

    /// Reads the keys, at least one; the first one encrypts.
    pub async fn read(&self) -> Result<Vec<Arc<MasterKey>>, KeyError> {
        let (text, origin) = match self {
            Self::File(path) => (text_of_file(path), path.display().to_string()),
            Self::Command(command) => {
                let arguments = ["-c".to_owned(), command.clone()];
                (text_of_command("sh", &arguments).await, "the command of --master-key-command".to_owned())
            }
        };
        let text = text.map_err(|error| match std::error::Error::source(&error) {
            Some(source) => KeyError::NoKey(format!("{error}: {source}")),
            None => KeyError::NoKey(error.to_string()),
        })?;

        parse_keys(&text).ok_or_else(|| {
            let wanted = "each line is 32 bytes as base64, as from `openssl rand -base64 32`";
            KeyError::NoKey(format!("invalid master key from {origin}; {wanted}"))
        })
    }
}

/// The keys of a text; none if it has no key, or a line that is neither blank nor a key.
fn parse_keys(text: &[u8]) -> Option<Vec<Arc<MasterKey>>> {
    let mut keys = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        if line.trim_ascii().is_empty() {
            continue;
        }
        let bytes = bytes_of(line)?;
        keys.push(Arc::new(MasterKey::new(&bytes)));
    }
    if keys.is_empty() { None } else { Some(keys) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_domain::secrets::{KeyName, Wrapped};
    use holdfast_golden::assert_wording;
    use holdfast_os::SimRandom;
    use std::os::unix::fs::PermissionsExt as _;

    const KEYS: [&str; 2] =
        ["AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=", "//////////////////////////////////////////8="];

    async fn names(source: &Source) -> Result<Vec<KeyName>, String> {
        let keys = source.read().await.map_err(|error| error.to_string())?;
        Ok(keys.iter().map(|key| key.name()).collect())
    }

    #[tokio::test]
    async fn loads_keys_from_private_file_or_command() {
        let dir = tempfile::tempdir().expect("a directory");
        let source = Source::of(dir.path());
        let path = dir.path().join(FILE);
        let set = |mode| {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("set");
        };
        std::fs::write(&path, KEYS.join("\n\n")).expect("written");
        set(0o640);
        let open = names(&source).await.expect_err("others can read it");
        assert!(open.contains(&path.display().to_string()), "{open}");
        set(0o600);
        let both = names(&source).await.expect("two keys");
        assert_eq!(both.len(), 2);
        let command = Source::Command(format!("echo {}; echo {}", KEYS[0], KEYS[1]));
        assert_eq!(names(&command).await, Ok(both));
        assert!(names(&Source::Command("exit 3".to_owned())).await.is_err());
        std::fs::write(&path, format!("{}\nhunter2\n", KEYS[0])).expect("written");
        let junk = names(&source).await.expect_err("one line is no key");
        assert_wording!("line that is no key", junk);
        assert!(junk.contains("32"), "{junk}");
        assert!(!junk.contains("hunter2"), "{junk}");
    }

    #[tokio::test]
    async fn key_is_generated_once_and_never_for_existing_ciphertext() {
        let dir = tempfile::tempdir().expect("a directory");
        let source = Source::of(dir.path());
        let random = SimRandom::new(1);
        let mut state = State::default();
        state.secrets.own = Some(Wrapped { by: KeyName([1; 8]), key: vec![1].into() });
        source.create_if_first(&random, &state).expect("nothing to do");
        assert!(names(&source).await.is_err(), "the right one is elsewhere");
        state.secrets.own = None;
        source.create_if_first(&random, &state).expect("made");
        let made = names(&source).await.expect("a private key file");
        source.create_if_first(&random, &state).expect("it is there");
        assert_eq!(names(&source).await, Ok(made));
    }
}
