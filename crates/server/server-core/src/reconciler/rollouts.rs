//! Chooses the environments that need a pass of the rollout planner, and plans them in groups.
//!
//! The steps of a group are proposed together, so a change of many environments takes few commits of the log. An
//! environment is planned again only if it has changed, a time has come, or it waits for heartbeats.

use super::watchdog::{PLANNER_TIMEOUT, Watchdog};
use crate::{sequencer::BATCH_COMMANDS, writer::Core};
use holdfast_domain::{
    Command, InstanceCommand, State,
    plan::{self, Observed, Rollout, Step},
    state::RouteState,
};
use holdfast_os::Failpoint;
use holdfast_types::{EnvId, EventId, NodeId, Timestamp};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

/// A group ends when it has so many steps. With those of its last environment they fit into one batch of the log.
const GROUP_STEPS: usize = BATCH_COMMANDS - plan::PLAN_STEPS;
/// A group also ends after this time, so that the watchdog's timeout is spent on one environment.
const GROUP_TIME: Duration = Duration::from_millis(100);

/// What the rollout reconciler has seen. A planner that hangs or panics does not move it.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The state that was last searched for changes.
    seen: Arc<State>,
    /// The environments that have changed since their last pass.
    changed: BTreeSet<EnvId>,
    /// The environments that need another pass without a new event.
    waiting: BTreeMap<EnvId, Wait>,
    /// Environments whose planner has failed. Each has a backoff of its own, so that the others go on.
    failing: BTreeMap<EnvId, Watchdog>,
    /// The first environment that the last pass had no time for. The next pass begins there.
    resume_at: Option<EnvId>,
}

/// What an environment waits for.
#[derive(Clone, Copy, Debug)]
struct Wait {
    /// When to look again.
    wake: Option<Timestamp>,
    /// Whether something in progress depends on heartbeats.
    is_in_progress: bool,
}

/// Why the reconciler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wake {
    /// A relevant event was written.
    Event,
    /// New heartbeats, or the timer.
    Heartbeat,
}

/// What all environments of one pass are planned with.
#[derive(Debug)]
struct Inputs {
    state: Arc<State>,
    observed: Observed,
    now: Timestamp,
}

/// What the planner has found for one environment.
#[derive(Debug)]
struct EnvPlan {
    env: EnvId,
    steps: Vec<Step>,
    wait: Wait,
}

impl Cursor {
    /// Plans each environment that needs a pass, and proposes the steps. Returns the number of those environments.
    pub(super) async fn reconcile(&mut self, core: &Core, wake: Wake) -> usize {
        let state = core.state();
        let now = core.heartbeat_time();
        self.find_changes(&state);

        let due = self.due(now, wake);
        let inputs = Arc::new(Inputs { state, observed: core.heartbeats().snapshot(), now });
        let mut round = plan::Round::default();

        let mut done = 0;
        while done < due.len() && !is_outdated(core, &inputs) {
            done += self.run_group(core, &inputs, &mut round, &due[done..], Watchdog::default()).await;
        }
        self.resume_at = due.get(done).copied();

        // The environments whose planner has failed before come last, and each is planned alone.
        for (env, watchdog) in std::mem::take(&mut self.failing) {
            if is_outdated(core, &inputs) {
                self.failing.insert(env, watchdog);
            } else {
                self.run_group(core, &inputs, &mut round, &[env], watchdog).await;
            }
        }
        due.len()
    }

    /// Notes the environments that have changed since the last call, and forgets the deleted ones.
    fn find_changes(&mut self, state: &Arc<State>) {
        let before = std::mem::replace(&mut self.seen, Arc::clone(state));

        // Draining or disabling a node affects idle environments too. After a correction of the log's time backwards,
        // the wake times of earlier passes are wrong.
        let has_node_changed =
            !state.nodes.ptr_eq(&before.nodes) && last_node_change(state) != last_node_change(&before);
        let have_all_changed = has_node_changed || state.is_set_back_from(&before);
        if !have_all_changed && state.envs.ptr_eq(&before.envs) {
            return;
        }

        for (id, env) in &state.envs {
            if have_all_changed || before.envs.get(id).is_none_or(|earlier| earlier.changed != env.changed) {
                self.changed.insert(*id);
            }
        }
        self.changed.retain(|id| state.envs.contains_key(id));
        self.waiting.retain(|id, _| state.envs.contains_key(id));
        self.failing.retain(|id, _| state.envs.contains_key(id));
    }

    /// The environments that need a pass, except the failing ones, in the order in which they are planned.
    fn due(&self, now: Timestamp, wake: Wake) -> Vec<EnvId> {
        let mut due = self.changed.clone();
        for (id, wait) in &self.waiting {
            let may_have_progressed = wake == Wake::Heartbeat && wait.is_in_progress;
            if may_have_progressed || wait.wake.is_some_and(|time| time <= now) {
                due.insert(*id);
            }
        }

        let mut due: Vec<EnvId> = due.into_iter().filter(|id| !self.failing.contains_key(id)).collect();
        let first = due.partition_point(|id| Some(*id) < self.resume_at);
        due.rotate_left(first);
        due
    }

    /// Plans the first environments of `envs` as one group, and proposes their steps. Returns how many it has dealt with,
    /// which is at least one.
    async fn run_group(
        &mut self,
        core: &Core,
        inputs: &Arc<Inputs>,
        round: &mut plan::Round,
        envs: &[EnvId],
        mut watchdog: Watchdog,
    ) -> usize {
        // The planner runs on another thread, so it owns its inputs. It hands over each plan at once. If it fails, the
        // cause is therefore the first environment without a plan.
        let finished = Arc::new(Mutex::new(Vec::new()));
        let planner = {
            let inputs = Arc::clone(inputs);
            let round = std::mem::take(round);
            let envs = envs.to_vec();
            let finished = Arc::clone(&finished);
            move || plan_group(&inputs, round, &envs, &finished)
        };
        let last_index = envs.len() - 1;
        let failed_label = || inputs.state.env_label(envs[finished.lock().len().min(last_index)]);
        let result = watchdog.run(core, failed_label, planner).await;
        let plans = std::mem::take(&mut *finished.lock());

        let mut count = plans.len();
        if let Some(returned_round) = result {
            *round = returned_round;
            // An earlier run for this environment may still hang.
            if !watchdog.is_idle() {
                self.failing.insert(envs[0], watchdog);
            }
        } else {
            self.failing.insert(envs[count.min(last_index)], watchdog);
            count += 1;
        }

        if !is_outdated(core, inputs) {
            let steps = plans.into_iter().flat_map(|plan| self.record(plan)).collect();
            super::propose(core, steps).await;
        }
        count
    }

    /// Notes that an environment was planned, and returns its steps.
    fn record(&mut self, plan: EnvPlan) -> Vec<Step> {
        let EnvPlan { env, steps, wait } = plan;
        self.changed.remove(&env);
        if wait.wake.is_some() || wait.is_in_progress {
            self.waiting.insert(env, wait);
        } else {
            self.waiting.remove(&env);
        }
        steps
    }
}

/// Whether a planner has hung for so long that the copy of the heartbeats is too old to act on.
fn is_outdated(core: &Core, inputs: &Inputs) -> bool {
    core.now() >= inputs.now.plus(PLANNER_TIMEOUT)
}

fn last_node_change(state: &State) -> Option<EventId> {
    state.nodes.values().map(|node| node.changed).max()
}

/// Plans environments in order until the group is full, and adds each plan to `finished`.
fn plan_group(
    inputs: &Inputs,
    mut round: plan::Round,
    envs: &[EnvId],
    finished: &Mutex<Vec<EnvPlan>>,
) -> plan::Round {
    let Inputs { state, observed, now } = inputs;
    let began = Instant::now();

    let mut step_count = 0;
    for &env in envs {
        let Rollout { steps, wake } = round.plan(state, env, observed, *now);
        if steps.iter().any(is_placement) {
            Failpoint::PlacementPlanned.reached();
        }

        step_count += steps.len();
        let is_in_progress = !steps.is_empty() || is_in_progress(state, env);
        finished.lock().push(EnvPlan { env, steps, wait: Wait { wake, is_in_progress } });
        if step_count >= GROUP_STEPS || began.elapsed() >= GROUP_TIME {
            break;
        }
    }
    round
}

fn is_placement(step: &Step) -> bool {
    matches!(
        step.command,
        Command::Instance(InstanceCommand::Allocate { .. } | InstanceCommand::AllocateReplica { .. })
    )
}

/// Whether new heartbeats could change the plan of an environment.
fn is_in_progress(state: &State, env_id: EnvId) -> bool {
    state.envs.get(&env_id).is_some_and(|env| env.rolling.is_some())
        || state.is_moving(env_id)
        || state.has_pairs(env_id)
        || state.runs.of(env_id).any(|(_, run)| run.is_pending())
        || state.routes_of(env_id).any(|(_, route)| route.state != RouteState::Active)
        || state.instances_of(env_id).any(|(_, instance)| !instance.is_live())
        || has_wrong_replica_count(state, env_id)
        || state.instances_of(env_id).any(|(_, instance)| !takes_instances(state, instance.node))
}

fn has_wrong_replica_count(state: &State, env_id: EnvId) -> bool {
    let Some(env) = state.envs.get(&env_id) else { return false };
    let live_count = state.replicas_of(env_id).filter(|(_, instance)| instance.is_live()).count();
    let wanted_count: u64 = state.wanted(env).values().map(|count| u64::from(*count)).sum();
    live_count as u64 != wanted_count
}

fn takes_instances(state: &State, node_id: NodeId) -> bool {
    state.nodes.get(&node_id).is_some_and(|node| node.takes_instances())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_begins_where_the_last_one_ran_out_of_time() {
        let [a, b, c] = [1, 2, 3].map(EnvId::from_u128);
        let mut cursor = Cursor { changed: [a, b, c].into(), ..Cursor::default() };
        assert_eq!(cursor.due(Timestamp::ZERO, Wake::Event), [a, b, c]);

        cursor.resume_at = Some(c);
        assert_eq!(cursor.due(Timestamp::ZERO, Wake::Event), [c, a, b]);
    }
}
