//! Instances of an environment, and of each node.

use crate::instance_state::state_to_api;
use holdfast_api::{ImagePull, InstanceRow, NodeInstances, Page, PlacedInstance, operation::Permission};
use holdfast_domain::{
    NodeHealth, State,
    plan::{Observed, PairView},
    state::Instance,
};
use holdfast_server_http::{Read, Result, confirmation::ACTION_LISTED_INSTANCES_MAX, lookup::EnvironmentRef};
use holdfast_types::{InstanceId, InstanceNote, NoteKind};
use serde_json::{Value, json};
use std::sync::Arc;

/// `GET …/instances`
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<InstanceRow>> {
    let observed = read.http.core.heartbeats().snapshot();
    let rows = read.state.instances_of(env.id).filter_map(|(id, instance)| {
        let row = row(&read, &observed, id, instance)?;
        Some((id.to_string(), row))
    });
    Ok(read.page(rows))
}

/// `GET /v1/instances`. A role on the cluster gives no access to apps, so the caller gets only the instances of the
/// environments that it may read. For the others, `GET /v1/nodes` has the counts.
pub(crate) async fn by_node(read: Read, (): ()) -> Result<Page<NodeInstances>> {
    let state = &read.state;
    let observed = read.http.core.heartbeats().snapshot();
    let nodes =
        read.page(state.nodes.iter().map(|(id, node)| (node.name.to_string(), (*id, node.name.clone()))));

    let mut rows = Vec::new();
    for (node_id, node) in nodes.rows {
        let instances = state
            .instances_on(node_id)
            .filter_map(|(id, instance)| placed_row(&read, &observed, id, instance));
        rows.push(NodeInstances { node, instances: instances.collect() });
    }
    Ok(Page { rows, next: nodes.next })
}

/// Describes an instance that holds memory on its node; none if the caller may not read its environment.
fn placed_row(
    read: &Read,
    observed: &Observed,
    id: InstanceId,
    instance: &Instance,
) -> Option<PlacedInstance> {
    let scope = read.state.env_scope(instance.env)?;
    if !instance.holds_memory() || !read.caller.may(&read.state, Permission::Read, &scope) {
        return None;
    }
    let org = scope.org()?.clone();
    Some(PlacedInstance { org, memory: instance.memory, instance: row(read, observed, id, instance)? })
}

/// What its agent reports about a running instance.
pub(crate) fn notes<'a>(observed: &'a Observed, id: InstanceId, instance: &Instance) -> &'a [InstanceNote] {
    let agent = observed.nodes.get(&instance.node).and_then(|node| node.agent.as_ref());
    agent.and_then(|agent| agent.notes.get(&id)).map(Vec::as_slice).unwrap_or_default()
}

/// Describes an instance for the API. Returns `None` if its node, environment or app no longer exists.
fn row(read: &Read, observed: &Observed, id: InstanceId, instance: &Instance) -> Option<InstanceRow> {
    let state = &read.state;
    let node = state.nodes.get(&instance.node)?;
    let env = state.envs.get(&instance.env)?;
    let app = state.apps.get(&env.app)?;

    let (reason, detail) = instance.obstacle().unzip();
    let detail = match instance.start_wait() {
        Some(finding) => Some(format!("not ready: {finding}")),
        None if instance.is_standby && reason.is_none() => {
            Some("a standby, which takes no clients".to_owned())
        }
        None if reason.is_none() && is_failed_primary(read, observed, id) => {
            Some("the primary has failed, and this is its last known state".to_owned())
        }
        None => detail.filter(|detail| !detail.is_empty()).map(str::to_owned),
    };

    let notes = notes(observed, id, instance);
    let lost_at_restart = notes.iter().find(|note| note.kind == NoteKind::LostAtRestart);
    let pull = notes.iter().find_map(|note| match note.kind {
        NoteKind::Pulling { done_mb, total_mb } => Some(ImagePull { done_mb, total_mb }),
        _ => None,
    });
    let is_offline = node.health == NodeHealth::Offline;
    let usage = if is_offline { None } else { read.http.core.heartbeats().usage(instance.node, id) };

    Some(InstanceRow {
        id,
        app: app.name.clone(),
        env: env.name.clone(),
        process: instance.process.clone(),
        release: state.releases.get(&instance.release).map_or(0, |release| u64::from(release.number)),
        node: node.name.clone(),
        is_microvm: instance.microvm.is_some(),
        state: shown_state(state, observed, id, instance),
        reason,
        detail,
        restarts: instance.restarts,
        address: instance.address,
        since: instance.since,
        secrets: instance.secrets,
        notes: notes.iter().map(ToString::to_string).collect(),
        lost_at_restart: lost_at_restart.map(ToString::to_string),
        pull,
        usage,
    })
}

/// Whether an instance is the primary of a pair, and is known to have failed. Its state in the log follows only later.
fn is_failed_primary(read: &Read, observed: &Observed, id: InstanceId) -> bool {
    let state = &read.state;
    let Some((volume, _)) = state.volumes.of_instance(id).next() else { return false };
    let pair = PairView::of(state, observed, volume, read.http.core.heartbeat_time());
    pair.is_some_and(|pair| pair.has_primary_failed())
}

/// The state of an instance as users see it, which also covers runs and sleep.
fn shown_state(
    state: &State,
    observed: &Observed,
    id: InstanceId,
    instance: &Instance,
) -> holdfast_api::InstanceState {
    if instance.is_live()
        && let Some(run) = state.runs.get(id)
    {
        crate::tasks::state_of(run).into()
    } else if instance.is_finished() {
        holdfast_api::InstanceState::Succeeded
    } else if state.counts_as_ready(instance) && observed.sleep_state(instance).is_some() {
        holdfast_api::InstanceState::Asleep
    } else {
        state_to_api(instance.state)
    }
}

/// Instances in the explanation of a guarded action.
pub fn facts<'a>(state: &State, instances: impl Iterator<Item = (InstanceId, &'a Arc<Instance>)>) -> Value {
    let mut rows = Vec::new();
    for (id, instance) in instances {
        rows.push(json!({
            "instance": id.to_string(),
            "of": format!("{}/{}", state.env_label(instance.env), instance.process),
            "node": state.nodes.get(&instance.node).map(|node| node.name.to_string()),
            "state": state_to_api(instance.state),
        }));
    }

    let more = rows.len().saturating_sub(ACTION_LISTED_INSTANCES_MAX);
    rows.truncate(ACTION_LISTED_INSTANCES_MAX);
    if more > 0 {
        rows.push(json!({ "instance": format!("and {more} more") }));
    }
    Value::Array(rows)
}
