//! The manifest of a backup: the sealed list of its objects, written after all of them were verified.

use crate::{
    encryption::{self, Binding},
    key::{Key, KeyId, sha256},
    origin::Origin,
    store::{BACKUP_OBJECT_BYTES, BackupDestination, ObjectError, ObjectInfo},
};
use bytes::Bytes;
use holdfast_log::Head;
use holdfast_types::{EventId, Index, NodeId, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::{fmt, str::FromStr};

/// The largest manifest of a backup, sealed or not.
pub(crate) const BACKUP_MANIFEST: usize = 64 << 20;
/// The version of the object format.
pub(crate) const VERSION: u32 = 1;
pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const OBJECTS: &str = "objects";

/// The name of a backup: its last entry and event, its time, and a random suffix. Later backups of a log sort
/// after earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    index: Index,
    event: EventId,
    time: Timestamp,
    nonce: u32,
}

impl Id {
    pub(crate) fn new(head: &Head, time: Timestamp, nonce: u32) -> Self {
        Self { index: head.index, event: head.event, time, nonce }
    }

    /// The last event it has.
    pub fn event(&self) -> EventId {
        self.event
    }

    /// The last entry it has.
    pub fn index(&self) -> Index {
        self.index
    }

    /// When it was made, by the clock of the server.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    pub(crate) fn object(&self) -> String {
        format!("{MANIFESTS}/{self}")
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { index, event, time, nonce } = self;
        write!(f, "{:016}-{:016}-{:015}-{nonce:08x}", index.get(), event.get(), time.as_ms())
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// What is no name of a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid backup name {0:?}; `cluster backup --list` lists backups")]
pub struct IdError(String);

impl FromStr for Id {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        // Only the canonical spelling is accepted, so that an id names exactly one object.
        match parse_id(text) {
            Some(id) if id.to_string() == text => Ok(id),
            _ => Err(IdError(text.into())),
        }
    }
}

fn parse_id(text: &str) -> Option<Id> {
    let mut parts = text.split('-');
    let index = Index::new(parts.next()?.parse().ok()?);
    let event = EventId::new(parts.next()?.parse().ok()?);
    let time = Timestamp::from_ms(parts.next()?.parse().ok()?);
    let nonce = u32::from_str_radix(parts.next()?, 16).ok()?;
    Some(Id { index, event, time, nonce })
}

impl Serialize for Id {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A digest of 32 bytes, shown as hexadecimal text.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Digest {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

fn parse_digest(text: &str) -> Option<Digest> {
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }

    let mut bytes = [0; 32];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(Digest(bytes))
}

impl<'de> Deserialize<'de> for Digest {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        parse_digest(&text).ok_or_else(|| serde::de::Error::custom("expected 32 bytes in hexadecimal"))
    }
}

/// A head as the manifest has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LogPosition {
    index: Index,
    event: EventId,
    term: holdfast_types::Term,
    epoch: holdfast_types::Epoch,
    chain: Digest,
}

impl From<Head> for LogPosition {
    fn from(head: Head) -> Self {
        let Head { event, index, term, epoch, chain } = head;
        Self { index, event, term, epoch, chain: Digest(chain) }
    }
}

impl LogPosition {
    pub(crate) fn head(&self) -> Head {
        let Self { index, event, term, epoch, chain } = *self;
        Head { event, index, term, epoch, chain: chain.0 }
    }
}

/// One object of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Object {
    name: Digest,
    /// The digest of the content, unsealed.
    sha256: Digest,
    /// The length of the content, unsealed.
    plain: u64,
    /// The length of the object.
    pub stored: u64,
}

/// Content on its way into the store.
pub(crate) struct Sealed {
    pub object: Object,
    pub bytes: Bytes,
}

impl Object {
    /// Seals content under a name derived from it.
    pub(crate) fn seal(key: &Key, cluster: &str, content: &[u8]) -> Sealed {
        let sha256 = sha256(content);
        let mut object = Self {
            name: Digest(key.name(&sha256)),
            sha256: Digest(sha256),
            plain: content.len() as u64,
            stored: 0,
        };
        let bytes = encryption::seal(key, Binding { cluster, name: &object.name() }, content);
        object.stored = bytes.len() as u64;
        Sealed { object, bytes }
    }

    pub(crate) fn name(&self) -> String {
        format!("{OBJECTS}/{}", self.name)
    }

    /// Reads the object and verifies it.
    pub(crate) async fn fetch(
        &self,
        store: &BackupDestination,
        key: &Key,
        cluster: &str,
    ) -> Result<Bytes, ObjectError> {
        let name = self.name();
        let bytes = store.get(&name, BACKUP_OBJECT_BYTES).await?;
        if bytes.len() as u64 != self.stored {
            let why = format!("it has {} bytes, expected {}", bytes.len(), self.stored);
            return Err(store.damaged(&name, bytes.len() as u64, why));
        }
        let content = encryption::open(key, Binding { cluster, name: &name }, &bytes, BACKUP_OBJECT_BYTES)
            .map_err(|error| store.open_error(&name, error, key.id()))?;
        if content.len() as u64 != self.plain || sha256(&content) != self.sha256.0 {
            return Err(store.damaged(&name, 0, "it does not match the manifest"));
        }
        Ok(content)
    }
}

/// Entries of the log in one object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Run {
    pub object: Object,
    /// The last entry of the run.
    pub end: LogPosition,
    /// Whether the part is full, so that later backups contain the same one.
    pub full: bool,
}

/// A folded state, in pieces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Snapshot {
    pub event: EventId,
    pub pieces: Vec<Object>,
}

/// See the top of this file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    pub version: u32,
    pub id: Id,
    pub cluster: String,
    /// The node whose directory the backup was made from.
    pub node: NodeId,
    pub time: Timestamp,
    pub key: KeyId,
    /// The last entry.
    pub head: LogPosition,
    /// All entries, from the first.
    pub log: Vec<Run>,
    pub snapshot: Option<Snapshot>,
}

impl Manifest {
    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        let pieces = self.snapshot.iter().flat_map(|snapshot| &snapshot.pieces);
        self.log.iter().map(|run| &run.object).chain(pieces)
    }

    pub(crate) fn seal(&self, key: &Key) -> Bytes {
        let text = serde_json::to_vec(self).expect("a manifest has only what JSON has");
        encryption::seal(key, Binding { cluster: &self.cluster, name: &self.id.object() }, &text)
    }

    /// Reads and verifies a manifest, without its objects.
    pub(crate) async fn fetch(
        store: &BackupDestination,
        key: &Key,
        cluster: &str,
        id: Id,
    ) -> Result<Self, ObjectError> {
        let name = id.object();
        let bytes = store.get(&name, BACKUP_MANIFEST).await?;
        let text = match encryption::open(key, Binding { cluster, name: &name }, &bytes, BACKUP_MANIFEST) {
            Ok(text) => text,
            Err(error) => {
                // The manifest of another cluster does not decrypt either, and is not damaged.
                let origin = origin_of(key, &name, &bytes);
                if matches!(origin, Origin::Cluster(_)) {
                    let owner = cluster.to_owned();
                    return Err(ObjectError::Mixed {
                        store: store.to_string(),
                        owner,
                        object: name,
                        other: origin,
                    });
                }
                return Err(store.open_error(&name, error, key.id()));
            }
        };

        let manifest = Self::parse(&text).map_err(|why| store.damaged(&name, 0, why))?;
        if manifest.id != id || manifest.cluster != cluster {
            return Err(store.damaged(&name, 0, "it is the manifest of another backup"));
        }
        Ok(manifest)
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Version {
            version: u32,
        }

        // The version is read first, since another version may have other fields.
        let Version { version } =
            serde_json::from_slice(text).map_err(|error| format!("invalid manifest: {error}"))?;
        if version != VERSION {
            return Err(format!("unsupported manifest version {version} (this program supports {VERSION})"));
        }
        serde_json::from_slice(text).map_err(|error| format!("invalid manifest: {error}"))
    }
}

/// A backup in a store that several clusters may have used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Surveyed {
    pub id: Id,
    /// When it was written, by the clock of the store.
    pub written: Timestamp,
    pub origin: Origin,
}

/// All backups in a store with their clusters, in the order of [`list`].
///
/// # Errors
/// The store failed, or something lies there that is no backup.
pub async fn survey(store: &BackupDestination, key: &Key) -> Result<Vec<Surveyed>, ObjectError> {
    let mut all = Vec::new();
    for Listed { id, .. } in list(store).await? {
        match survey_one(store, key, id).await {
            // Pruned meanwhile.
            Err(ObjectError::Missing { .. }) => {}
            one => all.push(one?),
        }
    }
    Ok(all)
}

pub(crate) async fn survey_one(
    store: &BackupDestination,
    key: &Key,
    id: Id,
) -> Result<Surveyed, ObjectError> {
    let name = id.object();
    match store.get_dated(&name, BACKUP_MANIFEST).await {
        Ok((bytes, written)) => Ok(Surveyed { id, written, origin: origin_of(key, &name, &bytes) }),
        Err(ObjectError::Damaged { .. }) => {
            Ok(Surveyed { id, written: Timestamp::ZERO, origin: Origin::Damaged })
        }
        Err(error) => Err(error),
    }
}

/// The cluster named in a manifest, if the manifest opens as a backup of that cluster.
fn origin_of(key: &Key, name: &str, bytes: &[u8]) -> Origin {
    #[derive(Deserialize)]
    struct Header {
        cluster: String,
    }

    let text = match encryption::peek(key, bytes, BACKUP_MANIFEST) {
        Ok(text) => text,
        Err(encryption::OpenError::OtherKey(other)) => return Origin::Key(other),
        Err(_) => return Origin::Damaged,
    };
    let Ok(Header { cluster }) = serde_json::from_slice(&text) else { return Origin::Damaged };

    // Peeking proves nothing, so the manifest must also open as one of the cluster that it names.
    match encryption::open(key, Binding { cluster: &cluster, name }, bytes, BACKUP_MANIFEST) {
        Ok(_) => Origin::Cluster(cluster),
        Err(_) => Origin::Damaged,
    }
}

/// A backup that is in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    pub id: Id,
    /// How large its manifest is.
    pub manifest_bytes: u64,
    /// When that was written, by the clock of the store.
    pub written: Timestamp,
}

/// The backups in a store, oldest first. Reads only names, so it needs no key.
///
/// # Errors
/// The store failed, or has an object among its manifests that is not named like a backup.
pub async fn list(store: &BackupDestination) -> Result<Vec<Listed>, ObjectError> {
    let mut backups = Vec::new();
    for ObjectInfo { name, bytes, written } in store.list(MANIFESTS).await? {
        let file_name = name.strip_prefix(MANIFESTS).and_then(|rest| rest.strip_prefix('/'));
        let Some(id) = file_name.and_then(|file_name| file_name.parse().ok()) else {
            return Err(store.damaged(&name, 0, "invalid backup name"));
        };
        backups.push(Listed { id, manifest_bytes: bytes, written });
    }
    backups.sort_by_key(|backup| backup.id);
    Ok(backups)
}
