//! The timeline of a deploy. It comes from the history, so it outlives the deploy's instances.

use crate::{deploys::started, manifest_diff};
use holdfast_api::{DeployTimeline, PhaseKind, TimelineBar, TimelinePhase};
use holdfast_domain::{
    DeployFailure, State,
    state::DeployState,
    view::{Bar, DeployHistory, DeployRow, InstancePlacement, Phase},
};
use holdfast_server_http::{Read, Result, lookup::EnvironmentRef, missing, read::fresh};
use holdfast_types::{DeployId, EnvId, Timestamp};

/// `GET …/deploys/{deploy}/timeline`: returns the phases of each instance in a deploy, and what the deploy changed.
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<DeployTimeline> {
    // Wait until the history has caught up with the state.
    fresh(&read.http, Some(read.state.head)).await?;
    let history = read.http.core.with_views(|views| views.deploys().clone());
    // The state is read after the history, so that it has every release and node that the history names.
    let state = read.http.core.state();

    let text = &read.path["deploy"];
    let Some((id, deploy)) = find_deploy(&history, env.id, text) else {
        return Err(missing(format_args!("deploy {text}")));
    };
    let end = match deploy.steps.last() {
        Some(step) if !step.state.is_active() => step.mark.at,
        _ => read.http.core.now(),
    };

    // Compare with the last deploy that succeeded. That is possible only while both releases are still stored.
    let previous = last_success_before(&history, env.id, id);
    let old_release = previous.and_then(|previous| state.releases.get(&previous.release));
    let releases = old_release.zip(state.releases.get(&deploy.release));
    let changes = match releases {
        Some((old, new)) => manifest_diff::between(old, new),
        None => Vec::new(),
    };

    let failed_instance = match &deploy.failure {
        Some(DeployFailure::Task { run, .. }) => Some(*run),
        Some(DeployFailure::Answers(regression)) => Some(regression.instance),
        Some(DeployFailure::WrongPort { instance, .. }) => Some(*instance),
        Some(DeployFailure::Attempts { .. } | DeployFailure::Deadline { .. }) => deploy.timeline.suspect(),
        Some(DeployFailure::Superseded { .. } | DeployFailure::Deleted) | None => None,
    };
    let previous_release = previous.and_then(|previous| state.release_number(env.id, previous.release));
    Ok(DeployTimeline {
        from: started(deploy),
        to: end,
        bars: deploy.timeline.bars.iter().map(|bar| to_api(&state, bar, end)).collect(),
        is_partial: deploy.timeline.is_partial,
        failed: failed_instance,
        previous_release: previous_release.map(u64::from),
        are_changes_forgotten: previous.is_some() && releases.is_none(),
        changes: manifest_diff::shown(&state, Some(&env.record), None, changes),
    })
}

/// Finds a deploy of an environment by the text of its id.
fn find_deploy<'a>(history: &'a DeployHistory, env: EnvId, text: &str) -> Option<(DeployId, &'a DeployRow)> {
    let id = text.parse().ok()?;
    let deploy = history.deploys.get(&id).filter(|deploy| deploy.env == env)?;
    Some((id, deploy))
}

fn last_success_before(history: &DeployHistory, env: EnvId, id: DeployId) -> Option<&DeployRow> {
    let ids = history.envs.get(&env)?;
    let index = ids.iter().rposition(|other| *other == id)?;
    let earlier = ids[..index].iter().filter_map(|other| history.deploys.get(other));
    earlier.map(AsRef::as_ref).rfind(|deploy: &&DeployRow| deploy.state == DeployState::Succeeded)
}

/// Converts the timeline of one instance for the API. Each phase lasts until the next begins, and the last until `end`.
fn to_api(state: &State, bar: &Bar, end: Timestamp) -> TimelineBar {
    let InstancePlacement { process, release: release_id, node, .. } = bar.placed.as_ref();
    let release = state.releases.get(release_id);
    let is_task = release.is_some_and(|release| release.manifest.tasks.contains_key(process));
    let settling = release.map(|release| release.settling(process)).unwrap_or_default();

    let mut phases = Vec::new();
    for (index, &(phase, from)) in bar.phases.iter().enumerate() {
        let next_start = bar.phases.get(index + 1).map_or(end, |(_, start)| *start);
        let to = next_start.max(from);

        let name = match phase {
            Phase::Waiting => PhaseKind::Waiting,
            Phase::Pulling => PhaseKind::Pulling,
            Phase::Starting if is_task => PhaseKind::Running,
            Phase::Starting => PhaseKind::Starting,
            Phase::Failed => PhaseKind::Failed,
            Phase::Draining => PhaseKind::Draining,
            Phase::Ended => continue,
            Phase::Ready => {
                // Split the phase into `Ready` and `Stable`. An instance is stable once it has been ready for the
                // settling time.
                let stable_from = from.plus(settling);
                if stable_from > from {
                    phases.push(TimelinePhase { name: PhaseKind::Ready, from, to: stable_from.min(to) });
                }
                if stable_from <= to {
                    phases.push(TimelinePhase { name: PhaseKind::Stable, from: stable_from, to });
                }
                continue;
            }
        };
        phases.push(TimelinePhase { name, from, to });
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
