//! Shows at the forge what has become of each push. A forge may be public, so it never gets the reason of a failure.

use super::{Followed, keys};
use crate::routes;
use holdfast_domain::{
    git::{Connection, Push},
    routes::ports::EdgePorts,
};
use holdfast_git::forge::{CommitStatus, ForgeClient, ForgeError};
use holdfast_server_http::ApiError;
use holdfast_types::git::PushState;
use std::{collections::BTreeMap, time::Duration};

/// The wait after the forge has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often one status is tried.
const ATTEMPTS_MAX: u32 = 5;

/// Why a status or a comment was not posted.
#[derive(Debug, thiserror::Error)]
enum PostError {
    /// The token of the connection cannot be decrypted.
    #[error("{}", .0.problem.detail)]
    Token(ApiError),
    /// The forge did not accept it.
    #[error(transparent)]
    Forge(#[from] ForgeError),
}

/// Posts a commit status to the forge whenever the state of a push changes, until the environment is disconnected.
pub(super) async fn run(followed: &Followed) {
    let mut changes = followed.http.core.relevant_changes();
    let Some(initial) = followed.connection() else { return };
    if initial.settings.source.forge.is_none() {
        return;
    }

    // Assume that older pushes have their status already. The newest push of the branch and of each pull request is
    // posted again, because the previous leader may have stopped before posting it.
    let mut posted = BTreeMap::<u64, PushState>::new();
    for (number, push) in &initial.pushes {
        let is_newest = initial.heads.values().any(|head| head == number);
        if !is_newest {
            posted.insert(*number, state_for_forge(push));
        }
    }

    let mut failures = 0;
    while let Some(connection) = followed.connection() {
        posted.retain(|number, _| connection.pushes.contains_key(number));
        let outdated = connection
            .pushes
            .iter()
            .find(|(number, push)| posted.get(*number) != Some(&state_for_forge(push)));
        let Some((number, push)) = outdated else {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        };

        let failure = post(followed, &connection, push).await.err().map(|error| error.to_string());
        let attempts_made = failures + 1;
        let should_retry = failure.is_some() && attempts_made < ATTEMPTS_MAX;

        // Record the failure for the status of the connection. A success clears an earlier one.
        followed.http.git.of(connection.since).note("The forge lacks a status or a comment", failure);

        if should_retry {
            failures += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else {
            // The status was posted, or the last attempt has failed. In both cases it is not tried again.
            failures = 0;
            posted.insert(*number, state_for_forge(push));
        }
    }
}

/// A forge gets one status for all the steps in which no user has to act.
fn state_for_forge(push: &Push) -> PushState {
    match push.state {
        PushState::Queued | PushState::Building | PushState::Built => PushState::Deploying,
        other => other,
    }
}

/// Sets the status of a push's commit at the forge. A deployed pull request also gets a comment with its preview's URL.
async fn post(followed: &Followed, connection: &Connection, push: &Push) -> Result<(), PostError> {
    let Followed { http, org, app, env } = followed;
    let _turn = http.git.turn(*org, app).await;
    let token = keys::token(http, *org, &connection.settings).await.map_err(PostError::Token)?;
    let (Some(forge), Some(token)) = (&connection.settings.source.forge, &token) else { return Ok(()) };
    let client = ForgeClient { egress: &http.git.egress, forge, token };

    // The status links to the deployed site if there is one, and otherwise to the console.
    let state = http.core.state();
    let label = state.env_label(*env);
    let (observed, _) = http.core.observed();
    let ports = EdgePorts::known(&state, &observed);
    let mut site_url = None;
    if push.state == PushState::Deployed
        && let Some((_run, deployed_env)) = push.run
    {
        let urls = state.routes_of(deployed_env).filter_map(|(_, route)| routes::url(ports, &route.matches));
        site_url = urls.min_by_key(String::len);
    }
    let console_page = http.core.console_url().map(|url| format!("{url}/apps/{label}/git"));

    let description = match state_for_forge(push) {
        PushState::Deployed => "Deployed",
        PushState::Skipped => "Skipped, and not deployed",
        PushState::Waiting => "Waiting for a member's approval",
        PushState::Failed => "Failed; `holdfast git` says why",
        PushState::Unknown => "Not deployed: the result of the build is not known",
        _ => "Building and deploying",
    };
    let suffix = if push.pull.is_some() { "/preview" } else { "" };
    let status = CommitStatus {
        context: format!("holdfast/{label}{suffix}"),
        state: state_for_forge(push),
        description: description.to_owned(),
        url: site_url.clone().or(console_page),
    };
    client.set_status(&push.commit.id, &status).await?;

    if let Some(pull) = push.pull
        && let Some(url) = site_url
    {
        client.comment_once(pull.number, &format!("The preview of this pull request is at {url}")).await?;
    }
    Ok(())
}
