//! Compares the plan with the machine and returns the next steps. Pure: the agent executes the steps.
//!
//! Invariants, each with a test below:
//!
//! - without a plan nothing is done;
//! - an instance that runs as planned is adopted or left alone, never restarted;
//! - an instance that is not in the plan, or is to be stopped, is stopped and then removed;
//! - if everything is as planned, nothing is done.

use holdfast_types::{
    InstanceId,
    plan::{Desired, InstanceSpec, NodePlan},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// All instances that the agent knows of.
pub(crate) type Observed = BTreeMap<InstanceId, InstanceState>;

/// The state of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InstanceState {
    pub(crate) presence: Presence,
    /// The current goal of its supervisor, if it has one.
    pub(crate) goal: Option<Goal>,
    /// The instance's removal has been reported.
    pub(crate) collected: bool,
}

/// What exists of an instance on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// Nothing.
    Absent,
    /// Files, or a run that has ended.
    Remains,
    /// A process.
    Running,
}

/// What a supervisor is to achieve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The instance runs with this specification.
    Run(Arc<InstanceSpec>),
    /// The instance is stopped and removed.
    Stop,
}

/// A step towards the plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Start a supervisor.
    Supervise { id: InstanceId, presence: Presence, goal: Goal },
    /// Change the goal of a supervisor.
    Update { id: InstanceId, goal: Goal },
}

/// The next steps, ordered by instance id.
pub(crate) fn plan(desired: Option<&NodePlan>, observed: &Observed) -> Vec<Step> {
    let Some(desired) = desired else { return Vec::new() };
    let absent = InstanceState { presence: Presence::Absent, goal: None, collected: false };
    let ids: BTreeSet<InstanceId> = desired.instances.keys().chain(observed.keys()).copied().collect();

    let mut steps = Vec::new();
    for id in ids {
        let planned = desired.instances.get(&id);
        let wanted =
            planned.filter(|planned| planned.desired == Desired::Running).map(|planned| &planned.spec);
        let state = observed.get(&id).unwrap_or(&absent);
        steps.extend(next_step(id, wanted, planned.is_some(), state));
    }
    steps
}

/// `wanted` is what the instance is to run with, unless it is to stop.
fn next_step(
    id: InstanceId,
    wanted: Option<&InstanceSpec>,
    is_planned: bool,
    state: &InstanceState,
) -> Option<Step> {
    match &state.goal {
        Some(Goal::Run(current)) if wanted == Some(current) => return None,
        // A stop is always completed. Then the instance can be started again.
        Some(Goal::Stop) => return None,
        Some(Goal::Run(_)) => return Some(Step::Update { id, goal: goal_for(wanted) }),
        None => {}
    }

    // An instance needs no supervisor if nothing is left of it, and its removal does not have to be reported.
    let is_gone = state.presence == Presence::Absent && (state.collected || !is_planned);
    if wanted.is_none() && is_gone {
        return None;
    }
    Some(Step::Supervise { id, presence: state.presence, goal: goal_for(wanted) })
}

fn goal_for(wanted: Option<&InstanceSpec>) -> Goal {
    match wanted {
        Some(spec) => Goal::Run(Arc::new(spec.clone())),
        None => Goal::Stop,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use proptest::prelude::*;

    fn state(presence: Presence) -> InstanceState {
        InstanceState { presence, goal: None, collected: false }
    }

    fn observed(id: u128, state: InstanceState) -> Observed {
        [(InstanceId::from_u128(id), state)].into()
    }

    const RUNNING: Presence = Presence::Running;

    #[test]
    fn no_plan_means_no_action() {
        assert_eq!(plan(None, &observed(1, state(RUNNING))), []);
    }

    #[test]
    fn missing_instances_are_started_and_running_ones_adopted() {
        let wanted = fixtures::plan(1, &[1, 2]);
        let steps = plan(Some(&wanted), &observed(1, state(RUNNING)));
        let found: Vec<Presence> = steps
            .iter()
            .map(|step| match step {
                Step::Supervise { presence, goal: Goal::Run(_), .. } => *presence,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(found, [RUNNING, Presence::Absent]);
    }

    #[test]
    fn instances_that_are_not_in_the_plan_are_stopped() {
        let wanted = fixtures::plan(1, &[]);
        for presence in [RUNNING, Presence::Remains] {
            let stop = Step::Supervise { id: InstanceId::from_u128(3), presence, goal: Goal::Stop };
            assert_eq!(plan(Some(&wanted), &observed(3, state(presence))), [stop]);
        }
    }

    #[test]
    fn a_stopped_instance_is_reported_as_removed_once() {
        let mut wanted = fixtures::plan(1, &[1]);
        wanted.instances.values_mut().for_each(|planned| planned.desired = Desired::Stopped);
        assert_eq!(plan(Some(&wanted), &Observed::default()).len(), 1, "its end has to be reported");
        let gone = InstanceState { collected: true, ..state(Presence::Absent) };
        assert_eq!(plan(Some(&wanted), &observed(1, gone)), []);
    }

    fn any_state() -> impl Strategy<Value = InstanceState> {
        let presence = prop_oneof![Just(Presence::Absent), Just(Presence::Remains), Just(RUNNING)];
        let goal = prop_oneof![
            Just(None),
            Just(Some(Goal::Stop)),
            Just(Some(Goal::Run(Arc::new(fixtures::spec(1)))))
        ];
        (presence, goal, any::<bool>()).prop_map(|(presence, goal, collected)| InstanceState {
            presence,
            goal,
            collected,
        })
    }

    proptest! {
        #[test]
        fn reconciling_twice_changes_nothing(
            all in prop::collection::btree_map(0u128..6, any_state(), 0..6),
            wanted in prop::collection::btree_set(0u128..6, 0..6),
        ) {
            let ids: Vec<u128> = wanted.into_iter().collect();
            let wanted = fixtures::plan(1, &ids);
            let mut observed: Observed =
                all.into_iter().map(|(id, state)| (InstanceId::from_u128(id), state)).collect();
            for step in plan(Some(&wanted), &observed) {
                let (id, goal) = match step {
                    Step::Supervise { id, goal, presence } => {
                        let found = observed.get(&id).map_or(Presence::Absent, |state| state.presence);
                        prop_assert_eq!(presence, found, "a running instance is never restarted");
                        (id, goal)
                    }
                    Step::Update { id, goal } => (id, goal),
                };
                prop_assert_eq!(goal == Goal::Stop, !wanted.instances.contains_key(&id));
                observed.entry(id).or_insert(state(Presence::Absent)).goal = Some(goal);
            }
            prop_assert_eq!(plan(Some(&wanted), &observed), []);
        }
    }
}
