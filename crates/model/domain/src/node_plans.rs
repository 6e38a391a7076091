//! Plans for agents and edges, derived from the state: the same state gives the same plan.

use crate::{
    feature_gates::Feature,
    network::hosts::HostList,
    routes::backends::{backend_protocol, declared, routed},
    secret_versions::Delivery,
    state::{Instance, InstanceState, Release, Route, State},
    volumes::mounts::{mounts, planned},
};
use holdfast_types::{
    Digest, EnvId, Generation, InstanceId, Name, NamespacePath, NodeId, OrgId, ReleaseId, limits,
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

/// Builds the plan of a node, or returns `None` for an unknown node. `identity` identifies this cluster's log.
pub fn node_plan(state: &State, identity: &str, id: NodeId) -> Option<NodePlan> {
    node_plan_with(state, identity, id, &HostList::new(state))
}

/// The same with a list of all hosts that [is current](HostList::is_current), which the plans of many nodes can share.
pub fn node_plan_with(state: &State, identity: &str, id: NodeId, hosts: &HostList) -> Option<NodePlan> {
    let generation = state.plan_generation(id)?;

    let mut instances = BTreeMap::new();
    for (instance_id, instance) in state.instances_on(id) {
        let Some(spec) = instance_spec(state, instance_id, instance) else { continue };
        let must_stop =
            instance.released || matches!(instance.state, InstanceState::Failed | InstanceState::Stopped);
        let desired = if must_stop { Desired::Stopped } else { Desired::Running };
        instances.insert(instance_id, InstancePlan { desired, spec });
    }

    let version = plan_version(state, identity, generation);

    // Start with the connections that are allowed within this node. The next two calls add to that map.
    let mut allowed = allowed(state, id);
    let remote = crate::network::remote_instances::remote(state, id, hosts, &mut allowed);
    let services = crate::network::service_names::services(state, id, &mut allowed);
    let confinement = crate::network::confinement::confinement(state, id, &instances);

    Some(NodePlan {
        node: id,
        cluster: version.cluster,
        epoch: version.epoch,
        generation: version.generation,
        adoption: state.adoption(),
        instances,
        allowed,
        kept_images: kept_images(state, id),
        remote,
        services,
        volumes: planned(state, id),
        sleep: crate::sleep::planned(state, id),
        confinement,
    })
}

/// Builds the specification from which an agent starts an instance.
///
/// Returns `None` if the instance's environment, release or build no longer exists.
fn instance_spec(state: &State, id: InstanceId, instance: &Instance) -> Option<InstanceSpec> {
    let env = state.envs.get(&instance.env)?;
    let app = state.apps.get(&env.app)?;
    let org = state.orgs.get(&app.org)?;
    let names = EnvNames { org: org.name.clone(), app: app.name.clone(), env: env.name.clone() };

    let mut spec = if let Some(build) = state.build(id) {
        let run = state.runs.get(id)?;
        // This is only a placeholder. The agent substitutes its own builder image.
        let image =
            PinnedImage { reference: "holdfast-builder".to_owned(), digest: Digest::from_sha256([0; 32]) };
        InstanceSpec {
            env_id: state.sandbox_of(run),
            ..process_spec(names, instance, &build.workload(), image)
        }
    } else {
        let release = state.releases.get(&instance.release)?;
        let process = release.manifest.workload(&instance.process)?;
        let delivery = state.delivery(release, &instance.process, instance.secrets);
        let volumes = mounts(state, id, &release.manifest);
        specification(names, instance, release, process, volumes, &delivery)
    };

    state.specify_database(id, &mut spec);
    if let Some(run) = state.runs.get(id) {
        run.adapt_spec(&mut spec);
    }
    Some(spec)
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
    let envs: BTreeSet<EnvId> = state.instances_on(node).map(|(_, instance)| instance.env).collect();

    let mut envs_by_label = BTreeMap::new();
    for id in &envs {
        if let Some(env) = state.envs.get(id)
            && let Some(app) = state.apps.get(&env.app)
        {
            let label = EnvLabel { app: app.name.clone(), env: env.name.clone() };
            envs_by_label.insert((app.org, label), *id);
        }
    }

    let mut allowed = BTreeMap::<EnvId, BTreeSet<EnvId>>::new();
    for target in envs {
        let Some(org) = state.org_of(target) else { continue };
        for label in state.allows(target) {
            if let Some(client) = envs_by_label.get(&(org, label.clone())) {
                allowed.entry(target).or_default().insert(*client);
            }
        }
    }
    allowed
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
    for name in &delivery.variables {
        variables.insert(name.to_string(), format!("${{secrets.{name}}}"));
    }

    let gets_no_secrets = secret_names.is_some_and(|names| names.is_empty());
    let has_no_probe = process.probe().is_none() && process.ports.is_empty();
    InstanceSpec {
        variables,
        secrets: if gets_no_secrets { None } else { instance.secrets },
        secret_names: secret_names.cloned().unwrap_or_default(),
        config: release.manifest.config.namespaces.clone(),
        release: Some(release.number),
        stable: has_no_probe.then_some(release.manifest.deploy.settling()),
        routed: routed(&release.manifest, &instance.process),
        volumes,
        restricted_pull: release.is_restricted(&instance.process),
        ..process_spec(names, instance, &process, release.image_of(&instance.process).clone())
    }
}

/// Builds the specification of an instance from its process alone. The fields that depend on a release are left empty.
fn process_spec(names: EnvNames, instance: &Instance, process: &Process, image: PinnedImage) -> InstanceSpec {
    let EnvNames { org, app, env } = names;
    let hostname = process.hostname.as_ref().or(instance.host_name.as_ref());
    let has_default_pids_limit = process.pids_limit == limits::INSTANCE_PIDS;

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
        init: process.init && process.sandbox.suits_init(),
        shm: process.shm,
        user: process.user.clone(),
        working_dir: process.working_dir.clone(),
        hostname: hostname.cloned(),
        tmpfs: process.tmpfs.clone(),
        extra_hosts: process.extra_hosts.clone(),
        open_files: process.open_files,
        pids_limit: if has_default_pids_limit { None } else { Some(process.pids_limit) },
        restart: process.restart,
        max_restarts: process.max_restarts,
        stable: None,
        routed: BTreeMap::new(),
        volumes: Vec::new(),
        restricted_pull: false,
        run: None,
        microvm: instance.microvm,
        database: process.database.clone().map(Box::new),
        sandbox: process.sandbox.of_instance(),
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
pub fn plan_version(state: &State, identity: &str, generation: Generation) -> PlanVersion {
    let event = state.event_of(generation).unwrap_or_default();
    PlanVersion { cluster: identity.to_owned(), epoch: state.epoch_of(event), event, generation }
}

/// What the edge of one node is to route: that of a disabled one nothing.
pub fn edge_plan_of(state: &State, identity: &str, id: NodeId) -> EdgePlan {
    if !state.is_disabled(id) {
        return shared_edge_plan(state, identity);
    }
    let PlanVersion { cluster, epoch, generation, .. } = plan_version(state, identity, state.edge_generation);
    EdgePlan { cluster, epoch, generation, adoption: state.adoption(), ..EdgePlan::default() }
}

/// What the edges of all nodes that are not disabled are to route.
pub fn shared_edge_plan(state: &State, identity: &str) -> EdgePlan {
    let plan = edge_plan(state, identity);
    EdgePlan { login: state.login_plan(), maintenance: state.maintenance_plans(), ..plan }
}

/// Whether a new HTTP route would take requests from one that serves them now: from a shorter path, or a wildcard. Edges
/// get it with its first backend. A route that has served stays without backends: its requests are not another app's.
/// A redirect needs no backend, and allowed ranges, passwords and logins wait for none.
fn would_shadow(state: &State, route: &Route) -> bool {
    let Some(process) = &route.process else { return false };
    if !matches!(route.matches, RouteMatch::Http { .. }) || route.rules.is_restricted() {
        return false;
    }

    let serving = state.envs.get(&route.env).and_then(|env| state.release_of(env.serving));
    serving.is_none_or(|release| declared(release, process, route).is_none())
        && state.route_keys.keys().any(|other| *other != route.matches && other.covers(&route.matches))
}

/// Builds the routing plan that all edge proxies share. `identity` identifies this cluster's log.
///
/// It lacks the visitors and the maintenance pages, which [`shared_edge_plan`] adds: readers of a status need neither.
pub fn edge_plan(state: &State, identity: &str) -> EdgePlan {
    let mut routes = BTreeMap::new();
    for (id, route) in &state.routes {
        // A paused route has no backends, so that edges report when its open requests have ended.
        let is_paused = matches!(route.matches, RouteMatch::Http { .. }) && state.holds_requests(route.env);
        let backends = if is_paused { Vec::new() } else { ready_backends(state, route) };

        // Leave out a route without backends if it would take requests away from a route that can serve them.
        if backends.is_empty() && would_shadow(state, route) {
            continue;
        }

        // A route that restricts client addresses also lists the addresses of its environment's instances.
        let own_instances = match route.rules.allow_from {
            Some(_) => state.instances_of(route.env).map(|(id, instance)| (id, instance.address)).collect(),
            None => BTreeMap::new(),
        };
        let is_stopped = match (state.envs.get(&route.env), &route.process) {
            (Some(env), Some(process)) => env.stopped.contains(process),
            _ => false,
        };

        // Collect the address prefixes of the nodes on which a request may have to wake a sleeping instance.
        let prefixes_to_wake = state
            .instances_of(route.env)
            .filter(|(_, instance)| instance.is_woken_by_edges() && route.leads_to(&instance.process))
            .filter(|(id, _)| !state.awaits_move(*id))
            .filter_map(|(_, instance)| state.nodes.get(&instance.node))
            .map(|node| node.prefix)
            .collect();

        let edge_route = EdgeRoute {
            env: route.env,
            matches: route.matches.clone(),
            proxy_protocol: route.proxy_protocol,
            backends,
            http: route.http,
            rules: route.rules.clone(),
            own_instances,
            password: None,
            is_stopped,
            wakes: prefixes_to_wake,
            is_paused,
            is_unlisted: state.is_preview(route.env) && state.supports(Feature::V1_2),
        };
        routes.insert(*id, edge_route);
    }

    let PlanVersion { cluster, epoch, generation, .. } = plan_version(state, identity, state.edge_generation);
    let certificates = state
        .served_certificates()
        .map(|(_, host, stored)| (host.clone(), stored.facts().fingerprint.clone()))
        .collect();
    let challenges = state.certificates.offered_challenges();
    let deposed = state.deposed_instances();
    EdgePlan {
        cluster,
        epoch,
        generation,
        adoption: state.adoption(),
        routes,
        certificates,
        challenges,
        deposed,
        // The generation of a plan without routes does not change when the gate opens, so its content must not either.
        has_1_1_defaults: state.supports(Feature::V1_1) && !state.routes.is_empty(),
        login: None,
        maintenance: BTreeMap::new(),
    }
}

/// The ready instances that serve a route.
pub(crate) fn ready_backends(state: &State, route: &Route) -> Vec<Backend> {
    // Instances are many and releases few: each is asked once.
    let mut protocols = BTreeMap::new();

    let mut backends = Vec::new();
    for (id, instance) in state.replicas_of(route.env) {
        if instance.state != InstanceState::Ready || !route.leads_to(&instance.process) {
            continue;
        }
        let protocol = protocols.entry(instance.release).or_insert_with(|| {
            let release = state.releases.get(&instance.release)?;
            backend_protocol(release, &instance.process, route)
        });
        let Some(protocol) = *protocol else { continue };

        let differs_from_route = protocol.proxy_protocol != route.proxy_protocol;
        backends.push(Backend {
            instance: id,
            env: instance.env,
            address: SocketAddr::from((instance.address, protocol.port)),
            proxy_protocol: differs_from_route.then_some(protocol.proxy_protocol),
            version: protocol.version,
        });
    }
    backends
}
