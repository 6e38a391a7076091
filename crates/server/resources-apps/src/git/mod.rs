//! Deploys from Git: the handlers of connections, and the leader's work for each of them.
//!
//! That work is three loops, which share only the log: `polls` records pushes, `pushes` builds and deploys them, and
//! `statuses` reports them to the forge. So a forge that hangs delays no deploy.

pub(crate) mod connect;
mod env_files;
pub(crate) mod keys;
mod polls;
mod pushes;
mod review;
mod statuses;

use crate::memory_caps;
use axum::{extract, http::StatusCode};
use holdfast_api::{
    Code, Fault, GitFault, SecretText,
    git::{GitAction, GitStatus, GitWebhook, PushGrantRow, PushRow, PushToken},
    routes,
};
use holdfast_domain::{
    Actor, Command, Feature, State,
    git::{Connection, GitCommand, GitStep, Push},
    plan::run_wait,
};
use holdfast_server_http::{
    ApiError, Http, Path, RawRequest, Read, Result, Write, lookup::EnvironmentRef, refused, submission,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, EventId, Name, OrgId,
    git::{PushKind, PushState},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// The webhooks of a connection that are remembered, so that a replay starts no poll.
const DELIVERIES_KEPT: usize = 64;

/// A connected environment.
#[derive(Clone)]
struct Followed {
    http: Http,
    org: OrgId,
    app: Name,
    env: EnvId,
}

impl Followed {
    fn connection(&self) -> Option<Arc<Connection>> {
        self.http.core.state().git.get(&self.env).cloned()
    }

    fn pause_reason(&self) -> Option<&'static str> {
        let core = &self.http.core;
        core.state().git_pause(self.env, &core.cluster_id(), core.now())
    }

    fn command(&self, step: GitStep) -> Command {
        Command::Git(GitCommand::Step(self.env, step))
    }

    async fn submit(&self, actor: Actor, step: GitStep) -> Result<EventId> {
        submission::decide(&self.http, actor, None, self.command(step)).await
    }
}

/// Follows all connections while this server leads, until shutdown.
pub async fn follow_all(http: Http, shutdown: CancellationToken) {
    let following = http.core.while_leading(|| follow_connections(&http), || {});
    let _stopped = shutdown.run_until_cancelled(following).await;
    // A closed log is not a failure of this task.
    shutdown.cancelled().await;
}

/// Keeps one task running for each connection. An environment that is connected anew gets a new task.
async fn follow_connections(http: &Http) {
    let mut changes = http.core.relevant_changes();
    let mut tasks = BTreeMap::<(EnvId, EventId), AbortOnDropHandle<()>>::new();
    loop {
        let state = http.core.state();
        tasks.retain(|(env, since), task| {
            !task.is_finished() && state.git.get(env).is_some_and(|connection| connection.since == *since)
        });

        // The rehearsal of a recovery must not report to forges.
        if !state.volumes.is_rehearsal {
            for (&env, connection) in &state.git {
                let Some(record) = state.envs.get(&env) else { continue };
                let Some(app) = state.apps.get(&record.app) else { continue };
                tasks.entry((env, connection.since)).or_insert_with(|| {
                    let followed = Followed { http: http.clone(), org: app.org, app: app.name.clone(), env };
                    AbortOnDropHandle::new(tokio::spawn(follow(followed)))
                });
            }
        }
        drop(state);

        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn follow(followed: Followed) {
    pushes::identify(&followed).await;
    tokio::join!(polls::run(&followed), pushes::run(&followed), statuses::run(&followed));
}

fn connection_of<'a>(state: &'a State, env: &EnvironmentRef) -> Result<&'a Connection> {
    if let Some(connection) = state.git.get(&env.id) {
        return Ok(connection);
    }

    let of_preview =
        state.git.iter().find(|(_, connection)| connection.previews.values().any(|id| *id == env.id));
    if let Some((owner_id, _)) = of_preview
        && let Some(owner) = state.envs.get(owner_id)
    {
        let detail = format!("{} is a preview, and {} has its pushes", env.record.name, owner.name);
        return Err(refused(Code::NotFound, detail).with_hint(format!("holdfast git --env {}", owner.name)));
    }
    let detail = format!("{} is not connected to a repository", state.env_label(env.id));
    Err(refused(Code::NotFound, detail).with_hint("holdfast git connect URL"))
}

/// `GET …/git`: describes the connection of an environment, and its pushes.
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<GitStatus> {
    let Read { http, state, .. } = &read;
    let connection = connection_of(state, &env)?;
    let source = connection.settings.source.clone();

    // A deploy key is used only over SSH, which is when the connection has a host key.
    let mut deploy_key = None;
    if source.host_key.is_some()
        && let Ok(key) = keys::deploy_key(http, &connection.settings).await
    {
        deploy_key = Some(key.public);
    }

    let paused = state.git_pause(env.id, &http.core.cluster_id(), http.core.now());
    let (observed, now) = http.core.observed();
    let no_pull_request = None;
    let newest_branch_push = connection.head(no_pull_request).map(|(number, _)| number);
    let serving = state.release_of(env.record.serving).map(|release| release.number);

    let mut pushes = Vec::new();
    for (&number, push) in connection.pushes.iter().rev() {
        // The run of an old build may have been removed from the state.
        let run = push.run.map(|(run, _env)| run).filter(|run| state.runs.get(*run).is_some());
        let is_replaced_by_hand = newest_branch_push == Some(number) && serving != push.release;
        let why = match push.state {
            PushState::Queued | PushState::Built if paused.is_some() => {
                Some("deploys from Git are paused".to_owned())
            }
            PushState::Queued | PushState::Built => None,
            PushState::Building => run.and_then(|run| run_wait(state, &observed, now, run)),
            PushState::Deployed if is_replaced_by_hand => serving.map(|release| {
                format!("a user has since replaced it by release {release}, until the next push")
            }),
            _ => push.why.clone(),
        };
        pushes.push(PushRow {
            number,
            commit: push.commit.clone(),
            pull_request: push.pull,
            env: state.push_target(env.id, push.pull).map(|label| label.env),
            seen: push.seen,
            state: push.state,
            why,
            run,
            release: push.release,
            deploy: push.deploy,
            notes: push.notes.clone(),
        });
    }

    let poll = http.git.of(connection.since);
    let facts = poll.facts.lock();
    Ok(GitStatus {
        by: name_of(state, connection.maker.actor),
        tokens: token_rows(state, connection),
        grants: grant_rows(state, env.id, connection),
        submodules: connection.submodules.clone(),
        paused: paused.map(str::to_owned),
        checked: facts.checked,
        notified: facts.notified,
        problems: facts.problems.iter().map(|(what, why)| format!("{what}: {why}")).collect(),
        deploy_key,
        host_fingerprint: source.host_key.as_deref().and_then(holdfast_git::keys::fingerprint),
        pushes,
        source,
    })
}

/// The connections of an org whose branch is not deployed until a person acts. A client of version 1.0 could not read
/// these.
pub(crate) fn problems(read: &Read, org: OrgId) -> Vec<Fault> {
    let state = &read.state;
    let mut faults = Vec::new();
    if state.git.is_empty() || !state.supports(Feature::V1_1) {
        return faults;
    }

    for (env, id) in memory_caps::visible(state, &read.caller, org) {
        let Some(connection) = state.git.get(&id) else { continue };
        if let Some(why) = state.lost_push_rights(id, read.http.core.now()) {
            faults.push(Fault::Git { env, state: GitFault::RightsLost(why.to_owned()) });
        } else if let Some((_, push)) = connection.head(None)
            && push.state == PushState::Waiting
        {
            faults.push(Fault::Git { env, state: GitFault::AwaitsApproval(push.commit.short().to_owned()) });
        }
    }
    faults
}

fn token_rows(state: &State, connection: &Connection) -> Vec<PushToken> {
    let mut rows = Vec::new();
    for pushes in PushKind::ALL {
        if let Some(id) = connection.identity.token(pushes)
            && let Some(token) = state.tokens.get(&id)
        {
            rows.push(PushToken { id, name: token.name.clone(), pushes });
        }
    }
    rows
}

fn grant_rows(state: &State, env: EnvId, connection: &Connection) -> Vec<PushGrantRow> {
    let mut rows = Vec::new();
    for (number, grant) in &connection.grants {
        rows.push(PushGrantRow {
            number: *number,
            pushes: grant.to,
            privilege: grant.privilege.clone(),
            by: name_of(state, grant.by.actor),
            at: grant.at,
            is_in_force: state.is_in_force(env, grant),
        });
    }
    rows
}

/// The submodules that get the credentials in the build of a push. A builder of version 1.0 would ignore the list.
pub(crate) fn submodules_for(
    state: &State,
    connection: &Connection,
    push: &Push,
) -> Option<BTreeSet<String>> {
    if !state.supports(Feature::V1_1) {
        return None;
    }
    Some(if push.is_of_fork() { BTreeSet::new() } else { connection.submodules.clone() })
}

/// `POST …/git/actions`
pub(crate) async fn act(write: Write<GitAction>, env: EnvironmentRef) -> Result<Command> {
    let connection = connection_of(&write.state, &env)?;
    let followed = Followed { http: write.http.clone(), org: env.org, app: env.app.clone(), env: env.id };
    let step = match write.body {
        GitAction::Pause => GitStep::Pause,
        GitAction::Resume => GitStep::Resume { log: write.http.core.cluster_id() },
        GitAction::Approve { push } => {
            Box::pin(pushes::check_approver(&followed, &write.caller, push)).await?;
            GitStep::Approve { push }
        }
        GitAction::Revoke { grant } => GitStep::RevokeGrant { grant },
        GitAction::Disconnect => GitStep::Disconnect,
        GitAction::Deploy { pull_request: pull } => {
            let after = connection.head(pull).map_or(0, |(number, _)| number);
            polls::poll(&followed)
                .await
                .map_err(|error| refused(Code::Conflict, error.to_string()).with_hint("holdfast git"))?;
            GitStep::Retry { pull, after }
        }
    };
    Ok(followed.command(step))
}

/// `GET …/git/webhook`
pub(crate) async fn webhook(read: Read, env: EnvironmentRef) -> Result<GitWebhook> {
    let connection = connection_of(&read.state, &env)?;
    let secret = keys::webhook_secret(&read.http, &connection.settings).await?;
    let url = read.http.core.console_url().unwrap_or_default() + &routes::GIT_NOTIFY.filled(&[env.id]);
    Ok(GitWebhook { url, secret: SecretText::new(secret) })
}

/// `POST /v1/git/{id}`: takes the webhook of a forge, and starts a poll.
pub(crate) async fn notify(
    extract::State(http): extract::State<Http>,
    Path(id): Path<String>,
    request: RawRequest,
) -> Result<StatusCode> {
    let state = http.core.state();
    let env = id.parse::<EnvId>().map_err(|_| forged_webhook())?;
    let connection = state.git.get(&env).ok_or_else(forged_webhook)?;

    let secret = keys::webhook_secret(&http, &connection.settings).await?;
    let headers = &request.parts.headers;
    if !holdfast_git::webhook::is_authentic(&secret, &request.body, |name| headers.get(name)?.to_str().ok()) {
        return Err(forged_webhook());
    }

    let delivery = holdfast_oci::digest_of(&request.body);
    let poll = http.git.of(connection.since);
    let mut facts = poll.facts.lock();
    if facts.deliveries.contains(&delivery) {
        let detail = "this webhook was delivered before; the next poll finds any new commit";
        return Err(refused(Code::Conflict, detail).with_hint("holdfast git deploy"));
    }

    facts.deliveries.push_front(delivery);
    facts.deliveries.truncate(DELIVERIES_KEPT);
    facts.notified = Some(http.core.now());
    poll.hint.notify_one();
    Ok(StatusCode::NO_CONTENT)
}

fn forged_webhook() -> ApiError {
    refused(Code::Forbidden, "no connection has the URL and the secret of this webhook")
        .with_hint("holdfast git webhook")
}
