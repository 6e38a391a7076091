//! What applying a manifest, or an act on a node, means for volumes.

use super::to_api::{name_or_id, node_name};
use crate::manifest_diff;
use holdfast_domain::{
    Actor, DeployKind, Feature, State, adopted_data::EnvData, plan::Observed, state::Release,
    volumes::VolumeNames,
};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    ByteSize, EnvId, Name, NodeId, OrgId, ReleaseId, SecretKey,
    advice::Advice,
    image::Pins,
    manifest::{self, Manifest},
    volume::DesiredVolume,
};
use std::collections::BTreeMap;

/// Warnings before a manifest is applied. `id` is the environment, if it exists. `adoptions` are those of this apply.
pub(crate) fn of_apply(
    state: &State,
    observed: &Observed,
    id: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
    adoptions: &EnvData,
) -> Vec<String> {
    let Some(env) = id else {
        return warnings_after_renames(state, observed, None, manifest, images, DeployKind::Apply, adoptions);
    };

    let mut warnings = renames(state, env, manifest, &state.volume_names_for(env, manifest));
    warnings.extend(warnings_after_renames(
        &state.with_renames(env, manifest),
        observed,
        id,
        manifest,
        images,
        DeployKind::Apply,
        adoptions,
    ));
    warnings
}

/// Warnings before a rollback to a release, which finds its volumes under whatever names they have now.
pub(crate) fn of_rollback(state: &State, observed: &Observed, id: ReleaseId) -> Vec<String> {
    let Some(release) = state.releases.get(&id) else { return Vec::new() };
    let Release { env, manifest, images, volume_names, .. } = &**release;

    let mut warnings = renames(state, *env, manifest, volume_names);
    warnings.extend(warnings_after_renames(
        &state.with_names_of(id),
        observed,
        Some(*env),
        manifest,
        images,
        DeployKind::Rollback,
        &EnvData::default(),
    ));
    warnings
}

/// Lists the warnings about the volumes of a manifest, except for warnings about renames.
///
/// The manifest's renames must already have been applied to `state`.
fn warnings_after_renames(
    state: &State,
    observed: &Observed,
    env_id: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
    kind: DeployKind,
    adoptions: &EnvData,
) -> Vec<String> {
    let env = env_id.and_then(|id| state.envs.get(&id)).map(AsRef::as_ref);
    let current = env.and_then(|env| manifest_diff::target(state, env));
    let replicas = state.replicas(env, manifest);

    let mut warnings = Vec::new();
    let mut creates_volumes = false;
    for volume in &manifest.volumes {
        let name = &volume.name;
        let before = current.and_then(|release| release.declared_volume(name));
        if let Some(before) = before {
            warnings.extend(sharing_change(before, volume));
        }

        let wanted = volume.count(&replicas);
        let existing_sizes = existing_sizes(state, env_id, name, wanted);
        let new_count = wanted as usize - existing_sizes.len();
        if new_count > 0 && adoptions.of_volume(name).is_none() {
            creates_volumes = true;
            warnings.extend(creation_warning(manifest, current, volume, wanted, new_count));
        }
        if before.is_none() && !existing_sizes.is_empty() {
            warnings.push(format!("volume {name} exists, and is attached with the data that it has"));
        }

        warnings.extend(size_warnings(volume, &existing_sizes));
        warnings.extend(env_id.and_then(|env| retention_change(state, env, volume, kind)));
    }

    // Leave out the warnings that also apply to the current release, because `holdfast status` already shows them.
    let mut data_warnings = manifest.data_warnings(images, &replicas);
    if let (Some(env), Some(release)) = (env, current) {
        let old_warnings = release.manifest.data_warnings(&release.images, &state.scale_of(env));
        data_warnings.retain(|warning| !old_warnings.contains(warning));
    }
    warnings.extend(data_warnings);

    for (name, task) in &manifest.tasks {
        if let Some(process) = &task.volumes_from {
            warnings.push(format!(
                "{process} is stopped while task {name} runs, because the task gets its volumes"
            ));
        }
    }
    if creates_volumes {
        // A volume on a node that the cluster has no record of may hold the data that the user expects.
        warnings.extend(of_unknown_volumes(state, observed));
    }
    if let Some(release) = current {
        warnings.extend(detach_warnings(release, manifest));
        warnings.extend(standby_warnings(state, release, manifest));
        warnings.extend(downtime_warnings(state, release, manifest, images));
    }
    warnings
}

/// The sizes of the volumes that the first `count` replicas already have under a name.
fn existing_sizes(state: &State, env: Option<EnvId>, name: &Name, count: u32) -> Vec<ByteSize> {
    let Some(env) = env else { return Vec::new() };
    let existing = (0..count).filter_map(|replica| state.volumes.named(env, name, replica));
    existing.map(|(_, volume)| volume.size).collect()
}

/// Says that `new_count` of the `wanted` volumes of a name are created.
fn creation_warning(
    manifest: &Manifest,
    current: Option<&Release>,
    volume: &manifest::Volume,
    wanted: u32,
    new_count: usize,
) -> Option<String> {
    let manifest::Volume { name, size, .. } = volume;
    let is_filled = is_filled(manifest, name);
    if wanted > 1 {
        return Some(if is_filled {
            format!("volume {name} is created for {new_count} replicas, with {size} each")
        } else {
            format!("volume {name} is created empty for {new_count} replicas, with {size} each")
        });
    }

    // The plan lists a single new volume anyway. After the first deploy, an empty one may come from a mistyped name.
    if current.is_none() || is_filled {
        return None;
    }
    Some(format!("volume {name} is created empty, with {size}"))
}

fn size_warnings(volume: &manifest::Volume, existing_sizes: &[ByteSize]) -> Vec<String> {
    let manifest::Volume { name, size, .. } = volume;
    let mut warnings = Vec::new();
    if let Some(smallest) = existing_sizes.iter().min().filter(|smallest| *smallest < size) {
        warnings.push(format!("volume {name} grows from {smallest} to {size}; it can never shrink again"));
    }
    if !volume.grows
        && let Some(largest) = existing_sizes.iter().max().filter(|largest| *largest > size)
    {
        warnings.push(format!("volume {name} keeps its {largest}: a volume never shrinks"));
    }
    warnings
}

/// One warning for each volume of the current release that a manifest no longer declares.
fn detach_warnings(current: &Release, manifest: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    for old in &current.manifest.volumes {
        let name = current.volume_names.current_name(&old.name);
        if declared(manifest, name).is_none() {
            warnings.push(format!(
                "volume {name} is detached; this deletes nothing (holdfast volumes delete {name})"
            ));
        }
    }
    warnings
}

/// One warning for each database that loses its standby.
fn standby_warnings(state: &State, current: &Release, manifest: &Manifest) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, database) in manifest.databases() {
        let volume = state.volumes.named(current.env, name, 0);
        if database.standby.is_none() && volume.is_some_and(|(_, volume)| volume.standby().is_some()) {
            warnings.push(format!(
                "the standby of {name} is deleted, so that database no longer survives the loss of its host"
            ));
        }
    }
    warnings
}

/// One warning for each process with volumes whose old instance stops before the new one starts.
fn downtime_warnings(state: &State, current: &Release, manifest: &Manifest, images: &Pins) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut unique_warnings = Vec::new();
    for (name, process) in &manifest.processes {
        if stops_first(state, current, manifest, images, name) {
            let has_standby = state
                .volumes
                .named(current.env, name, 0)
                .is_some_and(|(_, volume)| volume.standby().is_some());
            let why = if has_standby {
                "it restarts, or its standby takes over"
            } else {
                "with a volume, the old instance stops before the new one starts"
            };
            warnings.push(format!("{name} is down for a moment: {why}"));
            continue;
        }

        let is_unique_sharer = process.unique && manifest.shared_volumes_of(name).next().is_some();
        let runs_now = current.manifest.processes.contains_key(name);
        if is_unique_sharer && runs_now && !current.has_same_spec(state, manifest, images, name) {
            unique_warnings.push(format!(
                "{name} is down for a moment: it is unique, so the old instance stops before the new one starts; if both \
                 may use its shared volume at once, set `unique` to false (in a Compose file under x-holdfast)"
            ));
        }
    }
    warnings.extend(unique_warnings);
    warnings
}

/// One warning for each volume that a deploy renames.
fn renames(state: &State, env: EnvId, manifest: &Manifest, names: &VolumeNames) -> Vec<String> {
    let mut warnings = Vec::new();
    for manifest::Volume { name, .. } in &manifest.volumes {
        let old = names.current_name(name);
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
    let Some(deploy) = serving else { return Vec::new() };
    let Some(release) = state.releases.get(&deploy.release) else { return Vec::new() };

    let mut warnings = Vec::new();
    for process in release.manifest.processes.keys() {
        // A delivery without names has all secrets.
        let delivered = state.delivery(release, process, deploy.secrets).names;
        let mut names = changed.to_vec();
        names.retain(|name| {
            state.has_secret(env, name) && delivered.as_ref().is_none_or(|names| names.contains(*name))
        });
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
            has_content
                && manifest.volume_filled_by(name, folder).is_some_and(|filled| filled.name == *volume)
        })
    })
}

fn declared<'a>(manifest: &'a Manifest, name: &Name) -> Option<&'a manifest::Volume> {
    manifest.volumes.iter().find(|volume| volume.name == *name)
}

/// One warning for each new volume that nothing will back up. `env` is the environment, if it exists.
pub(crate) fn of_missing_store(
    state: &State,
    org: OrgId,
    env: Option<EnvId>,
    manifest: &Manifest,
) -> Vec<String> {
    let has_own_store = state.supports(Feature::V1_2) && state.volumes.stores.contains_key(&org);
    if has_own_store || state.volumes.cluster_store.is_some() {
        return Vec::new();
    }

    let current = env.and_then(|env| manifest_diff::target(state, state.envs.get(&env)?));
    let mut warnings = Vec::new();
    for manifest::Volume { name, renamed_from, backup, disposable, .. } in &manifest.volumes {
        let mut names = renamed_from.iter().chain([name]);
        let before = names.find_map(|name| current?.declared_volume(name));
        if backup.is_none() && !disposable && before.is_none_or(|before| before.backup.is_some()) {
            warnings.push(format!(
                "volume {name} has no backup schedule; turn backups on with holdfast backups enable URL"
            ));
        }
    }
    warnings
}

/// Says what a volume will keep, if that changes, and is less than before or more than its manifest says.
fn retention_change(
    state: &State,
    env: EnvId,
    declared: &manifest::Volume,
    kind: DeployKind,
) -> Option<String> {
    let name = &declared.name;
    let (_, volume) = state.volumes.named(env, name, 0)?;
    let old = volume.backup.as_ref()?;
    let new = state.backup_policy_after(volume, declared, kind)?;
    if new == *old || declared.disposable {
        return None;
    }

    let kept = new.retention();
    if new.keeps_less_than(old) {
        return Some(format!("volume {name} keeps {kept} backups: others are deleted"));
    }
    let written = declared.backup.clone().or_else(|| state.default_backup(env, name))?;
    if new.counts() == written.counts() {
        return None;
    }
    Some(format!(
        "volume {name} keeps {kept} backups, so that its history stays. To keep fewer, set lower numbers, as in keep_monthly = 0"
    ))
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
fn stops_first(state: &State, current: &Release, manifest: &Manifest, images: &Pins, process: &Name) -> bool {
    let keeps_volume =
        manifest.volumes_of(process).any(|volume| current.declared_volume(&volume.name).is_some());
    keeps_volume && !current.has_same_spec(state, manifest, images, process)
}

/// The volumes on a node that the log does not know. One of them may have the data of a volume that is created empty.
pub fn unknown_on(state: &State, observed: &Observed, node: NodeId) -> Option<String> {
    let report = observed.nodes.get(&node)?.agent.as_ref()?.volumes.as_ref()?;
    let ids: Vec<String> = state.volumes.unknown(node, report).map(|id| id.to_string()).collect();
    if ids.is_empty() {
        return None;
    }
    Some(format!(
        "{} keeps volumes that this log does not know, and no app gets their data: {}; to recover one \
         from its backup: holdfast volumes restore NAME --repository STORE/ID --foreign --size SIZE",
        node_name(state, node),
        ids.join(", ")
    ))
}

/// The warnings of [`unknown_on`] for the first nodes that have such volumes.
pub fn of_unknown_volumes(state: &State, observed: &Observed) -> Vec<String> {
    let texts = state.nodes.keys().filter_map(|node| unknown_on(state, observed, *node));
    texts.take(LISTED_NAMES_MAX).collect()
}

/// The volumes that stay on a node that is disabled or lost.
pub fn staying_on(state: &State, node: NodeId) -> impl Iterator<Item = String> {
    let name = node_name(state, node);
    let current = state.volumes.on_node(node).filter(|(_, volume)| volume.is_current());

    let mut texts = Vec::new();
    for (id, volume) in current.take(LISTED_NAMES_MAX) {
        let stays =
            format!("The volume {} stays on {name}, and its process cannot start elsewhere", volume.label);
        texts.push(if state.promotion_obstacle(volume).is_none() {
            let promote = Advice::Promote { database: volume.short_name() };
            format!(
                "The database {} has a standby on another node. To let that take over, run: {promote}",
                volume.label
            )
        } else if volume.offline.is_some() {
            format!("{stays} until you run: holdfast volumes restore {} --to NODE", name_or_id(id, volume))
        } else {
            format!("{stays}. To take it along, first run: {}", Advice::MoveDataOff { node: name.clone() })
        });
    }
    texts.into_iter()
}

/// The fenced and the kept volumes that are forgotten with a node.
pub fn going_with(state: &State, node: NodeId) -> impl Iterator<Item = String> {
    let mut texts = Vec::new();
    let mut moved_count = 0;
    for (id, volume) in state.volumes.on_node(node) {
        let label = &volume.label;
        let backups = if volume.report.backups.is_empty() { "" } else { " Its backups stay." };
        if volume.is_kept() {
            texts.push(format!("The deleted volume {label} ({id}) can no longer be brought back.{backups}"));
        } else if volume.desired == DesiredVolume::Fenced
            && volume.has_moved_intact()
            && state.lasting_snapshots(volume) == 0
        {
            moved_count += 1;
        } else if volume.desired == DesiredVolume::Fenced {
            texts.push(format!(
                "The replaced volume {label} ({id}) is abandoned with its snapshots.{backups}"
            ));
        }
    }

    let unlisted_count = texts.len().saturating_sub(LISTED_NAMES_MAX);
    texts.truncate(LISTED_NAMES_MAX);
    if unlisted_count > 0 {
        texts.push(format!("The same holds for further volumes ({unlisted_count})."));
    }
    if moved_count > 0 {
        texts.push(format!(
            "The old copies of moved volumes ({moved_count}) are abandoned with their snapshots. All their data has arrived."
        ));
    }
    texts.into_iter()
}

/// One warning for each process that goes on with fewer replicas, and so no longer serves the volumes of the others.
pub fn of_scale(
    manifest: &Manifest,
    before: &BTreeMap<Name, u32>,
    after: &BTreeMap<Name, u32>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (process, &new_count) in after {
        let old_count = before.get(process).copied().unwrap_or(0);
        let mut unserved = Vec::new();
        for volume in manifest.volumes.iter().filter(|volume| volume.process.as_ref() == Some(process)) {
            unserved.extend((new_count..old_count).map(|replica| format!("{}.{replica}", volume.name)));
        }

        // A user who scales to 0 expects that nothing is served.
        if new_count > 0 && !unserved.is_empty() {
            warnings.push(format!(
                "each replica of {process} has its own data, and that in {} is no longer served. It is kept, and \
                 comes back with: holdfast scale {process}={old_count}",
                unserved.join(", ")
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
