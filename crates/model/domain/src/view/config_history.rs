//! The history of configuration: all versions of keys, releases and changes.
//!
//! No value is here: a version says which event of the log holds it.

use crate::{
    config::{Author, ConfigEvent, Put, Rules, Settings, Stage, VersionedEdit},
    event::{Envelope, Event},
    view::{Fault, Mark, View, missing},
};
use holdfast_types::{
    ChangeId, ChangeStepKind, ConfigKey, EventId, NamespaceId, NamespacePath, OrgId, Stages, Timestamp,
    ValueKind, limits,
};
use imbl::{OrdMap, OrdSet, Vector};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// The effect of a version on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionEffect {
    /// The key got a value.
    Set {
        kind: ValueKind,
        bytes: u32,
        /// The SHA-256 of the value's bytes.
        hash: [u8; 32],
    },
    /// The key has no value, and inherits none.
    Deleted,
    /// The inherited value applies again.
    Inherited,
}

impl VersionEffect {
    fn of(put: &Put) -> Self {
        match put {
            Put::Set(value) => {
                let bytes = value.bytes.as_bytes();
                let hash = Sha256::digest(bytes).into();
                Self::Set { kind: value.kind, bytes: bytes.len() as u32, hash }
            }
            Put::Delete => Self::Deleted,
            Put::Inherit => Self::Inherited,
        }
    }
}

/// One version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRow {
    /// 1, 2, 3, …
    pub version: u32,
    /// The release of the namespace that it came with.
    pub release: u32,
    pub became: VersionEffect,
    /// The event that holds its value.
    pub held: EventId,
    /// When it was published, and by which event.
    pub published: Mark,
    /// Who wrote it, or published the change that did.
    pub by: Author,
}

/// A release of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// 1, 2, 3, …
    pub release: u32,
    pub published: Mark,
    pub by: Author,
    /// The change that it is; none for a direct write.
    pub change: Option<ChangeId>,
    /// The note that the author gave the release.
    pub note: Arc<str>,
    /// The number of keys that the release changed.
    pub keys: u32,
    /// The keys that the release changed.
    pub touched: Arc<[ConfigKey]>,
    /// The reason for publishing without approvals, if it was.
    pub break_glass: Option<Arc<str>>,
}

impl Publication {
    fn new(release: u32, by: Author, note: Arc<str>, envelope: &Envelope) -> Self {
        let published = Mark::of(envelope);
        let touched = Arc::default();
        Self { release, published, by, change: None, note, keys: 0, touched, break_glass: None }
    }
}

/// The stages that one rollout has gone through.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutHistory {
    pub release: u32,
    pub stages: Stages,
    /// Each stage that it came to, and by which event.
    pub moves: Vector<(EventId, u8)>,
    /// The event that finished or aborted it.
    pub ended: Option<EventId>,
}

/// How many are before a place, of what is in order.
fn before<T: Clone>(all: &Vector<T>, is_before: impl Fn(&T) -> bool) -> usize {
    let index = all.binary_search_by(|one| {
        if is_before(one) { std::cmp::Ordering::Less } else { std::cmp::Ordering::Greater }
    });
    let (Ok(index) | Err(index)) = index;
    index
}

impl RolloutHistory {
    /// The last event that changed which clients have it.
    fn last(&self) -> EventId {
        self.events().next().unwrap_or_default()
    }

    /// All events that changed which clients have it, the newest first.
    fn events(&self) -> impl Iterator<Item = EventId> {
        self.ended.into_iter().chain(self.moves.iter().rev().map(|(event, _)| *event))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRow {
    pub org: OrgId,
    pub path: NamespacePath,
    /// Every version of every key, the oldest first.
    pub keys: OrdMap<ConfigKey, Vector<VersionRow>>,
    /// Every release, the oldest first.
    pub releases: Vector<Publication>,
    /// What it inherited from, and since which event, the oldest first.
    pub parents: Vector<(EventId, Option<NamespaceId>)>,
    /// The namespace's own settings, without inherited ones.
    pub settings: Arc<Settings>,
    /// Releases that were rolled out in stages, oldest first.
    pub outgoing: Vector<RolloutHistory>,
    pub created: Mark,
    pub deleted: Option<Mark>,
}

impl NamespaceRow {
    /// The version of a key as of a release.
    pub fn version_at(&self, key: &ConfigKey, release: u32) -> Option<&VersionRow> {
        let versions = self.keys.get(key)?;
        versions.get(before(versions, |row| row.release <= release).checked_sub(1)?)
    }

    /// The release that was the newest at an event; zero before the first.
    pub fn release_at(&self, event: EventId) -> u32 {
        before(&self.releases, |row| row.published.event <= event) as u32
    }

    /// The release that a reader had at an event; `stage` gives the stage in which it gets a rollout.
    pub fn release_for(&self, event: EventId, stage: impl FnOnce(u32) -> Option<u8>) -> u32 {
        let newest = self.release_at(event);
        let after = before(&self.outgoing, |out| out.release <= newest);
        let out = after.checked_sub(1).and_then(|nth| self.outgoing.get(nth));
        let out = out.filter(|out| out.release == newest && out.ended.is_none_or(|ended| ended > event));
        let Some(out) = out else { return newest };
        let now = out.moves.iter().rev().find(|(since, _)| *since <= event).map(|(_, stage)| *stage);
        if stage(newest).is_some_and(|stage| Some(stage) <= now) { newest } else { newest - 1 }
    }

    /// The next event after this one that changed the release of some readers.
    pub fn goes_further_after(&self, event: EventId) -> Option<EventId> {
        let out = self.outgoing.get(before(&self.outgoing, |out| out.last() <= event))?;
        out.events().take_while(|at| *at > event).last()
    }

    /// The release that an event published, or gave to more readers.
    pub fn release_of(&self, event: EventId) -> Option<&Publication> {
        let published = self.releases.get((self.release_at(event) as usize).checked_sub(1)?)?;
        if published.published.event == event {
            return Some(published);
        }
        let out = self.outgoing.get(before(&self.outgoing, |out| out.last() < event))?;
        let out = Some(out).filter(|out| out.events().any(|at| at == event))?;
        self.releases.get((out.release as usize).checked_sub(1)?)
    }

    fn current_parent(&self) -> Option<NamespaceId> {
        self.parents.last().and_then(|(_, parent)| *parent)
    }

    /// What it inherited from when an event was the newest.
    pub fn parent_at(&self, event: EventId) -> Option<NamespaceId> {
        self.parents.iter().rev().find(|(since, _)| *since <= event).and_then(|(_, parent)| *parent)
    }
}

/// One edit of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedRow {
    /// The version that it was made on.
    pub base: u32,
    /// The effect that the edit would have on the key.
    pub became: VersionEffect,
    /// The event that holds its value.
    pub held: EventId,
}

/// Something that happened to a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRow {
    pub what: ChangeStepKind,
    pub mark: Mark,
    /// The actor; none for automatic steps.
    pub by: Option<Author>,
    /// A comment, a reason, a time.
    pub text: Arc<str>,
}

/// A change, open or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRow {
    pub namespace: NamespaceId,
    pub title: Arc<str>,
    pub author: Author,
    pub stage: Stage,
    /// The number of times that the change was submitted.
    pub revision: u32,
    /// The hash of the content that was submitted last.
    pub hash: [u8; 32],
    /// How many approvals it has, or had when it was closed.
    pub approvals: u32,
    pub edits: OrdMap<ConfigKey, ProposedRow>,
    pub release: Option<u32>,
    /// The steps are ordered oldest first.
    pub steps: Vector<StepRow>,
    pub drafted: Mark,
    /// The last event of the change.
    pub changed: Mark,
}

impl ChangeRow {
    /// Moves it to a stage and drops its approvals.
    fn reset_approvals_and_move_to(&mut self, stage: Stage) {
        self.stage = stage;
        self.approvals = 0;
    }
}

/// How often reviews were bypassed in one way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewBypasses {
    pub count: u64,
    pub last: Option<Mark>,
}

impl ReviewBypasses {
    fn note(&mut self, envelope: &Envelope) {
        *self = Self { count: self.count + 1, last: Some(Mark::of(envelope)) };
    }
}

/// The view with the history of all configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Configs {
    /// Every namespace that there was.
    pub namespaces: OrdMap<NamespaceId, Arc<NamespaceRow>>,
    /// Every change that there was.
    pub changes: OrdMap<ChangeId, Arc<ChangeRow>>,
    /// The same by namespace.
    pub of_namespace: OrdSet<(NamespaceId, ChangeId)>,
    /// The publications by break-glass.
    pub unreviewed: ReviewBypasses,
    /// Namespaces that let something through that had to be reviewed before, or that were deleted though they
    /// asked for reviews.
    pub lowered: ReviewBypasses,
    /// Every event that may change the effective values of a namespace: releases, rollout stages, changes of
    /// inheritance, deletion.
    pub moved: Vector<(EventId, NamespaceId)>,
}

impl Configs {
    /// The changes of a namespace, the newest first.
    pub fn changes_of(&self, id: NamespaceId) -> impl Iterator<Item = (ChangeId, &Arc<ChangeRow>)> {
        let range = (id, ChangeId::from_u128(0))..=(id, ChangeId::from_u128(u128::MAX));
        self.of_namespace.range(range).rev().filter_map(|(_, id)| Some((*id, self.changes.get(id)?)))
    }

    /// The namespaces of [`Configs::moved`] after an event, in order.
    pub fn moved_after(&self, event: EventId) -> impl Iterator<Item = NamespaceId> {
        self.moved.skip(before(&self.moved, |(at, _)| *at <= event)).into_iter().map(|(_, id)| id)
    }

    /// The review rules that apply to a namespace now.
    fn rules(&self, id: NamespaceId) -> Rules {
        let mut chain: Vec<&Settings> = Vec::new();
        let mut next = self.namespaces.get(&id);
        let parent = next.and_then(|row| row.current_parent());

        while let Some(row) = next {
            chain.push(&row.settings);
            if chain.len() >= limits::CONFIG_INHERITANCE_DEPTH_MAX {
                break;
            }
            next = row.current_parent().and_then(|parent| self.namespaces.get(&parent));
        }
        Rules::of(parent, &chain)
    }

    fn namespace_mut(&mut self, id: NamespaceId, envelope: &Envelope) -> Result<&mut NamespaceRow, Fault> {
        let row = self.namespaces.get_mut(&id).ok_or_else(|| missing(envelope, id))?;
        Ok(Arc::make_mut(row))
    }

    fn publish(
        &mut self,
        id: NamespaceId,
        edits: impl Iterator<Item = (ConfigKey, ProposedRow)>,
        mut row: Publication,
        envelope: &Envelope,
    ) -> Result<(), Fault> {
        let namespace = self.namespace_mut(id, envelope)?;

        let mut touched = Vec::new();
        for (key, ProposedRow { base, became, held }) in edits {
            let version = VersionRow {
                version: base + 1,
                release: row.release,
                became,
                held,
                published: row.published,
                by: row.by,
            };
            touched.push(key.clone());
            namespace.keys.entry(key).or_default().push_back(version);
            row.keys += 1;
        }
        row.touched = touched.into();

        namespace.releases.push_back(row);
        self.moved.push_back((envelope.id, id));
        Ok(())
    }

    fn apply_published(&mut self, event: &ConfigEvent, envelope: &Envelope) -> Result<(), Fault> {
        let ConfigEvent::Published { change, namespace, by, release, break_glass } = event else {
            return Ok(());
        };
        if !self.namespaces.contains_key(namespace) {
            return Err(missing(envelope, namespace));
        }

        let why = break_glass.as_ref().map_or("", |confirmed| confirmed.reason.as_str());
        let what = if break_glass.is_some() { ChangeStepKind::BreakGlass } else { ChangeStepKind::Published };
        let row = self.add_step(*change, what, envelope, Some(*by), why)?;
        row.stage = Stage::Published;
        row.release = Some(*release);

        let edits = row.edits.clone();
        let note = row.title.clone();
        let publication = Publication {
            change: Some(*change),
            break_glass: break_glass.as_ref().map(|confirmed| confirmed.reason.as_str().into()),
            ..Publication::new(*release, *by, note, envelope)
        };
        if break_glass.is_some() {
            self.unreviewed.note(envelope);
        }
        self.publish(*namespace, edits.into_iter(), publication, envelope)
    }

    /// Applies a rollout's advance to more or all readers.
    fn apply_outgoing(&mut self, event: &ConfigEvent, envelope: &Envelope) -> Result<(), Fault> {
        let id = event.namespace();
        let namespace = self.namespace_mut(id, envelope)?;
        match event {
            ConfigEvent::RolloutStarted { release, stages, .. } => {
                let moves = Vector::unit((envelope.id, 0));
                let rollout =
                    RolloutHistory { release: *release, stages: stages.clone(), moves, ended: None };
                namespace.outgoing.push_back(rollout);
            }
            ConfigEvent::RolloutAdvanced { stage, .. } => {
                if let Some(rollout) = namespace.outgoing.back_mut() {
                    rollout.moves.push_back((envelope.id, *stage));
                }
                self.moved.push_back((envelope.id, id));
            }
            ConfigEvent::RolloutFinished { .. } => {
                if let Some(rollout) = namespace.outgoing.back_mut() {
                    rollout.ended = Some(envelope.id);
                }
                self.moved.push_back((envelope.id, id));
            }
            _ => {}
        }
        Ok(())
    }

    /// Applies an abort: each key of the rollout returns to its previous version.
    fn apply_aborted(&mut self, event: &ConfigEvent, envelope: &Envelope) -> Result<(), Fault> {
        let ConfigEvent::RolloutAborted { namespace, by, release, keys, why } = event else { return Ok(()) };
        let row = self.namespace_mut(*namespace, envelope)?;

        let mut restored = Vec::new();
        for key in keys {
            let versions = row.keys.get(key);
            let count = versions.map_or(0, Vector::len);
            let base = count as u32;
            // The newest version is that of the rollout. A key that had no version before inherits its value again.
            let edit = match versions.and_then(|versions| versions.get(count.checked_sub(2)?)) {
                Some(previous) => ProposedRow { base, became: previous.became, held: previous.held },
                None => ProposedRow { base, became: VersionEffect::Inherited, held: envelope.id },
            };
            restored.push((key.clone(), edit));
        }

        if let Some(rollout) = row.outgoing.back_mut() {
            rollout.ended = Some(envelope.id);
        }

        let why = if why.is_empty() { String::new() } else { format!(": {why}") };
        let note = format!("release {} was aborted{why}", release.saturating_sub(1));
        let publication = Publication::new(*release, *by, note.into(), envelope);
        self.publish(*namespace, restored.into_iter(), publication, envelope)
    }

    /// Adds a step to the history of a change, and returns the change for further edits.
    fn add_step(
        &mut self,
        id: ChangeId,
        what: ChangeStepKind,
        envelope: &Envelope,
        by: Option<Author>,
        text: &str,
    ) -> Result<&mut ChangeRow, Fault> {
        let row = Arc::make_mut(self.changes.get_mut(&id).ok_or_else(|| missing(envelope, id))?);
        row.steps.push_back(StepRow { what, mark: Mark::of(envelope), by, text: text.into() });
        row.changed = Mark::of(envelope);
        Ok(row)
    }

    /// Records the creation, change or deletion of a config namespace, or a direct write to it.
    fn apply_namespace(&mut self, event: &ConfigEvent, envelope: &Envelope) -> Result<(), Fault> {
        match event {
            ConfigEvent::NamespaceCreated { namespace, org, path, parent, settings, .. } => {
                let row = NamespaceRow {
                    org: *org,
                    path: path.clone(),
                    keys: OrdMap::new(),
                    releases: Vector::new(),
                    parents: Vector::unit((envelope.id, *parent)),
                    settings: settings.clone(),
                    outgoing: Vector::new(),
                    created: Mark::of(envelope),
                    deleted: None,
                };
                self.namespaces.insert(*namespace, Arc::new(row));
            }
            ConfigEvent::NamespaceSet { namespace, parent, settings, .. } => {
                let old_rules = self.rules(*namespace);

                let row = self.namespace_mut(*namespace, envelope)?;
                row.settings = settings.clone();
                let has_new_parent = row.parents.last().is_none_or(|(_, old_parent)| old_parent != parent);
                if has_new_parent {
                    row.parents.push_back((envelope.id, *parent));
                    self.record_possible_value_change(envelope, *namespace);
                }

                // Keep an audit record if the review rules were relaxed.
                if self.rules(*namespace).are_looser_than(&old_rules) {
                    self.record_review_bypass(envelope);
                }
            }
            ConfigEvent::NamespaceDeleted { namespace, .. } => {
                let allowed_direct_writes = self.rules(*namespace).direct;
                self.namespace_mut(*namespace, envelope)?.deleted = Some(Mark::of(envelope));

                // Keep an audit record too, because deleting and recreating a namespace removes its review rules.
                if !allowed_direct_writes {
                    self.record_review_bypass(envelope);
                }
                self.record_possible_value_change(envelope, *namespace);
                self.withdraw_open_changes(*namespace, envelope)?;
            }
            ConfigEvent::Written { namespace, by, release, edits, note } => {
                let publication = Publication::new(*release, *by, note.clone(), envelope);
                let edits = edits.iter().map(|edit| (edit.key.clone(), proposed(edit, envelope)));
                self.publish(*namespace, edits, publication, envelope)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn record_review_bypass(&mut self, envelope: &Envelope) {
        self.lowered.note(envelope);
    }

    /// Records that this event may have changed the effective values of a namespace.
    fn record_possible_value_change(&mut self, envelope: &Envelope, namespace: NamespaceId) {
        self.moved.push_back((envelope.id, namespace));
    }

    fn withdraw_open_changes(&mut self, namespace: NamespaceId, envelope: &Envelope) -> Result<(), Fault> {
        let open: Vec<ChangeId> = self
            .changes_of(namespace)
            .filter(|(_, row)| !matches!(row.stage, Stage::Published | Stage::Withdrawn))
            .map(|(id, _)| id)
            .collect();
        for id in open {
            let row = self.add_step(
                id,
                ChangeStepKind::NamespaceDeleted,
                envelope,
                None,
                "the namespace was deleted",
            )?;
            row.stage = Stage::Withdrawn;
        }
        Ok(())
    }

    /// Records one step in the review of a proposed config change.
    fn apply_change(&mut self, event: &ConfigEvent, envelope: &Envelope) -> Result<(), Fault> {
        match event {
            ConfigEvent::Drafted { change, namespace, by, title, edits } => {
                let row = ChangeRow {
                    namespace: *namespace,
                    title: title.clone(),
                    author: *by,
                    stage: Stage::Draft,
                    revision: 0,
                    hash: [0; 32],
                    approvals: 0,
                    edits: edits.iter().map(|edit| (edit.key.clone(), proposed(edit, envelope))).collect(),
                    release: None,
                    steps: Vector::new(),
                    drafted: Mark::of(envelope),
                    changed: Mark::of(envelope),
                };
                self.changes.insert(*change, Arc::new(row));
                self.of_namespace.insert((*namespace, *change));
                self.add_step(*change, ChangeStepKind::Drafted, envelope, Some(*by), "")?;
            }
            ConfigEvent::Edited { change, by, title, edits, dropped, rebased, .. } => {
                let row = self.add_step(*change, ChangeStepKind::Edited, envelope, Some(*by), "")?;
                row.reset_approvals_and_move_to(Stage::Draft);
                if let Some(title) = title {
                    row.title = title.clone();
                }

                for key in dropped {
                    row.edits.remove(key);
                }
                for (key, base) in rebased {
                    if let Some(edit) = row.edits.get_mut(key) {
                        edit.base = *base;
                    }
                }
                row.edits.extend(edits.iter().map(|edit| (edit.key.clone(), proposed(edit, envelope))));
            }
            ConfigEvent::Submitted { change, by, revision, hash, stage, .. } => {
                let text = format!("revision {revision}");
                let row = self.add_step(*change, ChangeStepKind::Submitted, envelope, Some(*by), &text)?;
                row.reset_approvals_and_move_to(*stage);
                row.revision = *revision;
                row.hash = *hash;
            }
            ConfigEvent::Approved { change, by, revision, stage, .. } => {
                let text = format!("revision {revision}");
                let row = self.add_step(*change, ChangeStepKind::Approved, envelope, Some(*by), &text)?;
                row.stage = *stage;
                row.approvals += 1;
            }
            ConfigEvent::Commented { change, by, text, .. } => {
                self.add_step(*change, ChangeStepKind::Commented, envelope, Some(*by), text)?;
            }
            ConfigEvent::Rejected { change, by, reason, .. } => {
                let row = self.add_step(*change, ChangeStepKind::Rejected, envelope, Some(*by), reason)?;
                row.reset_approvals_and_move_to(Stage::Rejected);
            }
            ConfigEvent::Withdrawn { change, by, reason, .. } => {
                let row = self.add_step(*change, ChangeStepKind::Withdrawn, envelope, Some(*by), reason)?;
                row.stage = Stage::Withdrawn;
            }
            ConfigEvent::Reopened { change, release, keys, .. } => {
                let keys: Vec<&str> = keys.iter().map(ConfigKey::as_str).collect();
                let text = format!("release {release} moved {}: approvals are void", keys.join(", "));
                let row = self.add_step(*change, ChangeStepKind::Reopened, envelope, None, &text)?;
                row.reset_approvals_and_move_to(Stage::Draft);
            }
            ConfigEvent::Scheduled { change, by, at, .. } => {
                let text = at.as_ref().map_or("not any more".to_owned(), Timestamp::to_string);
                self.add_step(*change, ChangeStepKind::Scheduled, envelope, Some(*by), &text)?;
            }
            ConfigEvent::Suspended { change, why, .. } => {
                self.add_step(*change, ChangeStepKind::Suspended, envelope, None, why)?;
            }
            _ => {}
        }
        Ok(())
    }
}

fn proposed(edit: &VersionedEdit, envelope: &Envelope) -> ProposedRow {
    ProposedRow { base: edit.base, became: VersionEffect::of(&edit.put), held: envelope.id }
}

impl View for Configs {
    const NAME: &'static str = "config";

    fn apply(&mut self, envelope: &Envelope) -> Result<(), Fault> {
        let Event::Config(event) = &envelope.event else { return Ok(()) };
        match event {
            ConfigEvent::Published { .. } => self.apply_published(event, envelope),
            ConfigEvent::RolloutAborted { .. } => self.apply_aborted(event, envelope),
            ConfigEvent::RolloutStarted { .. }
            | ConfigEvent::RolloutAdvanced { .. }
            | ConfigEvent::RolloutFinished { .. } => self.apply_outgoing(event, envelope),
            event if event.change().is_some() => self.apply_change(event, envelope),
            event => self.apply_namespace(event, envelope),
        }
    }
}
