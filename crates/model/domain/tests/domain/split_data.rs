//! A process with a volume gets a second replica only if its data is meant to be split, or is so already.

use crate::sim_cluster::{SimCluster, manifest, name, scale};
use holdfast_domain::{Command, DeployCommand, Feature, Ports, Rejection};
use holdfast_types::{
    ByteSize, EnvId,
    manifest::{Manifest, Volume, VolumeMount},
};

fn own() -> Volume {
    Volume::new(name("data"), name("db"), "/data".to_owned(), ByteSize::from_mib(64))
}

fn shared() -> Volume {
    let mount = VolumeMount { process: name("db"), path: "/data".to_owned(), read_only: false, subdir: None };
    Volume { process: None, path: None, mounts: vec![mount], ..own() }
}

fn shop(tag: &str, replicas: u32, volumes: Vec<Volume>) -> Manifest {
    Manifest { volumes, ..manifest("shop", tag, &[("db", replicas, 64)], None) }
}

/// Applies a manifest, and ends its deploy without placing instances.
pub fn serve(sim: &mut SimCluster, manifest: Manifest) -> EnvId {
    sim.apply(manifest).expect("accepted");
    let env = sim.env("shop", "prod");
    let deploy = sim.latest_deploy(env);
    sim.ok(Command::Deploy(DeployCommand::StartRolling { deploy }));
    sim.ok(Command::Deploy(DeployCommand::CutOver { deploy }));
    sim.ok(Command::Deploy(DeployCommand::Succeed { deploy }));
    env
}

fn roll_back(sim: &mut SimCluster, env: EnvId) {
    sim.ok(Command::Deploy(DeployCommand::Rollback {
        restrictions: Default::default(),
        env,
        release: None,
        ports: Ports::default(),
    }));
}

fn wanted(sim: &SimCluster, env: EnvId) -> u32 {
    sim.state.wanted(&sim.state.envs[&env])[&name("db")]
}

#[test]
fn second_replica_needs_per_replica_or_a_shared_volume() {
    let mut sim = SimCluster::new();
    assert_rejected!(sim.apply(shop("1", 2, vec![own()])), Rejection::SplitData { .. });
    let env = serve(&mut sim, shop("1", 1, vec![own()]));

    assert_rejected!(sim.submit(scale(env, "db", 2)), Rejection::SplitData { .. });
    let together = DeployCommand::ScaleTogether { env, counts: [(name("db"), 2)].into() };
    assert_rejected!(sim.submit(Command::Deploy(together)), Rejection::SplitData { .. });
    assert_rejected!(sim.apply(shop("2", 2, vec![own()])), Rejection::SplitData { .. });
    sim.ok(scale(env, "db", 0));
    assert_rejected!(sim.submit(scale(env, "db", 2)), Rejection::SplitData { .. });

    for volume in [shared(), Volume { per_replica: true, ..own() }] {
        let mut sim = sim.clone();
        serve(&mut sim, shop("2", 1, vec![volume]));
        sim.ok(scale(env, "db", 2));
    }
    let both = Volume { per_replica: true, ..shared() };
    assert_rejected!(sim.apply(shop("2", 1, vec![both])), Rejection::Manifest(_));
}

#[test]
fn scaled_process_gets_no_volume_of_its_own() {
    for volumes in [Vec::new(), vec![shared()]] {
        let mut sim = SimCluster::new();
        let env = serve(&mut sim, shop("1", 1, volumes));
        sim.ok(scale(env, "db", 3));
        assert_rejected!(sim.apply(shop("2", 1, vec![own()])), Rejection::SplitData { .. });
    }
}

#[test]
fn scale_during_a_deploy_spares_the_serving_release() {
    let mut sim = SimCluster::new();
    let env = serve(&mut sim, shop("1", 1, vec![own()]));
    sim.apply(shop("2", 1, vec![shared()])).expect("accepted");
    assert_rejected!(sim.submit(scale(env, "db", 2)), Rejection::SplitData { .. });
}

#[test]
fn rollback_to_an_unshared_volume_goes_back_to_one_instance() {
    let mut sim = SimCluster::new();
    let env = serve(&mut sim, shop("1", 1, vec![own()]));
    serve(&mut sim, shop("2", 1, vec![shared()]));
    sim.ok(scale(env, "db", 3));

    roll_back(&mut sim, env);
    assert_eq!(wanted(&sim, env), 1);
}

#[test]
fn replicas_from_version_1_1_keep_working() {
    for (declared, scaled) in [(2, 2), (1, 3)] {
        let mut sim = SimCluster::new();
        sim.state.format = Feature::V1_1.format();
        let env = serve(&mut sim, shop("1", declared, vec![own()]));
        sim.ok(scale(env, "db", scaled));
        sim.state.format = Feature::V1_2.format();

        serve(&mut sim, shop("2", declared, vec![own()]));
        roll_back(&mut sim, env);
        assert_eq!(wanted(&sim, env), scaled);
        sim.ok(scale(env, "db", 4));
    }
}
