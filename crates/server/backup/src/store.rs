//! Where backups lie: a directory, or a bucket of an S3-compatible store.
//!
//! ```text
//! cluster                        text: whose backups these are; see `owner`
//! claims/<random>                text: who would like to be that; gone when it is settled
//! objects/<name>                 parts of logs and snapshots, named by key and content
//! manifests/<id>                 one for each backup, written last
//! log/<before>-<last>-<tag>      what was archived since, by the entries it follows and ends with
//! files/<name>-<chunk>           pushed images; see `files`
//! keys/<name>                    master keys
//! others/<cluster>/…             the same once more, of a cluster that used this place by mistake
//! ```

use crate::{encryption, key::KeyId, origin::Origin};
use bytes::Bytes;
use futures_util::TryStreamExt;
use holdfast_backup_store::Location;
pub use holdfast_backup_store::OpenStoreError;
use holdfast_types::{ByteSize, DurationMs, Timestamp, limits};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, aws::AmazonS3Builder, path::Path as Name,
};
use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

/// Approximate bytes of log entries in one backup object; exceeded by at most one batch.
pub const BACKUP_PART: usize = 8 << 20;
/// Older claims are ignored: their server was killed.
pub(crate) const BACKUP_CLAIM_TTL: DurationMs = DurationMs::from_secs(3600);
/// The largest object of a backup besides its manifest, sealed or not.
pub(crate) const BACKUP_OBJECT_BYTES: usize = 2 * (BACKUP_PART + limits::BATCH_BYTES);

/// Why an object cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// The object does not exist.
    #[error("{store} lacks {object}: it was removed, or this is another store")]
    Missing { store: String, object: String },
    /// The object exists, but is not as it was written.
    #[error("{object} in {store} is damaged at offset {offset}: {why}")]
    Damaged {
        store: String,
        object: String,
        offset: u64,
        /// What is wrong.
        why: String,
    },
    /// An earlier, unreleased build has written the object.
    #[error(
        "{object} in {store} is a backup from an earlier, unreleased build of Holdfast, which this version cannot \
         read; nothing was changed. Restore it with the build that wrote it, and use another directory or prefix for \
         new backups"
    )]
    Prerelease { store: String, object: String },
    /// Another key is needed.
    #[error("{object} in {store} is sealed with the key {wanted}, and the key given is {given}")]
    OtherKey {
        store: String,
        object: String,
        /// The key that opens it.
        wanted: KeyId,
        given: KeyId,
    },
    /// The place is another cluster's.
    #[error(
        "another cluster's backups are here: {store} belongs to cluster {owner} (since {since}), and this is \
         cluster {requested}. Use another directory or prefix; a restored or recovered cluster needs a new one too"
    )]
    OtherCluster {
        store: String,
        owner: String,
        /// When that was written there.
        since: Timestamp,
        /// Who wanted to use it.
        requested: String,
    },
    /// The store belonged to this cluster until another one took it over.
    #[error(
        "another cluster has taken {store}: it is marked as owned by cluster {owner} (since {since}), but \
         holds backups of this one, {requested}. Give the other cluster another destination, then reclaim this \
         one: holdfast cluster repair-backups --to PLACE --key-file KEY"
    )]
    Overtaken {
        store: String,
        /// Who has taken it.
        owner: String,
        since: Timestamp,
        requested: String,
    },
    /// The store contains backups of several clusters.
    #[error(
        "two clusters have used {store}: it is marked as owned by cluster {owner}, and {object} is {other}. \
         Stop the backups of one, then separate them: holdfast cluster repair-backups --to PLACE --key-file KEY"
    )]
    Mixed {
        store: String,
        /// The owner that the store's mark names.
        owner: String,
        /// A backup of another.
        object: String,
        other: Origin,
    },
    /// Another cluster is claiming the store.
    #[error(
        "cluster {by} claims {store} at the same time (since {since}): give each cluster a directory or prefix \
         of its own. If there is no such cluster any more, its claim ends after {}",
        BACKUP_CLAIM_TTL
    )]
    Claimed { store: String, by: String, since: Timestamp },
    /// The object exists already.
    #[error("{object} already exists in {store}")]
    Exists { store: String, object: String },
    /// The store contains too many objects.
    #[error(
        "{store} has more than {} objects: use another directory or prefix, or prune it",
        limits::BACKUP_OBJECTS
    )]
    TooMany { store: String },
    /// The store did not do what was asked.
    #[error("{store} failed at {object}")]
    Store {
        store: String,
        object: String,
        #[source]
        source: Box<object_store::Error>,
    },
}

/// The metadata of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectInfo {
    pub name: String,
    pub bytes: u64,
    /// When it was written, by the clock of the store.
    pub written: Timestamp,
}

/// Whether an existing object may be replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Put {
    /// A write may replace an object.
    Over,
    /// A write must create the object.
    New,
}

/// A place for the backups of one cluster.
#[derive(Clone)]
pub struct BackupDestination {
    inner: Arc<dyn ObjectStore>,
    prefix: Name,
    shown: String,
    /// Set if it is a directory.
    dir: Option<PathBuf>,
    /// The maximum rate in bytes per second.
    rate: Option<ByteSize>,
}

impl fmt::Debug for BackupDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.shown)
    }
}

impl fmt::Display for BackupDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl From<Location> for BackupDestination {
    fn from(Location { objects, prefix, shown, dir }: Location) -> Self {
        Self { inner: objects, prefix, shown, dir, rate: None }
    }
}

impl BackupDestination {
    /// Opens a directory, or `s3://BUCKET/PREFIX`. Region, endpoint and credentials of a bucket are read from
    /// the environment (`AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, `AWS_REGION`, `AWS_ENDPOINT`; for an
    /// endpoint without TLS, `AWS_ALLOW_HTTP=true`).
    ///
    /// # Errors
    /// It is neither, or cannot be used. A bucket is not asked yet.
    pub fn open(location: &str) -> Result<Self, OpenStoreError> {
        Location::open(location, AmazonS3Builder::from_env).map(Self::from)
    }

    /// The same, but a directory must exist. So a mistyped or unmounted path is an error.
    ///
    /// # Errors
    /// As above, and if there is no such directory.
    pub fn existing(location: &str) -> Result<Self, OpenStoreError> {
        Location::existing(location, AmazonS3Builder::from_env).map(Self::from)
    }

    /// Limits the average rate, in bytes per second.
    #[must_use]
    pub fn at_most(self, rate: ByteSize) -> Self {
        Self { rate: Some(rate), ..self }
    }

    /// Waits as long as this many bytes may take.
    async fn pace(&self, bytes: usize) {
        if let Some(rate) = self.rate {
            let seconds = bytes as f64 / rate.bytes().max(1) as f64;
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        }
    }

    /// Opens a directory, and creates it if necessary. Every written object is durable.
    ///
    /// # Errors
    /// It cannot be made.
    pub fn directory(dir: &std::path::Path) -> Result<Self, OpenStoreError> {
        Location::directory(dir).map(Self::from)
    }

    /// Opens a bucket with these settings.
    ///
    /// # Errors
    /// Something is missing or cannot be.
    pub fn bucket(builder: AmazonS3Builder, url: &str) -> Result<Self, OpenStoreError> {
        Location::bucket(builder, url).map(Self::from)
    }

    /// Any store, shown as `shown`.
    pub fn on(inner: Arc<dyn ObjectStore>, shown: String) -> Self {
        Self { inner, prefix: Name::default(), shown, dir: None, rate: None }
    }

    /// A store in a subdirectory of this one.
    #[must_use]
    pub fn within(&self, path: &str) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            prefix: self.at(path),
            shown: format!("{}/{path}", self.shown.trim_end_matches('/')),
            dir: self.dir.as_ref().map(|dir| dir.join(path)),
            rate: self.rate,
        }
    }

    fn at(&self, name: &str) -> Name {
        self.prefix.parts().chain(Name::from(name).parts()).collect()
    }

    pub(crate) fn failed(&self, object: &str) -> impl FnOnce(object_store::Error) -> ObjectError {
        let store = self.shown.clone();
        let object = object.to_owned();
        |source| match source {
            object_store::Error::NotFound { .. } => ObjectError::Missing { store, object },
            object_store::Error::AlreadyExists { .. } => ObjectError::Exists { store, object },
            source => ObjectError::Store { store, object, source: source.into() },
        }
    }

    pub(crate) fn damaged(&self, object: &str, offset: u64, why: impl Into<String>) -> ObjectError {
        ObjectError::Damaged { store: self.shown.clone(), object: object.into(), offset, why: why.into() }
    }

    /// Reads an object of at most `limit` bytes.
    pub(crate) async fn get(&self, name: &str, limit: usize) -> Result<Bytes, ObjectError> {
        Ok(self.get_dated(name, limit).await?.0)
    }

    /// Reads an object of at most `limit` bytes, with the time when it was written by the clock of the store.
    pub(crate) async fn get_dated(
        &self,
        name: &str,
        limit: usize,
    ) -> Result<(Bytes, Timestamp), ObjectError> {
        let object = self.inner.get(&self.at(name)).await.map_err(self.failed(name))?;
        let size = object.meta.size;
        let written = written(&object.meta);
        if size > limit as u64 {
            return Err(self.damaged(name, limit as u64, format!("object too large: {size} bytes")));
        }

        let bytes = object.bytes().await.map_err(self.failed(name))?;
        self.pace(bytes.len()).await;
        Ok((bytes, written))
    }

    /// Reads the first bytes; none if there is no such object.
    pub(crate) async fn start(&self, name: &str, bytes: usize) -> Result<Bytes, ObjectError> {
        match self.inner.get_range(&self.at(name), 0..bytes as u64).await {
            Err(object_store::Error::NotFound { .. }) => Ok(Bytes::new()),
            found => found.map_err(self.failed(name)),
        }
    }

    /// The size of an object; `None` if there is no such object.
    pub(crate) async fn size(&self, name: &str) -> Result<Option<u64>, ObjectError> {
        match self.inner.head(&self.at(name)).await {
            Ok(meta) => Ok(Some(meta.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(name)(error)),
        }
    }

    /// Writes the whole object, or nothing.
    pub(crate) async fn put(&self, name: &str, bytes: Bytes, put: Put) -> Result<(), ObjectError> {
        let mode = if put == Put::New { PutMode::Create } else { PutMode::Overwrite };
        let options = PutOptions::from(mode);
        let size = bytes.len();
        self.inner.put_opts(&self.at(name), bytes.into(), options).await.map_err(self.failed(name))?;
        self.pace(size).await;
        Ok(())
    }

    /// Writes or replaces an object, and verifies it by reading it back.
    pub(crate) async fn put_verified(&self, name: &str, bytes: Bytes) -> Result<(), ObjectError> {
        self.put(name, bytes.clone(), Put::Over).await?;
        if self.get(name, bytes.len()).await? == bytes {
            Ok(())
        } else {
            Err(self.damaged(name, 0, "it does not read back as it was written"))
        }
    }

    /// Removes an object; fine if it is gone.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), ObjectError> {
        match self.inner.delete(&self.at(name)).await {
            Err(object_store::Error::NotFound { .. }) | Ok(()) => Ok(()),
            Err(error) => Err(self.failed(name)(error)),
        }
    }

    /// Lists a folder of the store, by name.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<ObjectInfo>, ObjectError> {
        let mut objects = Vec::new();
        let mut listing = self.inner.list(Some(&self.at(folder)));
        while let Some(meta) = listing.try_next().await.map_err(self.failed(folder))? {
            if objects.len() == limits::BACKUP_OBJECTS {
                return Err(ObjectError::TooMany { store: self.shown.clone() });
            }
            let Some(file_name) = meta.location.filename() else { continue };
            let name = format!("{folder}/{file_name}");
            let written = written(&meta);
            objects.push(ObjectInfo { name, bytes: meta.size, written });
        }
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(objects)
    }

    /// Removes unfinished files of an interrupted writer that were last written before `until`, and returns
    /// their sizes. Buckets have none.
    pub(crate) fn remove_unfinished(&self, folder: &str, until: Timestamp) -> Result<Vec<u64>, ObjectError> {
        let Some(dir) = self.dir.as_ref().map(|dir| dir.join(folder)) else { return Ok(Vec::new()) };
        match holdfast_backup_store::remove_unfinished(&dir, until) {
            Err(error) => {
                let source = object_store::Error::Generic { store: "directory", source: error.into() };
                Err(self.failed(folder)(source))
            }
            Ok(removed) => Ok(removed),
        }
    }

    /// Describes why an object could not be opened.
    pub(crate) fn open_error(&self, object: &str, error: encryption::OpenError, given: KeyId) -> ObjectError {
        match error {
            encryption::OpenError::OtherKey(wanted) => {
                ObjectError::OtherKey { store: self.shown.clone(), object: object.into(), wanted, given }
            }
            encryption::OpenError::Prerelease => {
                ObjectError::Prerelease { store: self.shown.clone(), object: object.into() }
            }
            encryption::OpenError::Damaged { offset, why } => self.damaged(object, offset, why),
        }
    }
}

fn written(meta: &ObjectMeta) -> Timestamp {
    Timestamp::from_ms(u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0))
}
