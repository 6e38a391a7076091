//! Plans and specifications of instances for the tests of the agent's crates.

use holdfast_types::{
    ByteSize, DurationMs, EnvId, Epoch, Generation, InstanceId, MilliCpu, NodeId,
    network::{EnvServices, ServiceAddress, Services},
    plan::{Desired, InstancePlan, InstanceSpec, NodePlan},
    volume::{DesiredVolume, Origin, VolumePlan},
};
use std::collections::{BTreeMap, BTreeSet};

pub const NODE: NodeId = NodeId::from_u128(77);

/// A specification of a shell that sleeps, with its own address. It is read from JSON, so that a new field has its default.
pub fn spec(number: u128) -> InstanceSpec {
    let required = serde_json::json!({
        "org": "acme", "app": "shop", "env": "prod", "process": "web", "env_id": EnvId::from_u128(1),
        "image": {"reference": "oci:/nowhere", "digest": format!("sha256:{}", "a".repeat(64))},
        "command": ["/bin/sleep", "1000"], "variables": {}, "ports": {},
        "memory": ByteSize::from_mib(32), "cpu": MilliCpu::new(100), "stop_grace": DurationMs::from_secs(1),
        "address": std::net::Ipv6Addr::from(0xfd00_0000_0000_0000_0000_0000_0000_1000 + number),
    });
    serde_json::from_str(&required.to_string()).expect("a specification")
}

/// A plan of running instances with these numbers.
pub fn plan(generation: u64, numbers: &[u128]) -> NodePlan {
    let planned = |number: &u128| {
        let planned = InstancePlan { desired: Desired::Running, spec: spec(*number) };
        (InstanceId::from_u128(*number), planned)
    };
    let instances: BTreeMap<InstanceId, InstancePlan> = numbers.iter().map(planned).collect();
    NodePlan {
        node: NODE,
        cluster: "test".into(),
        epoch: Epoch::new(1),
        generation: Generation::new(generation),
        adoption: None,
        services: services(&instances),
        instances,
        allowed: BTreeMap::new(),
        kept_images: BTreeSet::new(),
        sleep: Default::default(),
        confinement: Default::default(),
        remote: Default::default(),
        volumes: Default::default(),
    }
}

/// A name and a service address for the process of each instance. The address follows from the environment's id and the
/// letters of the name, so it is the same in every plan of a test.
pub fn services(instances: &BTreeMap<InstanceId, InstancePlan>) -> Services {
    let mut services = Services::default();
    for InstancePlan { spec, .. } in instances.values() {
        let env = services.envs.entry(spec.env_id).or_insert_with(|| EnvServices {
            org: spec.org.clone(),
            app: spec.app.clone(),
            env: spec.env.clone(),
            names: BTreeMap::new(),
            addresses: BTreeMap::new(),
        });
        let host = spec.process.as_str().bytes().fold(0, u8::wrapping_add);
        let address = ServiceAddress { block: spec.env_id.as_u128() as u16, host };
        env.names.insert(spec.process.to_string(), spec.process.clone());
        env.addresses.insert(spec.process.clone(), address);
    }
    services
}

/// The plan of a new empty volume.
pub fn volume_plan() -> VolumePlan {
    VolumePlan {
        env: EnvId::from_u128(1),
        label: "acme/shop/prod/data".into(),
        desired: DesiredVolume::Active,
        size: ByteSize::from_mib(16),
        origin: Some(Origin::Empty),
        database: None,
        is_disposable: false,
        job_memory: None,
        is_of_preview: false,
        sending: None,
        receiving: None,
        replication: None,
        points: Default::default(),
        keeps_backup_base: true,
        filled_from: Vec::new(),
        writer: None,
        sharers: Vec::new(),
        snapshot: Default::default(),
        backup: None,
        tasks: BTreeMap::new(),
        microvm: None,
        is_trusted: false,
    }
}

/// Gives an instance a port that an HTTP route leads to.
pub fn route_by_http(spec: &mut InstanceSpec, name: &str, port: u16) {
    let name: holdfast_types::Name = name.parse().expect("a name");
    let http = Some(("shop.test".parse().expect("a host"), Default::default()));
    spec.ports.insert(name.clone(), port);
    spec.routed.insert(name, holdfast_types::plan::RoutedPort { http, ..Default::default() });
}
