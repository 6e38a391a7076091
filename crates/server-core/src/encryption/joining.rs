//! How a server that joins gets the master keys: the file is sent to it. What a command prints is never sent.

use super::{KeyError, Keyring, Source};
use holdfast_backup::key::text_of_file;
use holdfast_domain::secrets::KeyName;

impl Source {
    /// The names of the keys that a joining server has already; none if its file does not exist yet.
    pub async fn names(&self) -> Result<Option<Vec<KeyName>>, KeyError> {
        if matches!(self, Self::File(path) if !path.exists()) {
            return Ok(None);
        }
        Ok(Some(self.read().await?.iter().map(|key| key.name()).collect()))
    }
}

impl Keyring {
    /// The file for a joining server that has these keys; none if it needs none, or this server lacks it too.
    ///
    /// # Errors
    /// Why it must not join: it could not decrypt secrets.
    pub fn for_joiner(&self, has: Option<&[KeyName]>) -> Result<Option<Vec<u8>>, String> {
        match (has, &self.source) {
            (None, Source::File(path)) => Ok(text_of_file(path).ok()),
            (None, Source::Command(_)) => Err(
                "the cluster reads its master key from a command, and never sends it: pass --master-key-command".to_owned(),
            ),
            (Some(names), _) => match self.known().map(|keys| keys.newest().name()) {
                Ok(wanted) if !names.contains(&wanted) => Err(format!(
                    "this machine has a master key, but not the cluster's ({wanted}): move its file away, or correct \
                     --master-key-command"
                )),
                Ok(_) | Err(_) => Ok(None),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_domain::State;
    use holdfast_golden::assert_wording;
    use holdfast_rt::SimRandom;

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
