//! The timeline of a deploy. It comes from the history, so it outlives the deploy's instances.

use crate::{deploys::started, manifest_diff};
use holdfast_api::{DeployTimeline, PhaseKind, TimelineBar, TimelinePhase};
use holdfast_domain::{
    DeployFailure, State,
    state::DeployState,
    view::{Bar, InstancePlacement, Phase},
};
use holdfast_server_http::{Read, Result, lookup::EnvironmentRef, missing, read::fresh};
use holdfast_types::{DeployId, Timestamp};

/// `GET …/deploys/{deploy}/timeline`
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<DeployTimeline> {
    fresh(&read.http, Some(read.state.head)).await?;
    let history = read.http.core.with_views(|views| views.deploys().clone());
    // Taken after the view, so that it lacks no release or node for being too new.
    let state = read.http.core.state();
    let text = &read.path["deploy"];
    let find = |id: DeployId| Some((id, history.deploys.get(&id).filter(|deploy| deploy.env == env.id)?));
    let (id, deploy) =
        text.parse().ok().and_then(find).ok_or_else(|| missing(format_args!("deploy {text}")))?;
    let ended = deploy.steps.last().filter(|step| !step.state.is_active());
    let to = ended.map_or_else(|| read.http.core.now(), |step| step.mark.at);
    let earlier =
        history.envs.get(&env.id).into_iter().flatten().rev().skip_while(|other| **other != id).skip(1);
    let served =
        earlier.filter_map(|other| history.deploys.get(other)).find(|it| it.state == DeployState::Succeeded);
    let before = served.and_then(|served| state.releases.get(&served.release));
    let releases = before.zip(state.releases.get(&deploy.release));
    let changes = releases.map(|(before, after)| manifest_diff::between(before, after)).unwrap_or_default();
    Ok(DeployTimeline {
        from: started(deploy),
        to,
        bars: deploy.timeline.bars.iter().map(|bar| to_api(&state, bar, to)).collect(),
        is_partial: deploy.timeline.is_partial,
        failed: match &deploy.failure {
            Some(DeployFailure::Task { run, .. }) => Some(*run),
            Some(DeployFailure::Attempts { .. } | DeployFailure::Deadline { .. }) => {
                deploy.timeline.suspect()
            }
            Some(DeployFailure::Superseded { .. } | DeployFailure::Deleted) | None => None,
        },
        previous_release: served
            .and_then(|served| state.release_number(env.id, served.release))
            .map(u64::from),
        are_changes_forgotten: served.is_some() && releases.is_none(),
        changes: manifest_diff::without_file_hashes(changes),
    })
}

fn to_api(state: &State, bar: &Bar, end: Timestamp) -> TimelineBar {
    let InstancePlacement { process, release, node, .. } = bar.placed.as_ref();
    let release = state.releases.get(release);
    let is_task = release.is_some_and(|release| release.manifest.tasks.contains_key(process));
    let settling = release.map(|release| release.settling(process)).unwrap_or_default();
    let mut phases = Vec::new();
    let mut push = |name, from, to| phases.push(TimelinePhase { name, from, to });
    for (index, &(phase, from)) in bar.phases.iter().enumerate() {
        let to = bar.phases.get(index + 1).map_or(end, |next| next.1).max(from);
        match phase {
            Phase::Waiting => push(PhaseKind::Waiting, from, to),
            Phase::Pulling => push(PhaseKind::Pulling, from, to),
            Phase::Starting if is_task => push(PhaseKind::Running, from, to),
            Phase::Starting => push(PhaseKind::Starting, from, to),
            Phase::Ready => {
                let stable = from.plus(settling);
                if stable > from {
                    push(PhaseKind::Ready, from, stable.min(to));
                }
                if stable <= to {
                    push(PhaseKind::Stable, stable, to);
                }
            }
            Phase::Failed => push(PhaseKind::Failed, from, to),
            Phase::Draining => push(PhaseKind::Draining, from, to),
            Phase::Ended => {}
        }
    }
    TimelineBar {
        instance: bar.instance,
        process: process.clone(),
        node: state.nodes.get(node).map_or_else(|| node.to_string(), |node| node.name.to_string()),
        release: release.map_or(0, |release| u64::from(release.number)),
        is_task,
        is_old: bar.is_old,
        phases,
        reason: bar.reason.clone(),
    }
}
