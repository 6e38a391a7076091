//! The backup store of a volume: fetched from the control plane, and kept encrypted for when no server answers.

use super::error::Failed;
use crate::{control_link::CREDENTIALS_FETCH_TIMEOUT, volumes::Volume};
use holdfast_agent_host::blocking::blocking;
use holdfast_os::{DiskError, OsRandom, SealingKey, if_exists, replace_file};
use holdfast_types::{
    DurationMs,
    volume::{BackupStore, RepositoryAccess},
};
use std::{path::PathBuf, sync::Arc};

/// How often an agent asks whether the backup store of a volume has changed.
pub(super) const VOLUME_STORE_REFRESH: DurationMs = DurationMs::from_secs(60);

/// How often a volume without a copy asks a server that does not answer in time. The server derives a password for each repository
/// that a restore reads, and keeps those that it has derived.
const FIRST_FETCH_ATTEMPTS: u32 = 6;

async fn fetch(volume: &Arc<Volume>) -> Result<Option<RepositoryAccess>, String> {
    for _ in 0..FIRST_FETCH_ATTEMPTS {
        let request = volume.context.link.backup_store(volume.id);
        if let Ok(answer) = tokio::time::timeout(CREDENTIALS_FETCH_TIMEOUT.into(), request).await {
            return answer.map_err(|error| error.to_string());
        }

        let owned_volume = Arc::clone(volume);
        if !blocking(move || matches!(read(&owned_volume), Ok(None))).await {
            break;
        }
    }
    Err(format!("no answer within {CREDENTIALS_FETCH_TIMEOUT}"))
}

/// Fetches the address and credentials of the volume's backup store, and keeps a copy on disk. Falls back to that copy
/// if no server answers.
pub(super) async fn get(volume: &Arc<Volume>) -> Result<RepositoryAccess, Failed> {
    let answer = fetch(volume).await;

    let owned_volume = Arc::clone(volume);
    // An answer from a server replaces the copy on disk. Without an answer, that copy is used.
    let store = blocking(move || match answer {
        Ok(store) => {
            let copy = store.clone().map(for_offline_use);
            if let Err(error) = write(&owned_volume, copy.as_ref()) {
                tracing::warn!(volume = %owned_volume.id, %error, "cannot keep a copy of the backup store; backups need a server");
            }
            Ok(store)
        }
        Err(why) => match read(&owned_volume) {
            Ok(Some(copy)) => Ok(Some(copy)),
            Ok(None) => Err(format!("cannot fetch the backup store, and this node has no copy of it: {why}")),
            Err(error) => Err(format!("cannot fetch the backup store ({why}), nor read its copy: {error}")),
        },
    });
    let store = store.await?;

    // Remember the store, so that a job can tell whether its open repository is still the current one.
    *volume.jobs.store.lock() = store.clone().map(|access| BackupStore {
        url: access.repository,
        password: access.password,
        variables: access.variables,
    });
    store.ok_or_else(|| "the org has no backup store; set one with `holdfast volumes store set URL`".into())
}

/// Removes what is kept of a volume outside the pool and its record.
pub(crate) async fn forget(volume: &Arc<Volume>) {
    let own = Arc::clone(volume);
    if let Err(error) = blocking(move || write(&own, None)).await {
        tracing::warn!(volume = %volume.id, %error, "cannot remove the copy of the backup store");
    }
}

/// What may be used without a server: only the volume's own password.
fn for_offline_use(access: RepositoryAccess) -> RepositoryAccess {
    RepositoryAccess { source_passwords: Vec::new(), recorded: Vec::new(), earlier: Vec::new(), ..access }
}

/// Removes the credentials of a store from an error: some S3 servers repeat them in their answers.
pub(super) fn redact(text: &str, store: &BackupStore) -> String {
    let mut redacted = text.to_owned();
    for (name, value) in &store.variables {
        let is_secret = name.contains("KEY") || name.contains("TOKEN");
        if is_secret && value.len() >= 8 {
            redacted = redacted.replace(value, name);
        }
    }
    redacted
}

/// Replaces or removes the copy. Blocks on the disk.
fn write(volume: &Volume, store: Option<&RepositoryAccess>) -> Result<(), DiskError> {
    let disk = volume.context.disk.as_ref();
    let Some(store) = store else { return if_exists(disk.remove(&path(volume))).map(drop) };
    if read(volume).is_ok_and(|copy| copy.as_ref() == Some(store)) {
        return Ok(());
    }
    let plain = serde_json::to_vec(store).expect("it is plain data");
    let sealed = with_key(volume, |key| key.seal(&context(volume), &plain, &OsRandom))?;
    replace_file(disk, &path(volume), &sealed)
}

/// The copy; `None` also if it cannot be decrypted.
fn read(volume: &Volume) -> Result<Option<RepositoryAccess>, DiskError> {
    let Some(sealed) = if_exists(volume.context.disk.read(&path(volume)))? else { return Ok(None) };
    let plain = with_key(volume, |key| key.unseal(&context(volume), &sealed))?;
    Ok(plain.and_then(|plain| serde_json::from_slice(&plain).ok()).map(for_offline_use))
}

fn with_key<T>(volume: &Volume, work: impl FnOnce(&SealingKey) -> T) -> Result<T, DiskError> {
    let disk = volume.context.disk.as_ref();
    let dir = &volume.context.paths.stores;
    let mut key = volume.context.jobs.key.lock();
    match &mut *key {
        Some(key) => Ok(work(key)),
        none => Ok(work(none.insert(SealingKey::load_or_create(disk, &dir.join("key"), &OsRandom)?))),
    }
}

fn path(volume: &Volume) -> PathBuf {
    volume.context.paths.stores.join(volume.id.to_string())
}

/// A copy is bound to its node and volume.
fn context(volume: &Volume) -> Vec<u8> {
    format!("holdfast backup store 1\0{}\0{}", volume.context.node, volume.id).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_password_is_used_without_a_server() {
        let parse = |json| serde_json::from_str::<RepositoryAccess>(json).expect("an answer");
        let own = parse(r#"{"repository":"/s/v","password":"p","variables":{},"source_passwords":["q"]}"#);
        assert_eq!(for_offline_use(own), parse(r#"{"repository":"/s/v","password":"p","variables":{}}"#));
    }

    #[test]
    fn credentials_are_removed_from_errors() {
        let variables = [("AWS_ACCESS_KEY_ID", "AKIA12345678"), ("AWS_ENDPOINT", "https://s3.example")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let store = BackupStore { url: "s3://b".into(), password: "p".into(), variables };
        let text = redact("https://s3.example: unknown key AKIA12345678", &store);
        assert_eq!(text, "https://s3.example: unknown key AWS_ACCESS_KEY_ID");
    }
}
