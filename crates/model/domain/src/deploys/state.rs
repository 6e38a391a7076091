//! Environments, and the deploys that move them from release to release.
//!
//! ```text
//!   started ──▶ rolling ──▶ cutover ──▶ succeeded
//!      └───────────┴───────────┴──────▶ failed      (never rolls back by itself)
//! ```

use super::{DeployFailure, recent_changes::RecentChanges, retention::ForgottenImages, stops::Stopped};
use crate::{
    event::{DeployKind, Envelope, Event},
    state::{Cap, State},
};
use holdfast_types::{
    AppId, DeployId, EnvId, EventId, InstanceId, Name, NodeId, ReleaseId, Timestamp, plan::Reason,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeployState {
    /// Decided, nothing placed yet.
    Started,
    /// Instances come and go.
    Rolling,
    /// All new instances serve; the edges drop the old ones.
    Cutover,
    Succeeded,
    /// The deploy was given up; [`Deploy::failure`] has the reason.
    Failed,
}

/// The legal changes; nothing else ever happens to a deploy.
pub(crate) const TRANSITIONS: &[(DeployState, DeployState)] = &[
    (DeployState::Started, DeployState::Rolling),
    (DeployState::Rolling, DeployState::Cutover),
    (DeployState::Cutover, DeployState::Succeeded),
    (DeployState::Started, DeployState::Failed),
    (DeployState::Rolling, DeployState::Failed),
    (DeployState::Cutover, DeployState::Failed),
];

impl DeployState {
    /// Whether the life cycle lets it go there.
    pub fn may_go(self, to: Self) -> bool {
        TRANSITIONS.contains(&(self, to))
    }
    /// Whether it still moves things.
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Started | Self::Rolling | Self::Cutover)
    }
}

/// An instance that failed, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The instance that failed. Its output says more.
    pub instance: InstanceId,
    /// Its process, which is still known when the instance is gone.
    pub process: Name,
    pub reason: Reason,
    pub detail: String,
}

/// One attempt to bring an environment to a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deploy {
    pub env: EnvId,
    pub release: ReleaseId,
    pub kind: DeployKind,
    /// The process that a restart replaces, if it does not replace all.
    pub only: Option<Name>,
    /// Whether it is a rollback that removes the restrictions which its release lacks.
    pub reopens: bool,
    pub state: DeployState,
    /// The time at which the deploy was decided.
    pub started: Timestamp,
    /// When it fails if it is not done.
    pub deadline: Timestamp,
    /// How many failures of fresh instances end it.
    pub attempts: u32,
    /// The number of failures so far.
    pub failures: u32,
    /// How often its instances have ended by themselves soon after it had succeeded; see `DEPLOY_CRASH_REPORT_WINDOW`.
    pub crashes: u32,
    /// The newest of all these.
    pub last_failure: Option<Failure>,
    pub failure: Option<DeployFailure>,
    pub ended: Option<Timestamp>,
    /// The version of its environment's secrets that its instances get, once that is known.
    pub secrets: Option<u32>,
    /// Instances wanted of each process. The environment takes them over at cutover.
    pub scale: BTreeMap<Name, u32>,
    /// The number of events about this deploy so far.
    pub sequence: u64,
}

impl Deploy {
    /// Why the deploy has failed, as users read it. If instances have failed, it names the process of the last one.
    pub fn failure_description(&self) -> Option<String> {
        Some(match (self.failure.as_ref()?, &self.last_failure) {
            (DeployFailure::Attempts { reason, detail }, Some(last)) if last.reason == *reason => {
                format!("{} {}", last.process, reason.predicate(detail))
            }
            (failure, _) => failure.description(),
        })
    }

    pub(crate) fn transition_to(&mut self, to: DeployState) {
        if self.state.may_go(to) {
            self.state = to;
        }
    }
}

/// An environment: what it serves, what it is moving to, and how many of each process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Environment {
    pub app: AppId,
    /// The name is unique in the app.
    pub name: Name,
    /// For the preview of a pull request: the name of the connected environment, whose requirement of microVMs it has too.
    pub parent: Option<Name>,
    /// The releases that are kept, ordered by number, oldest first.
    pub releases: Vec<ReleaseId>,
    /// The numbers of the releases that were forgotten last, for the history of deploys.
    pub(crate) forgotten_numbers: Vec<(ReleaseId, u32)>,
    /// What is still known of the images of its other releases.
    pub(crate) forgotten_images: ForgottenImages,
    /// The deploy that last succeeded: what is kept running.
    pub serving: Option<DeployId>,
    /// The deploy under way.
    pub rolling: Option<DeployId>,
    /// The newest deploy, finished or not.
    pub latest: Option<DeployId>,
    /// The kept releases that have served, each once, in the order in which they last did.
    pub promoted: Vec<ReleaseId>,
    /// Instances wanted of each process by what serves. A deploy under way has its own numbers.
    pub scale: BTreeMap<Name, u32>,
    /// The memory caps that were set in place of those of the manifest.
    pub caps: BTreeMap<Name, Cap>,
    /// What users have stopped. It has no instances, whatever its scale.
    pub stopped: Stopped,
    /// The tasks whose schedule a user has paused.
    pub paused_schedules: BTreeSet<Name>,
    /// Present while a user has closed it to visitors.
    pub maintenance: Option<crate::maintenance::Maintenance>,
    /// For each volume name: the release of the last apply or rollback that had it.
    pub volume_releases: BTreeMap<Name, ReleaseId>,
    /// What its processes have written outside of the volumes that its manifests declare.
    pub data: Arc<crate::state::EnvData>,
    /// The project that it was last deployed from; none if no apply has named one.
    pub project: Option<holdfast_types::project::ProjectId>,
    /// Who has changed it lately, and who has applied a file since.
    pub recent_changes: Arc<RecentChanges>,
    /// The nodes that have or once had an instance of it. Only they can have its logs.
    pub past_hosts: BTreeSet<NodeId>,
    /// Failures in a row of instances that were to replace others, and the last one's time.
    pub failed_in_a_row: u32,
    /// The time at which the last of those deploys failed.
    pub last_failed: Timestamp,
    /// The last event that could matter to what is running here.
    pub changed: EventId,
    /// The number of events about this environment so far.
    pub sequence: u64,
}

impl Environment {
    /// What the environment is to run: the deploy under way, else the one that last succeeded.
    pub fn target(&self) -> Option<DeployId> {
        self.rolling.or(self.serving)
    }

    /// Whether something newer than what serves is under way or has failed.
    pub fn is_unsettled(&self) -> bool {
        self.latest != self.serving
    }
}

impl State {
    /// Applies an event that creates, changes or deletes the environment `id`.
    pub(crate) fn apply_environment(&mut self, envelope: &Envelope, id: EnvId) {
        match envelope.event.clone() {
            Event::EnvironmentCreated { app, name, .. } => {
                self.env_names.insert((app, name.clone()), id);
                let env = Environment {
                    app,
                    name,
                    parent: None,
                    releases: Vec::new(),
                    forgotten_numbers: Vec::new(),
                    forgotten_images: ForgottenImages::default(),
                    serving: None,
                    rolling: None,
                    latest: None,
                    promoted: Vec::new(),
                    scale: BTreeMap::new(),
                    caps: BTreeMap::new(),
                    stopped: Stopped::default(),
                    paused_schedules: BTreeSet::new(),
                    maintenance: None,
                    volume_releases: BTreeMap::new(),
                    data: Arc::default(),
                    project: None,
                    recent_changes: Arc::default(),
                    past_hosts: BTreeSet::new(),
                    failed_in_a_row: 0,
                    last_failed: Timestamp::default(),
                    changed: envelope.id,
                    sequence: envelope.sequence,
                };
                self.envs.insert(id, Arc::new(env));
            }
            Event::ScaleSet { process, replicas, .. } => {
                self.with_env(id, envelope, |env| {
                    env.scale.insert(process.clone(), replicas);
                    env.sequence = envelope.sequence;
                });

                // Update a deploy in progress too. Its scale overwrites the environment's when it cuts over.
                let rolling_deploy = self.envs.get(&id).and_then(|env| env.rolling);
                if let Some(deploy) = rolling_deploy.and_then(|deploy| self.deploys.get_mut(&deploy)) {
                    Arc::make_mut(deploy).scale.insert(process, replicas);
                }
            }
            Event::CapSet { process, cap, .. } => self.apply_cap(envelope, id, &process, cap),
            Event::Stop(event) => self.apply_stop(envelope, id, &event),
            Event::Maintenance(event) => self.apply_maintenance(envelope, id, event),
            Event::Data(event) => self.apply_data(envelope, id, &event),
            Event::ProjectSet { project, .. } => self.with_env(id, envelope, |env| {
                env.project = Some(project);
                env.sequence = envelope.sequence;
            }),
            Event::ExpirySet { left, .. } => self.apply_expiry(envelope, id, left),
            Event::EnvironmentDeleted { .. } => self.delete_env(envelope, id),
            _ => {}
        }
    }

    /// Notes that the event may matter to what runs in an environment.
    pub(crate) fn touch_env(&mut self, id: EnvId, envelope: &Envelope) {
        self.with_env(id, envelope, |_| {});
    }

    pub(crate) fn with_env(&mut self, id: EnvId, envelope: &Envelope, change: impl FnOnce(&mut Environment)) {
        if let Some(env) = self.envs.get_mut(&id) {
            let env = Arc::make_mut(env);
            env.changed = envelope.id;
            change(env);
        }
    }
}
