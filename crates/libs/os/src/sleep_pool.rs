//! Decides which environments of a node are awake, within the pool that its plan gives them. Pure: agents and the simulator
//! pass the time, and start and stop the instances.
//!
//! ```text
//!   asleep ── needed, and there is room ──▶ awake ── idle, or its room is needed ──▶ stopping ── no process ──▶ asleep
//! ```
//! Invariants:
//! - An environment is charged from before its first instance starts until its last has ended.
//! - Memory is granted only within the part of the environment's org, and within the sum of all parts.
//! - An environment stops early only for one of its own org, or because a plan has made the org's part smaller.
//! - An environment that is in use stops only in that last case, or if it is a preview and the other is not. It never stops
//!   while it has a run.
//! - Memory that a plan takes from an org is free after [`RETURN_WAIT`], however slowly its programs stop.

use holdfast_types::{
    ByteSize, DurationMs, EnvId, InstanceId, Name, Timestamp,
    sleep::{SleepPlan, SleepState, SleepingEnv},
};
use std::collections::{BTreeMap, BTreeSet};

/// How long requests wait for another environment to become idle, before they are refused. Environments in use get as long
/// to become idle when the pool has become smaller.
const ROOM_WAIT: DurationMs = DurationMs::from_secs(3);
/// How long an org may keep memory that a plan has taken from its part, and a preview memory that another environment
/// waits for. This leaves the default `stop_grace` to an environment that was in use.
pub const RETURN_WAIT: DurationMs = DurationMs::from_secs(20);
/// How long an environment that cannot start leaves the pool to others, once it had to make room.
const FAILING_PAUSE: DurationMs = DurationMs::from_secs(60);
/// How long a refusal is reported, unless the environment wakes.
const REFUSAL_SHOWN: DurationMs = DurationMs::from_secs(600);

/// What the agent sees of an environment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// An edge has requests for it, or a user has a session in it.
    pub is_held: bool,
    /// One of its instances has never been ready, and has not failed either.
    pub has_new_instance: bool,
    /// One of its instances has failed, and is tried again.
    pub is_failing: bool,
    /// One of its instances is on the way to being ready.
    pub is_starting: bool,
    /// One of its instances may use memory.
    pub has_processes: bool,
    /// Its host is short of disk space for a start, so it sleeps only to make room.
    pub might_not_wake: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Asleep,
    Awake,
    Stopping,
}

/// What the instances of an environment may do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub phase: Phase,
    /// The instances that may run. An instance that a plan adds is here once the pool has room for it too.
    pub admitted: BTreeSet<InstanceId>,
    /// The environment waits for memory, and none is about to become free.
    pub is_refused: bool,
    /// The environment is stopping and has kept memory of others for too long, so its instances are killed.
    pub is_overdue: bool,
    /// What it takes of the pool.
    pub memory: ByteSize,
}

#[derive(Clone, Debug, Default)]
struct Entry {
    grant: Grant,
    activity: Activity,
    /// Since when it is not needed; none while it is.
    idle_since: Option<Timestamp>,
    /// Since when it waits for memory, which is its place in the queue.
    waiting_since: Option<Timestamp>,
    /// Since when no memory has been on the way for it.
    blocked_since: Option<Timestamp>,
    refused_at: Option<Timestamp>,
    /// When it was last told to stop.
    stopped_at: Option<Timestamp>,
}

/// The pool of one node.
#[derive(Clone, Debug, Default)]
pub struct SleepPool {
    envs: BTreeMap<EnvId, Entry>,
    /// Since when each org has taken more than its part allows.
    over_since: BTreeMap<Name, Timestamp>,
}

impl SleepPool {
    /// Charges an instance that already runs. Call it before the first [`SleepPool::step`].
    pub fn adopt(&mut self, env: EnvId, instance: InstanceId, memory: ByteSize) {
        let grant = &mut self.envs.entry(env).or_default().grant;
        grant.phase = Phase::Awake;
        if grant.admitted.insert(instance) {
            grant.memory = ByteSize::from_bytes(grant.memory.bytes() + memory.bytes());
        }
    }

    /// What the instances of an environment may do; none if the last plan has no such environment.
    pub fn grant(&self, env: EnvId) -> Option<&Grant> {
        self.envs.get(&env).map(|entry| &entry.grant)
    }

    /// What all environments take of the pool.
    pub fn used(&self) -> ByteSize {
        ByteSize::from_bytes(self.envs.values().map(Entry::charged).sum())
    }

    /// Whether the environments have left all memory that is not in the pool of this plan. Until then no other instance
    /// may take more memory.
    pub fn fits(&self, plan: &SleepPlan) -> bool {
        self.used().bytes() <= pool_bytes(plan)
    }

    /// Whether an instance of an environment may get the higher cap that the plan of the last step gives it.
    pub fn may_grow(&self, plan: &SleepPlan, env: EnvId, instance: InstanceId) -> bool {
        let Some(planned) = plan.envs.get(&env).filter(|planned| planned.instances.contains_key(&instance))
        else {
            return self.fits(plan);
        };
        self.grant(env).is_some_and(|grant| grant.phase == Phase::Asleep || grant.memory >= planned.memory)
    }

    /// The environments that are asleep.
    pub fn asleep(&self, now: Timestamp) -> BTreeMap<EnvId, SleepState> {
        let mut states = BTreeMap::new();
        for (id, entry) in &self.envs {
            if entry.grant.phase != Phase::Asleep {
                continue;
            }
            let shows_refusal = entry
                .refused_at
                .is_some_and(|refused_at| entry.grant.is_refused || now < refused_at.plus(REFUSAL_SHOWN));
            states.insert(*id, if shows_refusal { SleepState::PoolFull } else { SleepState::Asleep });
        }
        states
    }

    /// Decides which environments sleep and wake, after the plan or an activity has changed. `now` must never run back.
    ///
    /// Returns the next time at which a decision may change although nothing else has.
    pub fn step(
        &mut self,
        plan: &SleepPlan,
        activity: impl Fn(EnvId) -> Activity,
        now: Timestamp,
    ) -> Option<Timestamp> {
        self.envs.retain(|id, _| plan.envs.contains_key(id));

        let mut active_by_org = BTreeMap::<&Name, Vec<EnvId>>::new();
        for (id, planned) in &plan.envs {
            let entry = self.envs.entry(*id).or_default();
            entry.observe(planned, activity(*id), now);
            if entry.grant.phase != Phase::Asleep || entry.waiting_since.is_some() {
                active_by_org.entry(&planned.org).or_default().push(*id);
            }
        }

        self.over_since.retain(|org, _| active_by_org.contains_key(org));
        for (org, envs) in &active_by_org {
            let bytes = plan.parts.get(*org).map_or(0, |size| size.bytes());
            let part = Part { plan, org, envs, bytes, now };
            self.shrink(&part);
            self.admit(&part);
        }

        let env_deadlines = self.envs.iter().flat_map(|(id, entry)| entry.deadlines(&plan.envs[id]));
        let org_deadlines =
            self.over_since.values().flat_map(|since| [since.plus(ROOM_WAIT), since.plus(RETURN_WAIT)]);
        env_deadlines.chain(org_deadlines).filter(|deadline| *deadline > now).min()
    }

    /// What the environments of an org take that are in this phase.
    fn charged(&self, part: &Part<'_>, phase: Phase) -> u64 {
        let entries = part.envs.iter().map(|id| &self.envs[id]);
        entries.filter(|entry| entry.grant.phase == phase).map(Entry::charged).sum()
    }

    /// The awake environments of an org that `may_stop` accepts: the longest idle first, and then previews in use.
    fn candidates(&self, part: &Part<'_>, may_stop: impl Fn(EnvId, &Entry) -> bool) -> Vec<EnvId> {
        let mut candidates = part.envs.to_vec();
        candidates.retain(|id| {
            let entry = &self.envs[id];
            entry.grant.phase == Phase::Awake && !part.plan.envs[id].has_run && may_stop(*id, entry)
        });
        candidates.sort_by_key(|id| {
            let entry = &self.envs[id];
            let is_permanent_in_use = entry.idle_since.is_none() && !part.plan.envs[id].is_preview;
            (is_permanent_in_use, entry.activity.is_held, entry.idle_since.is_none(), entry.idle_since)
        });
        candidates
    }

    /// Stops as many of these environments as it takes to free so many bytes.
    fn stop(&mut self, envs: Vec<EnvId>, mut bytes: u64, now: Timestamp) {
        for id in envs {
            if bytes == 0 {
                return;
            }
            let Some(entry) = self.envs.get_mut(&id) else { return };
            bytes = bytes.saturating_sub(entry.charged());
            entry.stop(now);
        }
    }

    /// Gives back what a new plan has taken from the part of an org.
    fn shrink(&mut self, part: &Part<'_>) {
        let awake = self.charged(part, Phase::Awake);
        if awake + self.charged(part, Phase::Stopping) <= part.bytes {
            self.over_since.remove(part.org);
            return;
        }
        let waited = part.now.since(*self.over_since.entry(part.org.clone()).or_insert(part.now));
        let candidates = self.candidates(part, |_, entry| waited >= ROOM_WAIT || entry.idle_since.is_some());
        self.stop(candidates, awake.saturating_sub(part.bytes), part.now);
        if waited >= RETURN_WAIT {
            self.kill_stopping(part, |_, _| true);
        }
    }

    /// Marks the stopping environments of an org that `is_overdue` accepts.
    fn kill_stopping(&mut self, part: &Part<'_>, is_overdue: impl Fn(&SleepingEnv, &Entry) -> bool) {
        for id in part.envs {
            self.envs.entry(*id).and_modify(|entry| {
                entry.grant.is_overdue |=
                    entry.grant.phase == Phase::Stopping && is_overdue(&part.plan.envs[id], entry);
            });
        }
    }

    /// Grants memory to the environments that wait for it, in queue order. `part` is one org's share of the pool.
    ///
    /// If the share is too small, other environments of the org are stopped to make room.
    fn admit(&mut self, part: &Part<'_>) {
        let queue: BTreeSet<QueuePosition> =
            part.envs.iter().filter_map(|id| self.queue_position(part, *id)).collect();
        let is_any_starting = part.envs.iter().any(|id| self.envs[id].activity.is_starting);

        // `promised` adds up the memory that is reserved for environments earlier in the queue. They get it once the
        // environments that make room for them have stopped.
        let mut promised = 0;
        for position in queue {
            let id = position.env;
            if self.envs[&id].grant.phase == Phase::Stopping {
                continue;
            }
            let planned = &part.plan.envs[&id];
            let needed = planned.memory.bytes().saturating_sub(self.envs[&id].charged());

            // The victims are the environments that may be stopped for this one. Stop them only if that frees enough.
            let shortfall = (self.charged(part, Phase::Awake) + promised + needed).saturating_sub(part.bytes);
            let victims = self.victims_for(part, position);
            let freeable: u64 = victims.iter().map(|victim| self.envs[victim].charged()).sum();
            let can_make_room = freeable >= shortfall;
            if can_make_room {
                self.stop(victims, shortfall, part.now);
            }

            // Grant the memory if it is free already. An environment that is stopping still holds its memory.
            let taken = self.charged(part, Phase::Awake) + self.charged(part, Phase::Stopping) + promised;
            let fits_in_part = taken + needed <= part.bytes;
            let is_memory_free = fits_in_part && self.used().bytes() + needed <= pool_bytes(part.plan);
            if is_memory_free {
                self.envs.entry(id).and_modify(|entry| entry.admit(planned));
                continue;
            }

            // Previews that are slow to stop are killed when a permanent environment waits for their memory.
            if !planned.is_preview {
                self.kill_stopping(part, |other, entry| {
                    other.is_preview && entry.has_waited_since_stop(RETURN_WAIT, part.now)
                });
            }
            if can_make_room {
                promised += needed;
            }

            // The environment counts as blocked only if no memory is about to become free. Memory may become free
            // when victims have stopped, or when a starting environment has answered its requests and goes idle.
            let entry = self.envs.get_mut(&id).expect("it is in the queue");
            if promised > 0 || is_any_starting {
                entry.unblock();
            } else {
                entry.block(part.now);
            }
        }
    }

    /// The position of an environment in the queue of its org; none if it does not wait.
    fn queue_position(&self, part: &Part<'_>, env: EnvId) -> Option<QueuePosition> {
        let waiting_since = self.envs[&env].waiting_since?;
        let planned = &part.plan.envs[&env];
        Some(QueuePosition { has_low_priority: planned.is_preview && !planned.has_run, waiting_since, env })
    }

    /// The environments that may be stopped for the one at this position, in the order in which they would be.
    fn victims_for(&self, part: &Part<'_>, position: QueuePosition) -> Vec<EnvId> {
        let planned = &part.plan.envs[&position.env];
        let displaces_previews = !planned.is_preview && part.now >= position.waiting_since.plus(ROOM_WAIT);

        self.candidates(part, |other, entry| {
            if other == position.env {
                return false;
            }
            let is_idle = entry.idle_since.is_some();
            let is_displaced = displaces_previews && part.plan.envs[&other].is_preview;
            // Two deploys that each wait for more memory would wait for ever, so the later one gives way.
            let is_behind = self
                .queue_position(part, other)
                .is_some_and(|other_position| planned.has_run || other_position > position);
            is_idle || is_displaced || (is_behind && !entry.activity.is_held)
        })
    }
}

/// The part of one org during a step.
struct Part<'a> {
    plan: &'a SleepPlan,
    org: &'a Name,
    /// The org's environments that have memory or wait for some.
    envs: &'a [EnvId],
    bytes: u64,
    now: Timestamp,
}

fn pool_bytes(plan: &SleepPlan) -> u64 {
    plan.parts.values().map(|part| part.bytes()).sum()
}

/// Orders the environments of an org that wait for memory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueuePosition {
    /// Previews come last, unless they have a run, for which memory is reserved.
    has_low_priority: bool,
    waiting_since: Timestamp,
    env: EnvId,
}

impl Entry {
    /// Notes that no memory is in sight for it. After [`ROOM_WAIT`] of that, it is refused.
    fn block(&mut self, now: Timestamp) {
        let blocked_since = *self.blocked_since.get_or_insert(now);
        self.grant.is_refused = now >= blocked_since.plus(ROOM_WAIT);
        if self.grant.is_refused {
            self.refused_at = Some(now);
        }
    }

    fn unblock(&mut self) {
        self.blocked_since = None;
        self.grant.is_refused = false;
    }

    const fn charged(&self) -> u64 {
        self.grant.memory.bytes()
    }

    /// Records the latest activity of this environment, and updates its phase and its place in the queue for memory.
    fn observe(&mut self, planned: &SleepingEnv, activity: Activity, now: Timestamp) {
        self.activity = activity;
        let never_sleeps = planned.after.is_none();
        let is_needed = activity.is_held || activity.has_new_instance || never_sleeps;
        if is_needed {
            self.idle_since = None;
        } else {
            self.idle_since.get_or_insert(now);
        }

        // If the plan has lowered the memory, the grant shrinks at once. That is safe, because a plan lowers it only
        // after the node has reported less use.
        self.grant.memory = self.grant.memory.min(planned.memory);

        let is_idle_too_long = self.sleeps_at(planned).is_some_and(|sleeps_at| now >= sleeps_at);
        let is_settled = !activity.is_failing && !activity.is_starting;
        match self.grant.phase {
            Phase::Awake if is_idle_too_long && is_settled => self.stop(now),
            // The grant already covers the planned memory, so the plan's instances are admitted without a wait.
            Phase::Awake if self.grant.memory == planned.memory => self.admit(planned),
            Phase::Stopping if !activity.has_processes => self.grant = Grant::default(),
            _ => {}
        }

        // A failing environment is woken again after a pause, so that its instances are retried.
        let is_retry_due = activity.is_failing && self.has_waited_since_stop(FAILING_PAUSE, now);
        let needs_memory = match self.grant.phase {
            Phase::Awake => self.grant.memory < planned.memory,
            Phase::Asleep | Phase::Stopping => is_needed || is_retry_due,
        };
        if needs_memory {
            self.waiting_since.get_or_insert(now);
        } else {
            self.leave_queue();
        }
    }

    /// Returns true if `wait` has passed since this environment was stopped, or if it was never stopped.
    fn has_waited_since_stop(&self, wait: DurationMs, now: Timestamp) -> bool {
        self.after_stop(wait).is_none_or(|wait_end| wait_end <= now)
    }

    fn after_stop(&self, wait: DurationMs) -> Option<Timestamp> {
        Some(self.stopped_at?.plus(wait))
    }

    fn sleeps_at(&self, planned: &SleepingEnv) -> Option<Timestamp> {
        if self.activity.might_not_wake {
            return None;
        }
        Some(self.idle_since?.plus(planned.after?))
    }

    fn admit(&mut self, planned: &SleepingEnv) {
        self.grant.phase = Phase::Awake;
        self.grant.memory = planned.memory;
        self.grant.admitted = planned.instances.keys().copied().collect();
        self.refused_at = None;
        self.leave_queue();
    }

    const fn leave_queue(&mut self) {
        self.waiting_since = None;
        self.blocked_since = None;
        self.grant.is_refused = false;
    }

    fn stop(&mut self, now: Timestamp) {
        self.stopped_at = Some(now);
        self.grant = if self.activity.has_processes {
            Grant { phase: Phase::Stopping, memory: self.grant.memory, ..Grant::default() }
        } else {
            Grant::default()
        };
    }

    fn deadlines(&self, planned: &SleepingEnv) -> impl Iterator<Item = Timestamp> + use<> {
        let sleep = if self.grant.phase == Phase::Awake { self.sleeps_at(planned) } else { None };
        let retry = if self.activity.is_failing { self.after_stop(FAILING_PAUSE) } else { None };
        let kill = if self.grant.phase == Phase::Stopping { self.after_stop(RETURN_WAIT) } else { None };
        let displacement = self.waiting_since.map(|since| since.plus(ROOM_WAIT));
        let refusal = self.blocked_since.map(|since| since.plus(ROOM_WAIT));
        [sleep, retry, kill, displacement, refusal].into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::{Phase::*, *};

    /// Environments of 100 MiB each, which sleep after ten seconds. Those from 10 on belong to another org.
    struct Fixture {
        plan: SleepPlan,
        pool: SleepPool,
        activity: BTreeMap<EnvId, Activity>,
    }

    fn org(number: u128) -> Name {
        if number < 10 { "acme" } else { "other" }.parse().expect("a name")
    }

    impl Fixture {
        fn new(part_mib: u64) -> Self {
            let mut plan = SleepPlan::default();
            for number in [1, 2, 3, 10] {
                plan.parts.insert(org(number), ByteSize::from_mib(if number < 10 { part_mib } else { 100 }));
                let env = SleepingEnv {
                    org: org(number),
                    after: Some(DurationMs::from_secs(10)),
                    memory: ByteSize::from_mib(100),
                    has_run: false,
                    is_preview: false,
                    instances: [(InstanceId::from_u128(number), Default::default())].into(),
                };
                plan.envs.insert(EnvId::from_u128(number), env);
            }
            Self { plan, pool: SleepPool::default(), activity: BTreeMap::new() }
        }

        fn planned(&mut self, number: u128) -> &mut SleepingEnv {
            self.plan.envs.get_mut(&EnvId::from_u128(number)).expect("it is planned")
        }

        /// Decides while these environments are held. Then the awake ones start, and the others end.
        fn step(&mut self, second: u64, held: &[u128]) -> Vec<Phase> {
            for id in self.plan.envs.keys() {
                self.activity.entry(*id).or_default().is_held = held.contains(&id.as_u128());
            }
            self.pool.step(&self.plan, |id| self.activity[&id], Timestamp::from_ms(second * 1000));
            for (id, activity) in &mut self.activity {
                activity.has_processes = self.pool.envs[id].grant.phase == Awake;
            }
            self.pool.envs.values().map(|entry| entry.grant.phase).collect()
        }
    }

    #[test]
    fn sleeps_when_the_last_hold_is_long_enough_ago() {
        let mut fixture = Fixture::new(100);
        assert_eq!(fixture.step(0, &[])[0], Asleep);
        assert_eq!(fixture.step(1, &[1])[0], Awake);
        assert_eq!(fixture.step(100, &[])[0], Awake);
        assert_eq!(fixture.step(109, &[])[0], Awake);
        assert_eq!(fixture.step(110, &[])[0], Stopping);
        assert_eq!(fixture.step(111, &[])[0], Asleep);
    }

    #[test]
    fn longest_idle_environment_of_the_same_org_makes_room() {
        let mut fixture = Fixture::new(200);
        fixture.step(0, &[1, 2, 10]);
        fixture.step(1, &[1, 2]);
        fixture.step(2, &[1]);
        assert_eq!(fixture.step(3, &[3]), [Awake, Stopping, Asleep, Awake]);
        assert_eq!(fixture.step(4, &[3]), [Awake, Asleep, Awake, Awake]);
    }

    #[test]
    fn full_part_refuses_although_another_org_has_room() {
        let mut fixture = Fixture::new(100);
        fixture.step(0, &[1, 2]);
        assert_eq!(fixture.step(3, &[1, 2]), [Awake, Asleep, Asleep, Asleep]);
        fixture.step(4, &[1]);
        let state =
            |second: u64| fixture.pool.asleep(Timestamp::from_ms(second * 1000))[&EnvId::from_u128(2)];
        assert_eq!([state(5), state(1000)], [SleepState::PoolFull, SleepState::Asleep]);
    }

    #[test]
    fn busy_preview_makes_room_for_production_and_for_no_other_preview() {
        let mut fixture = Fixture::new(100);
        for number in [1, 2] {
            fixture.planned(number).is_preview = true;
        }
        fixture.step(0, &[1, 2]);
        assert_eq!(fixture.step(10, &[1, 2, 3])[..3], [Awake, Asleep, Asleep]);
        assert_eq!(fixture.step(13, &[1, 2, 3])[..3], [Stopping, Asleep, Asleep]);
        assert!(!fixture.pool.envs[&EnvId::from_u128(3)].grant.is_refused);
        // The first request for production gives up, and another comes.
        for (second, held) in [(20, &[1, 2][..]), (33, &[1, 2, 3])] {
            fixture.activity.entry(EnvId::from_u128(1)).or_default().has_processes = true;
            fixture.step(second, held);
        }
        assert!(fixture.pool.envs[&EnvId::from_u128(1)].grant.is_overdue, "its slow stop is cut short");
        for second in [34, 99] {
            assert_eq!(fixture.step(second, &[1, 2, 3])[..3], [Asleep, Asleep, Awake]);
        }
    }

    #[test]
    fn smaller_pool_stops_a_busy_preview_before_busy_production() {
        let mut fixture = Fixture::new(200);
        fixture.planned(2).is_preview = true;
        fixture.step(0, &[1, 2]);
        fixture.plan.parts.insert(org(1), ByteSize::from_mib(100));
        fixture.step(1, &[1, 2]);
        assert_eq!(fixture.step(4, &[1, 2])[..2], [Awake, Stopping]);
    }

    #[test]
    fn environment_that_might_not_wake_sleeps_only_to_make_room() {
        let mut fixture = Fixture::new(100);
        fixture.activity.entry(EnvId::from_u128(1)).or_default().might_not_wake = true;
        fixture.step(0, &[1]);
        fixture.step(1, &[]);
        assert_eq!(fixture.step(99, &[])[0], Awake);
        assert_eq!(fixture.step(100, &[2])[0], Stopping);
    }

    #[test]
    fn smaller_pool_stops_busy_environments_but_no_run() {
        let mut fixture = Fixture::new(200);
        fixture.planned(1).has_run = true;
        fixture.step(0, &[1, 2, 10]);
        fixture.plan.parts.insert(org(1), ByteSize::from_mib(100));
        assert_eq!(fixture.step(1, &[1, 2, 10])[..2], [Awake, Awake]);
        assert_eq!(fixture.step(4, &[1, 2, 10])[..2], [Awake, Stopping]);
        assert!(!fixture.pool.fits(&fixture.plan));
        assert_eq!(fixture.step(5, &[1, 2, 10]), [Awake, Asleep, Asleep, Awake]);
        assert!(fixture.pool.fits(&fixture.plan));
    }

    #[test]
    fn slow_stop_is_cut_short_only_in_memory_of_others() {
        let mut fixture = Fixture::new(200);
        fixture.step(0, &[1, 2]);
        let overdue_at = |fixture: &mut Fixture, second: u64| {
            fixture.activity.entry(EnvId::from_u128(2)).or_default().has_processes = true;
            fixture.step(second, &[1]);
            [1, 2].map(|number| fixture.pool.envs[&EnvId::from_u128(number)].grant.is_overdue)
        };
        assert_eq!([1, 11, 99].map(|second| overdue_at(&mut fixture, second)), [[false; 2]; 3]);
        fixture.plan.parts.insert(org(1), ByteSize::from_mib(100));
        assert_eq!([100, 119].map(|second| overdue_at(&mut fixture, second)), [[false; 2]; 2]);
        assert_eq!(overdue_at(&mut fixture, 120), [false, true]);
    }

    #[test]
    fn deploys_that_both_need_more_memory_take_turns() {
        let mut fixture = Fixture::new(200);
        fixture.step(0, &[1, 2]);
        for number in [1, 2] {
            fixture.planned(number).after = None;
            fixture.planned(number).memory = ByteSize::from_mib(200);
        }
        assert_eq!(fixture.step(1, &[])[..2], [Awake, Stopping]);
        assert_eq!(fixture.step(2, &[])[..2], [Awake, Asleep]);
        assert_eq!(fixture.pool.used(), ByteSize::from_mib(200));
    }

    #[test]
    fn failing_environment_does_not_keep_the_pool() {
        let mut fixture = Fixture::new(100);
        fixture.activity.entry(EnvId::from_u128(1)).or_default().is_failing = true;
        fixture.step(0, &[]);
        assert_eq!(fixture.step(20, &[])[..2], [Awake, Asleep]);
        fixture.step(21, &[2]);
        fixture.step(22, &[2]);
        assert_eq!(fixture.step(23, &[])[..2], [Asleep, Awake]);
        fixture.step(81, &[]);
        assert_eq!(fixture.step(82, &[])[..2], [Awake, Asleep]);
    }
}
