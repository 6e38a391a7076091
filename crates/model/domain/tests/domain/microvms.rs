//! MicroVMs: their placement and memory, and the operator's requirement. With volumes: `volume_deploys/microvms.rs`.

use crate::{
    quotas,
    sim_cluster::{SimCluster, confirmed, manifest, name, scale},
};
use holdfast_domain::{
    Actor, Command, DeployCommand, Event, Handled, InstanceCommand, Ports, Rejection, Role,
    microvms::MicrovmRefusal,
    microvms::{MicrovmCommand, placed_before},
    node_plans::node_plan,
    runs::RunCommand,
    state::DeployState,
    volumes::VolumeEvent,
};
use holdfast_golden::assert_wording;
use holdfast_types::{
    ByteSize, EnvId, InstanceId, NodeId, OrgId, VolumeId,
    manifest::{Manifest, Process, Runtime, Strategy, Task},
    microvm::{MicroVm, Support, host_memory},
    plan::{InstanceSpec, NoUserNamespaces},
    quota::Resource,
};
use std::collections::BTreeMap;

pub const ANY: Option<MicroVm> = Some(MicroVm { allow_emulation: true });
pub const KVM: Option<MicroVm> = Some(MicroVm { allow_emulation: false });
const MEMORY: ByteSize = ByteSize::from_mib(128);

/// The events of microVMs.
pub fn events() -> Vec<Event> {
    let org = OrgId::from_u128(2);
    let env = Some("shop/prod".parse().expect("a label"));
    vec![
        Event::MicrovmsSet { org, env, required: KVM },
        Event::MicrovmsSet { org, env: None, required: None },
        Event::Volume(VolumeEvent::Trusted { volume: VolumeId::from_u128(40), confirmed: confirmed("ours") }),
    ]
}

pub fn require(sim: &SimCluster, env: Option<&str>, required: Option<MicroVm>) -> Command {
    let env = env.map(|text| text.parse().expect("a label"));
    Command::Microvm(MicrovmCommand { org: sim.org, env, required })
}

pub fn restart(env: EnvId) -> Command {
    Command::Deploy(DeployCommand::Restart { env, ports: Ports::default() })
}

/// The same manifest with one process in a microVM.
pub fn in_microvm(mut manifest: Manifest, process: &str) -> Manifest {
    manifest.processes.get_mut(process).expect("declared").runtime = Runtime::Microvm;
    manifest
}

pub fn no_kvm() -> Option<Support> {
    Some(Support::Unavailable("no /dev/kvm".to_owned()))
}

fn shop() -> Manifest {
    manifest("shop", "1", &[("web", 1, 128), ("db", 1, 128)], None)
}

fn host(sim: &mut SimCluster, text: &str, support: Option<Support>) -> NodeId {
    let node = sim.add_host(text, 2048);
    sim.machine(node).microvms = support;
    sim.lease(node);
    node
}

/// One host, on which `shop/prod` serves in containers.
fn serving(support: Option<Support>) -> (SimCluster, EnvId, NodeId) {
    let mut sim = SimCluster::new();
    let node = host(&mut sim, "one", support);
    sim.apply(shop()).expect("accepted");
    let env = sim.env("shop", "prod");
    assert_eq!(finish(&mut sim, env), DeployState::Succeeded);
    (sim, env, node)
}

fn finish(sim: &mut SimCluster, env: EnvId) -> DeployState {
    sim.run(80);
    sim.state.deploys[&sim.latest_deploy(env)].state
}

fn specs(sim: &SimCluster, node: NodeId) -> BTreeMap<InstanceId, InstanceSpec> {
    let plan = node_plan(&sim.state, "test", node).expect("a node");
    plan.instances.into_iter().map(|(id, planned)| (id, planned.spec)).collect()
}

fn runtimes(sim: &SimCluster, node: NodeId) -> Vec<Option<MicroVm>> {
    specs(sim, node).into_values().map(|spec| spec.microvm).collect()
}

fn reasons(sim: &SimCluster, env: EnvId) -> String {
    sim.explain(env).iter().map(|line| line.fault.why() + "\n").collect()
}

#[test]
fn runtime_replaces_only_its_process_and_counts_overhead() {
    let (mut sim, env, node) = serving(Some(Support::Emulated));
    let before = specs(&sim, node);
    sim.apply(in_microvm(shop(), "web")).expect("accepted");
    assert_eq!(finish(&mut sim, env), DeployState::Succeeded);
    for (id, spec) in specs(&sim, node) {
        let is_web = spec.process == name("web");
        assert_eq!((spec.microvm, spec.memory), (ANY.filter(|_| is_web), MEMORY));
        assert_eq!(before.contains_key(&id), !is_web);
    }
    let used = host_memory(MEMORY).bytes() + MEMORY.bytes();
    assert_eq!((sim.state.nodes[&node].used.bytes(), quotas::used(&sim, Resource::Memory)), (used, used));
    // Five fit beside the container; without their overhead fifteen would.
    sim.ok(scale(env, "web", 6));
    sim.run(20);
    assert_eq!(specs(&sim, node).len(), 6);
    assert_wording!("no room for the overhead", reasons(&sim, env));
    assert!(reasons(&sim, env).contains("340Mi"));
    let allocate =
        InstanceCommand::Allocate { env, process: name("web"), deploy: sim.latest_deploy(env), node };
    assert_rejected!(sim.submit(Command::Instance(allocate)), Rejection::NoMemory { wanted, .. } if wanted == ByteSize::from_mib(340));
    sim.assert_replays();
}

#[test]
fn host_without_user_namespaces_gets_microvms_and_no_containers_until_they_are_allowed() {
    let mut sim = SimCluster::new();
    let node = host(&mut sim, "one", Some(Support::Kvm));
    let missing = |is_allowed| Some(NoUserNamespaces { why: "its kernel has none".into(), is_allowed });
    sim.machine(node).no_user_namespaces = missing(false);
    sim.lease(node);
    sim.apply(in_microvm(shop(), "web")).expect("accepted");
    let env = sim.env("shop", "prod");
    sim.run(5);
    assert_eq!(runtimes(&sim, node), [ANY]);
    assert_wording!("no host with user namespaces", reasons(&sim, env));
    sim.machine(node).no_user_namespaces = missing(true);
    assert_eq!(finish(&mut sim, env), DeployState::Succeeded);
}

#[test]
fn containers_serve_on_while_no_node_runs_microvms() {
    for strategy in [Strategy::Rolling, Strategy::Recreate] {
        let (mut sim, env, one) = serving(no_kvm());
        let before = specs(&sim, one);
        let two = host(&mut sim, "two", None);
        let mut next = in_microvm(shop(), "web");
        next.deploy.strategy = strategy;
        sim.apply(next.clone()).expect("accepted");
        sim.run(5);
        assert_wording!(format!("no host with microVMs: {strategy:?}"), reasons(&sim, env));
        assert!(reasons(&sim, env).contains("/dev/kvm"));
        assert_eq!((finish(&mut sim, env), specs(&sim, one)), (DeployState::Failed, before));
        sim.machine(two).microvms = Some(Support::Kvm);
        sim.apply(next).expect("accepted");
        assert_eq!((finish(&mut sim, env), runtimes(&sim, two)), (DeployState::Succeeded, vec![ANY]));
    }
}

#[test]
fn microvms_stay_on_a_node_that_probes_again() {
    let (mut sim, env, one) = serving(Some(Support::Kvm));
    sim.apply(in_microvm(shop(), "web")).expect("accepted");
    finish(&mut sim, env);
    let before = specs(&sim, one);
    host(&mut sim, "two", Some(Support::Kvm));
    for support in [None, no_kvm()] {
        sim.machine(one).microvms = support;
        sim.run(60);
        assert_eq!((&specs(&sim, one), sim.state.instances.len()), (&before, 2));
    }
}

#[test]
fn requirement_binds_new_instances_and_names_the_old() {
    let (mut sim, env, node) = serving(Some(Support::Kvm));
    let before = specs(&sim, node);
    sim.ok(require(&sim, Some("shop/prod"), ANY));
    assert!(sim.ok(require(&sim, Some("shop/prod"), ANY)).is_empty());
    sim.run(30);
    assert_eq!(specs(&sim, node), before);
    let left = |sim: &SimCluster| placed_before(&sim.state, sim.org, None);
    assert_eq!(left(&sim).as_deref(), Some("shop/prod has 2 in containers"));
    sim.ok(restart(env));
    assert_eq!((finish(&mut sim, env), runtimes(&sim, node)), (DeployState::Succeeded, vec![ANY; 2]));
    assert_eq!(left(&sim), None);
    // The org's requirement is the stricter one.
    sim.ok(require(&sim, None, KVM));
    assert_eq!(left(&sim).as_deref(), Some("shop/prod has 2 that may be emulated"));
    sim.ok(restart(env));
    finish(&mut sim, env);
    sim.ok(require(&sim, None, None));
    sim.ok(require(&sim, Some("shop/prod"), None));
    sim.run(30);
    assert_eq!(runtimes(&sim, node), [KVM; 2]);
    sim.assert_replays();
}

#[test]
fn requirement_covers_tasks_and_runs() {
    let mut sim = SimCluster::new();
    let node = host(&mut sim, "one", Some(Support::Kvm));
    let mut app = shop();
    app.tasks.insert(name("report"), Task::new(Process::new(MEMORY)));
    sim.apply(app).expect("accepted");
    let env = sim.env("shop", "prod");
    finish(&mut sim, env);
    sim.ok(require(&sim, None, KVM));
    for (workload, command) in [("report", Vec::new()), ("web", vec!["date".to_owned()])] {
        sim.ok(Command::Run(RunCommand::Start {
            env,
            name: name(workload),
            command,
            skips_entrypoint: false,
            timeout: None,
            attached: None,
            volumes: None,
        }));
    }
    sim.plan();
    let runs = specs(&sim, node).into_values().filter(|spec| spec.run.is_some());
    assert_eq!(runs.map(|spec| spec.microvm).collect::<Vec<_>>(), [KVM; 2]);
}

#[test]
fn requirement_outlives_its_env_and_refuses_emulation() {
    let (mut sim, env, node) = serving(Some(Support::Emulated));
    sim.ok(require(&sim, Some("shop/prod"), KVM));
    sim.delete_env(env).expect("deleted");
    sim.run(40);
    sim.apply(shop()).expect("accepted");
    sim.apply(manifest("blog", "1", &[("web", 1, 128)], None)).expect("accepted");
    sim.run(10);
    assert_wording!("only emulation", reasons(&sim, sim.env("shop", "prod")));
    assert_eq!(runtimes(&sim, node), [None], "only the other app runs");
}

#[test]
fn placement_from_before_a_requirement_is_refused() {
    let (mut sim, env, _) = serving(None);
    sim.ok(scale(env, "web", 2));
    let step = sim.rollout(env).remove(0);
    sim.ok(require(&sim, None, ANY));
    let handled = sim.submit_as(Actor::System, &step.command, None, Some(step.cause));
    let Handled::Decided { outcome, .. } = handled else { panic!("{handled:?}") };
    assert_refused!(outcome, "release older than the requirement");
}

#[test]
fn requiring_microvms_needs_an_operator() {
    let (mut sim, _, _) = serving(Some(Support::Kvm));
    let developer = Actor::Token(sim.create_token(100, Role::Developer, None));
    assert_rejected!(
        sim.submit_by(developer, require(&sim, None, ANY)),
        Rejection::Microvm(MicrovmRefusal::NotOperator(_))
    );
}

#[test]
fn first_deploy_under_a_requirement_leaves_the_spare_host() {
    let mut sim = SimCluster::new();
    host(&mut sim, "one", Some(Support::Kvm));
    host(&mut sim, "two", Some(Support::Kvm));
    let mut protected = manifest("shop", "1", &[("web", 1, 1024)], None);
    protected.processes.get_mut("web").expect("declared").placement.spare_host = true;
    sim.apply(protected).expect("accepted");
    let blog = manifest("blog", "1", &[("web", 6, 128)], None);
    sim.ok(require(&sim, Some("blog/prod"), KVM));
    assert_rejected!(sim.apply(blog.clone()), Rejection::NoSpareHost { .. });
    sim.ok(require(&sim, Some("blog/prod"), None));
    sim.apply(blog).expect("containers leave the room");
}

#[test]
fn receipt_of_a_requirement_says_what_holds() {
    let (mut sim, ..) = serving(Some(Support::Kvm));
    for (env, required, label) in [
        (Some("shop/prd"), KVM, "required of a future environment"),
        (None, KVM, "required of the org"),
        (Some("shop/prod"), ANY, "environment asks for less than the org"),
        (Some("shop/prod"), None, "environment asks for nothing"),
        (None, None, "requirement lifted"),
    ] {
        let command = require(&sim, env, required);
        let handled = sim.submit_as(Actor::System, &command, None, None);
        let Handled::Decided { outcome: Ok(done), .. } = &handled else { panic!("{handled:?}") };
        assert_wording!(label, done.summary);
        assert!(env.is_none_or(|env| done.summary.contains(env)), "{}", done.summary);
    }
}
