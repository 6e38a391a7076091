//! The last good copy on disk, for a start when no server answers.
//!
//! ```text
//!   holdfast-config 1 <SHA-256 of all that follows this line, in digits>
//!   {"org":…,"namespace":…,"prefix":…,"log":…,"epoch":…,"event":…,"release":…,"confirmed":…,"values":[…]}
//! ```
//! `confirmed` is when a server last confirmed it, in milliseconds since 1970; a value is as the API shows it. Clients
//! in other languages may read and write the same. Invariants:
//!
//! - the file is replaced atomically and readable only by its owner: a crash leaves the previous copy.
//! - a file that is damaged, or is of another namespace, is put aside under another name and never used.
//! - of several programs on one copy one writes it; the others read it and keep theirs in memory.

use crate::document::Document;
use holdfast_api::ValueRow;
use holdfast_os::{Disk, DiskError, DiskLock, replace_file};
use holdfast_types::{Epoch, EventId, Name, NamespacePath, Timestamp, limits};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// What the first line begins with: what the file is, and the version of its form.
const MAGIC: &str = "holdfast-config 1 ";

/// Identifies the configuration that a cached copy holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CacheKey {
    pub(crate) org: Name,
    pub(crate) namespace: NamespacePath,
    pub(crate) prefix: Option<String>,
}

/// The place on disk where a copy of the configuration is kept.
#[derive(Debug)]
pub(crate) struct Cache {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    key: CacheKey,
    /// Held from the first write on.
    lock: Option<Box<dyn DiskLock>>,
}

/// The result of looking for a cached copy.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CacheLookup {
    Nothing,
    Copy { document: Document, confirmed: Timestamp },
}

#[derive(Serialize, Deserialize)]
struct Stored {
    org: Name,
    namespace: NamespacePath,
    #[serde(default)]
    prefix: Option<String>,
    #[serde(default)]
    log: String,
    #[serde(default)]
    epoch: Epoch,
    event: EventId,
    release: u32,
    confirmed: Timestamp,
    values: Vec<Arc<ValueRow>>,
}

impl CacheKey {
    /// The name of the file: names have no dots, so no two copies share one.
    fn file(&self) -> String {
        let namespace = self.namespace.as_str().replace('/', ".");
        let Some(prefix) = &self.prefix else { return format!("{}.{namespace}.config", self.org) };

        let digest = digits(prefix.as_bytes());
        format!("{}.{namespace}@{}.config", self.org, &digest[..16])
    }
}

impl Cache {
    /// The cache in this directory, which is created if necessary.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, key: CacheKey) -> Result<Self, DiskError> {
        disk.create_dir(dir)?;
        Ok(Self { disk, path: dir.join(key.file()), key, lock: None })
    }

    /// The last stored copy, if it is intact and of this namespace.
    pub(crate) fn load(&mut self) -> Result<CacheLookup, DiskError> {
        let size = match self.disk.open_read(&self.path) {
            Ok(file) => file.size()?,
            Err(error) if error.is_not_found() => return Ok(CacheLookup::Nothing),
            Err(error) => return Err(error),
        };

        let read = if size > limits::CONFIG_CACHE_BYTES {
            Err(format!("too large: {size} bytes"))
        } else {
            self.decode(&self.disk.read(&self.path)?)
        };
        match read {
            Ok((document, confirmed)) => Ok(CacheLookup::Copy { document, confirmed }),
            Err(why) => {
                self.quarantine(&why);
                Ok(CacheLookup::Nothing)
            }
        }
    }

    fn quarantine(&mut self, why: &str) {
        let mut name = self.path.file_name().expect("a copy has a name").to_os_string();
        name.push(".bad");
        let aside = self.path.with_file_name(name);
        // If another program has the lock, it rewrites the file; this one just must not use it.
        let moved = self.take_lock() && self.disk.rename(&self.path, &aside).is_ok();
        let kept = if moved { format!("; it is kept as {}", aside.display()) } else { String::new() };
        tracing::warn!("ignoring the configuration cache {}: {why}{kept}", self.path.display());
    }

    fn take_lock(&mut self) -> bool {
        if self.lock.is_none() {
            let path = self.path.with_extension("lock");
            self.lock = self.disk.lock(&path, &format!("pid {}", std::process::id())).ok();
        }
        self.lock.is_some()
    }

    fn decode(&self, bytes: &[u8]) -> Result<(Document, Timestamp), String> {
        let end = bytes.iter().position(|byte| *byte == b'\n').ok_or("missing header")?;
        let head = &bytes[..end];
        let body = &bytes[end + 1..];
        let sum = std::str::from_utf8(head).ok().and_then(|head| head.strip_prefix(MAGIC));
        let sum = sum.ok_or("not a configuration cache file")?;
        if sum != digits(body) {
            return Err("checksum mismatch".to_owned());
        }

        let stored: Stored = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        let Stored { org, namespace, prefix, log, epoch, event, release, confirmed, values } = stored;
        let key = CacheKey { org, namespace, prefix };
        if key != self.key {
            return Err(format!("it belongs to {} in {}", key.namespace, key.org));
        }

        let values = values.into_iter().map(|row| (row.key.clone(), row)).collect();
        Ok((Document { log: log.into(), epoch, event, release, values }, confirmed))
    }

    /// Stores this copy. Returns false if another program holds the lock.
    pub(crate) fn store(&mut self, document: &Document, confirmed: Timestamp) -> Result<bool, DiskError> {
        if !self.take_lock() {
            return Ok(false);
        }

        let CacheKey { org, namespace, prefix } = self.key.clone();
        let stored = Stored {
            org,
            namespace,
            prefix,
            log: document.log.to_string(),
            epoch: document.epoch,
            event: document.event,
            release: document.release,
            confirmed,
            values: document.values.values().cloned().collect(),
        };

        let body = serde_json::to_vec(&stored).expect("a copy has no type that JSON refuses");
        let mut bytes = format!("{MAGIC}{}\n", digits(&body)).into_bytes();
        bytes.extend(body);
        replace_file(&*self.disk, &self.path, &bytes).map(|()| true)
    }
}

fn digits(body: &[u8]) -> String {
    Sha256::digest(body).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::whole;
    use holdfast_os::RealDisk;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt as _;

    fn of(namespace: &str, prefix: Option<&str>) -> CacheKey {
        CacheKey {
            org: "main".parse().expect("a name"),
            namespace: namespace.parse().expect("a namespace"),
            prefix: prefix.map(str::to_owned),
        }
    }

    fn open(dir: &Path, of: CacheKey) -> Cache {
        Cache::open(Arc::new(RealDisk), dir, of).expect("opened")
    }

    fn sample() -> Document {
        let mut document = Document { log: "one".into(), ..Document::default() };
        document.apply(whole(7, &[("db/host", json!("h")), ("n", json!(8))])).expect("taken");
        document
    }

    const NOW: Timestamp = Timestamp::from_ms(1_766_070_000_000);

    #[test]
    fn cache_round_trips_with_owner_only_permissions() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cache = open(dir.path(), of("shop/prod", None));
        assert_eq!(cache.load().expect("read"), CacheLookup::Nothing);
        assert!(cache.store(&sample(), NOW).expect("kept"));
        let mode = std::fs::metadata(&cache.path).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        // Another program reads it and leaves the writing to the first.
        let mut other = open(dir.path(), of("shop/prod", None));
        assert_eq!(other.load().expect("read"), CacheLookup::Copy { document: sample(), confirmed: NOW });
        assert!(!other.store(&Document::default(), NOW).expect("no trouble"));
        assert_eq!(
            open(dir.path(), of("shop/prod", Some("db/"))).load().expect("read"),
            CacheLookup::Nothing
        );
    }

    #[test]
    fn corrupt_or_foreign_cache_is_set_aside() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cache = open(dir.path(), of("shop/prod", None));
        cache.store(&sample(), NOW).expect("kept");
        let good = std::fs::read(&cache.path).expect("read");
        let aside = dir.path().join("main.shop.prod.config.bad");
        for offset in [0, 20, 90, good.len() / 2, good.len() - 1] {
            let mut bad = good.clone();
            bad[offset] ^= 1;
            std::fs::write(&cache.path, &bad).expect("written");
            assert_eq!(cache.load().expect("read"), CacheLookup::Nothing, "byte {offset}");
            assert_eq!(std::fs::read(&aside).expect("put aside"), bad);
            assert!(!cache.path.exists());
        }
        std::fs::write(&cache.path, &good[..good.len() - 9]).expect("written");
        assert_eq!(cache.load().expect("read"), CacheLookup::Nothing, "cut off");
        let mut foreign = open(dir.path(), of("shop/test", None));
        std::fs::write(&foreign.path, &good).expect("written");
        assert_eq!(foreign.load().expect("read"), CacheLookup::Nothing, "of another namespace");
    }

    #[test]
    fn cache_format_matches_documentation() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cache = open(dir.path(), of("shop", None));
        let empty = Document { log: "l".into(), event: EventId::new(3), release: 2, ..Document::default() };
        cache.store(&empty, NOW).expect("kept");
        let body = r#"{"org":"main","namespace":"shop","prefix":null,"log":"l","epoch":0,"event":3,"release":2,"confirmed":1766070000000,"values":[]}"#;
        let text = std::fs::read_to_string(dir.path().join("main.shop.config")).expect("read");
        assert_eq!(text, format!("holdfast-config 1 {}\n{body}", digits(body.as_bytes())));
    }
}
