//! Confirms that an offline node is switched off, which the control plane cannot know by itself.

use holdfast_api::{ActRequest, Code, Override};
use holdfast_domain::{
    Command, Content, NodeHealth, PARTIAL_VIEW_REMOVES_NOTHING, SchedulerCommand, State, state::Node,
};
use holdfast_resources_apps::{instances, volumes::warnings};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{ActionPreview, GuardedAction, Result, Write, bound, missing, refused};
use holdfast_types::NodeId;

/// `POST /v1/nodes/{node}/confirm-lost`
pub(crate) async fn confirm(write: Write<ActRequest>, node: NodeId) -> Result<GuardedAction> {
    let state = &write.state;
    let record = state.nodes.get(&node).ok_or_else(|| missing(format_args!("node {node}")))?;
    let name = format!("nodes confirm-lost {}", record.name);
    let shown = Content::of_removal(state, node);
    let preview = explain(state, node, record, &shown);
    Ok(GuardedAction::new(name, preview, move |confirmed| {
        Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed })
    }))
}

/// Describes what happens if the user confirms that an offline node is lost. Refuses a node that is still online.
fn explain(state: &State, id: NodeId, node: &Node, content: &Content) -> Result<ActionPreview> {
    let name = &node.name;
    if node.health != NodeHealth::Offline {
        let detail = format!("node {name} is not offline: its lease has not expired");
        return Err(refused(Code::Conflict, detail).with_hint(format!("holdfast nodes drain {name}")));
    }

    // Find the instances that will be replaced on other nodes. Runs and instances with volumes cannot move.
    let mut movable = Vec::new();
    for (instance_id, instance) in state.instances_on(id) {
        let is_tied_to_node = instance.is_run || state.has_volumes(instance_id);
        if instance.holds_memory() && !is_tied_to_node {
            movable.push(instance);
        }
    }

    let mut irreversible = Vec::new();
    for instance in movable.iter().filter(|instance| state.is_unique(instance)).take(LISTED_NAMES_MAX) {
        let label = state.env_label(instance.env);
        let process = &instance.process;
        irreversible.push(format!(
            "{label}/{process} must run only once, and starts on another host. If {name} is still on, it runs twice."
        ));
    }

    let live_count = movable.iter().filter(|instance| instance.is_live()).count();
    let live_instances = holdfast_types::wait::counted(live_count, "instance");
    let mut will = vec![
        format!(
            "This replaces {live_instances} of {name} where there is room, even if many nodes are silent."
        ),
        format!("If {name} returns, it stops the replaced instances and takes new ones."),
    ];
    let volume_warnings = warnings::staying_on(state, id);
    will.extend(volume_warnings);

    Ok(ActionPreview {
        will,
        touches: vec![format!("Only the node {name} ({id}) is affected.")],
        irreversible,
        overrides: vec![Override {
            invariant: PARTIAL_VIEW_REMOVES_NOTHING.to_owned(),
            type_this: format!("{name} is off"),
        }],
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    })
}
