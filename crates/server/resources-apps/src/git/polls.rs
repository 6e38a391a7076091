//! Asks a repository where its branch and its pull requests are, and records what has moved.

use super::{Followed, keys};
use holdfast_domain::{
    Actor,
    git::{Connection, GitStep},
};
use holdfast_git::{
    GitError,
    forge::{ForgeClient, ForgeError},
};
use holdfast_server_http::ApiError;
use holdfast_types::git::{PullRequest, PushKind};
use std::{collections::BTreeMap, time::Duration};

/// The time between polls without a webhook.
const INTERVAL: Duration = Duration::from_secs(30);
/// The least time between polls, however many webhooks arrive.
const PAUSE: Duration = Duration::from_secs(1);
/// The branches that an error names.
const BRANCHES_NAMED: usize = 5;
/// How many pull requests one poll looks up singly, because they are missing from the list of open ones.
const CLOSED_CHECKS_MAX: usize = 5;

/// The commit of each branch.
type Branches = BTreeMap<String, String>;

/// Why a poll has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PollError {
    /// The URL, the token or the deploy key of the connection cannot be used.
    #[error("{}", .0.problem.detail)]
    Access(ApiError),
    /// The branches of the repository cannot be listed.
    #[error(transparent)]
    Git(#[from] GitError),
    /// The branch that is followed is not among the `branches` of the repository.
    #[error("{}", missing_branch(.name, .branches))]
    MissingBranch { name: String, branches: Branches },
    /// The forge did not answer a question about pull requests.
    #[error(transparent)]
    Forge(#[from] ForgeError),
    /// The token with which pushes are recorded is missing or not valid.
    #[error("the connection has no valid token")]
    NoValidToken,
    /// The command that records a commit or a closed pull request has failed.
    #[error("{}", .0.problem.detail)]
    NotRecorded(ApiError),
}

pub(super) async fn run(followed: &Followed) {
    let Some(polls) = followed.connection().map(|connection| followed.http.git.of(connection.since)) else {
        return;
    };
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
pub(super) async fn poll(followed: &Followed) -> Result<(), PollError> {
    let Followed { http, org, .. } = followed;
    let Some(polls) = followed.connection().map(|connection| http.git.of(connection.since)) else {
        return Ok(());
    };
    let _own_turn = polls.turn.lock().await;
    let _turn = http.git.turn(*org, &followed.app).await;

    // The connection may have changed during the wait for the turns.
    let Some(connection) = followed.connection() else { return Ok(()) };
    let outcome = poll_branch(followed, &connection).await;
    polls.note("New commits are not found", outcome.as_ref().err().map(PollError::to_string));
    let branches = outcome?;
    polls.facts.lock().checked = Some(http.core.now());

    if connection.settings.source.previews {
        let failure = poll_pull_requests(followed, &connection, &branches).await.err();
        polls.note("Previews are not up to date", failure.map(|error| error.to_string()));
    }
    Ok(())
}

async fn poll_branch(followed: &Followed, connection: &Connection) -> Result<Branches, PollError> {
    let remote =
        keys::remote(&followed.http, followed.org, &connection.settings).await.map_err(PollError::Access)?;
    let branches = remote.branches(&followed.http.git.egress).await?;

    let name = &connection.settings.source.branch;
    let Some(commit) = branches.get(name) else {
        return Err(PollError::MissingBranch { name: name.clone(), branches });
    };
    record_commit(followed, connection, commit, None).await?;
    Ok(branches)
}

/// Records the pull requests that were closed, and the new commits of those that are open.
async fn poll_pull_requests(
    followed: &Followed,
    connection: &Connection,
    branches: &Branches,
) -> Result<(), PollError> {
    let source = &connection.settings.source;
    let token =
        keys::token(&followed.http, followed.org, &connection.settings).await.map_err(PollError::Access)?;
    let (Some(forge), Some(token)) = (&source.forge, &token) else { return Ok(()) };
    let client = ForgeClient { egress: &followed.http.git.egress, forge, token };
    let open_pulls = client.open_pulls(&source.branch).await?;

    // A known pull request that is missing from the list is either closed or beyond the end of the list.
    let mut unlisted = Vec::new();
    let known_pulls = connection.heads.keys().flatten();
    for &number in known_pulls {
        let is_paused = followed.pause_reason().is_some();
        let is_listed = open_pulls.iter().any(|open| open.number == number);
        if !is_paused && !is_listed {
            unlisted.push(number);
        }
    }

    // Ask the forge about a few of the unlisted pull requests. They are shuffled, so that each is checked eventually.
    unlisted.sort_by_cached_key(|_| followed.http.core.random().u128());
    for pull in unlisted.into_iter().take(CLOSED_CHECKS_MAX) {
        if !client.is_open(pull, &source.branch).await? {
            followed.submit(Actor::System, GitStep::Close { pull }).await.map_err(PollError::NotRecorded)?;
        }
    }

    // Record the commit of each open pull request. After an error the others are still tried, and the first error is
    // returned.
    let mut result = Ok(());
    for open in &open_pulls {
        // The forge's list lags behind the repository, so the commit is taken from the branch. A pull request from a
        // fork has no branch in this repository, and uses the commit from the list.
        let commit = match &open.own_branch {
            Some(name) => branches.get(name),
            None => Some(&open.commit),
        };
        let Some(commit) = commit else { continue };

        let pull = PullRequest { number: open.number, is_fork: open.own_branch.is_none() };
        let outcome = record_commit(followed, connection, commit, Some(pull)).await;
        if result.is_ok() {
            result = outcome;
        }
    }
    result
}

/// Records a push if the branch, or the pull request, has moved to another commit.
async fn record_commit(
    followed: &Followed,
    connection: &Connection,
    commit: &str,
    pull: Option<PullRequest>,
) -> Result<(), PollError> {
    let head = connection.head(pull.map(|pull| pull.number));
    if head.is_some_and(|(_, push)| push.commit.id == commit) {
        return Ok(());
    }

    // The push is recorded with the connection's token, so that it counts against the environment's allowance.
    let state = followed.http.core.state();
    let actor = state.push_actor(followed.env, PushKind::Branch);
    let Some(actor) = actor.filter(|actor| state.is_valid(*actor, followed.http.core.now())) else {
        return Err(PollError::NoValidToken);
    };

    let step = GitStep::See { since: connection.since, commit: commit.to_owned(), pull };
    followed.submit(actor, step).await.map(drop).map_err(PollError::NotRecorded)
}
