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
    let found = state.nodes.get(&node).ok_or_else(|| missing(format_args!("node {node}")))?;
    let name = format!("nodes confirm-lost {}", found.name);
    let shown = Content::of_removal(state, node);
    let explained = explain(state, node, found, &shown);
    let command =
        move |confirmed| Command::Scheduler(SchedulerCommand::ConfirmLost { node, shown, confirmed });
    Ok(GuardedAction::new(name, explained, command))
}

fn explain(state: &State, id: NodeId, node: &Node, content: &Content) -> Result<ActionPreview> {
    let name = &node.name;
    if node.health != NodeHealth::Offline {
        let detail = format!("node {name} is not offline: its lease has not expired");
        return Err(refused(Code::Conflict, detail).with_hint(format!("holdfast nodes drain {name}")));
    }
    let movable = || state.instances_on(id).filter(|(id, it)| !it.is_run && !state.has_volumes(*id));
    let running = || movable().map(|(_, instance)| instance).filter(|instance| instance.holds_memory());
    let unique =
        running().filter(|instance| state.is_unique(instance)).take(LISTED_NAMES_MAX).map(|instance| {
            let label = state.env_label(instance.env);
            format!(
                "{label}/{} must run only once, and starts on another host. If {name} is still on, it runs twice.",
                instance.process
            )
        });
    let live =
        holdfast_types::wait::counted(running().filter(|instance| instance.is_live()).count(), "instance");
    let mut will = vec![
        format!("This replaces {live} of {name} where there is room, even if many nodes are silent."),
        format!("If {name} returns, it stops the replaced instances and takes new ones."),
    ];
    will.extend(warnings::staying_on(state, id));
    Ok(ActionPreview {
        will,
        touches: vec![format!("Only the node {name} ({id}) is affected.")],
        irreversible: unique.collect(),
        overrides: vec![Override {
            invariant: PARTIAL_VIEW_REMOVES_NOTHING.to_owned(),
            type_this: format!("{name} is off"),
        }],
        facts: instances::facts(state, state.instances_on(id)),
        state: bound(content),
        ..ActionPreview::default()
    })
}
