//! Connections with their pushes, and what events do to them.

use super::{GitChange, GitEvent, Grantor, Identity, PushGrant, Settings};
use crate::{
    deploys::DeployFailure,
    event::{Actor, DeployKind, Envelope, Event},
    feature_gates::Feature,
    sealed::Sealed,
    state::State,
};
use holdfast_types::{
    DeployId, Digest, EnvId, EventId, InstanceId, Timestamp,
    git::{Commit, Privilege, PullRequest, PushKind, PushState},
    manifest::EnvLabel,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The pushes that are kept besides the newest one of the branch and of each open pull request.
const PUSHES_KEPT: u64 = 50;
/// Why the push of a fork waits before its build.
pub const FORK_QUESTION: &str = "it comes from a fork; read its changes before you approve it";

/// An environment's connection to a branch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    pub settings: Settings,
    /// The event that made these settings.
    pub since: EventId,
    /// The credential that made these settings. Pushes are deployed only while it stands, and may deploy there.
    pub maker: Grantor,
    pub identity: Identity,
    /// By their numbers, which begin at 1 and are not used again.
    pub grants: BTreeMap<u32, PushGrant>,
    /// The number of the newest grant that there ever was.
    last_grant: u32,
    /// The URLs of the submodules that get its credentials.
    pub submodules: BTreeSet<String>,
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
    /// The authors of the variables and secrets that its build could use.
    pub(super) value_authors: BTreeSet<Actor>,
    /// The privileges that its approval will grant.
    pub requested: BTreeSet<Privilege>,
    /// The questions that a person has agreed to.
    approved: Option<String>,
    /// The credential of that person.
    approver: Option<Grantor>,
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

    /// Whether it is of the branch or of a pull request.
    pub const fn kind(&self) -> PushKind {
        if self.pull.is_some() { PushKind::PullRequest } else { PushKind::Branch }
    }

    fn new(commit: &str, pull: Option<PullRequest>, seen: Timestamp) -> Self {
        let mut push = Self {
            commit: Commit::new(commit, "", ""),
            pull,
            seen,
            state: PushState::Queued,
            why: None,
            run: None,
            files: None,
            request: None,
            value_authors: BTreeSet::new(),
            requested: BTreeSet::new(),
            approved: None,
            approver: None,
            release: None,
            deploy: None,
            notes: Vec::new(),
        };
        if push.is_of_fork() {
            push.set(PushState::Waiting, Some(FORK_QUESTION));
        }
        push
    }

    fn set(&mut self, state: PushState, why: Option<&str>) {
        self.state = state;
        self.why = why.map(str::to_owned);
        self.requested.clear();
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
    pub(super) fn without_open_pushes(&self) -> Self {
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

        let old_numbers: Vec<u64> =
            self.pushes.keys().copied().take_while(|old| old + PUSHES_KEPT <= number).collect();
        for old in old_numbers {
            if !self.heads.values().any(|head| *head == old) {
                self.pushes.remove(&old);
            }
        }
    }

    /// A new grant replaces one of the same privilege, which may no longer be in force.
    fn add_grant(&mut self, envelope: &Envelope, to: PushKind, privilege: &Privilege) {
        let by = if envelope.actor == Actor::System { self.maker } else { Grantor::of(envelope) };
        self.grants.retain(|_, old| old.to != to || old.privilege != *privilege);

        self.last_grant += 1;
        self.grants
            .insert(self.last_grant, PushGrant { to, privilege: privilege.clone(), by, at: envelope.at });
    }

    /// Applies a change to the connection. For [`GitChange::Applied`], `release` is the number of the resulting
    /// release.
    fn apply(&mut self, change: &GitChange, envelope: &Envelope, release: Option<u32>) {
        match change {
            GitChange::Connected(_)
            | GitChange::ConnectedWithOptions(_)
            | GitChange::Disconnected
            | GitChange::Identified { .. } => {}
            GitChange::Requested { push: number, privileges } => {
                self.edit(*number, |push| push.requested.clone_from(privileges));
            }
            GitChange::Granted { to, privilege } => self.add_grant(envelope, *to, privilege),
            GitChange::GrantRevoked { grant } => {
                self.grants.remove(grant);
            }
            GitChange::SubmodulesSet { urls } => self.submodules.clone_from(urls),
            GitChange::Paused => self.is_paused = true,
            GitChange::Resumed { log } => {
                self.is_paused = false;
                self.settings.log.clone_from(log);
            }
            GitChange::Pushed { commit, pull, is_retry } => {
                // On a retry of the branch, forget which files are deployed, so that it is not skipped as unchanged.
                let is_branch_push = pull.is_none();
                if *is_retry && is_branch_push {
                    self.deployed_files = None;
                }
                self.add(Push::new(commit, *pull, envelope.at));
            }
            GitChange::Building { push: number, run, target } => {
                if let Some(pull) = self.pushes.get(number).and_then(|push| push.pull) {
                    self.previews.insert(pull.number, *target);
                }
                self.edit(*number, |push| {
                    push.run = Some((*run, *target));
                    push.set(PushState::Building, None);
                });
            }
            GitChange::Fetched { push: number, commit, files } => self.edit(*number, |push| {
                push.commit = commit.clone();
                push.files = Some(files.clone());
            }),
            GitChange::Built { push: number, sealed } => self.edit(*number, |push| {
                push.request = Some(sealed.clone());
                push.set(PushState::Built, None);
            }),
            GitChange::Held { push: number, questions } => {
                self.edit(*number, |push| push.set(PushState::Waiting, Some(questions)));
            }
            GitChange::Approved { push: number } => self.edit(*number, |push| {
                // A held push has the questions for its approver in `why`. Record them as approved.
                push.approved = push.why.take();
                push.approver = Some(Grantor::of(envelope));
                push.requested.clear();
                // A push that was built before it had to wait is not built again.
                let is_built = push.request.is_some();
                push.state = if is_built { PushState::Built } else { PushState::Queued };
            }),
            GitChange::Applied { push: number, deploy, notes, .. } => {
                // Remember the files of a push to the branch, so that a later push with the same files is skipped.
                if let Some(push) = self.pushes.get(number)
                    && push.pull.is_none()
                {
                    self.deployed_files.clone_from(&push.files);
                }
                self.edit(*number, |push| {
                    push.release = release;
                    push.deploy = *deploy;
                    push.notes.clone_from(notes);
                    if deploy.is_some() {
                        push.set(PushState::Deploying, None);
                    } else {
                        push.set(PushState::Deployed, Some("it changed neither an image nor the manifest"));
                    }
                });
            }
            GitChange::Ended { push: number, state, why } => {
                self.edit(*number, |push| push.set(*state, Some(why)))
            }
            GitChange::Closed { pull } => {
                self.heads.remove(&Some(*pull));
                self.previews.remove(pull);
            }
        }
    }
}

impl State {
    /// Keeps the authors of a build's values with its push, which may wait for longer than the run is remembered.
    fn note_value_authors(&mut self, env: EnvId, number: u64) {
        let Some(connection) = self.git.get_mut(&env).map(Arc::make_mut) else { return };
        let run = connection.pushes.get(&number).and_then(|push| self.runs.get(push.run?.0));
        if let Some(run) = run {
            connection.edit(number, |push| push.value_authors.clone_from(&run.value_authors));
        }
    }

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

    /// The questions about a push that a person has agreed to, unless that person's credential or role has ended since.
    pub fn approved_questions<'a>(&self, env: EnvId, push: &'a Push, now: Timestamp) -> Option<&'a str> {
        let approver = push.approver?;
        if !self.is_standing(approver, now) || !self.may_deploy_pushes(approver.actor, env, push.kind()) {
            return None;
        }
        push.approved.as_deref()
    }

    /// Why a connection deploys nothing now, with the way on. `log` is the identity of this log.
    pub fn git_pause(&self, env: EnvId, log: &str, now: Timestamp) -> Option<&'static str> {
        let connection = self.git.get(&env)?;
        if let Some(why) = self.lost_push_rights(env, now) {
            Some(why)
        } else if connection.settings.log != log {
            Some("the cluster was restored from a backup; go on with: holdfast git resume")
        } else if connection.is_paused {
            Some("a user has paused it; go on with: holdfast git resume")
        } else if self.envs.get(&env)?.stopped.is_everything() {
            Some("the app is stopped; go on with: holdfast start")
        } else {
            None
        }
    }

    pub(crate) fn apply_git(&mut self, envelope: &Envelope, GitEvent { env, change }: &GitEvent) {
        self.with_env(*env, envelope, |env| env.sequence = envelope.sequence);

        let mut release_number = None;
        match change {
            GitChange::Connected(settings) | GitChange::ConnectedWithOptions(settings) => {
                self.connect(envelope, *env, settings);
            }
            GitChange::Disconnected => {
                self.git.remove(env);
            }
            GitChange::Built { push, .. } => self.note_value_authors(*env, *push),
            GitChange::Identified { branch, previews } => {
                let identity = Identity::Tokens { branch: *branch, previews: *previews };
                self.apply_identified(envelope, *env, identity);
            }
            GitChange::Building { target, .. } if target != env && self.supports(Feature::V1_1) => {
                self.set_parent(envelope, *target, *env);
            }
            GitChange::Applied { push, release: Some(release), .. } => {
                if let Some(release) = self.releases.get_mut(release).map(Arc::make_mut) {
                    let push = self.git.get(env).and_then(|connection| connection.pushes.get(push));
                    release.commit = push.map(|push| push.commit.clone());
                    release_number = Some(release.number);
                }
            }
            _ => {}
        }

        if let Some(connection) = self.git.get_mut(env) {
            Arc::make_mut(connection).apply(change, envelope, release_number);
        }
    }

    /// Connects `env` to a Git repository. An existing connection gets the new settings and keeps its history.
    fn connect(&mut self, envelope: &Envelope, env: EnvId, settings: &Settings) {
        let maker = if self.supports(Feature::V1_1) {
            Grantor::of(envelope)
        } else {
            // Version 1.0 records only the user who connected the repository, not the token that they used.
            Grantor { actor: self.holder_of(envelope.actor), since: None }
        };

        let Some(old) = self.git.get(&env) else {
            let connection = Connection {
                settings: settings.clone(),
                since: envelope.id,
                maker,
                identity: Identity::Maker,
                grants: BTreeMap::new(),
                last_grant: 0,
                submodules: BTreeSet::new(),
                is_paused: false,
                pushes: OrdMap::new(),
                heads: BTreeMap::new(),
                previews: BTreeMap::new(),
                deployed_files: None,
            };
            self.git.insert(env, Arc::new(connection));
            return;
        };
        let mut connection =
            Connection { settings: settings.clone(), since: envelope.id, maker, ..Connection::clone(old) };

        // `heads` holds the latest push of each pull request by its number, and that of the branch under `None`.
        let branch_key = None;
        let has_failed = old
            .head(branch_key)
            .is_some_and(|(_, push)| push.state == PushState::Failed && push.deploy.is_none());

        // Deploy the branch's latest commit again if its push failed before a deploy started, or if the new settings
        // would build a different release. Removing the head makes the commit look new.
        if has_failed || !old.settings.deploys_like(settings) {
            connection.heads.remove(&branch_key);
            connection.deployed_files = None;
        }
        self.git.insert(env, Arc::new(connection));
    }

    /// Updates Git connections when an environment is deleted, or when a deploy starts or ends.
    pub(crate) fn follow_git(&mut self, envelope: &Envelope) {
        match &envelope.event {
            Event::EnvironmentDeleted { env, .. } => {
                let Some(connection) = self.git.remove(env) else { return };
                for token in connection.identity.tokens() {
                    self.invalidate_token(token);
                }
            }
            // A deploy with a request id was started by a user. Skip the pending push, which would overwrite it.
            Event::DeployStarted { env, kind: DeployKind::Apply | DeployKind::Rollback, .. }
                if envelope.request.is_some() =>
            {
                let Some(connection) = self.git.get_mut(env).map(Arc::make_mut) else { return };
                let branch_key = None;
                if let Some((number, push)) = connection.head(branch_key)
                    && push.state.is_pending()
                {
                    let why = "a user deployed or rolled back meanwhile; deploy it anyway with: holdfast git deploy";
                    connection.edit(number, |push| push.set(PushState::Skipped, Some(why)));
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
            if pull.is_none() && state == PushState::Failed {
                connection.deployed_files = None;
            }
            connection.edit(number, |push| push.set(state, why));
        }
    }
}

impl Settings {
    /// The kind of its pushes that needs the wider role.
    pub(super) const fn widest_kind(&self) -> PushKind {
        if self.source.previews { PushKind::PullRequest } else { PushKind::Branch }
    }

    /// Whether the same server says which pull requests are the team's own.
    pub(super) fn has_same_forge(&self, other: &Self) -> bool {
        self.source.forge == other.source.forge
    }

    /// Whether the same people decide what both deploy.
    pub(super) fn has_same_code(&self, other: &Self) -> bool {
        self.source.url == other.source.url
            && self.source.branch == other.source.branch
            && self.source.dir == other.source.dir
            && self.source.files == other.source.files
    }

    /// Whether both make the same release of a commit of the same branch.
    pub(super) fn deploys_like(&self, other: &Self) -> bool {
        self.has_same_code(other)
            && self.source.publish == other.source.publish
            && self.source.port == other.source.port
    }
}
