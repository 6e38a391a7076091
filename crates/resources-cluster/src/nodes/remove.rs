//! Disables nodes, and removes disabled ones.
//!
//! `drain` moves instances away and keeps the wanted number running, so it is not guarded. `disable` does not wait for
//! replacements. `remove` deletes the node: a reachable one must have stopped everything, and for an offline one the user
//! must confirm that it is switched off.

use holdfast_api::{ActRequest, Code, Override};
use holdfast_domain::{
    Command, Content, NodeCommand, NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, State,
    plan::{DRAIN_WAIT, Observed},
    state::{Node, NodeState},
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
    let found = find(&write.state, node)?;
    let name = format!("nodes disable {}", found.name);
    let shown = Content::of_node(state, node);
    let explained = match found.state {
        NodeState::Disabled => {
            Err(refused(Code::Conflict, format!("node {} is disabled already", found.name)))
        }
        _ => Ok(disabling(state, node, found, &shown)),
    };
    let command = move |confirmed| Command::Node(NodeCommand::Disable { node, shown, confirmed });
    Ok(GuardedAction::new(name, explained, command))
}

/// `POST /v1/nodes/{node}/remove`
pub(crate) async fn remove(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let found = find(&write.state, node)?;
    let name = format!("nodes remove {}", found.name);
    let shown = Content::of_removal(state, node);
    let mut explained = removing(state, node, found, &write.http.core.heartbeats().snapshot(), &shown);
    if let Ok(preview) = &mut explained {
        preview.will.extend(remaining_server(&write.http, found));
    }
    let command = move |confirmed| Command::Node(NodeCommand::Remove { node, shown, confirmed });
    Ok(GuardedAction::new(name, explained, command))
}

/// Says that the server of the same name stays. The last server of a cluster cannot be removed.
fn remaining_server(http: &Http, node: &Node) -> Option<String> {
    let members = http.cluster.as_ref()?.log().status().members;
    let name = node.name.as_str();
    (members.len() > 1 && members.values().any(|member| member.name == name)).then(|| {
        format!("The server {name} stays in the cluster. To remove it too: holdfast cluster remove {name} --reason TEXT")
    })
}

fn find(state: &State, id: NodeId) -> Result<&Node> {
    state.nodes.get(&id).map(AsRef::as_ref).ok_or_else(|| missing(format_args!("node {id}")))
}

fn disabling(state: &State, id: NodeId, node: &Node, content: &Content) -> ActionPreview {
    let name = &node.name;
    let mut will = Vec::new();
    let mut of = BTreeMap::<String, u32>::new();
    for (_, instance) in state.instances_on(id).filter(|(_, instance)| instance.holds_memory()) {
        *of.entry(format!("{}/{}", state.env_label(instance.env), instance.process)).or_default() += 1;
    }
    let count: u32 = of.values().sum();
    if node.roles.contains(&NodeRole::Agent) {
        will.push(format!("{name} accepts no instances until you run: holdfast nodes activate {name}"));
        will.push(format!(
            "This drains and stops {}, even if no replacement is running. Replacements start on other \
             nodes where there is room.",
            holdfast_types::wait::counted(count, "instance")
        ));
    }
    will.extend(warnings::staying_on(state, id));
    if node.roles.contains(&NodeRole::Edge) {
        will.push("Its edge accepts no new connections.".to_owned());
    }
    will.push(
        "It leaves the network between the hosts, so its connections to other hosts end at once.".to_owned(),
    );
    will.push("It gets no secrets, and so makes no backups of its volumes.".to_owned());
    ActionPreview {
        will,
        touches: touched(state, id, &of),
        irreversible: match count {
            0 => Vec::new(),
            _ => vec![
                "The stopped instances lose what they hold in memory, and their open connections.".to_owned(),
            ],
        },
        invariants: vec![proof(
            "route_is_never_crossed",
            format!("an instance is stopped once edges have drained it, or after {DRAIN_WAIT}"),
        )],
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    }
}

/// How many instances of each process are on the node, of how many in total.
fn touched(state: &State, id: NodeId, of: &BTreeMap<String, u32>) -> Vec<String> {
    let mut all = BTreeMap::<String, u32>::new();
    for instance in state.instances.values().filter(|instance| instance.is_live()) {
        *all.entry(format!("{}/{}", state.env_label(instance.env), instance.process)).or_default() += 1;
    }
    let named = of.iter().take(LISTED_NAMES_MAX).map(|(label, here)| {
        let all = all.get(label).copied().unwrap_or(0).max(*here);
        format!("{label}: {here} of {all} instances are on this node.")
    });
    let mut touches: Vec<String> = named.collect();
    let more = of.len().saturating_sub(touches.len());
    if more > 0 {
        touches.push(format!("{more} more processes have instances on this node."));
    }
    let elsewhere = state.nodes.iter().any(|(other, node)| *other != id && node.takes_instances());
    if !of.is_empty() && !elsewhere {
        touches.push("No other node accepts instances, so they are not replaced.".to_owned());
    }
    touches
}

fn removing(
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
    let holds = state.instances_on(id).filter(|(_, instance)| instance.holds_memory()).count();
    let mut invariants = Vec::new();
    let mut overrides = Vec::new();
    match node.health {
        NodeHealth::Offline => overrides.push(Override {
            invariant: PARTIAL_VIEW_REMOVES_NOTHING.to_owned(),
            type_this: format!("{name} is off"),
        }),
        NodeHealth::Reachable => {
            check_stopped(state, id, node, observed, holds)?;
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
    if holds > 0 {
        will.push(format!(
            "{holds} instances that are not known to have stopped are forgotten. If the machine is still \
             on, it keeps running and routing them."
        ));
    }
    Ok(ActionPreview {
        will,
        touches: vec![format!("Only the node {name} ({id}) is affected.")],
        irreversible: warnings::going_with(state, id)
            .chain([format!("The id {id} is never used again.")])
            .collect(),
        invariants,
        overrides,
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    })
}

/// A reachable node can be removed once it has stopped everything.
fn check_stopped(state: &State, id: NodeId, node: &Node, observed: &Observed, holds: usize) -> Result<()> {
    let seen = observed.nodes.get(&id);
    let why = if holds > 0 {
        format!("it is still stopping {holds} instances")
    } else if node.roles.contains(&NodeRole::Edge)
        && seen.and_then(|seen| seen.edge.as_ref()).is_none_or(|edge| edge.generation < state.edge_generation)
    {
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
