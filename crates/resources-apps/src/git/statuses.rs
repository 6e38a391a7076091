//! Shows at the forge what has become of each push. A forge may be public, so it never gets the reason of a failure.

use super::{Followed, console_url, keys};
use crate::routes;
use holdfast_domain::{
    git::{Connection, Push},
    routes::ports::EdgePorts,
};
use holdfast_git::forge::{CommitStatus, ForgeClient};
use holdfast_types::git::PushState;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The wait after the forge has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often one status is tried.
const ATTEMPTS_MAX: u32 = 5;

pub(super) async fn run(followed: &Followed) {
    let mut changes = followed.http.core.relevant_changes();
    let Some(first) = followed.connection().filter(|it| it.settings.source.forge.is_some()) else { return };
    // The last leader may have missed the end of the newest pushes.
    let older = first.pushes.iter().filter(|(number, _)| first.heads.values().all(|head| head != *number));
    let mut posted: BTreeMap<u64, PushState> = older.map(|(number, push)| (*number, shown(push))).collect();
    let mut failures = 0;
    while let Some(connection) = followed.connection() {
        posted.retain(|number, _| connection.pushes.contains_key(number));
        let is_due = |(number, push): &(&u64, &Arc<Push>)| posted.get(number) != Some(&shown(push));
        let Some((number, push)) = connection.pushes.iter().find(is_due) else {
            if changes.changed().await.is_err() {
                return;
            }
            continue;
        };
        let failure = post(followed, &connection, push).await.err();
        failures = if failure.is_some() { (failures + 1) % ATTEMPTS_MAX } else { 0 };
        followed.http.git.of(connection.since).note("The forge lacks a status or a comment", failure);
        if failures == 0 {
            posted.insert(*number, shown(push));
        } else {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// A forge gets one status for all the steps in which nobody has to act.
fn shown(push: &Push) -> PushState {
    match push.state {
        PushState::Queued | PushState::Building | PushState::Built => PushState::Deploying,
        other => other,
    }
}

async fn post(followed: &Followed, connection: &Connection, push: &Push) -> Result<(), String> {
    let Followed { http, org, app, env } = followed;
    let _turn = http.git.turn(*org, app).await;
    let token = keys::token(http, *org, &connection.settings).await.map_err(|it| it.problem.detail)?;
    let Some((forge, token)) = connection.settings.source.forge.as_ref().zip(token.as_ref()) else {
        return Ok(());
    };
    let forge = ForgeClient { egress: &http.git.egress, forge, token };
    let state = http.core.state();
    let label = state.env_label(*env);
    let ports = EdgePorts::known(&state, &http.core.observed().0);
    let served = push.run.iter().flat_map(|(_, target)| state.routes_of(*target));
    let site = served.filter_map(|(_, route)| routes::url(ports, &route.matches)).min_by_key(String::len);
    let console = console_url(http).map(|url| format!("{url}/apps/{label}/git"));
    let description = match shown(push) {
        PushState::Deployed => "Deployed",
        PushState::Skipped => "Skipped, and not deployed",
        PushState::Waiting => "Waiting for a member's approval",
        PushState::Failed => "Failed; `holdfast git` says why",
        PushState::Unknown => "Not deployed: the result of the build is not known",
        _ => "Building and deploying",
    };
    let live = site.filter(|_| push.state == PushState::Deployed);
    let status = CommitStatus {
        context: format!("holdfast/{label}{}", if push.pull.is_some() { "/preview" } else { "" }),
        state: shown(push),
        description: description.to_owned(),
        url: live.clone().or(console),
    };
    forge.set_status(&push.commit.id, &status).await?;
    let Some((pull, url)) = push.pull.zip(live) else { return Ok(()) };
    forge.comment_once(pull.number, &format!("The preview of this pull request is at {url}")).await?;
    Ok(())
}
