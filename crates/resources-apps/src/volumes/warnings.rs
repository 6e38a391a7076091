//! What applying a manifest, or an act on a node, means for volumes.

use super::to_api::{handle, node_name};
use crate::manifest_diff;
use holdfast_domain::{Actor, State, plan::Observed, state::Release, volumes::VolumeNames};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, Name, NodeId, ReleaseId, SecretKey,
    image::Pins,
    manifest::{self, Manifest},
    volume::DesiredVolume,
};
use std::collections::BTreeMap;

/// Warnings before a manifest is applied. `id` is the environment, if it exists.
pub(crate) fn of_apply(
    state: &State,
    observed: &Observed,
    id: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
) -> Vec<String> {
    let Some(env) = id else { return after_renames(state, observed, None, manifest, images) };

    let mut warnings = renames(state, env, manifest, &state.volume_names_for(env, manifest));
    warnings.extend(after_renames(&state.with_renames(env, manifest), observed, id, manifest, images));
    warnings
}

/// Warnings before a rollback to a release, which finds its volumes under whatever names they have now.
pub(crate) fn of_rollback(state: &State, observed: &Observed, id: ReleaseId) -> Vec<String> {
    let Some(release) = state.releases.get(&id) else { return Vec::new() };
    let Release { env, manifest, images, volume_names, .. } = &**release;

    let mut warnings = renames(state, *env, manifest, volume_names);
    warnings.extend(after_renames(&state.with_names_of(id), observed, Some(*env), manifest, images));
    warnings
}

/// The other warnings. In `state` the volumes have the manifest's names already.
fn after_renames(
    state: &State,
    observed: &Observed,
    id: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let env = id.and_then(|id| state.envs.get(&id)).map(AsRef::as_ref);
    let now = env.and_then(|env| manifest_diff::target(state, env));
    let replicas = state.replicas(env, manifest);
    let before = |name: &Name| now.and_then(|now| now.declared_volume(name));
    let mut creates = false;
    for volume @ manifest::Volume { name, size, .. } in &manifest.volumes {
        let wanted = volume.count(&replicas);
        warnings.extend(before(name).and_then(|before| sharing_change(before, volume)));
        let existing = (0..wanted).filter_map(|replica| Some(state.volumes.named(id?, name, replica)?.1));
        let sizes: Vec<_> = existing.map(|volume| volume.size).collect();
        creates |= sizes.len() < wanted as usize;
        match wanted as usize - sizes.len() {
            0 => {}
            // The plan lists the volume. Later, an empty volume may come from a mistyped name.
            1 if wanted == 1 && (now.is_none() || is_filled(manifest, name)) => {}
            1 if wanted == 1 => warnings.push(format!("volume {name} is created empty, with {size}")),
            new if is_filled(manifest, name) => {
                warnings.push(format!("volume {name} is created for {new} replicas, with {size} each"))
            }
            new => {
                warnings.push(format!("volume {name} is created empty for {new} replicas, with {size} each"))
            }
        }
        if before(name).is_none() && !sizes.is_empty() {
            warnings.push(format!("volume {name} exists, and is attached with the data that it has"));
        }
        if let Some(smallest) = sizes.iter().min().filter(|smallest| *smallest < size) {
            warnings
                .push(format!("volume {name} grows from {smallest} to {size}; it can never shrink again"));
        }
        if let Some(largest) = sizes.iter().max().filter(|largest| *largest > size) {
            warnings.push(format!("volume {name} keeps its {largest}: a volume never shrinks"));
        }
        warnings.extend(policy_change(state, id, before(name), volume));
    }
    // `status` goes on showing the warnings that the deployed release has too.
    let known = env.zip(now).map(|(env, now)| now.manifest.data_warnings(&now.images, &state.scale_of(env)));
    let known = known.unwrap_or_default();
    warnings
        .extend(manifest.data_warnings(images, &replicas).into_iter().filter(|text| !known.contains(text)));
    warnings.extend(manifest.tasks.iter().filter_map(|(name, task)| {
        let process = task.volumes_from.as_ref()?;
        Some(format!("{process} is stopped while task {name} runs, because the task gets its volumes"))
    }));
    if creates {
        warnings.extend(unknown(state, observed));
    }
    let Some(now) = now else { return warnings };
    let mounted = now.manifest.volumes.iter().map(|old| now.volume_names.present(&old.name));
    for name in mounted.filter(|name| declared(manifest, name).is_none()) {
        warnings.push(format!(
            "volume {name} is detached; this deletes nothing (holdfast volumes delete {name})"
        ));
    }
    let stopping =
        manifest.processes.keys().filter(|process| stops_first(state, now, manifest, images, process));
    warnings.extend(stopping.map(|process| {
        format!(
            "{process} is down for a moment: with a volume, the old instance stops before the new one starts"
        )
    }));
    let sharing = manifest.processes.iter().filter(|(name, process)| {
        process.unique
            && manifest.shared_volumes_of(name).next().is_some()
            && now.manifest.processes.contains_key(*name)
            && !stops_first(state, now, manifest, images, name)
            && !now.has_same_spec(state, manifest, images, name)
    });
    warnings.extend(sharing.map(|(process, _)| {
        format!(
            "{process} is down for a moment: it is unique, so the old instance stops before the new one starts; if both \
             may use its shared volume at once, set `unique` to false (in a Compose file under x-holdfast)"
        )
    }));
    warnings
}

/// One warning for each volume that a deploy renames.
fn renames(state: &State, env: EnvId, manifest: &Manifest, names: &VolumeNames) -> Vec<String> {
    let mut warnings = Vec::new();
    for manifest::Volume { name, .. } in &manifest.volumes {
        let old = names.present(name);
        if old == name || !state.has_volume(env, old) {
            continue;
        }

        warnings.push(if manifest.databases().any(|(database, _)| database == name) {
            format!(
                "the database {old} is renamed to {name}, with its data, its login and its backups. It restarts, and \
                 its clients cannot connect until this deploy has replaced them"
            )
        } else {
            format!("volume {old} is renamed to {name}, with its data and its backups")
        });
    }
    warnings
}

/// One warning for each process with a volume of its own that gets new values for secrets which it has now.
pub(crate) fn of_changed_secrets(state: &State, env: Option<EnvId>, changed: &[&SecretKey]) -> Vec<String> {
    let serving = env.and_then(|env| state.deploys.get(&state.envs.get(&env)?.serving?));
    let Some((deploy, release)) = serving.and_then(|it| Some((it, state.releases.get(&it.release)?))) else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    for process in release.manifest.processes.keys() {
        let given = state.delivery(release, process, deploy.secrets).names;
        let mut names = changed.to_vec();
        names
            .retain(|name| state.has_secret(env, name) && given.as_ref().is_none_or(|it| it.contains(*name)));
        if !names.is_empty() && release.manifest.volumes_of(process).next().is_some() {
            warnings.push(format!(
                "{process} is down for a moment while it gets the new {}. A database keeps its password in its volume, so \
                 change such a password in the database too",
                SecretKey::list(names)
            ));
        }
    }
    warnings
}

/// Whether a folder of the project gives a new volume its first files.
fn is_filled(manifest: &Manifest, volume: &Name) -> bool {
    manifest.workloads().any(|(name, process)| {
        process.folders.iter().any(|folder| {
            let has_content = folder.source.is_some()
                || !folder.directories.is_empty()
                || process.files.iter().any(|file| folder.below(&file.path).is_some());
            has_content && manifest.volume_filled_by(name, folder).is_some_and(|it| it.name == *volume)
        })
    })
}

fn declared<'a>(manifest: &'a Manifest, name: &Name) -> Option<&'a manifest::Volume> {
    manifest.volumes.iter().find(|volume| volume.name == *name)
}

/// What a volume's policy of backups, declared or by default, leaves out or deletes.
fn policy_change(
    state: &State,
    env: Option<EnvId>,
    before: Option<&manifest::Volume>,
    volume: &manifest::Volume,
) -> Option<String> {
    let name = &volume.name;
    let default = env.and_then(|env| state.default_backup(env, name));
    let old = before.map(|before| before.backup.as_ref().or(default.as_ref()));
    match (old, volume.backup.as_ref().or(default.as_ref())) {
        _ if volume.disposable => None,
        (None | Some(Some(_)), None) if state.volumes.cluster_store.is_none() => Some(format!(
            "volume {name} has no backup schedule; turn backups on with holdfast backups enable URL"
        )),
        (Some(Some(old)), Some(new))
            if new.counts().iter().zip(old.counts()).any(|(new, old)| *new < old) =>
        {
            Some(format!("volume {name} keeps {} backups: others are deleted", new.retention()))
        }
        _ => None,
    }
}

/// What it means that a volume becomes shared, or ceases to be.
fn sharing_change(before: &manifest::Volume, volume: &manifest::Volume) -> Option<String> {
    let name = &volume.name;
    match (&before.process, &volume.process) {
        (Some(process), None) => Some(format!(
            "volume {name} becomes shared: its writer in {process} stops before the others get it, and the volumes of \
             further replicas are detached and kept"
        )),
        (None, Some(process)) => Some(format!(
            "volume {name} is no longer shared: all that mount it stop before the first replica of {process} gets it"
        )),
        _ => None,
    }
}

/// Whether the instances of a process are replaced by ones that need the same volume.
fn stops_first(state: &State, now: &Release, manifest: &Manifest, images: &Pins, process: &Name) -> bool {
    let is_kept = manifest.volumes_of(process).any(|volume| now.declared_volume(&volume.name).is_some());
    is_kept && !now.has_same_spec(state, manifest, images, process)
}

/// The volumes on a node that the log does not know. One of them may have the data of a volume that is created empty.
pub fn unknown_on(state: &State, observed: &Observed, node: NodeId) -> Option<String> {
    let seen = observed.nodes.get(&node)?.agent.as_ref()?.volumes.as_ref()?;
    let ids: Vec<String> = state.volumes.unknown(node, seen).map(|id| id.to_string()).collect();
    (!ids.is_empty()).then(|| {
        format!(
            "{} keeps volumes that this log does not know, and no app gets their data: {}; to recover one \
             from its backup: holdfast volumes restore NAME --repository STORE/ID --foreign --size SIZE",
            node_name(state, node),
            ids.join(", ")
        )
    })
}

/// The warnings of [`unknown_on`] for the first nodes that have such volumes.
pub fn unknown(state: &State, observed: &Observed) -> Vec<String> {
    let texts = state.nodes.keys().filter_map(|node| unknown_on(state, observed, *node));
    texts.take(LISTED_NAMES_MAX).collect()
}

/// The volumes that stay on a node that is disabled or lost.
pub fn staying_on(state: &State, node: NodeId) -> impl Iterator<Item = String> {
    let current = state.volumes.on_node(node).filter(|(_, volume)| volume.is_current());
    current.take(LISTED_NAMES_MAX).map(move |(id, volume)| {
        format!(
            "The volume {} stays on {}, and its process cannot start elsewhere until you run: holdfast volumes \
             restore {} --to NODE",
            volume.label,
            node_name(state, node),
            handle(id, volume)
        )
    })
}

/// The fenced and the kept volumes that are forgotten with a node.
pub fn going_with(state: &State, node: NodeId) -> impl Iterator<Item = String> {
    let mut texts = Vec::new();
    for (id, volume) in state.volumes.on_node(node) {
        let label = &volume.label;
        if volume.is_kept() {
            texts.push(format!(
                "The deleted volume {label} ({id}) can no longer be brought back. Its backups stay."
            ));
        } else if volume.desired == DesiredVolume::Fenced {
            texts.push(format!(
                "The replaced volume {label} ({id}) is abandoned with its snapshots. Its backups stay."
            ));
        }
    }
    texts.into_iter().take(LISTED_NAMES_MAX)
}

/// One warning for each process that goes on with fewer replicas, and so no longer serves the volumes of the others.
pub fn of_scale(
    manifest: &Manifest,
    before: &BTreeMap<Name, u32>,
    after: &BTreeMap<Name, u32>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (process, &now) in after {
        let had = before.get(process).copied().unwrap_or(0);
        let own = manifest.volumes.iter().filter(|volume| volume.process.as_ref() == Some(process));
        let left = own.flat_map(|volume| (now..had).map(move |replica| format!("{}.{replica}", volume.name)));
        let left: Vec<String> = left.collect();
        // At 0 nothing is served at all, which surprises nobody.
        if now > 0 && !left.is_empty() {
            warnings.push(format!(
                "each replica of {process} has its own data, and that in {} is no longer served. It is kept, and \
                 comes back with: holdfast scale {process}={had}",
                left.join(", ")
            ));
        }
    }
    warnings
}

/// Says that a release would read a new namespace beside files that someone without a role on it may have written.
pub(crate) fn of_new_namespace(state: &State, env: EnvId, manifest: &Manifest) -> Option<String> {
    let org = state.org_of(env)?;
    let serving = state.release_of(state.envs.get(&env)?.serving)?;
    let volume = manifest.volumes.iter().find(|volume| serving.declared_volume(&volume.name).is_some())?;

    let users = state.people.keys().map(|id| Actor::Person(*id));
    let services =
        state.tokens.iter().filter(|(_, token)| token.connection.is_none()).map(|(id, _)| Actor::Token(*id));
    let writers: Vec<Actor> = users
        .chain(services)
        .filter(|actor| state.is_valid(*actor, state.at) && state.may_deploy(*actor, env))
        .collect();

    for path in
        manifest.config.namespaces.iter().filter(|path| !serving.manifest.config.namespaces.contains(path))
    {
        if let Some(writer) = writers.iter().find(|writer| !state.may_read_namespace(**writer, org, path)) {
            return Some(format!(
                "{} may not read the namespace {path}, and may have left files in the volume {}; if the app runs files from \
                 there, they can reveal that namespace",
                name_of(state, *writer),
                volume.name
            ));
        }
    }
    None
}
