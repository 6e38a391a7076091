//! Connections with their pushes, and what events do to them.

use super::{GitChange, GitEvent, Settings};
use crate::{
    deploys::DeployFailure,
    event::{Actor, DeployKind, Envelope, Event},
    sealed::Sealed,
    state::{Person, State, WRITERS},
};
use holdfast_types::{
    DeployId, Digest, EnvId, EventId, InstanceId, Timestamp,
    git::{Commit, PullRequest, PushState},
    manifest::EnvLabel,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The pushes that are kept besides the newest one of the branch and of each open pull request.
const PUSHES_KEPT: u64 = 50;

/// An environment's connection to a branch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    pub settings: Settings,
    /// The event that made these settings.
    pub since: EventId,
    /// The user, or the token of no user, with whose rights pushes are deployed.
    pub by: Actor,
    pub is_paused: bool,
    /// By their numbers, which begin at 1.
    pub pushes: OrdMap<u64, Arc<Push>>,
    /// The newest push of the branch, under `None`, and of each open pull request.
    pub heads: BTreeMap<Option<u64>, u64>,
    /// The previews that it has made, by the number of their pull request.
    pub previews: BTreeMap<u64, EnvId>,
    /// The [`Push::files`] of the branch's last push that was applied, unless its deploy has failed.
    pub(super) deployed_files: Option<Digest>,
}

/// One move of a branch or a pull request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    pub commit: Commit,
    pub pull: Option<PullRequest>,
    pub seen: Timestamp,
    pub state: PushState,
    /// Why it waits, or why it was not deployed.
    pub why: Option<String>,
    /// Its build, and the environment that has that run.
    pub run: Option<(InstanceId, EnvId)>,
    /// Identifies the content of the connection's paths in its commit.
    pub(super) files: Option<Digest>,
    /// The encrypted request for its apply, from the end of its build until it is applied.
    pub request: Option<Sealed>,
    /// The questions that a person has agreed to.
    pub approved: Option<String>,
    /// The number of its release.
    pub release: Option<u32>,
    pub deploy: Option<DeployId>,
    /// What `holdfast apply` would have warned of.
    pub notes: Vec<String>,
}

impl Push {
    /// Whether its code is a stranger's.
    pub fn is_of_fork(&self) -> bool {
        self.pull.is_some_and(|pull| pull.is_fork)
    }

    fn new(commit: &str, pull: Option<PullRequest>, seen: Timestamp) -> Self {
        let (why, run, files, request, approved, release, deploy, notes) = Default::default();
        let commit = Commit::new(commit, "", "");
        let mut push = Self {
            commit,
            pull,
            seen,
            state: PushState::Queued,
            why,
            run,
            files,
            request,
            approved,
            release,
            deploy,
            notes,
        };
        if push.is_of_fork() {
            push.set(
                PushState::Waiting,
                Some("it comes from a fork; read its changes before you approve it"),
            );
        }
        push
    }

    fn set(&mut self, state: PushState, why: Option<&str>) {
        self.state = state;
        self.why = why.map(str::to_owned);
        self.request.take_if(|_| !state.is_pending());
    }
}

impl Connection {
    /// The newest push of a pull request, or of the branch.
    pub fn head(&self, pull: Option<u64>) -> Option<(u64, &Push)> {
        let number = *self.heads.get(&pull)?;
        Some((number, self.pushes.get(&number)?))
    }

    /// The connection as it is kept with its deleted environment, whose builds and deploys end.
    pub(crate) fn without_open_pushes(&self) -> Self {
        let mut kept = self.clone();
        for (number, push) in &self.pushes {
            if push.state.is_pending() || push.state == PushState::Deploying {
                let why = "its environment was deleted; deploy it anyway with: holdfast git deploy";
                kept.edit(*number, |push| push.set(PushState::Skipped, Some(why)));
                kept.deployed_files = None;
            }
        }
        kept
    }

    fn edit(&mut self, number: u64, change: impl FnOnce(&mut Push)) {
        if let Some(push) = self.pushes.get_mut(&number) {
            change(Arc::make_mut(push));
        }
    }

    fn add(&mut self, push: Push) {
        let number = self.pushes.get_max().map_or(1, |(last, _)| last + 1);
        self.heads.insert(push.pull.map(|pull| pull.number), number);
        self.pushes.insert(number, Arc::new(push));
        let old = self.pushes.keys().copied().take_while(|other| other + PUSHES_KEPT <= number);
        for gone in old.filter(|other| self.heads.values().all(|head| head != other)).collect::<Vec<_>>() {
            self.pushes.remove(&gone);
        }
    }

    /// `release` is the number of the release that a push was applied as.
    fn apply(&mut self, change: &GitChange, at: Timestamp, release: Option<u32>) {
        match change {
            GitChange::Connected(_) | GitChange::Disconnected => {}
            GitChange::Paused => self.is_paused = true,
            GitChange::Resumed { log } => {
                self.is_paused = false;
                self.settings.log.clone_from(log);
            }
            GitChange::Pushed { commit, pull, is_retry } => {
                self.deployed_files.take_if(|_| *is_retry && pull.is_none());
                self.add(Push::new(commit, *pull, at));
            }
            GitChange::Building { push, run, target } => {
                let pull = self.pushes.get(push).and_then(|it| it.pull);
                self.previews.extend(pull.map(|pull| (pull.number, *target)));
                self.edit(*push, |it| {
                    it.run = Some((*run, *target));
                    it.set(PushState::Building, None);
                });
            }
            GitChange::Fetched { push, commit, files } => self.edit(*push, |it| {
                it.commit = commit.clone();
                it.files = Some(files.clone());
            }),
            GitChange::Built { push, sealed } => self.edit(*push, |it| {
                it.request = Some(sealed.clone());
                it.set(PushState::Built, None);
            }),
            GitChange::Held { push, questions } => {
                self.edit(*push, |it| it.set(PushState::Waiting, Some(questions)))
            }
            GitChange::Approved { push } => self.edit(*push, |it| {
                it.approved = it.why.take();
                it.state = if it.request.is_some() { PushState::Built } else { PushState::Queued };
            }),
            GitChange::Applied { push, deploy, notes, .. } => {
                if let Some(of_branch) = self.pushes.get(push).filter(|it| it.pull.is_none()) {
                    self.deployed_files.clone_from(&of_branch.files);
                }
                self.edit(*push, |it| {
                    it.release = release;
                    it.deploy = *deploy;
                    it.notes.clone_from(notes);
                    match deploy {
                        Some(_) => it.set(PushState::Deploying, None),
                        None => {
                            it.set(PushState::Deployed, Some("it changed neither an image nor the manifest"))
                        }
                    }
                });
            }
            GitChange::Ended { push, state, why } => self.edit(*push, |it| it.set(*state, Some(why))),
            GitChange::Closed { pull } => {
                self.heads.remove(&Some(*pull));
                self.previews.remove(pull);
            }
        }
    }
}

impl State {
    /// The environment that gets a pull request of a connected environment, or its branch. None if the name of that
    /// preview would be too long.
    pub fn push_target(&self, env: EnvId, pull: Option<PullRequest>) -> Option<EnvLabel> {
        let record = self.envs.get(&env)?;
        let name = match (pull, record.name.as_str()) {
            (None, _) => record.name.clone(),
            (Some(pull), "prod") => format!("pr-{}", pull.number).parse().ok()?,
            (Some(pull), name) => format!("{name}-pr-{}", pull.number).parse().ok()?,
        };
        Some(EnvLabel { app: self.apps.get(&record.app)?.name.clone(), env: name })
    }

    /// Whether an event of a deploy to `env` comes from a push. Those who push are no operators, whoever has connected it.
    pub(crate) fn is_of_push(&self, envelope: &Envelope, env: EnvId) -> bool {
        envelope.request.is_none() && self.has_built_push(env)
    }

    /// Whether a push is built, and waits for its apply to `env`.
    pub(crate) fn has_built_push(&self, env: EnvId) -> bool {
        let mut heads =
            self.git.values().flat_map(|it| it.heads.values().filter_map(|head| it.pushes.get(head)));
        heads.any(|push| push.state == PushState::Built && push.run.is_some_and(|(_, target)| target == env))
    }

    /// Whether an actor may connect an environment with these settings. Previews need a role on the whole app.
    pub(super) fn may_connect(&self, actor: Actor, env: EnvId, settings: &Settings, now: Timestamp) -> bool {
        let exists = match actor {
            Actor::Person(id) => self.people.get(&id).is_some_and(Person::is_present),
            Actor::Token(id) => self.tokens.get(&id).is_some_and(|token| token.lives(now)),
            Actor::System | Actor::Node(_) => false,
        };
        let app = || self.subject_scope(crate::Subject::App(self.envs.get(&env)?.app));
        exists
            && self.may_deploy(actor, env)
            && (!settings.source.previews || self.has_role(actor, &WRITERS, app()))
    }

    /// Why a connection deploys nothing now, with the way on. `log` is the identity of this log.
    pub fn git_pause(&self, env: EnvId, log: &str, now: Timestamp) -> Option<&'static str> {
        let connection = self.git.get(&env)?;
        Some(if !self.may_connect(connection.by, env, &connection.settings, now) {
            "the user who connected it may no longer deploy here; take it over with: holdfast git connect"
        } else if connection.settings.log != log {
            "the cluster was restored from a backup; go on with: holdfast git resume"
        } else if connection.is_paused {
            "a user has paused it; go on with: holdfast git resume"
        } else if self.envs.get(&env)?.stopped.is_everything() {
            "the app is stopped; go on with: holdfast start"
        } else {
            return None;
        })
    }

    pub(crate) fn apply_git(&mut self, envelope: &Envelope, GitEvent { env, change }: &GitEvent) {
        self.with_env(*env, envelope, |env| env.sequence = envelope.sequence);
        let mut number = None;
        match change {
            GitChange::Connected(settings) => self.connect(envelope, *env, settings),
            GitChange::Disconnected => drop(self.git.remove(env)),
            GitChange::Applied { push, release: Some(release), .. } => {
                if let Some(release) = self.releases.get_mut(release).map(Arc::make_mut) {
                    release.commit =
                        self.git.get(env).and_then(|it| Some(it.pushes.get(push)?.commit.clone()));
                    number = Some(release.number);
                }
            }
            _ => {}
        }
        if let Some(connection) = self.git.get_mut(env) {
            Arc::make_mut(connection).apply(change, envelope.at, number);
        }
    }

    /// New settings keep the history. The branch is deployed anew if they change what its commit means, or if that
    /// commit has failed before its deploy.
    fn connect(&mut self, envelope: &Envelope, env: EnvId, settings: &Settings) {
        let (is_paused, pushes, heads, previews, deployed_files) = Default::default();
        let by = self.holder_of(envelope.actor);
        let since = envelope.id;
        let mut new = Connection {
            settings: settings.clone(),
            since,
            by,
            is_paused,
            pushes,
            heads,
            previews,
            deployed_files,
        };
        if let Some(old) = self.git.get(&env) {
            new = Connection { settings: new.settings, since, by, ..Connection::clone(old) };
            let has_failed =
                old.head(None).is_some_and(|(_, it)| it.state == PushState::Failed && it.deploy.is_none());
            if has_failed || !old.settings.deploys_like(settings) {
                new.heads.remove(&None);
                new.deployed_files = None;
            }
        }
        self.git.insert(env, Arc::new(new));
    }

    /// Notes what another event means to connections.
    pub(crate) fn follow_git(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::EnvironmentDeleted { env, .. } => drop(self.git.remove(env)),
            Event::DeployStarted { env, kind: DeployKind::Apply | DeployKind::Rollback, .. }
                if envelope.request.is_some() =>
            {
                let Some(connection) = self.git.get_mut(env).map(Arc::make_mut) else { return };
                if let Some((number, _)) = connection.head(None).filter(|(_, it)| it.state.is_pending()) {
                    let why = "a user deployed or rolled back meanwhile; deploy it anyway with: holdfast git deploy";
                    connection.edit(number, |it| it.set(PushState::Skipped, Some(why)));
                }
            }
            Event::DeploySucceeded { deploy } => self.end_push(*deploy, PushState::Deployed, None),
            Event::DeployFailed { deploy, failure: DeployFailure::Superseded { .. } } => {
                self.end_push(*deploy, PushState::Skipped, Some("a newer deploy took over from its deploy"));
            }
            Event::DeployFailed { deploy, failure } => {
                self.end_push(*deploy, PushState::Failed, Some(&failure.description()));
            }
            _ => {}
        }
    }

    /// Ends the pushes that wait for a deploy. There are several if the later ones changed nothing.
    fn end_push(&mut self, deploy: DeployId, state: PushState, why: Option<&str>) {
        let mut ended = Vec::new();
        for (env, connection) in &self.git {
            let own = connection.pushes.iter().filter(|(_, push)| push.deploy == Some(deploy));
            ended.extend(own.map(|(number, push)| (*env, *number, push.pull)));
        }
        for (env, number, pull) in ended {
            let connection = Arc::make_mut(&mut self.git[&env]);
            connection.deployed_files.take_if(|_| pull.is_none() && state == PushState::Failed);
            connection.edit(number, |it| it.set(state, why));
        }
    }
}

impl Settings {
    /// Whether both make the same release of a commit of the same branch.
    pub(super) fn deploys_like(&self, other: &Self) -> bool {
        let [one, other] =
            [self, other].map(|it| (&it.source.url, &it.source.branch, &it.source.dir, &it.source.publish));
        one == other
    }
}
