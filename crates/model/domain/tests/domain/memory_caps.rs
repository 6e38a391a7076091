//! Caps that are fitted or set by hand: when memory is free, what outlives deploys, and when a default returns.

use crate::{
    quotas::{self, MIB},
    sim_cluster::{SimCluster, crashed, manifest, name},
};
use holdfast_domain::{
    Command, Event, NodeChanges, NodeCommand, Rejection,
    memory_caps::{Cap, CapCommand, ShortageKind, shortage, waiting_for_room},
};
use holdfast_types::{
    ByteSize, EnvId, InstanceId, NodeId, Timestamp,
    manifest::Manifest,
    memory_caps::{CapState, Resize, fitted, is_near},
    plan::Reason,
    quota::Resource,
};

/// The events of memory caps.
pub fn events() -> Vec<Event> {
    let [size, replaces] = [64, 512].map(ByteSize::from_mib);
    let cap = Some(Cap {
        size,
        state: CapState::Fitted,
        since: Timestamp::from_ms(1),
        replaces,
        replaces_declared: false,
    });
    vec![
        Event::CapSet { env: EnvId::from_u128(4), process: name("web"), cap },
        Event::CapAcknowledged { instance: InstanceId::from_u128(7) },
    ]
}

pub fn fit(env: EnvId, process: &str, mib: u64) -> Command {
    Command::Cap(CapCommand::Fit { env, caps: [(name(process), ByteSize::from_mib(mib))].into() })
}

pub fn set(env: EnvId, process: &str, mib: Option<u64>) -> Command {
    Command::Cap(CapCommand::Set { env, caps: [(name(process), mib.map(ByteSize::from_mib))].into() })
}

/// The same manifest with its caps as defaults.
pub fn with_defaults(mut manifest: Manifest) -> Manifest {
    manifest.processes.values_mut().for_each(|process| process.default_memory = process.memory.take());
    manifest
}

/// The same manifest with programs that size themselves.
pub fn on_jvm(mut manifest: Manifest) -> Manifest {
    for process in manifest.processes.values_mut() {
        process.command = vec!["/usr/bin/java".to_owned()];
    }
    manifest
}

fn web(app: &str, tag: &str, mib: u64) -> Manifest {
    manifest(app, tag, &[("web", 1, mib)], None)
}

/// A host of 1 GiB on which `shop/prod` serves.
struct Fixture {
    sim: SimCluster,
    node: NodeId,
    env: EnvId,
}

impl Fixture {
    fn with(manifest: Manifest) -> Self {
        let mut sim = SimCluster::new();
        let node = sim.add_host("a", 1024);
        sim.apply(manifest).expect("accepted");
        sim.run(40);
        Self { env: sim.env("shop", "prod"), sim, node }
    }

    /// Its default of 512 MiB is lowered to 64 MiB.
    fn fitted() -> Self {
        let mut fixture = Self::with(with_defaults(web("shop", "1", 512)));
        fixture.change(fit(fixture.env, "web", 64));
        fixture
    }

    fn change(&mut self, command: Command) {
        self.sim.ok(command);
        self.sim.run(40);
    }

    fn deploy(&mut self, manifest: Manifest) {
        self.sim.apply(manifest).expect("accepted");
        self.sim.run(40);
    }

    fn instance(&self) -> InstanceId {
        self.sim.state.instances_of(self.env).next().expect("an instance").0
    }

    fn used_mib(&self) -> u64 {
        self.sim.state.nodes[&self.node].used.bytes() / MIB
    }

    fn cap_state(&self) -> CapState {
        self.sim.state.envs[&self.env].caps[&name("web")].state
    }

    fn come_near(&mut self) {
        self.sim.agent_status(self.node).near_cap = [self.instance()].into();
        self.sim.plan();
    }
}

#[test]
fn fitted_cap_is_never_near_its_peak() {
    for peak in (0..5000).map(ByteSize::from_mib) {
        for resize in [Resize::Live, Resize::Replace] {
            assert!(
                !is_near(peak.bytes() / 3 * 4, fitted(peak, resize).bytes()),
                "{peak} may grow by a third"
            );
        }
    }
}

#[test]
fn memory_is_free_when_the_host_applies_the_lower_cap() {
    let mut fixture = Fixture::with(with_defaults(web("shop", "1", 512)));
    let instance = fixture.instance();
    fixture.sim.ok(fit(fixture.env, "web", 64));
    fixture.sim.plan();
    assert_eq!(fixture.used_mib(), 512, "the host has an older plan");
    fixture.sim.lease_all();
    fixture.sim.agent_status(fixture.node).unapplied_caps.insert(instance);
    fixture.sim.plan();
    assert_eq!(fixture.used_mib(), 512, "the host has the plan, but not the limit");
    assert_eq!(quotas::used(&fixture.sim, Resource::Memory), 512 * MIB);
    fixture.sim.run(10);
    assert_eq!((fixture.used_mib(), fixture.instance()), (64, instance));
    assert_eq!(quotas::used(&fixture.sim, Resource::Memory), 64 * MIB);
    fixture.sim.assert_replays();
}

#[test]
fn late_acknowledgement_of_the_same_cap_frees_nothing() {
    let mut fixture = Fixture::fitted();
    let generation = fixture.sim.agent_status(fixture.node).generation;
    fixture.sim.ok(set(fixture.env, "web", Some(700)));
    fixture.sim.ok(set(fixture.env, "web", Some(64)));
    fixture.sim.ok(Command::Cap(CapCommand::Acknowledge { instance: fixture.instance(), generation }));
    assert_eq!(fixture.used_mib(), 700);
}

#[test]
fn cap_outlives_deploys_until_the_manifest_has_another() {
    let mut fixture = Fixture::fitted();
    fixture.deploy(with_defaults(web("shop", "2", 512)));
    assert_eq!(fixture.used_mib(), 64);
    fixture.deploy(web("shop", "2", 512));
    assert_eq!(fixture.used_mib(), 512);
    fixture.sim.submit(fit(fixture.env, "web", 64)).expect_err("a declared cap is not fitted");
    fixture.change(set(fixture.env, "web", Some(100)));
    fixture.deploy(web("shop", "3", 512));
    fixture.come_near();
    assert_eq!(fixture.used_mib(), 100, "a cap that was set by hand stays");
    fixture.deploy(web("shop", "3", 200));
    assert_eq!(fixture.used_mib(), 200);
    assert!(fixture.sim.state.envs[&fixture.env].caps.is_empty());
}

#[test]
fn default_returns_near_the_cap_and_after_a_kill() {
    let mut near = Fixture::fitted();
    near.come_near();
    let mut killed = Fixture::fitted();
    killed.sim.report(killed.instance(), crashed(Reason::OomKilled));
    killed.sim.plan();
    for fixture in [near, killed] {
        assert_eq!((fixture.cap_state(), fixture.used_mib()), (CapState::Restored, 512));
    }
}

#[test]
fn default_waits_for_room_in_host_and_quota() {
    let mut fixture = Fixture::fitted();
    fixture.deploy(web("blog", "1", 900));
    fixture.come_near();
    assert_eq!((fixture.cap_state(), fixture.used_mib()), (CapState::Reached, 964));
    assert_eq!(fixture.sim.plan(), 0, "the user is told once");
    let raised = fixture.sim.submit(set(fixture.env, "web", Some(200)));
    assert!(matches!(raised, Err(Rejection::NoRoomForCap { .. })), "{raised:?}");

    quotas::set(&mut fixture.sim, Resource::Memory, 500 * MIB);
    fixture.change(set(fixture.sim.env("blog", "prod"), "web", Some(100)));
    assert_eq!((fixture.cap_state(), fixture.used_mib()), (CapState::Reached, 164));
    let raised = fixture.sim.submit(set(fixture.env, "web", Some(401)));
    assert_eq!(raised.expect_err("above the quota").code(), "quota_exceeded");
    quotas::set(&mut fixture.sim, Resource::Memory, 612 * MIB);
    fixture.sim.run(1);
    assert_eq!((fixture.cap_state(), fixture.used_mib()), (CapState::Restored, 612));
}

#[test]
fn program_that_sizes_itself_is_replaced() {
    for unique in [false, true] {
        let mut manifest = on_jvm(with_defaults(web("shop", "1", 512)));
        manifest.processes.values_mut().for_each(|process| process.unique = unique);
        let mut fixture = Fixture::with(manifest);
        let old = fixture.instance();
        fixture.change(fit(fixture.env, "web", 128));
        assert_ne!(fixture.instance(), old);
        assert_eq!(fixture.used_mib(), 128);
        fixture.come_near();
        fixture.sim.run(40);
        assert_eq!(fixture.used_mib(), 512);
    }
}

#[test]
fn instance_moves_if_only_another_host_has_room_for_its_cap() {
    let mut fixture = Fixture::fitted();
    let large = fixture.sim.add_agent("b", 4096);
    fixture.change(set(fixture.env, "web", Some(2048)));
    assert_eq!((fixture.used_mib(), fixture.sim.state.instances[&fixture.instance()].node), (0, large));
}

#[test]
fn deploy_without_room_is_known_at_once_and_goes_on_after_a_fit() {
    let mut fixture = Fixture::with(with_defaults(web("shop", "1", 700)));
    assert_eq!(
        shortage(&fixture.sim.state, fixture.env).map(|it| it.kind),
        Some(ShortageKind::RollingDeploy)
    );
    assert_eq!(waiting_for_room(&fixture.sim.state, fixture.env), None);
    fixture.sim.apply(web("blog", "1", 400)).expect("accepted");
    let blog = fixture.sim.env("blog", "prod");
    assert_eq!(waiting_for_room(&fixture.sim.state, blog).map(|it| it.kind), Some(ShortageKind::Replica));
    fixture.change(fit(fixture.env, "web", 64));
    assert_eq!((fixture.used_mib(), shortage(&fixture.sim.state, blog)), (464, None));
}

#[test]
fn rolling_deploy_that_has_lost_its_room_is_listed_as_waiting() {
    let mut fixture = Fixture::with(web("shop", "1", 400));
    fixture.deploy(web("blog", "1", 100));
    fixture.sim.apply(web("shop", "2", 400)).expect("accepted");
    assert_eq!(waiting_for_room(&fixture.sim.state, fixture.env), None);
    fixture.sim.ok(set(fixture.sim.env("blog", "prod"), "web", Some(500)));
    let waits_for = waiting_for_room(&fixture.sim.state, fixture.env).map(|it| it.kind);
    assert_eq!(waits_for, Some(ShortageKind::RollingDeploy));
}

#[test]
fn cap_that_is_not_applied_yet_frees_no_quota() {
    let mut fixture = Fixture::with(manifest("shop", "1", &[("a", 1, 200), ("b", 1, 8)], None));
    quotas::set(&mut fixture.sim, Resource::Memory, 210 * MIB);
    let caps =
        [("a", 8), ("b", 200)].map(|(process, mib)| (name(process), Some(ByteSize::from_mib(mib)))).into();
    let swapped = fixture.sim.submit(Command::Cap(CapCommand::Set { env: fixture.env, caps }));
    assert_eq!(swapped.expect_err("above the quota").code(), "quota_exceeded");
}

#[test]
fn declaring_the_size_of_the_default_ends_a_cap_set_by_hand() {
    let mut fixture = Fixture::with(with_defaults(web("shop", "1", 512)));
    fixture.change(set(fixture.env, "web", Some(128)));
    assert_eq!(fixture.used_mib(), 128);
    fixture.deploy(web("shop", "1", 512));
    assert_eq!(fixture.used_mib(), 512);
}

#[test]
fn larger_host_takes_a_waiting_deploy_and_cannot_shrink_below_it() {
    let mut fixture = Fixture::with(web("shop", "1", 700));
    fixture.deploy(web("blog", "1", 700));
    assert_eq!(fixture.used_mib(), 700);
    let node = fixture.node;
    let offer = |mib| {
        let changes = NodeChanges { memory: Some(ByteSize::from_mib(mib)), ..NodeChanges::default() };
        Command::Node(NodeCommand::Configure { node, changes })
    };
    fixture.change(offer(2048));
    assert_eq!(fixture.used_mib(), 1400);
    assert!(matches!(fixture.sim.submit(offer(1399)), Err(Rejection::LifeCycle { .. })));
    fixture.change(offer(1400));
}
