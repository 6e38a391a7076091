//! restic's lock files, which `rustic_core` neither writes nor heeds. A prune beside a backup deletes data that the backup
//! counts on.
//!
//! A lock is written first and the others are read then, so of two that conflict at least one sees the other.

use crate::{
    error::{Error, Result},
    format::{Key, hash, parse_time, time_text},
    objects::{Kind, Objects, guard},
};
use holdfast_os::{Clock, SystemClock};
use holdfast_types::{DurationMs, Timestamp, limits};
use rustic_core::Id;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};
use tokio_util::sync::CancellationToken;

/// How often the lock of a volume's repository is renewed.
pub(crate) const REPOSITORY_LOCK_RENEW: DurationMs = DurationMs::from_secs(5 * 60);
/// A lock that was not renewed for this long is given up by its holder, some time before others ignore it.
const REPOSITORY_LOCK_LOST: DurationMs = DurationMs::from_secs(22 * 60);
/// A lock of this age is ignored and removed, as `restic unlock` does.
const REPOSITORY_LOCK_STALE: DurationMs = DurationMs::from_secs(30 * 60);
/// A lock file of this age, by the store's clock, is not even read: a store that forbids deleting keeps them all.
const REPOSITORY_LOCK_UNREAD: DurationMs = DurationMs::from_secs(24 * 3600);

/// The locks that this process holds. Others with its pid could not be removed when their work ended.
static OWN_LOCKS: Mutex<BTreeSet<Id>> = Mutex::new(BTreeSet::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// For adding to the repository.
    Shared,
    /// For removing from it.
    Exclusive,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct LockFile {
    time: String,
    exclusive: bool,
    hostname: String,
    username: String,
    pid: i32,
}

fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

impl LockFile {
    /// Stands for a lock file that cannot be read, and excludes all others.
    fn unreadable(written: Timestamp) -> Self {
        Self { time: time_text(written), exclusive: true, ..Self::default() }
    }

    /// Whether the lock is too old, or its holder was a process of this host that has ended or has released it.
    fn is_stale(&self, id: &Id, now: Timestamp) -> bool {
        if parse_time(&self.time).is_none_or(|time| now.since(time) > REPOSITORY_LOCK_STALE) {
            return true;
        }
        if self.hostname != hostname() {
            return false;
        }
        match Pid::from_raw(self.pid.max(0)) {
            Some(pid) if pid == rustix::process::getpid() => !guard(&OWN_LOCKS).contains(id),
            Some(pid) => test_kill_process(pid) == Err(rustix::io::Errno::SRCH),
            None => false,
        }
    }
}

/// Checks that no other lock in the repository conflicts with a lock in `mode`. `own` is the caller's lock file, which is
/// ignored. Returns the ids of the stale locks.
pub(crate) fn check(objects: &Objects, key: &Key, mode: Mode, own: Option<Id>) -> Result<Vec<Id>> {
    let mut stale = Vec::new();
    let lock_files = objects.list(Kind::Lock)?;

    // The caller's lock file was just written, so its timestamp gives the current time on the store's clock.
    let own_file = own.and_then(|own| lock_files.get(&own));
    let store_time = own_file.map_or(Timestamp::ZERO, |file| file.written);

    for (id, listed) in lock_files.into_iter().filter(|(id, _)| Some(*id) != own) {
        // A lock file that was written long ago is stale, and need not be read.
        if store_time.since(listed.written) > REPOSITORY_LOCK_UNREAD {
            stale.push(id);
            continue;
        }
        let parsed = match objects.get(Kind::Lock, &id) {
            Ok(bytes) => key.open_file(&bytes),
            Err(error) if error.is_damage() => None,
            Err(error) => return Err(error),
        };

        // A file that is damaged or has vanished counts as an exclusive lock. A vanished lock may have been renewed
        // under another name.
        let lock = parsed.unwrap_or_else(|| LockFile::unreadable(listed.written));
        if lock.is_stale(&id, SystemClock.now()) {
            stale.push(id);
        } else if lock.exclusive || mode == Mode::Exclusive {
            let LockFile { time, hostname, pid, .. } = lock;
            return Err(
                objects.locked_error(format!("process {pid} on host {hostname:?} locked it at {time}"))
            );
        }
    }
    Ok(stale)
}

/// A lock, until it is dropped.
pub(crate) struct Lock {
    pub(crate) holder: Arc<Holder>,
}

/// What keeps a lock, for threads that may outlive it.
pub(crate) struct Holder {
    objects: Objects,
    key: Key,
    mode: Mode,
    /// The file and its time; `None` after the release.
    file: Mutex<Option<(Id, Timestamp)>>,
}

impl Lock {
    /// Does not wait for others.
    pub(crate) fn take(objects: &Objects, key: &Key, mode: Mode) -> Result<Self> {
        let holder = Holder { objects: objects.clone(), key: key.clone(), mode, file: Mutex::new(None) };
        let file = holder.write()?;
        *guard(&holder.file) = Some(file);
        let lock = Self { holder: Arc::new(holder) };
        // restic itself stops at stale locks until they are removed.
        for stale in check(objects, key, mode, Some(file.0))? {
            if !objects.try_remove(Kind::Lock, &stale)? {
                break;
            }
        }
        Ok(lock)
    }
}

impl Holder {
    fn write(&self) -> Result<(Id, Timestamp)> {
        let now = SystemClock.now();
        let bytes = self.key.seal_file(&LockFile {
            time: time_text(now),
            exclusive: self.mode == Mode::Exclusive,
            hostname: hostname(),
            username: "holdfast".into(),
            pid: rustix::process::getpid().as_raw_pid(),
        });
        let id = hash(&bytes);
        guard(&OWN_LOCKS).insert(id);
        if let Err(error) = self.objects.put(Kind::Lock, &id, bytes) {
            guard(&OWN_LOCKS).remove(&id);
            return Err(error);
        }
        Ok((id, now))
    }

    /// Removes a lock file, also after the work was cancelled, but does not wait long for a store that is down.
    fn remove(&self, id: &Id) {
        guard(&OWN_LOCKS).remove(id);
        let mut objects = self.objects.clone();
        objects.cancel = CancellationToken::new();
        objects.cancel_after(limits::CLIENT_CONNECT_TIMEOUT.into());
        if let Err(error) = objects.remove(Kind::Lock, id) {
            tracing::debug!(%error, "cannot remove a repository lock; retrying at the next backup");
        }
    }

    fn lost(&self) -> Error {
        self.objects.locked_error("our lock has expired or was removed")
    }

    /// Renews the lock when that is due. Fails if it is lost, or the work is cancelled.
    pub(crate) fn renew_if_due(&self) -> Result<()> {
        if self.objects.cancel.is_cancelled() {
            return Err(Error::Cancelled);
        }
        let mut file = guard(&self.file);
        let (id, written) = file.ok_or_else(|| self.lost())?;
        let age = SystemClock.now().since(written);
        if age < REPOSITORY_LOCK_RENEW {
            return Ok(());
        }
        if age > REPOSITORY_LOCK_LOST || self.objects.size(Kind::Lock, &id)?.is_none() {
            return Err(self.lost());
        }
        *file = Some(self.write()?);
        self.remove(&id);
        Ok(())
    }

    /// Renews the lock as [`Self::renew_if_due`] does, and asks the store whether it is still there.
    pub(crate) fn check_still_held(&self) -> Result<()> {
        self.renew_if_due()?;
        let (id, _) = guard(&self.file).ok_or_else(|| self.lost())?;
        self.objects.size(Kind::Lock, &id)?.map(drop).ok_or_else(|| self.lost())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((id, _)) = guard(&self.holder.file).take() {
            self.holder.remove(&id);
        }
    }
}
