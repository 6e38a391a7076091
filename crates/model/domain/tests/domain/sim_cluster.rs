//! A simulated cluster: an in-memory log, agents that follow their plans, and edges that apply plans with a
//! delay. Every event is checked against the invariants as it is applied.

mod setup;

pub use self::setup::*;
use holdfast_domain::{
    Actor, AppCommand, ClusterCommand, Command, Confirmed, Content, Context, Envelope, Event, Handled,
    InstanceCommand, NewToken, NodeCommand, NodeHealth, Ports, Rejection, State, handle, node_plans,
    plan::{self, NodeStatus, Observed, RoleStatus, Step},
    state::{DeployState, Instance, InstanceState, Node, Route},
    view::Views,
};
use holdfast_types::{
    AppId, ByteSize, DurationMs, EnvId, Epoch, EventId, Generation, InstanceId, MilliCpu, Name, NodeId,
    OrgId, RequestId, RouteId, Timestamp,
    manifest::{Manifest, Strategy},
    microvm::Support,
    plan::{Capacity, Change, Desired, NodeRole, Reason, RouteMatch, Transition},
};
use std::collections::{BTreeMap, BTreeSet};

/// A machine: the state of its agent, and the plan that its edge has applied.
#[derive(Clone, Debug)]
pub struct Machine {
    pub roles: BTreeSet<NodeRole>,
    pub up: bool,
    /// The number of passes until the edge applies the newest plan.
    pub lag: u32,
    pub generation: Generation,
    /// What its leases say of microVMs.
    pub microvms: Option<Support>,
    pub no_user_namespaces: Option<holdfast_types::plan::NoUserNamespaces>,
    pub builds: Option<holdfast_types::build::BuildLimits>,
    reports: BTreeMap<InstanceId, (u64, Life)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Fresh,
    Preparing,
    /// Prepared, and not yet the writer of its volumes.
    Queued,
    Booting,
    Ready,
    Failed,
    Stopped,
}

#[derive(Clone)]
pub struct SimCluster {
    pub state: State,
    pub log: Vec<Envelope>,
    pub views: Views,
    pub observed: Observed,
    pub now: Timestamp,
    pub machines: BTreeMap<NodeId, Machine>,
    pub org: OrgId,
    /// The event at which the next commands were authorized; the head if none.
    pub judged: Option<EventId>,
    random: u128,
}

const START: u64 = 1_800_000_000_000;

impl SimCluster {
    pub fn new() -> Self {
        let now = Timestamp::from_ms(START);
        let mut sim = Self {
            state: State::default(),
            log: Vec::new(),
            views: Views::new(),
            observed: Observed { since: now, ..Observed::default() },
            now,
            machines: BTreeMap::new(),
            org: OrgId::from_u128(0),
            judged: None,
            random: 7,
        };
        let owner = NewToken { name: name("first"), hash: [1; 32], expires: None };
        sim.ok(Command::Cluster(ClusterCommand::Bootstrap {
            cluster: "holdfast-test".into(),
            org: name("acme"),
            owner,
        }));
        sim.org = *sim.state.org_names.get(&name("acme")).expect("created");
        sim
    }

    fn next_random(&mut self) -> u128 {
        // An odd step of full period: every id differs, every run is the same.
        self.random = self
            .random
            .wrapping_mul(0x2360_ED05_1FC6_5DA4_4385_DF64_9FCC_F645)
            .wrapping_add(0x5851_F42D_4C95_7F2D);
        self.random >> 17
    }

    pub fn submit_as(
        &mut self,
        actor: Actor,
        command: &Command,
        request: Option<(RequestId, [u8; 32])>,
        cause: Option<EventId>,
    ) -> Handled {
        let random = self.next_random();
        let context = Context { now: self.now, actor, judged: self.judged, request, cause, random };
        let handled = handle(&self.state, command, &context);
        if let Handled::Decided { events, .. } = &handled {
            for event in events {
                self.write(event.clone(), actor, request.map(|(id, _)| id), cause);
            }
        }
        handled
    }

    fn write(&mut self, event: Event, actor: Actor, request: Option<RequestId>, cause: Option<EventId>) {
        let at = self.now;
        let before = self.state.clone();
        let mut recorded = self.state.record(vec![event], |state, event| {
            let sequence = state.next_sequence(event.subject());
            let id = state.head.next();
            Envelope { id, epoch: Epoch::new(1), at, actor, request, cause, sequence, scope: None, event }
        });
        let envelope = recorded.remove(0);
        self.views.apply(&envelope);
        self.check(&before, &envelope);
        self.log.push(envelope);
    }

    pub fn submit(&mut self, command: Command) -> Result<Vec<Event>, Rejection> {
        self.submit_by(Actor::System, command)
    }

    pub fn submit_by(&mut self, actor: Actor, command: Command) -> Result<Vec<Event>, Rejection> {
        match self.submit_as(actor, &command, None, None) {
            Handled::Decided { events, outcome } => outcome.map(|_| events),
            Handled::Rejected(rejection) => Err(rejection),
            Handled::Repeated(_) => unreachable!("no request was given"),
        }
    }

    #[track_caller]
    pub fn ok(&mut self, command: Command) -> Vec<Event> {
        let text = format!("{command:?}");
        match self.submit(command) {
            Ok(events) => events,
            Err(rejection) => panic!("{text}: {rejection}"),
        }
    }

    pub fn node(&mut self, text: &str, roles: &[NodeRole], memory: ByteSize) -> NodeId {
        let random = self.next_random().to_be_bytes();
        let mut hash = [2; 32];
        let mut credential = [3; 32];
        hash[..16].copy_from_slice(&random);
        credential[..16].copy_from_slice(&random);
        let events = self.ok(Command::Node(NodeCommand::CreateJoin {
            token: NewToken { name: name(text), hash, expires: None },
        }));
        let Event::TokenCreated { token: join, .. } = events[0] else { panic!("a token") };
        let roles: BTreeSet<NodeRole> = roles.iter().copied().collect();
        let capacity = Capacity { memory, cpu: MilliCpu::new(4000) };
        let events = self.ok(Command::Node(NodeCommand::Enrol {
            addressing: Default::default(),
            join,
            name: name(text),
            roles: roles.clone(),
            capacity,
            labels: Default::default(),
            credential,
        }));
        let Event::NodeEnrolled { node, .. } = events[0] else { panic!("a node") };
        let generation = Generation::ZERO;
        self.machines.insert(
            node,
            Machine {
                roles,
                up: true,
                lag: 0,
                generation,
                microvms: None,
                no_user_namespaces: None,
                builds: None,
                reports: BTreeMap::new(),
            },
        );
        self.lease(node);
        node
    }

    pub fn node_named(&self, text: &str) -> NodeId {
        *self.state.node_names.get(&name(text)).unwrap_or_else(|| panic!("no node {text}"))
    }

    /// The node renews its leases.
    pub fn lease(&mut self, id: NodeId) {
        let machine = &self.machines[&id];
        let ports =
            holdfast_types::plan::Listening { http: Some(Default::default()), ..Default::default() }.into();
        let seen =
            RoleStatus { last: self.now, generation: machine.generation, ports, ..RoleStatus::default() };
        let has = |role| machine.roles.contains(&role).then(|| seen.clone());
        let generation = self.state.plan_generation(id).unwrap_or_default();
        let microvms = machine.microvms.clone().map(Into::into);
        let no_user_namespaces = machine.no_user_namespaces.clone().map(Into::into);
        let agent = has(NodeRole::Agent).map(|seen| RoleStatus {
            generation,
            microvms,
            no_user_namespaces,
            layers: Default::default(),
            builds: machine.builds,
            ..seen
        });
        let seen = NodeStatus { agent, edge: has(NodeRole::Edge), apart: None };
        self.observed.nodes.insert(id, seen);
    }

    /// Every running node renews its leases, and edges without lag apply the plan.
    pub fn lease_all(&mut self) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            let newest = self.state.edge_generation;
            let machine = self.machines.get_mut(&id).expect("listed");
            if !machine.up {
                continue;
            }
            match machine.lag {
                0 => machine.generation = newest,
                _ => machine.lag -= 1,
            }
            self.lease(id);
        }
    }

    /// Each agent advances each of its instances by one step; `fate` decides the result of a boot.
    pub fn agents(&mut self, fate: &mut impl FnMut(&State, InstanceId) -> Change) {
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            if !self.machines[&id].up {
                continue;
            }
            let Some(plan) = node_plans::node_plan(&self.state, "test", id) else { continue };
            let mut transitions = Vec::new();
            for (instance, wanted) in &plan.instances {
                let restarts = self.state.instances[instance].restarts;
                let machine = self.machines.get_mut(&id).expect("listed");
                let (sequence, life) = machine.reports.entry(*instance).or_insert((0, Life::Fresh));
                let waits = wanted.desired == Desired::Running
                    && wanted.spec.volumes.iter().any(|it| !plan.volumes[&it.volume].admits(*instance));
                let queued = Change::Waiting { reason: Reason::VolumeInUse, detail: String::new() };
                let step = match *life {
                    Life::Preparing if waits => Some((queued, Life::Queued)),
                    Life::Queued if waits => None,
                    life => next(life, wanted.desired, restarts, || fate(&self.state, *instance)),
                };
                let Some((change, next)) = step else { continue };
                *sequence += 1;
                *life = next;
                let sequence = *sequence;
                let at = self.now;
                transitions.push(Transition { instance: *instance, sequence, at, change });
            }
            if !transitions.is_empty() {
                self.ok(Command::Instance(InstanceCommand::Report { node: id, transitions }));
            }
        }
    }

    /// Sends a manual report for one instance.
    pub fn report(&mut self, instance: InstanceId, change: Change) -> Vec<Event> {
        let node = self.state.instances[&instance].node;
        let sequence = self.state.instances[&instance].report + 1;
        let life = match change {
            Change::Preparing => Life::Preparing,
            Change::Ready => Life::Ready,
            Change::Failed { .. } => Life::Failed,
            Change::Stopped | Change::Collected | Change::Ended(_) => Life::Stopped,
            Change::Finished => Life::Ready,
            _ => Life::Booting,
        };
        let machine = self.machines.get_mut(&node).expect("a simulated node");
        machine.reports.insert(instance, (sequence, life));
        let at = self.now;
        self.ok(Command::Instance(InstanceCommand::Report {
            node,
            transitions: vec![Transition { instance, sequence, at, change }],
        }))
    }

    /// Decides a step. Nothing else happens meanwhile, so it must be accepted.
    pub fn step(&mut self, step: Step) -> Vec<Event> {
        let Step { command, cause, why } = step;
        match self.submit_as(Actor::System, &command, None, Some(cause)) {
            Handled::Decided { events, outcome: Ok(_) } => {
                assert!(!events.is_empty(), "a step must change something: {command:?} ({why})");
                events
            }
            other => panic!("{command:?} ({why}) was not accepted: {other:?}"),
        }
    }

    /// Runs one pass of every planner, and returns the number of steps.
    pub fn plan(&mut self) -> usize {
        let mut taken = 0;
        let mut run = |sim: &mut Self, steps: Vec<Step>| {
            assert!(steps.len() <= holdfast_domain::PLAN_STEPS, "a pass is bounded");
            taken += steps.len();
            steps.into_iter().for_each(|step| drop(sim.step(step)));
        };
        let steps = plan::liveness(&self.state, &self.observed, self.now);
        run(self, steps);
        let steps = plan::memory_caps(&self.state, &self.observed, self.now);
        run(self, steps);
        for env in self.state.envs.keys().copied().collect::<Vec<_>>() {
            let steps = plan::rollout(&self.state, env, &self.observed, self.now);
            run(self, steps);
        }
        taken
    }

    /// A confirmation that acknowledges these invariants.
    pub fn confirmed(&self, acknowledged: &[&str]) -> Confirmed {
        let acknowledged = acknowledged.iter().map(|text| (*text).to_owned()).collect();
        Confirmed { acknowledged, at: self.now, ..confirmed("") }
    }

    /// Deletes an environment, confirming its current content.
    pub fn delete_env(&mut self, env: EnvId) -> Result<Vec<Event>, Rejection> {
        let shown = Content::of_env(&self.state, env);
        let confirmed = Some(self.confirmed(&[]));
        self.submit(Command::App(AppCommand::DeleteEnvironment { env, shown, confirmed }))
    }

    /// Deletes an app, confirming its current content.
    pub fn delete_app(&mut self, app: AppId) -> Result<Vec<Event>, Rejection> {
        let shown = Content::of_app(&self.state, app);
        let confirmed = Some(self.confirmed(&[]));
        self.submit(Command::App(AppCommand::Delete { app, shown, confirmed }))
    }

    /// Disables a node, confirming its current state.
    pub fn disable(&mut self, node: NodeId) -> Result<Vec<Event>, Rejection> {
        let shown = Content::of_node(&self.state, node);
        let confirmed = self.confirmed(&[]);
        self.submit(Command::Node(NodeCommand::Disable { node, shown, confirmed }))
    }

    /// Removes a node and its machine, confirming its current state.
    pub fn remove(&mut self, node: NodeId, acknowledged: &[&str]) -> Result<Vec<Event>, Rejection> {
        let shown = Content::of_removal(&self.state, node);
        let confirmed = self.confirmed(acknowledged);
        let events = self.submit(Command::Node(NodeCommand::Remove { node, shown, confirmed }))?;
        self.machines.remove(&node);
        self.observed.nodes.remove(&node);
        Ok(events)
    }

    pub fn wait(&mut self, span: DurationMs) {
        self.now = self.now.plus(span);
    }

    pub fn env(&self, app: &str, env: &str) -> EnvId {
        let app = self.state.app_names[&(self.org, name(app))];
        self.state.env_names[&(app, name(env))]
    }

    pub fn apply(&mut self, manifest: Manifest) -> Result<Vec<Event>, Rejection> {
        self.submit(apply_command(self.org, manifest, Ports::known(&self.state, &self.observed)))
    }

    /// The number of active edges, and how many of them are not known to be offline.
    fn edges(&self, state: &State) -> (usize, usize) {
        let active = |node: &&Node| {
            node.roles.contains(&NodeRole::Edge) && node.state == holdfast_domain::state::NodeState::Active
        };
        let heard = |id: &NodeId| {
            let seen = self.observed.nodes.get(id).and_then(|seen| seen.edge.as_ref());
            self.now < self.observed.expiry(seen)
        };
        let all =
            state.nodes.iter().filter(|(id, node)| active(&node.as_ref()) && !state.scheduler.is_lost(**id));
        let live = all.clone().filter(|(id, node)| node.health == NodeHealth::Reachable && heard(id));
        (all.count(), live.count())
    }

    /// Whether most edges are offline, so that it is unknown what they serve.
    pub fn edges_are_dark(&self, state: &State) -> bool {
        let (all, live) = self.edges(state);
        live * 2 < all
    }

    /// Counts the ready instances of a process, or of a route if given, that are in the plan of every edge
    /// not known to be offline.
    fn available(&self, state: &State, env: EnvId, process: &Name, route: Option<RouteId>) -> usize {
        let dark = self.edges_are_dark(state);
        let plan = route.map(|_| node_plans::edge_plan(state, "test"));
        let backends = plan.as_ref().zip(route).and_then(|(plan, route)| plan.routes.get(&route));
        let reached = |id: InstanceId| {
            let found = backends.map(|route| route.backends.iter().any(|backend| backend.instance == id));
            route.is_none() || found.unwrap_or(false)
        };
        // If all edges are silent, they are assumed to serve the ready instances.
        let knows = |generation: Generation| {
            dark || state.nodes.iter().all(|(id, node)| {
                let seen = self.observed.nodes.get(id).and_then(|seen| seen.edge.as_ref());
                !node.roles.contains(&NodeRole::Edge)
                    || node.health == NodeHealth::Offline
                    || seen.is_some_and(|seen| seen.generation >= generation)
                    || seen.is_none_or(|seen| self.now >= self.observed.expiry(Some(seen)))
            })
        };
        state
            .instances_of(env)
            .filter(|(id, found)| {
                found.process == *process
                    && found.state == InstanceState::Ready
                    && knows(found.routed)
                    && reached(*id)
            })
            .count()
    }

    fn check(&self, before: &State, envelope: &Envelope) {
        for (id, node) in &self.state.nodes {
            let held = self.state.instances_on(*id).filter(|(_, it)| it.holds_memory() && !it.may_sleep());
            let sum = node.pool.bytes() + held.map(|(id, _)| self.state.memory_of(id).bytes()).sum::<u64>();
            assert_eq!(sum, node.used.bytes(), "what {} holds is what was placed", node.name);
            assert!(sum <= node.capacity.memory.bytes(), "memory_is_never_oversubscribed on {}", node.name);
        }
        let sleepers = self.state.env_instances.iter().filter(|(_, id)| self.state.instances[id].may_sleep());
        assert!(sleepers.eq(&self.state.env_sleepers), "the index has exactly the instances that may sleep");
        match envelope.event {
            // Runs are no replicas.
            Event::InstanceDraining { instance } | Event::InstanceAllocated { instance, .. }
                if before.runs.get(instance).is_some() => {}
            // A restore stops all that have the fenced volume.
            Event::InstanceDraining { instance }
                if before.volumes.of_instance(instance).any(|(_, volume)| !volume.is_current()) => {}
            // An instance with volumes stops before its successor starts.
            Event::InstanceDraining { instance }
                if before.replica_of(instance).is_none()
                    && !before.predecessors.values().any(|it| it.awaited.contains(&instance)) =>
            {
                self.check_stays_up(before, instance);
                self.check_is_proven(before, instance);
            }
            Event::InstanceAllocated { instance, .. } => {
                self.check_runs_alone(before, instance);
                self.check_is_unique(before, instance);
            }
            Event::InstanceReleased { instance, .. } => {
                let unused = !before.instances[&instance].was_ready;
                assert!(unused || !self.edges_are_dark(before), "edges may still send to {instance}");
            }
            _ => {}
        }
        if before.edge_generation != self.state.edge_generation {
            self.check_backends();
        }
    }

    /// Every backend has the port and the PROXY protocol of its own release.
    fn check_backends(&self) {
        for (id, route) in node_plans::edge_plan(&self.state, "test").routes {
            for backend in route.backends {
                let instance = &self.state.instances[&backend.instance];
                let own = &self.state.releases[&instance.release].manifest;
                let declared = own.routes.iter().find(|own| {
                    let has_path =
                        !matches!(&route.matches, RouteMatch::Http { path, .. } if *path != own.path);
                    own.host == route.matches.host() && has_path && own.leads_to(&instance.process)
                });
                let Some(declared) = declared else { continue };
                let port =
                    declared.port.as_ref().and_then(|it| own.processes[&instance.process].port_number(it));
                assert_eq!(Some(backend.address.port()), port, "{id}");
                let proxy_protocol = backend.proxy_protocol.unwrap_or(route.proxy_protocol);
                assert_eq!(proxy_protocol, declared.proxy_protocol, "{id}");
            }
        }
    }

    /// A deploy stops no serving instance, except surplus ones, before one of its own instances is stable.
    fn check_is_proven(&self, before: &State, id: InstanceId) {
        let instance = &before.instances[&id];
        let Some(env) = before.envs.get(&instance.env) else { return };
        let Some((rolling, deploy)) = env.rolling.and_then(|id| Some((id, before.deploys.get(&id)?))) else {
            return;
        };
        let is_replaced = instance.state == InstanceState::Ready && !before.is_as_of(instance, rolling);
        let declared = before.releases[&deploy.release].manifest.processes.get(&instance.process);
        let is_unique = before.is_unique(instance) || declared.is_some_and(|process| process.unique);
        let is_free = before.is_evicted(instance) || is_unique || before.strategy(env) == Strategy::Recreate;
        if !is_replaced || is_free || deploy.state == DeployState::Cutover {
            return;
        }
        let wanted = before.wanted(env).get(&instance.process).copied().unwrap_or(0);
        let stable = |found: &Instance| {
            let settling = before.releases[&found.release].settling(&found.process);
            before.is_as_of(found, rolling) && self.now >= found.since.plus(settling)
        };
        let is_ready =
            |found: &&Instance| found.process == instance.process && found.state == InstanceState::Ready;
        let ready = before.instances_of(instance.env).map(|(_, found)| found.as_ref());
        let ready: Vec<&Instance> = ready.filter(is_ready).collect();
        let left = ready.len() as u32 - 1;
        let served = env.serving.and_then(|_| env.scale.get(&instance.process).copied()).unwrap_or(0);
        assert!(
            wanted == 0 || left >= wanted.max(served) || ready.into_iter().any(stable),
            "{} makes way for what is not stable: {left} left of {served}",
            instance.process
        );
    }

    /// Checks the invariant `unique_runs_once`.
    fn check_is_unique(&self, before: &State, id: InstanceId) {
        let new = &self.state.instances[&id];
        for (other, found) in before.instances_of(new.env).filter(|(_, found)| found.process == new.process) {
            let is_off = before.scheduler.is_lost(found.node) || before.is_fenced_off(other);
            let is_awaited = before.predecessors.get(&id).is_some_and(|it| it.awaited.contains(&other));
            let is_gone = !found.holds_memory() || is_off || is_awaited;
            assert!(is_gone || !(before.is_unique(found) || before.is_unique(new)), "{other} beside {id}");
        }
    }

    /// With the recreate strategy, a new instance never runs alongside one that it replaces.
    fn check_runs_alone(&self, before: &State, id: InstanceId) {
        let instance = &self.state.instances[&id];
        if self.state.strategy(&self.state.envs[&instance.env]) != Strategy::Recreate {
            return;
        }
        for (other, found) in before.instances_of(instance.env) {
            let may_run = found.holds_memory() && before.nodes[&found.node].health == NodeHealth::Reachable;
            let stays = found.is_live() && before.is_as_of(found, instance.deploy);
            // Instances with volumes follow one another by hand-overs.
            let is_other =
                found.process == instance.process && may_run && !stays && self.state.replica_of(id).is_none();
            assert!(!is_other, "{other} still runs, {:?}, beside {id}", found.state);
        }
    }

    /// A drain keeps the desired number of instances available, or the previous number if that is lower.
    fn check_stays_up(&self, before: &State, id: InstanceId) {
        let instance = &before.instances[&id];
        // The instance's removal was confirmed.
        if before.is_evicted(instance) {
            return;
        }
        // A user has taken an adopted volume away from it.
        let own = &before.releases[&instance.release];
        if before.volumes.of_instance(id).any(|(_, volume)| own.declared_volume(&volume.name).is_none()) {
            return;
        }
        let env = &before.envs[&instance.env];
        let Some(target) = env.target().and_then(|id| before.deploys.get(&id)) else { return };
        let manifest = &before.releases[&target.release].manifest;
        if !manifest.processes.contains_key(&instance.process) {
            return;
        }
        let is_unique = before.is_unique(instance) || manifest.processes[&instance.process].unique;
        if is_unique || before.strategy(env) == Strategy::Recreate {
            return;
        }
        let wanted = before.wanted(env).get(&instance.process).copied().unwrap_or(0) as usize;
        // Ignore routes left by a failed deploy, which neither the serving nor the target deploy declares.
        let serving = env.serving.and_then(|id| before.deploys.get(&id));
        let counts = |route: &Route| {
            [Some(target), serving].into_iter().flatten().any(|deploy| {
                let declared = &before.releases[&deploy.release].manifest.routes;
                declared
                    .iter()
                    .any(|own| own.leads_to(&instance.process) && own.key().as_ref() == Some(&route.matches))
            })
        };
        let to_it = |route: &Route| route.leads_to(&instance.process) && counts(route);
        let routes = before.routes_of(instance.env).filter(|(_, route)| to_it(route));
        for route in std::iter::once(None).chain(routes.map(|(id, _)| Some(id))) {
            let was = self.available(before, instance.env, &instance.process, route);
            let is = self.available(&self.state, instance.env, &instance.process, route);
            assert!(
                is >= wanted.min(was),
                "{} ({route:?}): {is} available of {wanted} wanted, {was} before",
                instance.process
            );
        }
    }
}

/// What an agent does next with an instance.
fn next(
    life: Life,
    desired: Desired,
    restarts: u32,
    fate: impl FnOnce() -> Change,
) -> Option<(Change, Life)> {
    match (life, desired) {
        (Life::Stopped, _) => Some((Change::Collected, Life::Stopped)),
        (_, Desired::Stopped) => Some((Change::Stopped, Life::Stopped)),
        (Life::Fresh, _) => Some((Change::Preparing, Life::Preparing)),
        (Life::Preparing | Life::Queued, _) => Some((Change::Booting, Life::Booting)),
        (Life::Booting, _) => Some(match fate() {
            Change::Crashed { reason, detail, .. } => {
                (Change::Crashed { reason, detail, restarts: restarts + 1 }, Life::Booting)
            }
            change @ Change::Failed { .. } => (change, Life::Failed),
            change => (change, Life::Ready),
        }),
        (Life::Ready | Life::Failed, _) => None,
    }
}
