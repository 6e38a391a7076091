//! Asks a repository where its branch and its pull requests are, and records what has moved.

use super::{Followed, keys};
use holdfast_domain::{
    Actor,
    git::{Connection, GitStep},
};
use holdfast_git::forge::ForgeClient;
use holdfast_types::git::{PullRequest, PushKind};
use std::{collections::BTreeMap, time::Duration};

/// The time between polls without a webhook.
const INTERVAL: Duration = Duration::from_secs(30);
/// The least time between polls, however many webhooks arrive.
const PAUSE: Duration = Duration::from_secs(1);
/// The branches that an error names.
const BRANCHES_NAMED: usize = 5;
/// The pull requests that one poll asks for, because the list of open ones lacks them.
const CLOSED_CHECKS_MAX: usize = 5;

/// The commit of each branch.
type Branches = BTreeMap<String, String>;

pub(super) async fn run(followed: &Followed) {
    let Some(polls) = followed.connection().map(|it| followed.http.git.of(it.since)) else { return };
    loop {
        let _is_noted = poll(followed).await;
        tokio::time::sleep(PAUSE).await;
        let _is_due = tokio::time::timeout(INTERVAL - PAUSE, polls.hint.notified()).await;
    }
}

pub(super) fn missing_branch(name: &str, all: &Branches) -> String {
    if all.is_empty() {
        return format!("the repository is empty; push the branch {name}");
    }
    let named: Vec<String> = all.keys().take(BRANCHES_NAMED).map(|other| format!("{other:.60}")).collect();
    let more = if all.len() > BRANCHES_NAMED { " and others" } else { "" };
    format!("the repository has no branch {name}; it has {}{more}. Name one with --branch", named.join(", "))
}

/// Polls once. Fails if the branch could not be looked at.
pub(super) async fn poll(followed: &Followed) -> Result<(), String> {
    let Followed { http, org, .. } = followed;
    let Some(polls) = followed.connection().map(|it| http.git.of(it.since)) else { return Ok(()) };
    let _own_turn = polls.turn.lock().await;
    let _turn = http.git.turn(*org, &followed.app).await;
    let Some(connection) = followed.connection() else { return Ok(()) };
    let branches = poll_branch(followed, &connection).await;
    polls.note("New commits are not found", branches.as_ref().err().cloned());
    let branches = branches?;
    polls.facts.lock().checked = Some(http.core.now());
    if connection.settings.source.previews {
        polls.note(
            "Previews are not up to date",
            poll_pull_requests(followed, &connection, &branches).await.err(),
        );
    }
    Ok(())
}

async fn poll_branch(followed: &Followed, connection: &Connection) -> Result<Branches, String> {
    let remote = keys::remote(&followed.http, followed.org, &connection.settings)
        .await
        .map_err(|it| it.problem.detail)?;
    let branches = remote.branches(&followed.http.git.egress).await.map_err(|error| error.to_string())?;
    let name = &connection.settings.source.branch;
    see(followed, connection, branches.get(name).ok_or_else(|| missing_branch(name, &branches))?, None)
        .await?;
    Ok(branches)
}

async fn poll_pull_requests(
    followed: &Followed,
    connection: &Connection,
    branches: &Branches,
) -> Result<(), String> {
    let source = &connection.settings.source;
    let token = keys::token(&followed.http, followed.org, &connection.settings)
        .await
        .map_err(|it| it.problem.detail)?;
    let Some((forge, token)) = source.forge.as_ref().zip(token.as_ref()) else { return Ok(()) };
    let forge = ForgeClient { egress: &followed.http.git.egress, forge, token };
    let open = forge.open_pulls(&source.branch).await?;
    let known = connection.heads.keys().flatten().copied().filter(|_| followed.pause().is_none());
    let mut unlisted: Vec<u64> = known.filter(|number| open.iter().all(|it| it.number != *number)).collect();
    // Some may be open and beyond the list, and must not keep the others from their turn.
    unlisted.sort_by_cached_key(|_| followed.http.core.random().u128());
    for pull in unlisted.into_iter().take(CLOSED_CHECKS_MAX) {
        if !forge.is_open(pull, &source.branch).await? {
            followed.submit(Actor::System, GitStep::Close { pull }).await.map_err(|it| it.problem.detail)?;
        }
    }
    let mut result = Ok(());
    for found in &open {
        // A forge updates a pull request some time after its branch.
        let Some(commit) = found.own_branch.as_ref().map_or(Some(&found.commit), |name| branches.get(name))
        else {
            continue;
        };
        let pull = PullRequest { number: found.number, is_fork: found.own_branch.is_none() };
        result = result.and(see(followed, connection, commit, Some(pull)).await);
    }
    result
}

async fn see(
    followed: &Followed,
    connection: &Connection,
    commit: &str,
    pull: Option<PullRequest>,
) -> Result<(), String> {
    if connection.head(pull.map(|it| it.number)).is_some_and(|(_, known)| known.commit.id == commit) {
        return Ok(());
    }

    // The connection's token pays for it with the environment's allowance.
    let state = followed.http.core.state();
    let actor = state.push_actor(followed.env, PushKind::Branch);
    let Some(actor) = actor.filter(|actor| state.is_valid(*actor, followed.http.core.now())) else {
        return Err("the connection has no valid token".to_owned());
    };

    let step = GitStep::See { since: connection.since, commit: commit.to_owned(), pull };
    followed.submit(actor, step).await.map(drop).map_err(|error| error.problem.detail)
}
