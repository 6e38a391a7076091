//! `converges`: when faults have ended, exactly what is declared runs, and every node has its newest plan.
//!
//! Every move has ended by then. Its new volumes are gone if it was abandoned, and otherwise its old ones are when
//! their time is over.
//!
//! Plans are sent only when their generation changes. So a plan that changes without its generation would
//! never arrive.

use crate::{
    Violation,
    machine::{Machine, Stage},
};
use holdfast_domain::{
    NodeHealth, State, node_plans, state::InstanceState, volumes::moves::MOVE_SOURCE_KEPT,
};
use holdfast_types::{
    NodeId, Timestamp,
    plan::{NodePlan, NodeRole},
};

/// The invariant's name.
pub const NAME: &str = "converges";

fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(NAME, what())) }
}

/// Checks that the cluster has converged to its declared state.
///
/// `dead` is a node that never returns, so its instances may stay in the state. `log` is the id of the cluster's log.
pub(crate) fn check(
    state: &State,
    machines: &[Machine],
    dead: Option<NodeId>,
    log: &str,
    now: Timestamp,
) -> Result<(), Violation> {
    for (id, record) in &state.volumes.moves {
        ensure(record.phase.has_ended(), || format!("the move {id} is {:?}", record.phase))?;
    }

    // Each process has as many instances as it wants.
    for (id, env) in &state.envs {
        ensure(env.rolling.is_none(), || format!("a deploy of {id} is under way"))?;
        for (process, wanted) in state.wanted(env) {
            let count = state
                .instances_of(*id)
                .filter(|(_, instance)| instance.process == process && Some(instance.node) != dead)
                .count();
            ensure(count == wanted as usize, || format!("{id} has {count} of {process} and wants {wanted}"))?;
        }
    }

    // Each instance is ready, or was given up with the dead node.
    for (id, instance) in &state.instances {
        let is_settled = if Some(instance.node) == dead {
            // Nothing replaces the instance of a failed first deploy, so it stays until its node is confirmed as lost.
            let is_left_over =
                state.envs[&instance.env].serving.is_none() && !state.scheduler.is_lost(instance.node);
            !instance.is_live() || is_left_over
        } else {
            instance.state == InstanceState::Ready
        };
        ensure(is_settled, || format!("{id} is {:?}", instance.state))?;
    }

    for machine in machines.iter().filter(|machine| Some(machine.id) != dead) {
        check_machine(state, machine, log)?;
        check_copies(state, machine, dead, now)?;
    }

    let alerts = &state.scheduler.alerts;
    ensure(alerts.is_empty(), || format!("alerts are raised: {alerts:?}"))
}

/// Checks that a machine is reachable, has the newest plans, and runs exactly what is placed on it.
fn check_machine(state: &State, machine: &Machine, log: &str) -> Result<(), Violation> {
    let name = &machine.name;
    ensure(state.nodes[&machine.id].health == NodeHealth::Reachable, || format!("{name} is offline"))?;

    // An instance that may sleep need not run.
    let running = machine.processes.iter().map(|(id, process)| (*id, process.stage));
    let expected = state
        .instances_on(machine.id)
        .filter(|(id, instance)| !instance.may_sleep() || machine.processes.contains_key(id))
        .map(|(id, _)| (id, Stage::Ready));
    ensure(running.eq(expected), || format!("{name} does not run what is placed there"))?;

    machine.roles.iter().try_for_each(|role| check_plan(state, machine, *role, log))
}

/// Checks that a machine has no copy that a move should have removed.
fn check_copies(
    state: &State,
    machine: &Machine,
    dead: Option<NodeId>,
    now: Timestamp,
) -> Result<(), Violation> {
    let name = &machine.name;
    for (id, _) in machine.disks.iter().filter(|(_, disk)| !disk.is_deleted()) {
        let Some(volume) = state.volumes.get(*id) else {
            return ensure(false, || format!("{name} has {id}, which the log has forgotten"));
        };
        ensure(!volume.is_unfinished_move(), || format!("{name} has {id} of an abandoned move"))?;

        // An old volume also stays with its deleted environment, and if the hash of the new one died with its host.
        let is_expired = volume.ended.is_some_and(|moved| now >= moved.plus(MOVE_SOURCE_KEPT));
        if volume.move_check.is_none() || !is_expired || state.kept_env(volume.env).is_some() {
            continue;
        }
        let target = volume.replaced_by.and_then(|target| state.volumes.get(target));
        let is_hash_lost = target
            .is_some_and(|target| Some(target.node) == dead && target.report.move_hashes.received.is_none());
        ensure(is_hash_lost, || format!("{name} still has {id}, whose move is {:?}", volume.move_check))?;
    }
    Ok(())
}

/// Checks that a machine's role has the plan derived from the current state.
pub(crate) fn check_plan(
    state: &State,
    machine: &Machine,
    role: NodeRole,
    log: &str,
) -> Result<(), Violation> {
    let name = &machine.name;
    if role == NodeRole::Edge {
        let has = &machine.edge_plan.routes;
        let due = node_plans::edge_plan_of(state, log, machine.id).routes;
        return ensure(*has == due, || format!("the edge of {name} has {has:?} and not {due:?}"));
    }
    let (Some(has), Some(due)) = (&machine.plan, node_plans::node_plan(state, log, machine.id)) else {
        return ensure(false, || format!("{name} has no plan"));
    };
    // A change of `kept_images` alone does not produce a new plan.
    let due = NodePlan { kept_images: has.kept_images.clone(), ..due };
    ensure(*has == due, || format!("the agent of {name} has {has:?} and not {due:?}"))
}
