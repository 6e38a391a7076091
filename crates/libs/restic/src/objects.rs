//! The files of a repository, read and written with blocking calls that can be cancelled.

use crate::{
    error::{Error, Result},
    format::{VOLUME_BACKUP_FILE_BYTES, hash},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use holdfast_backup_store::Location;
use holdfast_types::{Timestamp, limits};
use object_store::{ObjectStore, ObjectStoreExt, PutPayload, path::Path as Name};
use rustic_core::Id;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The kinds of files in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Config,
    Key,
    Lock,
    Snapshot,
    Index,
    Pack,
    /// What a repair has set aside. restic does not look there.
    Damaged,
    /// The proof of the snapshot with the same id. restic does not look there either.
    Proof,
    /// A chunk of the WAL of a database, whose id is not a hash.
    Wal,
}

impl Kind {
    fn folder(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
            Self::Damaged => "damaged",
            Self::Proof => "proofs",
            Self::Wal => "wal",
        }
    }

    /// The name of a file within the repository.
    pub(crate) fn name(self, id: &Id) -> String {
        let hex = id.to_hex();
        match self {
            Self::Config => self.folder().into(),
            Self::Pack => format!("data/{}/{}", &hex.as_str()[..2], hex.as_str()),
            _ => format!("{}/{}", self.folder(), hex.as_str()),
        }
    }
}

/// What a listing says of a file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed {
    pub(crate) size: u64,
    pub(crate) written: Timestamp,
}

/// The files of one repository.
#[derive(Clone)]
pub(crate) struct Objects {
    pub(crate) url: String,
    pub(crate) cancel: CancellationToken,
    /// The snapshots that were written, listed or expected, and not found gone since.
    pub(crate) known: Arc<Mutex<BTreeSet<Id>>>,
    store: Arc<dyn ObjectStore>,
    prefix: Name,
    dir: Option<PathBuf>,
    runtime: Handle,
}

impl Objects {
    /// Creates nothing. Of a directory, the one above it must exist: otherwise it may be a disk that is not mounted.
    pub(crate) fn open(
        url: &str,
        variables: &BTreeMap<String, String>,
        runtime: Handle,
        cancel: CancellationToken,
    ) -> Result<Self> {
        let dir = holdfast_backup_store::directory_of(url);
        let (above, last) = match dir.map(|dir| dir.parent().and_then(Path::to_str).zip(dir.file_name())) {
            Some(Some((above, last))) => (above, last.to_str()),
            _ => (url, None),
        };
        let Location { objects: store, prefix, .. } =
            Location::existing(above, || holdfast_backup_store::settings_from(variables))
                .map_err(|error| Error::store(url, &error))?;
        let prefix = last.map_or(Ok(prefix), Name::parse).map_err(|error| Error::store(url, &error))?;
        Ok(Self {
            url: url.into(),
            cancel,
            known: Arc::default(),
            store,
            prefix,
            dir: dir.map(Path::to_owned),
            runtime,
        })
    }

    pub(crate) fn damaged(&self, why: impl Into<String>) -> Error {
        Error::Damaged { url: self.url.clone(), why: why.into() }
    }

    pub(crate) fn locked_error(&self, why: impl Into<String>) -> Error {
        Error::Locked { url: self.url.clone(), why: why.into() }
    }

    /// Waits for a future. It runs as a task, so that a runtime that shuts down ends it with an error.
    pub(crate) fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T> {
        let task = self.runtime.spawn(self.cancel.clone().run_until_cancelled_owned(work));
        self.runtime.block_on(task).ok().flatten().ok_or(Error::Cancelled)
    }

    /// Cancels all calls after this time.
    pub(crate) fn cancel_after(&self, limit: Duration) {
        let cancel = self.cancel.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(limit).await;
            cancel.cancel();
        });
    }

    /// One call to the store; `None` if there is no such file.
    fn call<T, F>(&self, name: &str, call: impl FnOnce(Arc<dyn ObjectStore>, Name) -> F) -> Result<Option<T>>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let name = self.prefix.parts().chain(Name::from(name).parts()).collect();
        match self.wait(call(Arc::clone(&self.store), name))? {
            Ok(answer) => Ok(Some(answer)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(Error::store(&self.url, &error)),
        }
    }

    pub(crate) fn gone(&self) -> Error {
        Error::Store { url: self.url.clone(), why: "its bucket or directory does not exist".into() }
    }

    /// The size of a file; `None` if there is no such file.
    pub(crate) fn size(&self, kind: Kind, id: &Id) -> Result<Option<u64>> {
        self.call(&kind.name(id), |store, name| async move { Ok(store.head(&name).await?.size) })
    }

    /// Reads a whole file, without checking its hash.
    pub(crate) fn get_unchecked(&self, kind: Kind, id: &Id) -> Result<Bytes> {
        let name = kind.name(id);
        let download = self.call(&name, |store, name| async move {
            let object = store.get(&name).await?;
            if object.meta.size > VOLUME_BACKUP_FILE_BYTES {
                return Ok(None);
            }
            object.bytes().await.map(Some)
        })?;
        match download {
            Some(Some(bytes)) => Ok(bytes),
            Some(None) => Err(self.damaged(format!("{name} is too large"))),
            None => Err(self.damaged(format!("{name} is missing"))),
        }
    }

    /// Reads a whole file, and checks it against the hash that is its name.
    pub(crate) fn get(&self, kind: Kind, id: &Id) -> Result<Bytes> {
        let bytes = self.get_unchecked(kind, id)?;
        if kind == Kind::Config || hash(&bytes) == *id {
            Ok(bytes)
        } else {
            Err(self.damaged(format!("{} failed its integrity check", kind.name(id))))
        }
    }

    /// Reads a part of a file.
    pub(crate) fn get_range(&self, kind: Kind, id: &Id, range: Range<u64>) -> Result<Bytes> {
        let name = kind.name(id);
        let length = range.end - range.start;
        match self.call(&name, |store, name| async move { store.get_range(&name, range).await })? {
            Some(bytes) if bytes.len() as u64 == length => Ok(bytes),
            _ => Err(self.damaged(format!("{name} is missing or too short"))),
        }
    }

    /// Writes a whole file durably, or nothing.
    pub(crate) fn put(&self, kind: Kind, id: &Id, bytes: impl Into<PutPayload>) -> Result<()> {
        let bytes = bytes.into();
        let put = self.call(&kind.name(id), |store, name| async move { store.put(&name, bytes).await })?;
        put.map(drop).ok_or_else(|| self.gone())
    }

    /// Writes a file under its hash.
    pub(crate) fn add(&self, kind: Kind, bytes: Vec<u8>) -> Result<Id> {
        let id = hash(&bytes);
        self.put(kind, &id, bytes)?;
        if kind == Kind::Snapshot {
            guard(&self.known).insert(id);
        }
        Ok(id)
    }

    /// Removes a file; fine if it is gone.
    pub(crate) fn remove(&self, kind: Kind, id: &Id) -> Result<()> {
        self.call(&kind.name(id), |store, name| async move { store.delete(&name).await }).map(drop)
    }

    /// Removes a file as [`Self::remove`] does, but returns `false` if the store forbids it.
    pub(crate) fn try_remove(&self, kind: Kind, id: &Id) -> Result<bool> {
        let removed = self.call(&kind.name(id), |store, name| async move {
            match store.delete(&name).await {
                Err(object_store::Error::PermissionDenied { .. }) => Ok(false),
                deleted => deleted.map(|()| true),
            }
        })?;
        Ok(removed.unwrap_or(true))
    }

    /// The files of a kind. Others in its folder are ignored.
    ///
    /// Fails if it misses a known snapshot that is there. Some gateways answer a failed listing with an empty one, and a
    /// prune would remove the data of all backups.
    pub(crate) fn list(&self, kind: Kind) -> Result<BTreeMap<Id, Listed>> {
        if kind != Kind::Snapshot {
            return self.list_unchecked(kind);
        }

        let expected = guard(&self.known).clone();
        let listed = self.list_unchecked(kind)?;
        for id in expected.iter().filter(|id| !listed.contains_key(*id)) {
            if self.size(kind, id)?.is_some() {
                let why =
                    format!("its listing is incomplete: it has {}, and does not list it", kind.name(id));
                return Err(Error::Store { url: self.url.clone(), why });
            }
            guard(&self.known).remove(id);
        }
        guard(&self.known).extend(listed.keys().copied());
        Ok(listed)
    }

    fn list_unchecked(&self, kind: Kind) -> Result<BTreeMap<Id, Listed>> {
        let listed = self.call(kind.folder(), |store, name| async move {
            let all = store.list(Some(&name)).map_ok(|meta| {
                let written = u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0);
                let id: Id = meta.location.filename()?.parse().ok()?;
                Some((id, Listed { size: meta.size, written: Timestamp::from_ms(written) }))
            });
            all.take(limits::BACKUP_OBJECTS + 1).try_collect::<Vec<_>>().await
        })?;
        let listed = listed.ok_or_else(|| self.gone())?;
        if listed.len() > limits::BACKUP_OBJECTS {
            let why = format!("it has more than {} files", limits::BACKUP_OBJECTS);
            return Err(Error::Store { url: self.url.clone(), why });
        }
        Ok(listed.into_iter().flatten().collect())
    }

    /// Removes what killed writers have left in a directory. No other writer may run meanwhile.
    pub(crate) fn remove_unfinished(&self, until: Timestamp) -> Result<()> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let others = [Kind::Index, Kind::Snapshot].map(|kind| kind.folder().to_owned());
        for folder in (0..=u8::MAX).map(|first| format!("data/{first:02x}")).chain(others) {
            holdfast_backup_store::remove_unfinished(&dir.join(folder), until)
                .map_err(|error| Error::store(&self.url, &error))?;
        }
        Ok(())
    }
}

pub(crate) fn guard<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
