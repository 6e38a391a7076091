//! Rollouts: which clients have a release, and what the others read.
//!
//! During a rollout a namespace keeps the previous value of each changed key. A client reads all of the
//! release or nothing of it. Invariants:
//! - a client that has the release keeps it: stages only grow, and a client's bucket is the same in all of them.
//! - a namespace has one at the most, and no other release while it has one; an abort ends it with a release
//!   that is what was there before.

use super::{Change, Config, Entry, EntryContent, Reader};
use crate::{
    config::{Author, ConfigEvent},
    event::Envelope,
};
use holdfast_types::{ConfigKey, EventId, NamespaceId, RolloutStage, Stages, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The newest release of a namespace, while it is being rolled out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub release: u32,
    /// The previous release, which the other clients have, and the event that made it.
    pub older: (u32, EventId),
    pub stages: Stages,
    /// The index of the present stage, counted from zero.
    pub stage: u8,
    /// When it entered this stage, or was resumed.
    pub since: Timestamp,
    /// When it entered each stage, up to the one where it is.
    pub entered: Vec<Timestamp>,
    /// The author who published the release.
    pub by: Author,
    /// The reason why the rollout does not advance by itself.
    pub paused: Option<Arc<str>>,
    /// What each key that it touches was before, if it was anything.
    pub before: OrdMap<ConfigKey, Option<Entry>>,
    /// Bytes of those values.
    pub bytes: u64,
    /// The event that began it.
    pub begun: EventId,
    /// The event that last changed it.
    pub changed: EventId,
}

/// The bucket of a client, from 0 to 99, for one release of a namespace. The namespace id, release number and client id
/// are hashed with SHA-256, each on its own line; the first eight bytes are read big-endian, modulo 100. A stage of 10%
/// has the buckets below 10.
pub fn bucket(namespace: NamespaceId, release: u32, client: &str) -> u8 {
    let digest = Sha256::digest(format!("{namespace}\n{release}\n{client}"));
    let first = digest.first_chunk().copied().map_or(0, u64::from_be_bytes);
    (first % 100) as u8
}

/// The stage, counted from zero, in which a client gets a release; none if it gets it at the end.
pub fn reached_in(stages: &Stages, namespace: NamespaceId, release: u32, client: &str) -> Option<u8> {
    let client_bucket = bucket(namespace, release, client);
    let index = stages
        .as_slice()
        .iter()
        .position(|stage| client_bucket < stage.percent || stage.clients.contains(client))?;
    Some(index as u8)
}

impl Rollout {
    /// The stage that it is in.
    pub fn current_stage(&self) -> Option<&RolloutStage> {
        self.stages.as_slice().get(usize::from(self.stage))
    }

    /// Whether a reader has it.
    pub fn reaches(&self, namespace: NamespaceId, reader: Reader<'_>) -> bool {
        match reader {
            Reader::Newest => true,
            Reader::Anonymous => false,
            Reader::Client(client) => self.reached_at(namespace, client).is_some(),
        }
    }

    /// When a client got it; none if it has not.
    pub fn reached_at(&self, namespace: NamespaceId, client: &str) -> Option<Timestamp> {
        let stage = reached_in(&self.stages, namespace, self.release, client)?;
        self.entered.get(usize::from(stage)).copied()
    }
}

impl Config {
    /// The release that goes out in a namespace.
    pub fn rollout(&self, id: NamespaceId) -> Option<&Rollout> {
        self.namespaces.get(&id)?.rollout.as_deref()
    }

    /// The rollout that a due change waits for.
    pub fn blocking_rollout(&self, change: &Change, now: Timestamp) -> Option<&Rollout> {
        change.schedule.filter(|schedule| schedule.at <= now)?;
        self.rollout(change.namespace)
    }

    /// Applies an event that starts, advances, pauses or ends the rollout of a namespace.
    pub(super) fn apply_rollout(&mut self, event: &ConfigEvent, envelope: &Envelope) {
        let id = event.namespace();
        let Some(record) = self.namespaces.get_mut(&id).map(Arc::make_mut) else { return };
        record.sequence = envelope.sequence;

        if let ConfigEvent::RolloutStarted { by, release, stages, .. } = event {
            let previous_release = (record.release, record.released);
            let rollout = Rollout {
                release: *release,
                older: previous_release,
                stages: stages.clone(),
                stage: 0,
                since: envelope.at,
                entered: vec![envelope.at],
                by: *by,
                paused: None,
                before: OrdMap::new(),
                bytes: 0,
                begun: envelope.id,
                changed: envelope.id,
            };
            record.rollout = Some(Arc::new(rollout));
            self.staged.insert(id);
            return;
        }

        let Some(rollout) = record.rollout.as_mut().map(Arc::make_mut) else { return };
        rollout.changed = envelope.id;
        match event {
            ConfigEvent::RolloutAdvanced { stage, .. } => {
                rollout.stage = *stage;
                rollout.since = envelope.at;
                rollout.paused = None;

                // `entered` has the start time of each stage, up to and including the new one.
                rollout.entered.resize(usize::from(*stage) + 1, envelope.at);
            }
            ConfigEvent::RolloutPaused { why, .. } => {
                rollout.since = envelope.at;
                rollout.paused = why.clone();
            }
            ConfigEvent::RolloutFinished { .. } => {
                self.end_rollout(id);
            }
            ConfigEvent::RolloutAborted { release, .. } => self.restore(id, *release, envelope),
            _ => {}
        }
    }

    /// Takes out what some clients still read.
    pub(super) fn end_rollout(&mut self, id: NamespaceId) -> Option<Arc<Rollout>> {
        let record = self.namespaces.get_mut(&id).filter(|record| record.rollout.is_some())?;
        let record = Arc::make_mut(record);
        let ended = record.rollout.take()?;
        self.staged.remove(&id);
        self.usage.entry(record.org).or_default().bytes -= ended.bytes;
        Some(ended)
    }

    /// Creates a release that restores the values from before the rollout.
    fn restore(&mut self, id: NamespaceId, release: u32, envelope: &Envelope) {
        let Some(ended) = self.end_rollout(id) else { return };
        let Some(record) = self.namespaces.get_mut(&id).map(Arc::make_mut) else { return };
        let bytes_before = record.bytes;
        record.release = release;
        record.released = envelope.id;

        for (key, previous_entry) in &ended.before {
            let Some(current) = record.entries.get(key) else { continue };
            if let Some(value) = current.value() {
                record.values -= 1;
                record.bytes -= value.size();
            }

            // A key that had no entry before the rollout inherits its value again.
            let held = match previous_entry {
                Some(entry) => entry.held.clone(),
                None => EntryContent::Inherited,
            };
            let entry = Entry { version: current.version + 1, release, event: envelope.id, held };
            if let Some(value) = entry.value() {
                record.values += 1;
                record.bytes += value.size();
                record.track_secrecy(key, value.kind);
            }
            record.entries.insert(key.clone(), entry);
        }

        let usage = self.usage.entry(record.org).or_default();
        usage.bytes = (usage.bytes + record.bytes) - bytes_before;
    }
}
