//! How a server that joins gets the master keys: the file is sent to it. What a command prints is never sent.

use super::{KeyError, Keyring, Source};
use holdfast_backup::key::text_of_file;
use holdfast_domain::secrets::KeyName;

/// Why a server must not join: it could not decrypt secrets.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinKeyError {
    /// The server has no key, and the cluster has no file to send.
    #[error("the cluster reads its master key from a command, and never sends it: pass --master-key-command")]
    KeyFromCommand,
    /// The server has keys, but not the cluster's.
    #[error(
        "this machine has a master key, but not the cluster's ({wanted}): move its file away, or correct \
         --master-key-command"
    )]
    OtherKey {
        /// The newest master key of the cluster.
        wanted: KeyName,
    },
}

impl Source {
    /// The names of the keys that a joining server has already; none if its file does not exist yet.
    pub async fn names(&self) -> Result<Option<Vec<KeyName>>, KeyError> {
        if matches!(self, Self::File(path) if !path.exists()) {
            return Ok(None);
        }
        let keys = self.read().await?;
        Ok(Some(keys.iter().map(|key| key.name()).collect()))
    }
}

impl Keyring {
    /// The file for a joining server that has these keys; none if it needs none, or this server lacks it too.
    ///
    /// # Errors
    /// Why it must not join: it could not decrypt secrets.
    pub fn for_joiner(&self, joiner_keys: Option<&[KeyName]>) -> Result<Option<Vec<u8>>, JoinKeyError> {
        let Some(joiner_keys) = joiner_keys else {
            return match &self.source {
                Source::File(path) => Ok(text_of_file(path).ok()),
                Source::Command(_) => Err(JoinKeyError::KeyFromCommand),
            };
        };

        if let Ok(own_keys) = self.loaded_keys() {
            let wanted = own_keys.newest().name();
            if !joiner_keys.contains(&wanted) {
                return Err(JoinKeyError::OtherKey { wanted });
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_domain::State;
    use holdfast_golden::assert_wording;
    use holdfast_os::SimRandom;

    #[tokio::test]
    async fn key_is_sent_only_from_a_file_to_a_server_without_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = Source::of(dir.path());
        let path = dir.path().join("master.key");
        assert_eq!(file.names().await, Ok(None));
        file.create_if_first(&SimRandom::new(1), &State::default()).expect("made");
        let names = file.names().await.expect("readable");
        let from_file = Keyring::new(file).await;
        let from_command = Keyring::new(Source::Command(format!("cat {}", path.display()))).await;
        assert_eq!(from_file.for_joiner(None), Ok(std::fs::read(&path).ok()));
        assert_wording!("key from a command", from_command.for_joiner(None).expect_err("refused"));
        for keyring in [from_file, from_command] {
            assert_eq!(keyring.for_joiner(names.as_deref()), Ok(None));
            assert!(keyring.for_joiner(Some([KeyName([1; 8])].as_slice())).is_err());
        }
    }
}
