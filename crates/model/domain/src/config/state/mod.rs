//! Configuration state for decisions: current values, proposed changes and their actors.
//!
//! Older versions are not here: the log has them, and a view knows where. Invariants, decided before
//! an event is written:
//! - the versions of a key are 1, 2, 3, …, a deletion is one too, and none is ever used twice; so are
//!   the releases of a namespace.
//! - inheritance has no circle and is bounded: `parent` leads to a namespace without one in less than
//!   [`limits::CONFIG_INHERITANCE_DEPTH_MAX`] steps.

mod change;
mod reads;
mod rollouts;

pub use change::{Approval, Change, ProposedEdit, Schedule};
pub use reads::{Layer, Reader, ReaderView};
pub use rollouts::{Rollout, bucket, reached_in};

use super::{Author, ConfigEvent, Put, Reviewers, Rules, Schema, Settings, Stage, Value, VersionedEdit};
use crate::event::{Envelope, Role};
use holdfast_types::{
    ChangeId, ConfigKey, EventId, NamespaceId, NamespacePath, OrgId, Stages, Timestamp, ValueKind, limits,
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Roles that may write configuration by default. Users with another role never may.
pub const WRITERS: [Role; 4] = [Role::Owner, Role::Admin, Role::Operator, Role::Developer];

/// The current entry of a key in a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryContent {
    Value(Arc<Value>),
    /// The key has no value here, and hides the one that it would inherit.
    Deleted,
    /// The namespace no longer has a value of its own.
    Inherited,
}

/// A key of a namespace, and its latest state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// How often it was published: 1, 2, 3, …
    pub version: u32,
    /// The release of the namespace that last touched it.
    pub release: u32,
    /// The event that published that.
    pub event: EventId,
    pub held: EntryContent,
}

impl Entry {
    pub const fn value(&self) -> Option<&Arc<Value>> {
        match &self.held {
            EntryContent::Value(value) => Some(value),
            EntryContent::Deleted | EntryContent::Inherited => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Namespace {
    pub org: OrgId,
    pub path: NamespacePath,
    /// The one it inherits from.
    pub parent: Option<NamespaceId>,
    pub description: Arc<str>,
    /// The namespace's own settings, without inherited ones.
    pub settings: Arc<Settings>,
    /// Who writes in it, if it says so.
    pub writers: Option<Reviewers>,
    /// The namespace's own schema, with the event that set it.
    pub schema: Option<(Schema, EventId)>,
    /// How its releases go out, if it says so.
    pub stages: Option<Stages>,
    /// The newest release, while it is being rolled out.
    pub rollout: Option<Arc<Rollout>>,
    /// Every key that it ever had.
    pub entries: OrdMap<ConfigKey, Entry>,
    /// Those whose last value was a secret, whether they still have it or not.
    pub secrets: OrdSet<ConfigKey>,
    /// The number of entries that have a value.
    pub values: u32,
    /// Bytes of those values.
    pub bytes: u64,
    /// The number of its newest release.
    pub release: u32,
    /// The event that made it.
    pub released: EventId,
    /// The event that last changed the namespace itself: its settings, parent or schema.
    pub changed: EventId,
    /// The number of events about this namespace so far.
    pub sequence: u64,
}

impl Namespace {
    /// Bytes of its own schema.
    pub fn schema_bytes(&self) -> u64 {
        self.schema.as_ref().map_or(0, |(schema, _)| schema.text().len() as u64)
    }

    /// The namespace's values, and the previous ones that some clients still read.
    pub fn readable_values(&self) -> impl Iterator<Item = (&ConfigKey, &Arc<Value>)> {
        let older = self.rollout.iter().flat_map(|rollout| &rollout.before);
        let older = older.filter_map(|(key, entry)| Some((key, entry.as_ref()?)));
        self.entries.iter().chain(older).filter_map(|(key, entry)| Some((key, entry.value()?)))
    }

    /// Remembers whether the newest value of a key is a secret.
    fn track_secrecy(&mut self, key: &ConfigKey, kind: ValueKind) {
        if kind == ValueKind::Secret {
            self.secrets.insert(key.clone());
        } else {
            self.secrets.remove(key);
        }
    }
}

/// The effective settings of a namespace, own and inherited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The namespace whose settings these are.
    pub namespace: NamespaceId,
    /// Whether values may be written directly. The default is yes if no review is required.
    pub direct: bool,
    /// The number of approvals that a change needs.
    pub approvals: u8,
    /// Whether only users may approve, and never their own changes.
    pub four_eyes: bool,
    /// The users and roles that approve and publish changes.
    pub reviewers: Reviewers,
    /// The users and roles that write values and draft changes.
    pub writers: Reviewers,
    /// The maximum number of values.
    pub entries: u32,
    /// The maximum total size of values.
    pub bytes: u64,
    /// The stages in which releases reach clients.
    pub stages: Stages,
}

/// What an org uses of what it may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub namespaces: u32,
    /// Bytes of schemas, of values, of values that are proposed, and of older ones that some clients still read.
    pub bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Config {
    pub namespaces: OrdMap<NamespaceId, Arc<Namespace>>,
    /// The namespace at each path of each org.
    pub paths: OrdMap<(OrgId, NamespacePath), NamespaceId>,
    /// Each with those that inherit from it.
    pub children: OrdSet<(NamespaceId, NamespaceId)>,
    /// Each namespace with those below it that have a schema of their own: a write is checked against these.
    pub schemas: OrdSet<(NamespaceId, NamespaceId)>,
    /// The org of each namespace, also of deleted ones.
    pub owners: OrdMap<NamespaceId, OrgId>,
    pub usage: OrdMap<OrgId, Usage>,
    /// Changes that are neither published nor withdrawn.
    pub changes: OrdMap<ChangeId, Arc<Change>>,
    /// The same by namespace.
    pub open: OrdSet<(NamespaceId, ChangeId)>,
    /// The same by the keys they touch.
    pub touched: OrdSet<(NamespaceId, ConfigKey, ChangeId)>,
    /// Changes that are scheduled, the first due first.
    pub due: OrdSet<(Timestamp, ChangeId)>,
    /// Namespaces with a rollout in progress.
    pub staged: OrdSet<NamespaceId>,
}

impl Config {
    pub fn at(&self, org: OrgId, path: &NamespacePath) -> Option<(NamespaceId, &Arc<Namespace>)> {
        let id = *self.paths.get(&(org, path.clone()))?;
        Some((id, self.namespaces.get(&id)?))
    }

    /// Whose a namespace is, and where it is.
    pub fn org_and_path(&self, id: NamespaceId) -> Option<(OrgId, NamespacePath)> {
        self.namespaces.get(&id).map(|record| (record.org, record.path.clone()))
    }

    /// A namespace and those it inherits from, the nearest first.
    pub fn chain(&self, id: NamespaceId) -> impl Iterator<Item = (NamespaceId, &Arc<Namespace>)> {
        let first = self.with_id(id);
        std::iter::successors(first, |(_, namespace)| self.with_id(namespace.parent?))
            .take(limits::CONFIG_INHERITANCE_DEPTH_MAX)
    }

    fn with_id(&self, id: NamespaceId) -> Option<(NamespaceId, &Arc<Namespace>)> {
        self.namespaces.get(&id).map(|namespace| (id, namespace))
    }

    /// The effective settings of a namespace, each from the nearest one that sets it.
    pub fn policy(&self, id: NamespaceId) -> Policy {
        let parent = self.namespaces.get(&id).and_then(|record| record.parent);
        let chain: Vec<&Settings> = self.chain(id).map(|(_, namespace)| &*namespace.settings).collect();
        let Rules { direct, approvals, four_eyes, reviewers, .. } = Rules::of(parent, &chain);
        let writers = self.chain(id).find_map(|(_, record)| record.writers.clone());
        Policy {
            namespace: id,
            direct,
            approvals,
            four_eyes,
            reviewers,
            writers: writers.unwrap_or_else(Reviewers::writers_by_role),
            entries: chain.iter().find_map(|own| own.entries).unwrap_or(limits::CONFIG_ENTRIES),
            bytes: chain.iter().find_map(|own| own.bytes).unwrap_or(limits::CONFIG_BYTES).bytes(),
            stages: self.chain(id).find_map(|(_, record)| record.stages.clone()).unwrap_or_default(),
        }
    }

    /// The effective schema of a namespace, and the namespace that defines it.
    pub fn schema(&self, id: NamespaceId) -> Option<(NamespaceId, &Schema)> {
        self.chain(id).find_map(|(id, namespace)| Some((id, &namespace.schema.as_ref()?.0)))
    }

    /// The namespaces that inherit from one, by however many others, and have a schema of their own.
    pub fn schemas_below(&self, id: NamespaceId) -> impl Iterator<Item = (NamespaceId, &Schema)> {
        let range = (id, NamespaceId::from_u128(0))..=(id, NamespaceId::from_u128(u128::MAX));
        let own = self.schemas.range(range).map(|(_, below)| *below);
        own.filter_map(|id| Some((id, &self.namespaces.get(&id)?.schema.as_ref()?.0)))
    }

    /// The changes of a namespace that are neither published nor withdrawn, oldest first.
    pub fn open_changes_of(&self, id: NamespaceId) -> impl Iterator<Item = (ChangeId, &Arc<Change>)> {
        let range = (id, ChangeId::from_u128(0))..=(id, ChangeId::from_u128(u128::MAX));
        self.open.range(range).filter_map(|(_, change)| Some((*change, self.changes.get(change)?)))
    }

    /// The namespaces that inherit from one directly.
    pub fn children_of(&self, id: NamespaceId) -> impl Iterator<Item = NamespaceId> {
        let range = (id, NamespaceId::from_u128(0))..=(id, NamespaceId::from_u128(u128::MAX));
        self.children.range(range).map(|(_, child)| *child)
    }

    /// The changes of a namespace that touch a key.
    pub fn touching(&self, id: NamespaceId, key: &ConfigKey) -> impl Iterator<Item = ChangeId> {
        let from = (id, key.clone(), ChangeId::from_u128(0));
        let to = (id, key.clone(), ChangeId::from_u128(u128::MAX));
        self.touched.range(from..=to).map(|(_, _, change)| *change)
    }

    /// Applies an event to the state of configuration.
    pub(crate) fn apply(&mut self, event: &ConfigEvent, envelope: &Envelope) {
        match event {
            ConfigEvent::NamespaceCreated { .. }
            | ConfigEvent::NamespaceSet { .. }
            | ConfigEvent::SchemaSet { .. }
            | ConfigEvent::StagesSet { .. }
            | ConfigEvent::WritersSet { .. }
            | ConfigEvent::NamespaceDeleted { .. } => self.apply_namespace(event, envelope),

            ConfigEvent::Written { namespace, release, edits, .. } => {
                self.set_sequence(*namespace, envelope);
                self.publish(*namespace, *release, edits.iter(), envelope);
            }
            ConfigEvent::Revealed { namespace, .. } => self.set_sequence(*namespace, envelope),

            ConfigEvent::RolloutStarted { .. }
            | ConfigEvent::RolloutAdvanced { .. }
            | ConfigEvent::RolloutPaused { .. }
            | ConfigEvent::RolloutFinished { .. }
            | ConfigEvent::RolloutAborted { .. } => self.apply_rollout(event, envelope),

            ConfigEvent::Drafted { change, namespace, by, title, edits } => {
                self.apply_drafted(*change, *namespace, *by, title, edits, envelope);
            }
            ConfigEvent::Published { change, namespace, release, .. } => {
                if let Some(closed) = self.close(*change) {
                    let edits = closed.edits.values().map(|proposed| &proposed.edit);
                    self.publish(*namespace, *release, edits, envelope);
                }
            }
            ConfigEvent::Withdrawn { change, .. } => {
                self.close(*change);
            }

            // All other events update a change that stays open.
            _ => self.apply_step(event, envelope),
        }
    }

    fn set_sequence(&mut self, id: NamespaceId, envelope: &Envelope) {
        if let Some(namespace) = self.namespaces.get_mut(&id) {
            Arc::make_mut(namespace).sequence = envelope.sequence;
        }
    }

    /// Applies an event that creates, changes or deletes a namespace itself.
    fn apply_namespace(&mut self, event: &ConfigEvent, envelope: &Envelope) {
        match event {
            ConfigEvent::NamespaceCreated { namespace, org, path, parent, description, settings } => {
                let record = Namespace {
                    org: *org,
                    path: path.clone(),
                    parent: *parent,
                    description: description.clone(),
                    settings: settings.clone(),
                    writers: None,
                    schema: None,
                    stages: None,
                    rollout: None,
                    entries: OrdMap::new(),
                    secrets: OrdSet::new(),
                    values: 0,
                    bytes: 0,
                    release: 0,
                    released: envelope.id,
                    changed: envelope.id,
                    sequence: envelope.sequence,
                };
                self.namespaces.insert(*namespace, Arc::new(record));

                self.paths.insert((*org, path.clone()), *namespace);
                self.owners.insert(*namespace, *org);
                if let Some(parent) = parent {
                    self.children.insert((*parent, *namespace));
                }
                self.usage.entry(*org).or_default().namespaces += 1;
            }
            ConfigEvent::NamespaceSet { namespace, parent, description, settings } => {
                // The index of schemas depends on the parent, so the namespace is taken out of it and added again
                // below.
                self.unindex_schemas(*namespace);
                let Some(record) = self.change_namespace(*namespace, envelope) else { return };
                record.description = description.clone();
                record.settings = settings.clone();

                let old_parent = std::mem::replace(&mut record.parent, *parent);
                if let Some(old_parent) = old_parent {
                    self.children.remove(&(old_parent, *namespace));
                }
                if let Some(parent) = parent {
                    self.children.insert((*parent, *namespace));
                }
                self.index_schemas(*namespace);
            }
            ConfigEvent::SchemaSet { namespace, schema, .. } => {
                self.unindex_schemas(*namespace);
                let Some(record) = self.change_namespace(*namespace, envelope) else { return };
                let org = record.org;
                let bytes_before = record.schema_bytes();
                record.schema = schema.clone().map(|text| (Schema::stored(text), envelope.id));
                let bytes_after = record.schema_bytes();

                let usage = self.usage.entry(org).or_default();
                usage.bytes = usage.bytes + bytes_after - bytes_before;
                self.index_schemas(*namespace);
            }
            ConfigEvent::StagesSet { namespace, stages } => {
                if let Some(record) = self.change_namespace(*namespace, envelope) {
                    record.stages.clone_from(stages);
                }
            }
            ConfigEvent::WritersSet { namespace, writers } => {
                if let Some(record) = self.change_namespace(*namespace, envelope) {
                    record.writers.clone_from(writers);
                }
            }
            ConfigEvent::NamespaceDeleted { namespace, .. } => self.remove_namespace(*namespace),
            _ => {}
        }
    }

    /// A namespace, marked as changed by this event.
    fn change_namespace(&mut self, id: NamespaceId, envelope: &Envelope) -> Option<&mut Namespace> {
        let record = self.namespaces.get_mut(&id).map(Arc::make_mut)?;
        record.changed = envelope.id;
        record.sequence = envelope.sequence;
        Some(record)
    }

    fn remove_namespace(&mut self, id: NamespaceId) {
        let open: Vec<ChangeId> = self.open_changes_of(id).map(|(change, _)| change).collect();
        for change in open {
            self.close(change);
        }
        self.end_rollout(id);
        self.unindex_schemas(id);

        let Some(gone) = self.namespaces.remove(&id) else { return };
        self.paths.remove(&(gone.org, gone.path.clone()));
        if let Some(parent) = gone.parent {
            self.children.remove(&(parent, id));
        }

        let usage = self.usage.entry(gone.org).or_default();
        usage.namespaces -= 1;
        usage.bytes -= gone.bytes + gone.schema_bytes();
    }

    /// The schemas of a namespace and further down, each with all that are above the namespace.
    fn schemas_from(&self, id: NamespaceId) -> Vec<(NamespaceId, NamespaceId)> {
        let mut owners = Vec::new();
        if self.namespaces.get(&id).is_some_and(|namespace| namespace.schema.is_some()) {
            owners.push(id);
        }
        owners.extend(self.schemas_below(id).map(|(below, _)| below));

        let mut pairs = Vec::new();
        for (ancestor, _) in self.chain(id).skip(1) {
            pairs.extend(owners.iter().map(|owner| (ancestor, *owner)));
        }
        pairs
    }

    fn index_schemas(&mut self, id: NamespaceId) {
        let pairs = self.schemas_from(id);
        self.schemas.extend(pairs);
    }

    fn unindex_schemas(&mut self, id: NamespaceId) {
        for pair in self.schemas_from(id) {
            self.schemas.remove(&pair);
        }
    }

    /// Applies the edits of a release to a namespace, and updates the storage usage of the namespace and of its org.
    fn publish<'e>(
        &mut self,
        id: NamespaceId,
        release: u32,
        edits: impl Iterator<Item = &'e VersionedEdit>,
        envelope: &Envelope,
    ) {
        let Some(namespace) = self.namespaces.get_mut(&id).map(Arc::make_mut) else { return };
        let bytes_before = namespace.bytes;
        namespace.release = release;
        namespace.released = envelope.id;

        let mut retained_bytes = 0;
        for VersionedEdit { key, base, put } in edits {
            let held = match put {
                Put::Set(value) => EntryContent::Value(value.clone()),
                Put::Delete => EntryContent::Deleted,
                Put::Inherit => EntryContent::Inherited,
            };
            if let EntryContent::Value(value) = &held {
                namespace.values += 1;
                namespace.bytes += value.size();
                namespace.track_secrecy(key, value.kind);
            }

            let entry = Entry { version: base + 1, release, event: envelope.id, held };
            let old_entry = namespace.entries.insert(key.clone(), entry);
            let old_size = old_entry.as_ref().and_then(Entry::value).map(|value| value.size());
            if let Some(size) = old_size {
                namespace.values -= 1;
                namespace.bytes -= size;
            }

            // During a rollout the old value is retained for the clients that the release has not reached yet.
            if let Some(rollout) = namespace.rollout.as_mut().map(Arc::make_mut) {
                retained_bytes += old_size.unwrap_or(0);
                rollout.before.insert(key.clone(), old_entry);
            }
        }

        if let Some(rollout) = &mut namespace.rollout {
            Arc::make_mut(rollout).bytes += retained_bytes;
        }
        let usage = self.usage.entry(namespace.org).or_default();
        usage.bytes = (usage.bytes + namespace.bytes + retained_bytes) - bytes_before;
    }

    fn apply_drafted(
        &mut self,
        id: ChangeId,
        namespace: NamespaceId,
        by: Author,
        title: &Arc<str>,
        edits: &[VersionedEdit],
        envelope: &Envelope,
    ) {
        let mut change = Change {
            namespace,
            title: title.clone(),
            author: by,
            writers: Arc::new(BTreeSet::from([by])),
            stage: Stage::Draft,
            revision: 0,
            hash: [0; 32],
            edits: OrdMap::new(),
            bytes: 0,
            approvals: Vec::new(),
            schedule: None,
            suspended: None,
            moved: None,
            comments: 0,
            steps: 0,
            drafted: envelope.id,
            changed: envelope.id,
            sequence: envelope.sequence,
        };
        change.replace_edits(edits, envelope.id);

        self.changes.insert(id, Arc::new(change));
        self.open.insert((namespace, id));
        self.index(id);
    }

    /// Applies an event that leaves a change open.
    fn apply_step(&mut self, event: &ConfigEvent, envelope: &Envelope) {
        let Some(id) = event.change().filter(|id| self.changes.contains_key(id)) else { return };
        self.unindex(id);
        if let Some(change) = self.changes.get_mut(&id).map(Arc::make_mut) {
            change.changed = envelope.id;
            change.sequence = envelope.sequence;
            change.step(event, envelope);
        }
        self.index(id);
    }

    /// Takes a change out.
    fn close(&mut self, id: ChangeId) -> Option<Arc<Change>> {
        self.unindex(id);
        let change = self.changes.remove(&id)?;
        self.open.remove(&(change.namespace, id));
        Some(change)
    }

    fn index(&mut self, id: ChangeId) {
        let Some(change) = self.changes.get(&id) else { return };
        self.touched.extend(change.edits.keys().map(|key| (change.namespace, key.clone(), id)));
        if let Some(schedule) = change.schedule {
            self.due.insert((schedule.at, id));
        }
        if let Some(org) = self.owners.get(&change.namespace) {
            self.usage.entry(*org).or_default().bytes += change.bytes;
        }
    }

    fn unindex(&mut self, id: ChangeId) {
        let Some(change) = self.changes.get(&id) else { return };
        for key in change.edits.keys() {
            self.touched.remove(&(change.namespace, key.clone(), id));
        }
        if let Some(schedule) = change.schedule {
            self.due.remove(&(schedule.at, id));
        }
        if let Some(org) = self.owners.get(&change.namespace) {
            self.usage.entry(*org).or_default().bytes -= change.bytes;
        }
    }
}

impl Change {
    /// Applies an event to a change that stays open.
    fn step(&mut self, event: &ConfigEvent, envelope: &Envelope) {
        match event {
            ConfigEvent::Edited { by, title, edits, dropped, rebased, .. } => {
                self.set_stage(Stage::Draft);
                self.steps += 1;

                // An edit clears the notes on why the change was reopened or its schedule suspended.
                self.moved = None;
                self.suspended = None;
                Arc::make_mut(&mut self.writers).insert(*by);

                if let Some(title) = title {
                    self.title = title.clone();
                }
                for key in dropped {
                    self.drop_key(key);
                }
                self.replace_edits(edits, envelope.id);
                for (key, base) in rebased {
                    if let Some(proposed) = self.edits.get_mut(key) {
                        proposed.edit.base = *base;
                    }
                }
            }
            ConfigEvent::Submitted { revision, hash, stage, .. } => {
                self.set_stage(*stage);
                self.approvals.clear();
                self.revision = *revision;
                self.hash = *hash;
            }
            ConfigEvent::Approved { by, stage, .. } => {
                self.set_stage(*stage);
                self.approvals.push(Approval { by: *by, event: envelope.id });
            }
            ConfigEvent::Rejected { .. } => self.set_stage(Stage::Rejected),
            ConfigEvent::Reopened { release, .. } => {
                if self.schedule.is_some() {
                    self.suspended = Some(format!("release {release} moved what it was based on").into());
                }
                self.set_stage(Stage::Draft);
                // Remember the release that wrote some of the keys of this change.
                self.moved = Some(*release);
            }
            ConfigEvent::Commented { .. } => self.comments += 1,
            ConfigEvent::Scheduled { at, by, .. } => {
                self.schedule = at.map(|at| Schedule { at, by: *by });
                self.suspended = None;
            }
            ConfigEvent::Suspended { why, .. } => {
                self.schedule = None;
                self.suspended = Some(why.clone());
            }
            _ => {}
        }
    }
}

impl Reviewers {
    pub fn by_role() -> Self {
        Self { roles: BTreeSet::from([Role::Owner, Role::Admin, Role::Operator]), people: BTreeSet::new() }
    }

    pub fn writers_by_role() -> Self {
        Self { roles: BTreeSet::from(WRITERS), people: BTreeSet::new() }
    }
}
