//! Disables nodes, and removes disabled ones.
//!
//! `drain` moves instances away and keeps the wanted number running, so it is not guarded. `disable` does not wait for
//! replacements. `remove` deletes the node: a reachable one must have stopped everything, and for an offline one the user
//! must confirm that it is switched off.

use holdfast_api::{ActRequest, Code, Override};
use holdfast_domain::{
    Command, Content, NodeCommand, NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, State,
    plan::{DRAIN_WAIT, Observed},
    state::{Instance, Node, NodeState},
};
use holdfast_resources_apps::{instances, volumes::warnings};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{
    ActionPreview, GuardedAction, Http, Result, Write, bound, missing, proof, refused,
    submission::would_be_refused,
};
use holdfast_types::{NodeId, plan::NodeRole};
use std::collections::BTreeMap;

/// `POST /v1/nodes/{node}/disable`
pub(crate) async fn disable(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let record = find(&write.state, node)?;
    let name = format!("nodes disable {}", record.name);
    let shown = Content::of_node(state, node);
    let preview = match record.state {
        NodeState::Disabled => {
            Err(refused(Code::Conflict, format!("node {} is disabled already", record.name)))
        }
        _ => Ok(disable_preview(state, node, record, &shown)),
    };
    Ok(GuardedAction::new(name, preview, move |confirmed| {
        Command::Node(NodeCommand::Disable { node, shown, confirmed })
    }))
}

/// `POST /v1/nodes/{node}/remove`
pub(crate) async fn remove(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let record = find(&write.state, node)?;
    let name = format!("nodes remove {}", record.name);
    let shown = Content::of_removal(state, node);

    let observed = write.http.core.heartbeats().snapshot();
    let mut preview = removal_preview(state, node, record, &observed, &shown);
    if let Ok(preview) = &mut preview {
        preview.will.extend(remaining_server(&write.http, record));
    }
    Ok(GuardedAction::new(name, preview, move |confirmed| {
        Command::Node(NodeCommand::Remove { node, shown, confirmed })
    }))
}

/// Says that the server of the same name stays. The last server of a cluster cannot be removed.
fn remaining_server(http: &Http, node: &Node) -> Option<String> {
    let members = http.cluster.as_ref()?.log().status().members;
    let name = node.name.as_str();
    let is_server = members.values().any(|member| member.name == name);
    if !is_server || members.len() <= 1 {
        return None;
    }
    Some(format!(
        "The server {name} stays in the cluster. To remove it too: holdfast cluster remove {name} --reason TEXT"
    ))
}

fn find(state: &State, id: NodeId) -> Result<&Node> {
    state.nodes.get(&id).map(AsRef::as_ref).ok_or_else(|| missing(format_args!("node {id}")))
}

/// Describes what disabling a node does to its instances, its edge and its connections.
fn disable_preview(state: &State, id: NodeId, node: &Node, content: &Content) -> ActionPreview {
    let name = &node.name;
    let mut instances_by_process = BTreeMap::<String, u32>::new();
    for (_, instance) in state.instances_on(id).filter(|(_, instance)| instance.holds_memory()) {
        *instances_by_process.entry(process_label(state, instance)).or_default() += 1;
    }
    let count: u32 = instances_by_process.values().sum();

    let mut will = Vec::new();
    if node.roles.contains(&NodeRole::Agent) {
        will.push(format!("{name} accepts no instances until you run: holdfast nodes activate {name}"));
        will.push(format!(
            "This drains and stops {}, even if no replacement is running. Replacements start on other \
             nodes where there is room.",
            holdfast_types::wait::counted(count, "instance")
        ));
    }
    let volume_warnings = warnings::staying_on(state, id);
    will.extend(volume_warnings);
    if node.roles.contains(&NodeRole::Edge) {
        will.push("Its edge accepts no new connections.".to_owned());
    }
    will.push(
        "It leaves the network between the hosts, so its connections to other hosts end at once.".to_owned(),
    );
    will.push("It gets no secrets, and so makes no backups of its volumes.".to_owned());

    let mut irreversible = Vec::new();
    if count > 0 {
        irreversible.push(
            "The stopped instances lose what they hold in memory, and their open connections.".to_owned(),
        );
    }

    ActionPreview {
        will,
        touches: affected_processes(state, id, &instances_by_process),
        irreversible,
        invariants: vec![proof(
            "route_is_never_crossed",
            format!("an instance is stopped once edges have drained it, or after {DRAIN_WAIT}"),
        )],
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    }
}

fn process_label(state: &State, instance: &Instance) -> String {
    format!("{}/{}", state.env_label(instance.env), instance.process)
}

/// How many instances of each process are on the node, of how many in total.
fn affected_processes(state: &State, id: NodeId, local_counts: &BTreeMap<String, u32>) -> Vec<String> {
    let mut total_counts = BTreeMap::<String, u32>::new();
    for instance in state.instances.values().filter(|instance| instance.is_live()) {
        *total_counts.entry(process_label(state, instance)).or_default() += 1;
    }

    let mut touches = Vec::new();
    for (label, local) in local_counts.iter().take(LISTED_NAMES_MAX) {
        let total = total_counts.get(label).copied().unwrap_or(0).max(*local);
        touches.push(format!("{label}: {local} of {total} instances are on this node."));
    }
    let more = local_counts.len().saturating_sub(touches.len());
    if more > 0 {
        touches.push(format!("{more} more processes have instances on this node."));
    }

    let has_other_node = state.nodes.iter().any(|(other, node)| *other != id && node.takes_instances());
    if !local_counts.is_empty() && !has_other_node {
        touches.push("No other node accepts instances, so they are not replaced.".to_owned());
    }
    touches
}

/// Builds the preview for removing a node. Fails if the node is not disabled, or if it still has volumes.
fn removal_preview(
    state: &State,
    id: NodeId,
    node: &Node,
    observed: &Observed,
    content: &Content,
) -> Result<ActionPreview> {
    let name = &node.name;
    if node.state != NodeState::Disabled {
        let detail = format!("node {name} is in use; it has to be disabled before it is removed");
        return Err(refused(Code::Conflict, detail).with_hint(format!("holdfast nodes disable {name}")));
    }
    state.node_has_no_volumes(id).map_err(|rejection| would_be_refused(&rejection))?;

    let unstopped = state.instances_on(id).filter(|(_, instance)| instance.holds_memory()).count();

    // A reachable node reports that its instances have stopped. For an offline node the user must confirm that it is
    // switched off.
    let mut invariants = Vec::new();
    let mut overrides = Vec::new();
    match node.health {
        NodeHealth::Offline => overrides.push(Override {
            invariant: PARTIAL_VIEW_REMOVES_NOTHING.to_owned(),
            type_this: format!("{name} is off"),
        }),
        NodeHealth::Reachable => {
            check_stopped(state, id, node, observed, unstopped)?;
            invariants.push(proof(
                PARTIAL_VIEW_REMOVES_NOTHING,
                "it is reachable and reports that everything is stopped",
            ));
        }
    }

    let mut will = vec![
        format!("This removes {name}. Its credential is revoked, and its name can be used again."),
        "The machine can join again with a new token from: holdfast nodes join-token".to_owned(),
    ];
    if unstopped > 0 {
        will.push(format!(
            "{unstopped} instances that are not known to have stopped are forgotten. If the machine is still \
             on, it keeps running and routing them."
        ));
    }

    let volume_losses = warnings::going_with(state, id);
    let mut irreversible: Vec<String> = volume_losses.collect();
    irreversible.push(format!("The id {id} is never used again."));

    Ok(ActionPreview {
        will,
        touches: vec![format!("Only the node {name} ({id}) is affected.")],
        irreversible,
        invariants,
        overrides,
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    })
}

/// A reachable node can be removed once it has stopped everything.
fn check_stopped(
    state: &State,
    id: NodeId,
    node: &Node,
    observed: &Observed,
    unstopped: usize,
) -> Result<()> {
    let edge = observed.nodes.get(&id).and_then(|report| report.edge.as_ref());
    let has_current_plan = edge.is_some_and(|edge| edge.generation >= state.edge_generation);

    let why = if unstopped > 0 {
        format!("it is still stopping {unstopped} instances")
    } else if node.roles.contains(&NodeRole::Edge) && !has_current_plan {
        "its edge has not confirmed that its routes are removed".to_owned()
    } else {
        return Ok(());
    };
    Err(refused(
        Code::Denied,
        format!("denied by {PARTIAL_VIEW_REMOVES_NOTHING}: node {} is reachable, and {why}", node.name),
    )
    .with_hint("retry later; holdfast nodes shows its instances"))
}
