//! What an agent remembers about each cache. It is kept outside the cache, so that no build can change it.

use holdfast_os::{DiskError, RealDisk, replace_file};
use holdfast_types::{EnvId, plan::PinnedImage};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, fs, io, path::PathBuf, time::Duration};

/// How long the record of a deleted cache is kept.
const RECORD_AGE_MAX: Duration = Duration::from_secs(180 * 86_400);

/// Why a build does not get the cache that an earlier build has left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Discard {
    /// The agent ended during a build.
    Interrupted,
    /// The disk could not be opened or closed, for this reason.
    Failed(String),
    /// No build has used it for so many days.
    Expired(u64),
    /// The caches of the host took too much of its disk.
    Displaced,
    /// The host's disk was nearly full.
    DiskShort,
    /// The room for a cache has changed.
    Resized,
    /// A container has written it and a microVM needs it, or the reverse.
    OtherRuntime,
    /// It had this private image, which its builds may have lost the right to.
    ImageRefused { reference: String, why: String },
    /// It had more private images than are checked before a build.
    TooManyImages,
    /// The environment's earlier builds had other owners.
    OtherOwners,
}

impl fmt::Display for Discard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interrupted => write!(f, "the agent of its host stopped during the last build"),
            Self::Failed(why) => write!(f, "its host could not keep the last one: {why}"),
            Self::Expired(days) => write!(f, "the last one was not used for {days} days"),
            Self::Displaced => write!(f, "the caches on its host took too much of the disk"),
            Self::DiskShort => write!(f, "the disk of its host was nearly full"),
            Self::Resized => {
                write!(f, "the free space of its host, or the agent's --build-cache, has changed")
            }
            Self::OtherRuntime => write!(f, "builds in microVMs and builds in containers do not share one"),
            Self::ImageRefused { reference, why } => {
                write!(f, "the last one had the private image {reference}, which cannot be pulled now: {why}")
            }
            Self::TooManyImages => write!(f, "the last one had too many different private images"),
            Self::OtherOwners => write!(
                f,
                "its host has none for it; a build gets the cache of earlier ones only if the same user, token or Git \
                 connection has started it, and the same people have set the variables and secrets"
            ),
        }
    }
}

/// What is known about one cache.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Why the cache was deleted, until the next build has been told.
    pub(super) discarded: Option<Discard>,
    /// The private images that its builds have got. A tag that has moved is there once for each digest.
    pub(super) private_images: BTreeSet<PinnedImage>,
}

/// The records of a host, each in a file with the name of its cache.
pub(super) struct Records(pub(super) PathBuf);

impl Records {
    fn path(&self, cache: EnvId) -> PathBuf {
        self.0.join(cache.to_string())
    }

    /// The record of a cache. One that cannot be read counts as a reason to discard the cache.
    pub(super) fn read(&self, cache: EnvId) -> Record {
        let record = fs::read(self.path(cache)).and_then(|json| Ok(serde_json::from_slice(&json)?));
        match record {
            Ok(record) => record,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
            Err(error) => Record { discarded: Some(Discard::Failed(error.to_string())), ..Record::default() },
        }
    }

    pub(super) fn write(&self, cache: EnvId, record: &Record) -> Result<(), DiskError> {
        replace_file(&RealDisk, &self.path(cache), &serde_json::to_vec(record).expect("plain data"))
    }

    /// Records why a cache has been deleted.
    pub(super) fn note_discard(&self, cache: EnvId, why: Discard) {
        if let Err(error) = self.write(cache, &Record { discarded: Some(why), ..Record::default() }) {
            tracing::warn!(%error, "the next build will not be told why its cache is gone");
        }
    }

    /// Forgets a cache whose disk is gone. A record that stays costs at most one more empty cache.
    pub(super) fn remove(&self, cache: EnvId) {
        let _may_be_missing = fs::remove_file(self.path(cache));
    }

    /// Notes that an environment builds on this host, and returns whether it has done so before.
    pub(super) fn note_build(&self, env: EnvId) -> bool {
        let mark = self.0.join(format!("{env}.built"));
        let has_built = mark.exists();
        let _only_for_a_note = fs::write(mark, "\n");
        has_built
    }

    /// Removes old records, except those of the caches that `exists`.
    pub(super) fn remove_old(&self, exists: impl Fn(EnvId) -> bool) {
        let Ok(entries) = fs::read_dir(&self.0) else { return };
        for entry in entries.flatten() {
            let modified = entry.metadata().and_then(|metadata| metadata.modified());
            let is_old = modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > RECORD_AGE_MAX));
            if is_old && !entry.file_name().to_string_lossy().parse().is_ok_and(&exists) {
                let _tried_again_later = fs::remove_file(entry.path());
            }
        }
    }
}
