//! Set-up that many tests share: nodes, tokens, users, manifests and commands.

use super::{Machine, START, SimCluster};
use holdfast_domain::{
    Actor, Command, Confirmation, Confirmed, Context, Decision, DeployCommand, Done, Envelope, Event,
    Handled, NewToken, Ports, Rejection, Role, State, TokenCommand, UserCommand, codec,
    plan::{self, Difference, RoleStatus, Step},
    state::Holder,
    view::Views,
};
use holdfast_types::{
    ByteSize, DeployId, Digest, DurationMs, EnvId, Epoch, InstanceId, Name, NodeId, OrgId, PersonId,
    Timestamp, TokenId,
    manifest::{self, DeployPolicy, Image, Manifest, Port, Process, ProxyProtocol, RouteMode, SCHEMA},
    plan::{Change, NodeRole, PinnedImage, Reason},
};

impl SimCluster {
    pub fn add_agent(&mut self, name: &str, mib: u64) -> NodeId {
        self.node(name, &[NodeRole::Agent], ByteSize::from_mib(mib))
    }

    pub fn add_edge(&mut self, name: &str) -> NodeId {
        self.node(name, &[NodeRole::Edge], ByteSize::from_mib(0))
    }

    /// Adds a node that is both an agent and an edge.
    pub fn add_host(&mut self, name: &str, mib: u64) -> NodeId {
        self.node(name, &[NodeRole::Agent, NodeRole::Edge], ByteSize::from_mib(mib))
    }

    pub fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.machines.get_mut(&node).expect("a simulated node")
    }

    pub fn agent_status(&mut self, node: NodeId) -> &mut RoleStatus {
        self.observed.nodes.get_mut(&node).and_then(|status| status.agent.as_mut()).expect("a lease")
    }

    pub fn edge_status(&mut self, node: NodeId) -> &mut RoleStatus {
        self.observed.nodes.get_mut(&node).and_then(|status| status.edge.as_mut()).expect("a lease")
    }

    /// One second of leases, agents and planners; returns how many steps the planners took.
    pub fn tick(&mut self, mut fate: impl FnMut(&State, InstanceId) -> Change) -> usize {
        self.wait(DurationMs::from_secs(1));
        self.lease_all();
        self.agents(&mut fate);
        self.plan()
    }

    /// Lets time pass; every instance that boots becomes ready.
    pub fn run(&mut self, seconds: u32) {
        self.run_with(seconds, |_, _| Change::Ready);
    }

    pub fn run_with(&mut self, seconds: u32, mut fate: impl FnMut(&State, InstanceId) -> Change) {
        for _ in 0..seconds {
            self.tick(&mut fate);
        }
    }

    pub fn explain(&self, env: EnvId) -> Vec<Difference> {
        plan::explain(&self.state, env, &self.observed, self.now)
    }

    /// The verdict of a leader to which all links are up.
    pub fn verdict(&self, env: EnvId) -> plan::EnvVerdict {
        let links = plan::DeadLinks::new();
        plan::Verdicts::new(&self.state, &self.observed, Some(&links), self.now).of(env).expect("it exists")
    }

    pub fn rollout(&self, env: EnvId) -> Vec<Step> {
        plan::rollout(&self.state, env, &self.observed, self.now)
    }

    #[track_caller]
    pub fn latest_deploy(&self, env: EnvId) -> DeployId {
        self.state.envs[&env].latest.expect("a deploy")
    }

    /// The outcome of a command that must reach a decision.
    #[track_caller]
    pub fn decide_as(&mut self, actor: Actor, command: &Command) -> Result<Done, Rejection> {
        match self.submit_as(actor, command, None, None) {
            Handled::Decided { outcome, .. } => outcome,
            other => panic!("{other:?}"),
        }
    }

    pub fn create_token(&mut self, hash: u8, role: Role, expires: Option<Timestamp>) -> TokenId {
        let token = NewToken { expires, ..new_token(hash) };
        let events = self.ok(Command::Token(TokenCommand::Create { org: self.org, role, token }));
        let Event::TokenCreated { token, .. } = events[0] else { panic!("{events:?}") };
        token
    }

    pub fn issue_token(&mut self, hash: u8, role: Role, holder: Holder) -> TokenId {
        let token = new_token(hash);
        let events = self.ok(Command::Token(TokenCommand::Issue { org: self.org, role, holder, token }));
        let Event::TokenCreated { token, .. } = events[0] else { panic!("{events:?}") };
        token
    }

    pub fn add_user(&mut self, user: &str, role: Role) -> PersonId {
        let add = UserCommand::Add { org: self.org, name: name(user), role, hash: "hash".into() };
        let events = self.ok(Command::User(add));
        let Event::UserAdded { person, .. } = events[0] else { panic!("{events:?}") };
        person
    }

    /// The next envelope of the log, for tests that apply an event without a command.
    pub fn envelope(&self, event: Event) -> Envelope {
        let id = self.state.head.next();
        let epoch = Epoch::new(1);
        let actor = Actor::System;
        Envelope {
            id,
            epoch,
            at: self.now,
            actor,
            request: None,
            cause: None,
            sequence: 1,
            scope: None,
            event,
        }
    }

    /// The stored log gives the present state and the present `config` view, and a snapshot can hold the views.
    pub fn assert_replays(&self) {
        let mut state = State::default();
        let mut views = Views::new();
        for envelope in &self.log {
            let decoded =
                codec::decode(envelope.id, envelope.epoch, &codec::encode(envelope)).expect("decoded");
            state.apply(&decoded);
            views.apply(&decoded);
        }
        assert_eq!(state, self.state);
        assert_eq!(views.fingerprint("config"), self.views.fingerprint("config"));
        let rows = views.rows_at(state.head).expect("no view is quarantined");
        let stored = postcard::to_vec(&rows).expect("a snapshot");
        let loaded = Views::from_rows(postcard::from_bytes(&stored).expect("decoded"), state.head);
        assert_eq!((loaded.deploys(), loaded.config()), (views.deploys(), views.config()));
    }
}

/// Every test also shows that a snapshot can hold its last state. A server would replay the whole log instead.
impl Drop for SimCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let snapshot = postcard::to_vec(&self.state).expect("a snapshot");
            assert_eq!(postcard::from_bytes::<State>(&snapshot).expect("decoded"), self.state);
        }
    }
}

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub fn new_token(hash: u8) -> NewToken {
    NewToken { name: name("test"), hash: [hash; 32], expires: None }
}

pub fn confirmed(reason: &str) -> Confirmed {
    let actor = Actor::System;
    let kind = Confirmation::Person;
    let at = Timestamp::from_ms(START);
    Confirmed { actor, kind, acknowledged: Vec::new(), reason: reason.into(), at }
}

pub fn apply_command(org: OrgId, manifest: Manifest, ports: Ports) -> Command {
    let env = name("prod");
    let images = pins(&manifest);
    Command::Deploy(DeployCommand::Apply { org, env, manifest: Box::new(manifest), images, ports })
}

pub fn scale(env: EnvId, process: &str, replicas: u32) -> Command {
    Command::Deploy(DeployCommand::Scale { env, process: name(process), replicas })
}

pub fn set_role(person: PersonId, role: Role) -> Command {
    Command::User(UserCommand::Set { person, role: Some(role), hash: None })
}

pub fn kinds(events: &[Event]) -> Vec<&'static str> {
    events.iter().map(Event::kind).collect()
}

pub fn pins(manifest: &Manifest) -> holdfast_types::image::Pins {
    holdfast_types::image::Pins::new(manifest, |_, reference| std::sync::Arc::new(image(reference).into()))
}

pub fn image(reference: &str) -> PinnedImage {
    let mut bytes = [0; 32];
    bytes[..reference.len().min(32)].copy_from_slice(&reference.as_bytes()[..reference.len().min(32)]);
    PinnedImage { reference: reference.to_owned(), digest: Digest::from_sha256(bytes) }
}

/// A manifest with image `tag`, processes with replicas and memory, and a host routed to the first process.
pub fn manifest(app: &str, tag: &str, processes: &[(&str, u32, u64)], host: Option<&str>) -> Manifest {
    let process = |replicas, mib| Process {
        replicas,
        ports: vec![Port { name: name("http"), port: 8080, protocol: None }],
        ..Process::new(ByteSize::from_mib(mib))
    };
    let route = |host: &str| manifest::Route {
        host: Some(host.parse().expect("a host name")),
        ..manifest::Route::new(RouteMode::Tls, name(processes[0].0), name("http"))
    };
    Manifest {
        schema: SCHEMA,
        sleep_after: None,
        app: name(app),
        image: Image { reference: format!("registry.test/{app}:{tag}") },
        processes: processes.iter().map(|(text, count, mib)| (name(text), process(*count, *mib))).collect(),
        tasks: Default::default(),
        routes: host.map(route).into_iter().collect(),
        volumes: Vec::new(),
        secrets: Default::default(),
        config: Default::default(),
        deploy: DeployPolicy {
            deadline: DurationMs::from_secs(60),
            stable: DurationMs::from_ms(0),
            ..DeployPolicy::default()
        },
        network: Default::default(),
    }
}

/// The same with the port of every process renamed and moved, and this PROXY protocol.
pub fn with_port(mut manifest: Manifest, port: &str, number: u16, proxy_protocol: ProxyProtocol) -> Manifest {
    for process in manifest.processes.values_mut() {
        process.ports = vec![Port { name: name(port), port: number, protocol: None }];
    }
    for route in &mut manifest.routes {
        route.port = Some(name(port));
        route.proxy_protocol = proxy_protocol;
    }
    manifest
}

pub fn crashed(reason: Reason) -> Change {
    Change::Crashed { reason, detail: String::new(), restarts: 1 }
}

/// Decides a command without applying it.
pub fn decision(sim: &SimCluster, command: &Command) -> Result<Decision, Rejection> {
    let context =
        Context { now: sim.now, actor: Actor::System, judged: None, request: None, cause: None, random: 1 };
    holdfast_domain::decide(&sim.state, command, &context)
}
