//! Instances of an environment, and of each node.

use crate::instance_state::state_to_api;
use holdfast_api::{ImagePull, InstanceRow, NodeInstances, Page, PlacedInstance, operation::Permission};
use holdfast_domain::{
    NodeHealth, State,
    plan::Observed,
    state::{Instance, InstanceState},
};
use holdfast_server_http::{Read, Result, confirmation::ACTION_LISTED_INSTANCES_MAX, lookup::EnvironmentRef};
use holdfast_types::{InstanceId, InstanceNote, NoteKind};
use serde_json::{Value, json};
use std::sync::Arc;

/// `GET …/instances`
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<InstanceRow>> {
    let observed = read.http.core.heartbeats().snapshot();
    let all = read.state.instances_of(env.id);
    Ok(read
        .page(all.filter_map(|(id, instance)| Some((id.to_string(), row(&read, &observed, id, instance)?)))))
}

/// `GET /v1/instances`. A role on the cluster does not open apps: of others it learns only the counts in `GET /v1/nodes`.
pub(crate) async fn by_node(read: Read, (): ()) -> Result<Page<NodeInstances>> {
    let state = &read.state;
    let observed = read.http.core.heartbeats().snapshot();
    let placed = |(id, instance): (InstanceId, &Arc<Instance>)| {
        let scope = state.env_scope(instance.env)?;
        if !instance.holds_memory() || !read.caller.may(state, Permission::Read, &scope) {
            return None;
        }
        let org = scope.org()?.clone();
        let memory = instance.memory;
        Some(PlacedInstance { org, memory, instance: row(&read, &observed, id, instance)? })
    };
    let nodes =
        read.page(state.nodes.iter().map(|(id, node)| (node.name.to_string(), (*id, node.name.clone()))));
    let rows = nodes.rows.into_iter().map(|(id, node)| NodeInstances {
        node,
        instances: state.instances_on(id).filter_map(placed).collect(),
    });
    Ok(Page { rows: rows.collect(), next: nodes.next })
}

/// What its agent reports about a running instance.
pub(crate) fn notes<'a>(observed: &'a Observed, id: InstanceId, instance: &Instance) -> &'a [InstanceNote] {
    let agent = observed.nodes.get(&instance.node).and_then(|node| node.agent.as_ref());
    agent.and_then(|agent| agent.notes.get(&id)).map(Vec::as_slice).unwrap_or_default()
}

fn row(read: &Read, observed: &Observed, id: InstanceId, instance: &Instance) -> Option<InstanceRow> {
    let state = &read.state;
    let heartbeats = read.http.core.heartbeats();
    let node = state.nodes.get(&instance.node)?;
    let env = state.envs.get(&instance.env)?;
    let app = state.apps.get(&env.app)?;
    let (reason, detail) = match &instance.reason {
        Some((reason, detail)) if instance.state != InstanceState::Ready => {
            (Some(*reason), Some(detail.clone()))
        }
        _ => (None, None),
    };
    Some(InstanceRow {
        id,
        app: app.name.clone(),
        env: env.name.clone(),
        process: instance.process.clone(),
        release: state.releases.get(&instance.release).map_or(0, |release| u64::from(release.number)),
        node: node.name.clone(),
        is_microvm: instance.microvm.is_some(),
        state: match state.runs.get(id).filter(|_| instance.is_live()) {
            Some(run) => crate::tasks::state_of(run).into(),
            None if instance.is_finished() => holdfast_api::InstanceState::Succeeded,
            None if state.counts_as_ready(instance) && observed.sleep_state(instance).is_some() => {
                holdfast_api::InstanceState::Asleep
            }
            None => state_to_api(instance.state),
        },
        reason,
        detail: detail.filter(|text| !text.is_empty()),
        restarts: instance.restarts,
        address: instance.address,
        since: instance.since,
        secrets: instance.secrets,
        notes: notes(observed, id, instance).iter().map(ToString::to_string).collect(),
        lost_at_restart: notes(observed, id, instance)
            .iter()
            .find(|note| note.kind == NoteKind::LostAtRestart)
            .map(ToString::to_string),
        pull: notes(observed, id, instance).iter().find_map(|note| match note.kind {
            NoteKind::Pulling { done_mb, total_mb } => Some(ImagePull { done_mb, total_mb }),
            _ => None,
        }),
        usage: heartbeats.usage(instance.node, id).filter(|_| node.health != NodeHealth::Offline),
    })
}

/// Instances in the explanation of a guarded action.
pub fn facts<'a>(state: &State, instances: impl Iterator<Item = (InstanceId, &'a Arc<Instance>)>) -> Value {
    let row = |(id, instance): (InstanceId, &Arc<Instance>)| {
        json!({
            "instance": id.to_string(),
            "of": format!("{}/{}", state.env_label(instance.env), instance.process),
            "node": state.nodes.get(&instance.node).map(|node| node.name.to_string()),
            "state": state_to_api(instance.state),
        })
    };
    let mut rows: Vec<Value> = instances.map(row).collect();
    let more = rows.len().saturating_sub(ACTION_LISTED_INSTANCES_MAX);
    rows.truncate(ACTION_LISTED_INSTANCES_MAX);
    if more > 0 {
        rows.push(json!({ "instance": format!("and {more} more") }));
    }
    Value::Array(rows)
}
