//! Decisions about connections and pushes.

use super::{
    Connection, GitChange, GitCommand, GitEvent, GitRefusal, GitStep, Identity, Push, Settings,
    grants::{self, GRANTS_MAX},
    identity::identify,
};
use crate::{
    apps::decide::deletion,
    decide::{Command, Context, Decision, Rejection, applied, at_most, conflict, dispatch, done, missing},
    environments::resolve_target,
    event::{Actor, Event},
    feature_gates::Feature,
    previews::{LIFETIME_MAX, PreviewCommand, PreviewRefusal},
    quotas::shares::Tenant,
    runs::{RunCommand, RunEvent},
    state::State,
};
use holdfast_types::{
    Digest, EnvId, OrgId,
    git::{Commit, Privilege, PullRequest, PushKind, PushState},
    manifest::{EnvLabel, Manifest},
};
use std::collections::BTreeSet;

/// The connected environments of one org. The leader polls each of them.
const CONNECTIONS_MAX: usize = 200;
/// The open pull requests of one connection that are followed. Those of forks are counted apart, so that strangers cannot
/// crowd out the team.
const PULL_REQUESTS_MAX: usize = 50;
/// The characters that are kept of the reason why a push has ended, and of a note.
const WHY_CHARS_MAX: usize = 1000;
/// The notes that are kept of a push.
const NOTES_MAX: usize = 8;

/// Decides a command about Git.
pub(crate) fn decide(state: &State, command: &GitCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        GitCommand::Connect { org, label, settings, submodules } => {
            connect(state, *org, label, settings, submodules, context)
        }
        GitCommand::Step(env, step) => {
            let Some(connection) = state.git.get(env) else {
                return Err(missing(format!("a Git connection of {}", state.env_label(*env))));
            };
            let (events, summary) = Connected { state, env: *env, connection, context }.step(step)?;

            // The token for previews has no role on the connected environment, and no client reads its answers.
            if state.is_push_token(context.actor) {
                return Ok(done(events, summary));
            }
            Ok(done(events, summary).with_env(state.envs[env].app, *env))
        }
    }
}

/// Connects an environment to a Git branch, or changes the settings of its existing connection.
///
/// The app and the environment are created if they do not exist.
fn connect(
    state: &State,
    org: OrgId,
    label: &EnvLabel,
    settings: &Settings,
    submodules: &BTreeSet<String>,
    context: &Context,
) -> Result<Decision, Rejection> {
    let new_env = EnvId::from_parts(context.now, context.random_bits(1));
    let mut target = resolve_target(state, org, (&label.app, &label.env), new_env, context)?;
    Tenant { org, app: target.app, env: target.env }.check_environments(state, &target.events)?;
    let env = target.env;

    if state.is_preview(env) {
        return Err(conflict(label.to_string(), "a preview", "follow a branch"));
    }
    let state_with_env = applied(state, &target.events, context);
    if !state_with_env.may_deploy_pushes(context.actor, env, settings.widest_kind()) {
        return Err(conflict("your role", "not on the whole app", "create previews"));
    }

    // In version 1.0, pushes run with the full rights of the user who connected the repository. A token with fewer
    // rights than its user must not gain them that way.
    let pushes_act_as_user = !state.supports(Feature::V1_1);
    let is_limited_token = state.role_of(context.actor) != state.role_of(state.holder_of(context.actor));
    if pushes_act_as_user && is_limited_token {
        let cannot = "connect a repository, whose pushes would get the user's rights";
        return Err(conflict("this token", "limited to a lower role than its user has", cannot));
    }
    check_count(state, org, env)?;

    // Decide which of its tokens the connection keeps. `Ended` means none, so that new ones are created below.
    let mut identity = Identity::Ended;
    if let Some(connection) = state.git.get(&env) {
        // The old tokens carry grants and a build cache, so keep them only if the same code is deployed.
        if connection.settings.has_same_code(settings) {
            identity = connection.identity;
        }
        // Pull requests come from the forge, so another forge must not inherit the token for previews.
        let has_other_forge = !connection.settings.has_same_forge(settings);
        if has_other_forge && let Identity::Tokens { previews: previews_token, .. } = &mut identity {
            *previews_token = None;
        }

        // Cancel the pending pushes that the new settings make obsolete.
        let old = Connected { state, env, connection, context };
        if !connection.settings.deploys_like(settings) {
            // Pushes are stored by pull request number, and those of the branch under `None`.
            let branch_key = None;
            target.events.extend(old.cancel(branch_key, "the connection was changed")?);
        }
        let has_other_url = connection.settings.source.url != settings.source.url;
        if has_other_forge || has_other_url || !settings.source.previews {
            target.events.extend(old.forget_pull_requests()?);
        }
    }

    let change = GitChange::connected(settings.clone());
    target.events.push(Event::Git(GitEvent { env, change }));

    let has_other_submodules = match state.git.get(&env) {
        Some(old) => old.submodules != *submodules,
        None => !submodules.is_empty(),
    };
    if has_other_submodules {
        let change = GitChange::SubmodulesSet { urls: submodules.clone() };
        target.events.push(Event::Git(GitEvent { env, change }));
    }

    // Create the connection's tokens, and let them read the config namespaces that are already in use.
    if !pushes_act_as_user {
        let connected_state = applied(state, &target.events, context);
        target.events.extend(identify(&connected_state, env, identity, context));

        let state_with_tokens = applied(state, &target.events, context);
        target.events.extend(grants::grant_namespaces_in_use(&state_with_tokens, env, context.now));
    }

    let summary = format!("connected {label} to the branch {}", settings.source.branch);
    Ok(done(target.events, summary).with_env(target.app, env))
}

/// Rejects a connection of an environment whose org has too many others.
pub(crate) fn check_count(state: &State, org: OrgId, env: EnvId) -> Result<(), Rejection> {
    let others = state.git.keys().filter(|other| **other != env && state.org_of(**other) == Some(org));
    at_most("environments of an org that follow a branch", others.count() + 1, CONNECTIONS_MAX)
}

/// A connected environment while a command is decided.
struct Connected<'a> {
    state: &'a State,
    env: EnvId,
    connection: &'a Connection,
    context: &'a Context,
}

type Events = Result<Vec<Event>, Rejection>;

impl Connected<'_> {
    /// Decides one command for this Git connection. Returns the resulting events and a summary for the user.
    fn step(&self, step: &GitStep) -> Result<(Vec<Event>, &'static str), Rejection> {
        let mut summary = "noted";
        let events = match step.clone() {
            GitStep::Disconnect => {
                summary = "disconnected the repository; the app keeps running, and so do previews until they expire";
                self.disconnect()?
            }
            GitStep::Pause => {
                summary = "paused deploys from Git";
                vec![self.event(GitChange::Paused)]
            }
            GitStep::Resume { log } => return self.resume(&log),
            GitStep::Retry { pull, after } => {
                summary = "queued the last commit";
                self.retry(pull, after)?
            }
            GitStep::Approve { push } => {
                summary = "approved the commit";
                self.approve(push)?
            }
            GitStep::RevokeGrant { grant } => {
                summary =
                    "revoked the grant; what is deployed keeps running, and keeps the routes that it has";
                self.revoke_grant(grant)?
            }
            GitStep::Identify => self.identify(),
            // `since` identifies the settings under which the commit was found. Ignore it if they have changed.
            GitStep::See { since, .. } if since != self.connection.since => Vec::new(),
            GitStep::See { commit, pull, .. } => self.see(commit, pull)?,
            GitStep::Close { pull } => self.close(pull)?,
            GitStep::Build { push } => self.build(push)?,
            GitStep::Fetched { push, commit, files } => self.fetched(push, &commit, files)?,
            GitStep::Built { push, sealed } => {
                self.check_push_is(push, PushState::Building)?;
                vec![self.event(GitChange::Built { push, sealed })]
            }
            GitStep::Hold { push, questions, privileges } => self.hold(push, questions, privileges)?,
            GitStep::Requeue { push, why } => self.requeue(push, &why)?,
            GitStep::Apply { push, apply, notes } => self.apply(push, *apply, &notes)?,
            GitStep::End { push, from, state, why } => {
                self.check_push_is(push, from)?;
                self.end(push, state, &why)?
            }
        };
        Ok((events, summary))
    }

    /// Ends a pause. If the connection stays paused for another reason, that reason is the summary.
    fn resume(&self, log: &str) -> Result<(Vec<Event>, &'static str), Rejection> {
        if let Some(why) = self.state.lost_push_rights(self.env, self.context.now) {
            return Err(GitRefusal::RightsLost(why).into());
        }

        let events = vec![self.event(GitChange::Resumed { log: log.to_owned() })];
        let after = applied(self.state, &events, self.context);
        let summary = after.git_pause(self.env, log, self.context.now).unwrap_or("resumed deploys from Git");
        Ok((events, summary))
    }

    fn event(&self, change: GitChange) -> Event {
        Event::Git(GitEvent { env: self.env, change })
    }

    fn push_in(&self, number: u64, state: PushState) -> Result<&Push, Rejection> {
        let push = self.connection.pushes.get(&number).ok_or_else(|| missing(format!("push {number}")))?;
        if push.state != state {
            return Err(conflict(format!("commit {}", push.commit.short()), push.state.as_str(), "go on"));
        }
        Ok(push)
    }

    fn check_push_is(&self, number: u64, state: PushState) -> Result<(), Rejection> {
        self.push_in(number, state)?;
        Ok(())
    }

    /// A role on the connected environment alone gives no say about previews.
    fn may_act_on(&self, push: &Push) -> Result<(), Rejection> {
        if push.pull.is_some()
            && !self.state.may_deploy_pushes(self.context.actor, self.env, PushKind::PullRequest)
        {
            return Err(conflict("your role", "not on the whole app", "deploy previews"));
        }
        Ok(())
    }

    /// Only the leader knows the identity of the log, and has compared it.
    fn check_active(&self) -> Result<(), Rejection> {
        match self.state.git_pause(self.env, &self.connection.settings.log, self.context.now) {
            Some(_) => Err(conflict("the connection", "paused", "deploy")),
            None => Ok(()),
        }
    }

    fn disconnect(&self) -> Events {
        let mut events = self.cancel(None, "it was disconnected")?;
        events.extend(self.forget_pull_requests()?);
        events.push(self.event(GitChange::Disconnected));

        for token in self.connection.identity.tokens() {
            if self.state.is_valid(Actor::Token(token), self.context.now) {
                events.push(Event::TokenRevoked { token });
            }
        }
        Ok(events)
    }

    /// Gives tokens to a connection that has none. One of version 1.0 also gets grants for what its pushes use already.
    fn identify(&self) -> Vec<Event> {
        let Self { state, env, connection, context } = *self;
        if context.actor != Actor::System || matches!(connection.identity, Identity::Tokens { .. }) {
            return Vec::new();
        }

        let mut events = identify(state, env, Identity::Ended, context);
        if connection.identity == Identity::Maker {
            let granted =
                grants::grant_namespaces_in_use(&applied(state, &events, context), env, context.now);
            events.extend(granted);
        }
        events
    }

    fn hold(&self, number: u64, questions: String, privileges: BTreeSet<Privilege>) -> Events {
        self.push_in(number, PushState::Queued).or_else(|_| self.push_in(number, PushState::Built))?;
        at_most("grants that one commit needs", privileges.len(), GRANTS_MAX)?;

        let mut events = vec![self.event(GitChange::Held { push: number, questions })];
        if !privileges.is_empty() {
            events.push(self.event(GitChange::Requested { push: number, privileges }));
        }
        Ok(events)
    }

    fn approve(&self, number: u64) -> Events {
        let push = self.push_in(number, PushState::Waiting)?;
        self.may_act_on(push)?;

        let mut events = vec![self.event(GitChange::Approved { push: number })];
        events.extend(grants::grant(self.state, self.env, push.kind(), &push.requested, self.context.actor)?);
        Ok(events)
    }

    fn revoke_grant(&self, grant: u32) -> Events {
        if !self.connection.grants.contains_key(&grant) {
            return Err(missing(format!("grant {grant} of {}", self.state.env_label(self.env))));
        }
        Ok(vec![self.event(GitChange::GrantRevoked { grant })])
    }

    fn requeue(&self, number: u64, why: &str) -> Events {
        let push = self.push_in(number, PushState::Building)?;

        let mut events = self.end(number, PushState::Skipped, why)?;
        let commit = push.commit.id.clone();
        events.push(self.event(GitChange::Pushed { commit, pull: push.pull, is_retry: true }));
        Ok(events)
    }

    /// Ends a push that is pending, and stops its build.
    fn end(&self, number: u64, state: PushState, why: &str) -> Events {
        let Some(push) = self.connection.pushes.get(&number).filter(|push| push.state.is_pending()) else {
            return Ok(Vec::new());
        };
        let why: String = why.chars().take(WHY_CHARS_MAX).collect();
        let mut events = vec![self.event(GitChange::Ended { push: number, state, why: why.clone() })];

        if push.state == PushState::Building
            && let Some((run, _)) = push.run
            && self.state.runs.get(run).is_some()
        {
            let stop = dispatch(self.state, &Command::Run(RunCommand::Stop { run, why }), self.context)?;
            events.extend(stop.events);
        }
        Ok(events)
    }

    /// Skips the newest push of a pull request or of the branch, if it is pending.
    fn cancel(&self, pull: Option<u64>, why: &str) -> Events {
        match self.connection.head(pull) {
            Some((number, _)) => self.end(number, PushState::Skipped, why),
            None => Ok(Vec::new()),
        }
    }

    /// Stops following all pull requests. Their previews stay until they expire.
    fn forget_pull_requests(&self) -> Events {
        let mut events = Vec::new();
        for pull in self.connection.heads.keys().flatten().copied() {
            events.extend(self.cancel(Some(pull), "the connection was changed")?);
            events.push(self.event(GitChange::Closed { pull }));
        }
        Ok(events)
    }

    fn see(&self, commit: String, pull: Option<PullRequest>) -> Events {
        let number = pull.map(|pull| pull.number);
        match (self.connection.head(number), pull) {
            (Some((_, head)), _) if head.commit.id == commit => return Ok(Vec::new()),
            (None, Some(pull)) => {
                let open_pulls =
                    self.connection.heads.values().filter_map(|head| self.connection.pushes.get(head)?.pull);
                let count = open_pulls.filter(|other| other.is_fork == pull.is_fork).count();
                at_most("open pull requests that get a preview", count + 1, PULL_REQUESTS_MAX)?;
            }
            _ => {}
        }

        let mut events = self.cancel(number, "a newer commit was pushed")?;
        events.push(self.event(GitChange::Pushed { commit, pull, is_retry: false }));
        Ok(events)
    }

    fn retry(&self, pull: Option<u64>, after: u64) -> Events {
        let Some((number, last)) = self.connection.head(pull) else {
            return Err(match pull {
                Some(pull) => missing(format!("an open pull request {pull}")),
                None => missing("a commit of the branch"),
            });
        };
        self.may_act_on(last)?;
        if number > after || matches!(last.state, PushState::Queued | PushState::Building | PushState::Built)
        {
            return Ok(Vec::new());
        }

        let mut events = self.cancel(pull, "a user started it again")?;
        events.push(self.event(GitChange::Pushed {
            commit: last.commit.id.clone(),
            pull: last.pull,
            is_retry: true,
        }));
        Ok(events)
    }

    fn close(&self, pull: u64) -> Events {
        self.check_active()?;
        let mut events = self.cancel(Some(pull), "its pull request was closed")?;
        if let Some(preview) = self.connection.previews.get(&pull)
            && !self.state.is_deleted(*preview)
        {
            events.extend(deletion(self.state, *preview, None)?);
        }
        events.push(self.event(GitChange::Closed { pull }));
        Ok(events)
    }

    /// Decides a command on behalf of a Git push.
    ///
    /// A push to the branch targets the connected environment. A push to a pull request targets its preview
    /// environment, which is created or renewed.
    fn decide_for_push(&self, push: &Push, command: Command) -> Result<Decision, Rejection> {
        let Self { state, env, context, .. } = *self;
        self.check_active()?;
        if state.push_actor(env, push.kind()) != Some(context.actor) {
            return Err(conflict("the token of its connection", "replaced", "deploy"));
        }

        let Some(pull) = push.pull else { return dispatch(state, &command, context) };
        if pull.is_fork && state.approved_questions(env, push, context.now).is_none() {
            return Err(conflict("the approval of this commit", "no longer valid", "be used"));
        }

        // Do not take over an unrelated environment that happens to have the preview's name. The pull request would
        // get access to its secrets and data.
        if let Some(org) = state.org_of(env)
            && let Some(label) = state.push_target(env, push.pull)
            && let Some(existing) = state.env_of(org, &label)
            && self.connection.previews.get(&pull.number) != Some(&existing)
        {
            return Err(PreviewRefusal::Adopted(label).into());
        }

        let command =
            Command::Preview(PreviewCommand::Apply { apply: Box::new(command), lifetime: LIFETIME_MAX });
        let decision = dispatch(state, &command, context)?;
        if pull.is_fork {
            crate::preview_roles::check_fork(state, &decision, context)?;
        }
        Ok(decision)
    }

    fn build(&self, number: u64) -> Events {
        let push = self.push_in(number, PushState::Queued)?;
        let Some(label) = self.state.push_target(self.env, push.pull) else {
            return Err(Rejection::Invalid {
                what: "the name of its preview".to_owned(),
                why: "is too long",
            });
        };
        let org = self.state.org_of(self.env).ok_or_else(|| missing("its org"))?;

        let start = RunCommand::Build { org, label, push: Some((self.env, number)) };
        let mut events = self.decide_for_push(push, Command::Run(start))?.events;

        let building = events.iter().find_map(|event| match event {
            Event::Run(RunEvent::Created { run, new }) => {
                Some(GitChange::Building { push: number, run: *run, target: new.env })
            }
            _ => None,
        });
        events.extend(building.map(|change| self.event(change)));
        Ok(events)
    }

    fn fetched(&self, number: u64, reported: &Commit, files: Digest) -> Events {
        let push = self.push_in(number, PushState::Building)?;
        if push.files.is_some() {
            return Ok(Vec::new());
        }
        let is_filtered = push.pull.is_none() && !self.connection.settings.source.paths.is_empty();
        let is_unchanged = is_filtered && self.connection.deployed_files.as_ref() == Some(&files);

        let commit = Commit::new(&push.commit.id, &reported.author, &reported.message);
        let mut events = vec![self.event(GitChange::Fetched { push: number, commit, files })];
        if is_unchanged {
            let why = "it changed no file in the paths that are deployed".to_owned();
            events.push(self.event(GitChange::Ended { push: number, state: PushState::Skipped, why }));
        }
        Ok(events)
    }

    /// A value that was removed after the build may still be in the image, so its author must be able to read the namespaces
    /// that the push newly binds.
    fn check_value_authors(&self, push: &Push, target: EnvId, manifest: &Manifest) -> Result<(), Rejection> {
        let state = self.state;
        let Some(org) = state.org_of(target) else { return Ok(()) };
        let serving = state.envs.get(&target).and_then(|env| state.release_of(env.serving));

        for path in &manifest.config.namespaces {
            let is_bound = serving.is_some_and(|release| release.manifest.config.namespaces.contains(path));
            if !is_bound
                && push.value_authors.iter().any(|author| !state.may_read_namespace(*author, org, path))
            {
                return Err(GitRefusal::BuiltWithForeignValue(path.clone()).into());
            }
        }
        Ok(())
    }

    fn apply(&self, number: u64, apply: Command, notes: &[String]) -> Events {
        let push = self.push_in(number, PushState::Built)?;
        let Decision { mut events, done } = self.decide_for_push(push, apply)?;
        let target = match push.run {
            Some((_, built_for)) if done.env == Some(built_for) => built_for,
            _ => return Err(conflict("the environment that it was built for", "gone", "be deployed")),
        };

        let after = applied(self.state, &events, self.context);
        let record = &after.envs[&target];
        if let Some(release) = after.release_of(record.target()) {
            self.check_value_authors(push, target, &release.manifest)?;
        }

        let release = record.target().and_then(|id| after.deploys.get(&id)).map(|deploy| deploy.release);
        let notes =
            notes.iter().take(NOTES_MAX).map(|note| note.chars().take(WHY_CHARS_MAX).collect()).collect();
        events.push(self.event(GitChange::Applied { push: number, release, deploy: record.rolling, notes }));
        Ok(events)
    }
}
