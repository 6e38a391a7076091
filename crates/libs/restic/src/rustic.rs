//! `rustic_core` on our files.
//!
//! Its errors do not tell a store that fails from a repository that is damaged, and it goes on after some failed reads. So
//! the backend remembers the first failure of the store, and changes nothing after it.

use crate::{
    error::{Error, Result},
    format::OVERHEAD,
    lock::{Holder, Lock},
    objects::{Kind, Objects},
};
use bytes::Bytes;
use object_store::PutPayload;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, Repository, RepositoryBackends, RepositoryOptions,
    RusticError, RusticResult, WriteBackend,
};
use std::sync::{Arc, OnceLock};

/// Runs `work` on the repository, which is not opened yet.
pub(crate) fn with<T>(
    objects: &Objects,
    lock: Option<&Lock>,
    work: impl FnOnce(Repository<()>) -> RusticResult<T>,
) -> Result<T> {
    let lock = lock.map(|lock| Arc::clone(&lock.holder));
    let backend = Arc::new(Backend { objects: objects.clone(), lock, failure: OnceLock::new() });
    let backends = RepositoryBackends::new(Arc::clone(&backend) as _, None);
    let done = Repository::new(&RepositoryOptions::default().no_cache(true), &backends).and_then(work);
    match backend.failure.get() {
        Some(failure) => Err(failure.clone()),
        None => done.map_err(|error| objects.damaged(error.display_log().trim_start_matches("Error: "))),
    }
}

struct Backend {
    objects: Objects,
    lock: Option<Arc<Holder>>,
    failure: OnceLock<Error>,
}

fn kind(of: FileType) -> Kind {
    match of {
        FileType::Config => Kind::Config,
        FileType::Index => Kind::Index,
        FileType::Key => Kind::Key,
        FileType::Snapshot => Kind::Snapshot,
        FileType::Pack => Kind::Pack,
    }
}

impl Backend {
    fn call<T>(&self, call: impl FnOnce(&Objects) -> Result<T>) -> RusticResult<T> {
        let allowed = match (self.failure.get(), &self.lock) {
            (Some(failure), _) => Err(failure.clone()),
            (None, Some(lock)) => lock.renew_if_due(),
            (None, None) => Ok(()),
        };
        allowed.and_then(|()| call(&self.objects)).map_err(|error| match error {
            Error::Damaged { why, .. } => RusticError::new(ErrorKind::Backend, why),
            _ => RusticError::new(ErrorKind::Backend, self.failure.get_or_init(|| error).to_string()),
        })
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.objects.url.clone()
    }

    fn list_with_size(&self, of: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let sizes: Vec<_> = self.call(|objects| match of {
            FileType::Config => {
                let id = Id::default();
                Ok(objects.size(Kind::Config, &id)?.map(|size| (id, size)).into_iter().collect())
            }
            _ => Ok(objects.list(kind(of))?.into_iter().map(|(id, listed)| (id, listed.size)).collect()),
        })?;
        let sizes = sizes.into_iter().map(|(id, size)| (id, u32::try_from(size).unwrap_or(u32::MAX)));
        // A pack has at least an encrypted header.
        Ok(sizes.filter(|(_, size)| of != FileType::Pack || *size > OVERHEAD).collect())
    }

    fn read_full(&self, of: FileType, id: &Id) -> RusticResult<Bytes> {
        self.call(|objects| objects.get(kind(of), id))
    }

    fn read_partial(&self, of: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let range = u64::from(offset)..u64::from(offset) + u64::from(length);
        self.call(
            |objects| {
                if range.is_empty() { Ok(Bytes::new()) } else { objects.get_range(kind(of), id, range) }
            },
        )
    }

    fn warmup_path(&self, of: FileType, id: &Id) -> String {
        kind(of).name(id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, of: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.call(|objects| objects.put(kind(of), id, PutPayload::from_iter(content.into_vec())))
    }

    fn remove(&self, of: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.call(|objects| objects.remove(kind(of), id))
    }
}
