//! Plans for agents and edges, derived from the state: the same state gives the same plan.

use crate::{
    routes::backends::{backend_protocol, declared, routed},
    secret_versions::Delivery,
    state::{Instance, InstanceState, Release, Route, State},
    volumes::mounts::{mounts, planned},
};
use holdfast_types::{
    Digest, EnvId, Generation, Name, NamespacePath, NodeId, OrgId, ReleaseId, limits,
    manifest::{EnvLabel, Process},
    plan::{
        Backend, Desired, EdgePlan, EdgeRoute, InstancePlan, InstanceSpec, NodePlan, PinnedImage, RouteMatch,
    },
    plan_lineage::PlanVersion,
    volume::Mount,
};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// Releases of an environment whose images its nodes keep, the one that serves among them.
const IMAGES_KEPT: usize = 4;

/// The plan of a node; `None` for an unknown node. `identity` is that of this log.
pub fn node_plan(state: &State, identity: &str, id: NodeId) -> Option<NodePlan> {
    let generation = state.plan_generation(id)?;
    let mut instances = BTreeMap::new();
    for (instance_id, instance) in state.instances_on(id) {
        let Some(env) = state.envs.get(&instance.env) else { continue };
        let Some(app) = state.apps.get(&env.app) else { continue };
        let Some(org) = state.orgs.get(&app.org) else { continue };
        let gone =
            instance.released || matches!(instance.state, InstanceState::Failed | InstanceState::Stopped);
        let names = EnvNames { org: org.name.clone(), app: app.name.clone(), env: env.name.clone() };
        let mut spec = if let Some(build) = state.build(instance_id) {
            // The agent knows the builder's image.
            let image = PinnedImage {
                reference: "holdfast-builder".to_owned(),
                digest: Digest::from_sha256([0; 32]),
            };
            let spec = of_process(names, instance, &build.workload(), image);
            let Some(run) = state.runs.get(instance_id) else { continue };
            InstanceSpec { env_id: state.sandbox_of(run), ..spec }
        } else {
            let Some(release) = state.releases.get(&instance.release) else { continue };
            let Some(process) = release.manifest.workload(&instance.process) else { continue };
            let delivery = state.delivery(release, &instance.process, instance.secrets);
            let volumes = mounts(state, instance_id, &release.manifest);
            specification(names, instance, release, process, volumes, &delivery)
        };
        state.specify_database(instance_id, &mut spec);
        state.runs.get(instance_id).into_iter().for_each(|run| run.specify(&mut spec));
        let desired = if gone { Desired::Stopped } else { Desired::Running };
        instances.insert(instance_id, InstancePlan { desired, spec });
    }
    let PlanVersion { cluster, epoch, generation, .. } = name(state, identity, generation);
    let mut allowed = allowed(state, id);
    let remote = crate::network::remote_instances::remote(state, id, &mut allowed);
    let services = crate::network::service_names::services(state, id, &mut allowed);
    let kept_images = kept_images(state, id);
    let adoption = state.adoption();
    let volumes = planned(state, id);
    Some(NodePlan {
        node: id,
        cluster,
        epoch,
        generation,
        adoption,
        instances,
        allowed,
        kept_images,
        remote,
        services,
        volumes,
        sleep: crate::sleep::planned(state, id),
    })
}

/// The images of releases that were promoted last in each environment that has instances on a node.
fn kept_images(state: &State, node: NodeId) -> BTreeSet<Digest> {
    let here: BTreeSet<EnvId> = state.instances_on(node).map(|(_, instance)| instance.env).collect();
    let promoted = here.iter().filter_map(|env| state.envs.get(env)).flat_map(|env| {
        let mut latest: Vec<ReleaseId> = Vec::new();
        for release in env.promoted.iter().rev() {
            if !latest.contains(release) && latest.len() < IMAGES_KEPT {
                latest.push(*release);
            }
        }
        latest
    });
    let images = promoted.filter_map(|id| state.releases.get(&id)).flat_map(|release| release.images.all());
    images.map(|image| image.pinned.digest.clone()).collect()
}

/// Which environments on this node may connect to another there, by that other.
fn allowed(state: &State, node: NodeId) -> BTreeMap<EnvId, BTreeSet<EnvId>> {
    let label = |id: EnvId| {
        let env = state.envs.get(&id)?;
        let app = state.apps.get(&env.app)?;
        Some((app.org, EnvLabel { app: app.name.clone(), env: env.name.clone() }))
    };
    let envs: BTreeSet<EnvId> = state.instances_on(node).map(|(_, instance)| instance.env).collect();
    let here: BTreeMap<_, EnvId> = envs.iter().filter_map(|id| Some((label(*id)?, *id))).collect();
    let of = |env: EnvId| {
        let org = state.org_of(env)?;
        let from = state.allows(env).into_iter().filter_map(|from| here.get(&(org, from.clone())).copied());
        Some((env, from.collect::<BTreeSet<_>>())).filter(|(_, from)| !from.is_empty())
    };
    envs.iter().filter_map(|env| of(*env)).collect()
}

/// The names of an environment, its app and its org.
struct EnvNames {
    org: Name,
    app: Name,
    env: Name,
}

/// What an instance runs, by its release and its allocation: nothing that is declared later may change it, or it is
/// started anew. Only the memory cap of a container changes while it runs.
fn specification(
    names: EnvNames,
    instance: &Instance,
    release: &Release,
    process: &Process,
    volumes: Vec<Mount>,
    delivery: &Delivery,
) -> InstanceSpec {
    let secret_names = delivery.names.as_ref();
    // A node replaces references and escapes itself if the instance has named secrets.
    let has_names = secret_names.is_some_and(|names| !names.is_empty());
    let process = if has_names { Cow::Borrowed(process) } else { process.for_node() };
    let mut variables = process.env.clone();
    variables
        .extend(delivery.variables.iter().map(|name| (name.to_string(), format!("${{secrets.{name}}}"))));
    let has_no_probe = process.probe().is_none() && process.ports.is_empty();
    InstanceSpec {
        variables,
        secrets: instance.secrets.filter(|_| secret_names.is_none_or(|names| !names.is_empty())),
        secret_names: secret_names.cloned().unwrap_or_default(),
        config: release.manifest.config.namespaces.clone(),
        release: Some(release.number),
        stable: has_no_probe.then_some(release.manifest.deploy.settling()),
        routed: routed(&release.manifest, &instance.process),
        volumes,
        restricted_pull: release.is_restricted(&instance.process),
        ..of_process(names, instance, &process, release.image_of(&instance.process).clone())
    }
}

/// The part of a specification that needs no release.
fn of_process(names: EnvNames, instance: &Instance, process: &Process, image: PinnedImage) -> InstanceSpec {
    let EnvNames { org, app, env } = names;
    InstanceSpec {
        org,
        app,
        env,
        process: instance.process.clone(),
        env_id: instance.env,
        image,
        command: process.command.clone(),
        args: process.args.clone(),
        variables: process.env.clone(),
        memory: instance.cap,
        cpu: process.cpu,
        address: instance.address,
        ports: process.ports.iter().map(|port| (port.name.clone(), port.port)).collect(),
        health: process.probe().cloned(),
        stop_grace: process.stop_grace,
        secrets: None,
        secret_names: BTreeSet::new(),
        files: process.files.clone(),
        folders: process.folders.clone(),
        config: Vec::new(),
        release: None,
        stop_signal: process.stop_signal,
        init: process.init,
        shm: process.shm,
        user: process.user.clone(),
        working_dir: process.working_dir.clone(),
        hostname: process.hostname.clone().or_else(|| instance.host_name.clone()),
        tmpfs: process.tmpfs.clone(),
        extra_hosts: process.extra_hosts.clone(),
        open_files: process.open_files,
        pids_limit: Some(process.pids_limit).filter(|limit| *limit != limits::INSTANCE_PIDS),
        restart: process.restart,
        max_restarts: process.max_restarts,
        stable: None,
        routed: BTreeMap::new(),
        volumes: Vec::new(),
        restricted_pull: false,
        run: None,
        microvm: instance.microvm,
        database: process.database.clone().map(Box::new),
    }
}

/// Whether anything that is placed on a node names a namespace of configuration: a node reads no other, and a disabled
/// one none.
pub fn names_config(state: &State, node: NodeId, org: OrgId, path: &NamespacePath) -> bool {
    !state.is_disabled(node)
        && state.instances_on(node).any(|(_, instance)| reads_config(state, instance, org, path))
}

/// Whether an instance names a namespace of configuration.
pub(crate) fn reads_config(state: &State, instance: &Instance, org: OrgId, path: &NamespacePath) -> bool {
    let release = state.releases.get(&instance.release);
    state.org_of(instance.env) == Some(org)
        && release.is_some_and(|release| release.manifest.config.namespaces.contains(path))
}

/// What a plan of this generation is called, by the log of this identity.
pub fn name(state: &State, identity: &str, generation: Generation) -> PlanVersion {
    let event = state.event_of(generation).unwrap_or_default();
    PlanVersion { cluster: identity.to_owned(), epoch: state.epoch_of(event), event, generation }
}

/// What the edge of one node is to route: that of a disabled one nothing.
pub fn edge_plan_of(state: &State, identity: &str, id: NodeId) -> EdgePlan {
    if !state.is_disabled(id) {
        return edge_plan(state, identity);
    }
    let PlanVersion { cluster, epoch, generation, .. } = name(state, identity, state.edge_generation);
    EdgePlan { cluster, epoch, generation, adoption: state.adoption(), ..EdgePlan::default() }
}

/// Whether a new HTTP route would take requests from one that serves them now: from a shorter path, or a wildcard. Edges
/// get it with its first backend. A route that has served stays without backends: its requests are not another app's.
/// A redirect needs no backend, and allowed ranges and passwords wait for none.
fn would_shadow(state: &State, route: &Route) -> bool {
    let (RouteMatch::Http { .. }, Some(process), false) =
        (&route.matches, &route.process, route.rules.is_restricted())
    else {
        return false;
    };
    let serving = state.envs.get(&route.env).and_then(|env| state.release_of(env.serving));
    serving.is_none_or(|release| declared(release, process, route).is_none())
        && state.route_keys.keys().any(|other| *other != route.matches && other.covers(&route.matches))
}

/// What every edge is to route, by the log of this identity.
pub fn edge_plan(state: &State, identity: &str) -> EdgePlan {
    let mut routes = BTreeMap::new();
    for (id, route) in &state.routes {
        // Instances are many and releases few: each is asked once.
        let mut known = BTreeMap::new();
        let backends: Vec<Backend> = state
            .instances_of(route.env)
            .filter(|(_, instance)| {
                instance.state == InstanceState::Ready && route.leads_to(&instance.process)
            })
            .filter_map(|(instance_id, instance)| {
                let backend_protocol = *known.entry(instance.release).or_insert_with(|| {
                    backend_protocol(state.releases.get(&instance.release)?, &instance.process, route)
                });
                let backend_protocol = backend_protocol?;
                let address = SocketAddr::from((instance.address, backend_protocol.port));
                let proxy_protocol = (backend_protocol.proxy_protocol != route.proxy_protocol)
                    .then_some(backend_protocol.proxy_protocol);
                Some(Backend {
                    instance: instance_id,
                    env: instance.env,
                    address,
                    proxy_protocol,
                    version: backend_protocol.version,
                })
            })
            .collect();
        if backends.is_empty() && would_shadow(state, route) {
            continue;
        }
        let own_instances = match route.rules.allow_from {
            Some(_) => state.instances_of(route.env).map(|(id, instance)| (id, instance.address)).collect(),
            None => BTreeMap::new(),
        };
        let env = state.envs.get(&route.env);
        let is_stopped =
            env.zip(route.process.as_ref()).is_some_and(|(env, name)| env.stopped.contains(name));
        let woken = state
            .instances_of(route.env)
            .filter(|(_, it)| it.is_woken_by_edges() && route.leads_to(&it.process));
        let wakes = woken.filter_map(|(_, instance)| Some(state.nodes.get(&instance.node)?.prefix)).collect();
        let matches = route.matches.clone();
        routes.insert(
            *id,
            EdgeRoute {
                env: route.env,
                matches,
                proxy_protocol: route.proxy_protocol,
                backends,
                http: route.http,
                rules: route.rules.clone(),
                own_instances,
                password: None,
                is_stopped,
                wakes,
            },
        );
    }
    let PlanVersion { cluster, epoch, generation, .. } = name(state, identity, state.edge_generation);
    let served = state.served().map(|(_, host, found)| (host.clone(), found.facts().fingerprint.clone()));
    let certificates = served.collect();
    let challenges = state.certificates.offered();
    EdgePlan { cluster, epoch, generation, adoption: state.adoption(), routes, certificates, challenges }
}
