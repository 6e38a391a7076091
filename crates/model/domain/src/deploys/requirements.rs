//! Checks before a deploy: memory, a store for backups, secrets, and namespaces of configuration.

use super::releases::ReleaseSpec;
use crate::{
    decide::Rejection,
    deploys::releases::has_same_spec,
    event::{Actor, DeployKind},
    instances::shared_volumes::Sharer,
    sleep::{MemorySource, Pool},
    state::{Environment, Instance, Node, State},
};
use holdfast_types::{
    ByteSize, EnvId, Name, NamespacePath, NodeId, OrgId, SecretKey,
    manifest::{Manifest, Process, Secrets, Strategy, ValidationError},
    secret_reference,
};
use std::collections::BTreeSet;

/// Rejects a rolling deploy if its new instances would fit in memory only after the old ones have stopped. Such a
/// deploy would wait forever, because it starts a new instance before it stops an old one.
///
/// A deploy that does not fit either way is accepted, and waits for a new node. `only` is set if a single process is
/// being restarted.
pub(crate) fn check_room(
    state: &State,
    id: EnvId,
    env: &Environment,
    spec: ReleaseSpec<'_>,
    kind: DeployKind,
    only: Option<&Name>,
) -> Result<(), Rejection> {
    let manifest = spec.manifest;
    // The `recreate` strategy stops old instances first, so it needs no spare memory. Restarts and rollbacks also
    // inherit that strategy from the environment's newest release.
    let inherits_recreate = kind != DeployKind::Apply && state.strategy(env) == Strategy::Recreate;
    if inherits_recreate || manifest.deploy.strategy == Strategy::Recreate {
        return Ok(());
    }

    for (name, process) in &manifest.processes {
        let memory = state.replica_memory(id, name, process);
        let nodes = candidate_nodes(state, Sharer { env: id, manifest, name }, process);
        let stops_old_first = process.unique || manifest.volumes_of(name).next().is_some();
        if stops_old_first {
            continue;
        }
        let fits_in_free_memory = nodes.iter().any(|(_, node)| node.free() >= memory);
        if fits_in_free_memory {
            continue;
        }

        let is_restarted = kind == DeployKind::Restart && only.is_none_or(|only| only == name);
        let new = NewInstance { env: id, memory, source: MemorySource::of_replica(manifest, name) };
        let mut fits_beside_old = false;
        let mut fits_instead_of_old = false;
        for (node_id, node) in nodes {
            // First try the node with all instances that would keep running during the deploy.
            let mut others: Vec<&Instance> =
                state.instances_on(node_id).map(|(_, other)| other.as_ref()).collect();
            others.retain(|other| holds_memory_during_deploy(state, id, env, other));
            fits_beside_old |= new.fits(state, node, &others);

            // Then try it without the instances that the deploy replaces.
            others.retain(|other| {
                let is_same_process = other.env == id && other.process == *name;
                let is_replaced = is_same_process && (is_restarted || !runs_spec(state, other, spec));
                !is_replaced
            });
            fits_instead_of_old |= new.fits(state, node, &others);
        }

        if fits_instead_of_old && !fits_beside_old {
            return Err(Rejection::NoRoomBeside { process: name.clone(), wanted: memory });
        }
    }
    Ok(())
}

/// The memory that a new instance of a deploy needs.
struct NewInstance {
    env: EnvId,
    memory: ByteSize,
    source: MemorySource,
}

impl NewInstance {
    /// Whether a node has the memory for this instance and some others.
    fn fits(&self, state: &State, node: &Node, others: &[&Instance]) -> bool {
        let mut pool = Pool::default();
        let mut needed = pool.take(state, self.env, self.memory, self.source).bytes();
        for other in others {
            needed += pool.take(state, other.env, other.memory, other.memory_source()).bytes();
        }
        needed <= node.capacity.memory.bytes()
    }
}

/// The nodes that can get a new instance of a process: the node of its volumes, or else all that it may be placed on.
fn candidate_nodes<'a>(state: &'a State, sharer: Sharer<'_>, process: &Process) -> Vec<(NodeId, &'a Node)> {
    let volume_node = sharer.volumes(state).first().map(|(_, volume)| volume.node);

    let mut nodes = Vec::new();
    for (id, node) in &state.nodes {
        let is_candidate = match volume_node {
            Some(volume_node) => volume_node == *id,
            None => node.takes_instances() && process.placement.allows(&node.labels),
        };
        if is_candidate {
            nodes.push((*id, node.as_ref()));
        }
    }
    nodes
}

/// Whether an instance holds its memory throughout a new deploy of the environment `id`. What drains is gone soon, and
/// so is what a deploy leaves behind that is replaced itself.
fn holds_memory_during_deploy(state: &State, id: EnvId, env: &Environment, instance: &Instance) -> bool {
    if !instance.is_live() || instance.is_run {
        return false;
    }
    instance.env != id || env.serving.is_some_and(|serving| state.is_as_of(instance, serving))
}

/// Whether an instance is as good as one that is started from `spec`.
fn runs_spec(state: &State, instance: &Instance, spec: ReleaseSpec<'_>) -> bool {
    let Some(release) = state.releases.get(&instance.release) else { return false };
    has_same_spec(state, release.spec(), spec, &instance.process)
}

/// Rejects a manifest that asks for backups in an org that has no store for them.
pub(crate) fn check_store(state: &State, org: OrgId, manifest: &Manifest) -> Result<(), Rejection> {
    let Some(index) = manifest.volumes.iter().position(|volume| volume.backup.is_some()) else {
        return Ok(());
    };
    if state.volumes.store_of(org).is_some() {
        return Ok(());
    }

    let problem =
        "this org has no backup store: set one with holdfast volumes store set URL, or leave backup out";
    Err(ValidationError { path: format!("volumes[{index}].backup"), problem: problem.to_owned() }.into())
}

/// Rejects a reference to a secret that is not set, unless the manifest generates it or has the deploy wait for it.
pub(crate) fn check_secrets(
    state: &State,
    env: EnvId,
    env_name: &Name,
    manifest: &Manifest,
) -> Result<(), Rejection> {
    let Some(UnsetSecrets { path, first, all }) =
        unset_secrets(manifest, |name| state.has_secret(Some(env), name))
    else {
        return Ok(());
    };

    let names: Vec<&str> = all.iter().map(SecretKey::as_str).collect();
    let problem = format!(
        "the secret {first} is not set: holdfast secrets set {} --app {} --env {env_name}; for a random value, add it to \
         secrets.generate",
        names.join(" "),
        manifest.app
    );
    Err(ValidationError { path, problem }.into())
}

/// The same for a preview that does not exist yet, and so has only the secrets that come with its apply. Setting one
/// beforehand would create a lasting environment of that name.
pub(crate) fn secrets_of_new_preview(
    manifest: &Manifest,
    given: &BTreeSet<&SecretKey>,
) -> Result<(), Rejection> {
    let Some(UnsetSecrets { path, first, all }) = unset_secrets(manifest, |name| given.contains(name)) else {
        return Ok(());
    };

    let flags: Vec<String> = all.iter().map(|name| format!("--secret {name}")).collect();
    let problem = format!(
        "the secret {first} is not set, because a preview gets no secret of another environment: export its value in \
         your shell, and run the same command with {}; for a random value, add it to secrets.generate",
        flags.join(" ")
    );
    Err(ValidationError { path, problem }.into())
}

/// The secrets that a manifest refers to, and neither has, generates nor waits for.
struct UnsetSecrets {
    /// The path of the first reference to one of them.
    path: String,
    /// The secret of that reference.
    first: SecretKey,
    all: BTreeSet<SecretKey>,
}

fn unset_secrets(manifest: &Manifest, is_set: impl Fn(&SecretKey) -> bool) -> Option<UnsetSecrets> {
    let Secrets { required, generate, .. } = &manifest.secrets;
    let mut all = &(&manifest.needed_secrets() - required) - generate;
    all.retain(|name| !is_set(name));

    for (path, text) in manifest.templates() {
        if let Some(first) = secret_reference::names(text).find(|name| all.contains(name)) {
            return Some(UnsetSecrets { path, first, all });
        }
    }
    None
}

/// Checks that every config namespace of a manifest exists in the org, and that `author` may read it.
pub(crate) fn check_config(
    state: &State,
    org: OrgId,
    manifest: &Manifest,
    author: Actor,
) -> Result<(), Rejection> {
    for (index, path) in manifest.config.namespaces.iter().enumerate() {
        let problem = if !state.may_read_namespace(author, org, path) {
            format!(
                "you may not read the namespace {path}: ask an admin for a role on it (holdfast users grant NAME --role viewer \
                 --namespace {path}, or holdfast tokens grant TOKEN --role viewer --namespace {path}), or leave it out"
            )
        } else if state.config.at(org, path).is_none() {
            format!("there is no namespace {path} in this org: create it first, or leave it out")
        } else {
            continue;
        };
        return Err(ValidationError { path: format!("config.namespaces[{index}]"), problem }.into());
    }
    Ok(())
}

/// Rejects a manifest that newly binds a namespace which the author of a variable or a secret may not read. These outlive
/// deploys, and a value such as that of `NODE_OPTIONS` makes a program run other code.
pub(crate) fn check_variable_authors(
    state: &State,
    org: OrgId,
    env: EnvId,
    manifest: &Manifest,
) -> Result<(), Rejection> {
    let Some(current) = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current()) else {
        return Ok(());
    };
    let serving = state.envs.get(&env).and_then(|env| state.release_of(env.serving));

    for (index, path) in manifest.config.namespaces.iter().enumerate() {
        if serving.is_some_and(|release| release.manifest.config.namespaces.contains(path)) {
            continue;
        }

        let foreign = current.values.iter().filter(|(_, value)| {
            state.author_of(value).is_some_and(|author| !state.may_read_namespace(author, org, path))
        });
        let names = foreign.map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(" ");
        if !names.is_empty() {
            let problem = format!(
                "these variables or secrets were set by someone who may not read the namespace {path}, and a value can \
                 make a program reveal it: {names}. Give each a new value yourself, with holdfast vars set NAME=VALUE or \
                 holdfast secrets set NAME, or remove it"
            );
            return Err(ValidationError { path: format!("config.namespaces[{index}]"), problem }.into());
        }
    }
    Ok(())
}

/// A deleted environment that needs a namespace of configuration to come back, if there is one.
pub(crate) fn kept_with_config(state: &State, org: OrgId, path: &NamespacePath) -> Option<EnvId> {
    for kept in state.kept.values().filter(|kept| kept.org == org) {
        let release = kept.env.as_ref().and_then(|env| state.releases.get(&env.release?));
        if let Some(release) = release
            && release.manifest.config.namespaces.contains(path)
        {
            return Some(release.env);
        }
    }
    None
}

/// An environment whose current or next release uses a namespace of configuration, if there is one.
pub(crate) fn has_config(state: &State, org: OrgId, path: &NamespacePath) -> Option<String> {
    for env in state.envs.values() {
        let Some(app) = state.apps.get(&env.app).filter(|app| app.org == org) else { continue };
        let mut releases =
            [env.serving, env.rolling].into_iter().filter_map(|deploy| state.release_of(deploy));
        if releases.any(|release| release.manifest.config.namespaces.contains(path)) {
            return Some(format!("{}/{}", app.name, env.name));
        }
    }
    None
}
