//! The rules for volumes that hold databases: versions, copies for previews, and restores into a new environment.
//!
//! Invariant: once a volume has data, its major version never changes. An upgrade makes a new volume.

use super::{
    PassedOver, Restoration, Restore, Restored, Rooms, Volume, VolumeEvent,
    decide::{database_refusal, may_create},
};
use crate::{
    decide::{Command, Context, Decision, Rejection, applied, dispatch, missing},
    event::{DeployKind, Envelope, Event},
    feature_gates::Feature,
    state::{Release, State},
};
use holdfast_types::{
    DeployId, DurationMs, EnvId, InstanceId, Name, StopSignal, Timestamp, VolumeId,
    advice::{Advice, DatabaseSource},
    database::script,
    manifest::{Database, Health, Manifest, Process},
    plan::{Change, InstanceSpec},
    volume::{Condition, Origin},
};
use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

/// Where the random bits of new volumes begin, after those of an apply and its routes.
const FIRST_VOLUME_BITS: u64 = 1 << 16;
/// How long a standby may take to copy its primary.
const COPY_GRACE: DurationMs = DurationMs::from_secs(7 * 24 * 3600);

/// Validates the databases of the deploy that `decision` starts, if any.
///
/// For each new database with `copy_from`, also appends the event that starts copying its data.
pub(crate) fn complete(state: &State, decision: &mut Decision, context: &Context) -> Result<(), Rejection> {
    let started = decision.events.iter().find_map(|event| match event {
        Event::DeployStarted {
            env,
            release,
            kind: kind @ (DeployKind::Apply | DeployKind::Rollback),
            ..
        } => Some((*env, *release, *kind)),
        _ => None,
    });
    let Some((env, release, kind)) = started else { return Ok(()) };

    // The release is either created by this decision or already stored.
    let created = decision.events.iter().find_map(|event| match event {
        Event::ReleaseCreated { manifest, .. } => Some(manifest),
        _ => None,
    });
    let stored = state.releases.get(&release).map(|release| &release.manifest);
    let Some(manifest) = created.or(stored) else {
        return Ok(());
    };
    if manifest.volumes.is_empty() {
        return Ok(());
    }
    if kind == DeployKind::Apply {
        super::renames::check(state, env, manifest)?;
    }

    // Check against the new volume names. They are applied explicitly, because a deploy that waits for secrets has
    // not renamed its volumes yet.
    let mut after = applied(state, &decision.events, context);
    after.name_volumes_as(release);
    check_deploy(&after, env, manifest, kind)?;

    let mut copies = Vec::new();
    for (index, (name, database)) in manifest.databases().enumerate() {
        if let Some(from) = &database.copy_from
            && after.volumes.named(env, name, 0).is_none()
        {
            let restore = Box::new(plan_copy(&after, env, (name, database), from, context.now)?);
            let volume =
                VolumeId::from_parts(context.now, context.random_bits(FIRST_VOLUME_BITS + index as u64));
            copies.push(Event::Volume(VolumeEvent::CopyStarted { volume, restore }));
        }
    }
    decision.events.extend(copies);
    Ok(())
}

/// Rejects a manifest if a database could not use its existing data, or if another program would mount that data.
fn check_deploy(state: &State, env: EnvId, manifest: &Manifest, kind: DeployKind) -> Result<(), Rejection> {
    const MOVE_ADVICE: &str =
        "give the new database another name, and move the data with holdfast db import FILE";
    let serving = state.envs.get(&env).and_then(|env| state.release_of(env.serving));

    for (name, _) in manifest.databases() {
        if manifest.sleeps() && state.declared_standby(env, manifest, name).is_some() {
            let problem = "cannot have a standby, because an app that may sleep runs on one host";
            return Err(database_refusal(name, problem, "remove either standby or sleep_after"));
        }
    }

    for name in manifest.volumes.iter().map(|volume| &volume.name) {
        // A database, its process and its volume all have the same name.
        let process = manifest.processes.get(name);
        let declared = process.and_then(|process| process.database.as_ref());
        let Some((_, volume)) = state.volumes.named(env, name, 0) else {
            // The volume is new. Check whether the process of that name currently keeps its data in another one.
            let has_other_volume =
                serving.is_some_and(|release| release.manifest.mounts_of(name).next().is_some());
            if declared.is_some() && has_other_volume {
                let problem =
                    "would start empty, in the place of a process that has its data in another volume";
                return Err(database_refusal(name, problem, MOVE_ADVICE));
            }
            continue;
        };

        match (declared, &volume.database) {
            (Some(_), None) => {
                let problem = "has the name of a volume that holds other files";
                return Err(database_refusal(name, problem, MOVE_ADVICE));
            }
            (None, Some(_)) => {
                let problem = "has a volume that no other process can mount";
                return Err(database_refusal(name, problem, "give your volume another name"));
            }
            (Some(declared), Some(stored)) if volume.has_database_files => {
                let stored_version = stored.database.version;
                let declared_version = declared.version;
                let remedy = match declared_version.cmp(&stored_version) {
                    Ordering::Equal => continue,
                    Ordering::Greater => upgrade_advice(serving, name, &manifest.processes[name], declared),
                    Ordering::Less if kind == DeployKind::Rollback => {
                        format!(
                            "no rollback crosses an upgrade, so apply the earlier app with version = {stored_version}"
                        )
                    }
                    Ordering::Less => {
                        format!("a database cannot go back, so write version = {stored_version}")
                    }
                };
                let problem = format!(
                    "has the data of PostgreSQL {stored_version}, and this release has version {declared_version}"
                );
                return Err(database_refusal(name, problem, remedy));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Says how to upgrade a database to its declared version. The command has the name that the serving release uses.
fn upgrade_advice(
    serving: Option<&Arc<Release>>,
    name: &Name,
    process: &Process,
    declared: &Database,
) -> String {
    let wanted = declared.version;
    let image = match &process.image {
        Some(image) if *image != Database::default_image(wanted) => format!(" --image {image}"),
        _ => String::new(),
    };
    let serving_volume = serving.and_then(|release| release.declared_volume(name));
    let name = serving_volume.map_or(name, |volume| &volume.name);
    format!("first upgrade it with: holdfast db upgrade {name} --to {wanted}{image}")
}

/// Plans a preview's database volume as a copy of the same database in the environment `from`.
///
/// That environment must have allowed such copies with `copy_to_previews`.
fn plan_copy(
    state: &State,
    env: EnvId,
    (name, wanted): (&Name, &Database),
    from: &Name,
    now: Timestamp,
) -> Result<Restored, Rejection> {
    let problem = format!("cannot be copied from {from}");
    if !state.is_preview(env) {
        let remedy = "only a preview can have copy_from, so move it to [environments.preview]";
        return Err(database_refusal(name, problem, remedy));
    }

    let Some((id, source)) = copyable_volume(state, env, name, from) else {
        let remedy = format!(
            "{from} has to allow that: deploy it with databases.{name}.copy_to_previews = true in [environments.{from}]"
        );
        return Err(database_refusal(name, problem, remedy));
    };

    let version = source.database.as_ref().map_or(0, |server| server.database.version);
    if version != wanted.version {
        let remedy = format!("it has PostgreSQL {version} there, so the preview needs version = {version}");
        return Err(database_refusal(name, problem, remedy));
    }

    let is_available =
        source.offline.is_none() && source.report.condition == Condition::Ready && source.has_database_files;
    if !is_available {
        return Err(database_refusal(name, problem, "it is not available there now, so try again later"));
    }
    may_create(state, env, source.size)?;

    Ok(Restored {
        env,
        name: name.clone(),
        replica: 0,
        node: source.node,
        size: source.size,
        origin: Origin::Copy { volume: id },
        as_of: Some(now),
        source: None,
        replaces: None,
        database: None,
    })
}

/// The volume that the environment `from` has for a database of a preview, if that environment allows copies of it.
fn copyable_volume<'a>(
    state: &'a State,
    preview: EnvId,
    name: &Name,
    from: &Name,
) -> Option<(VolumeId, &'a Arc<Volume>)> {
    let source = *state.env_names.get(&(state.envs[&preview].app, from.clone()))?;
    if state.is_preview(source) {
        return None;
    }
    let source_name = name_in_source(state, preview, source, name).unwrap_or(name);

    // Both the release that serves and the one that is being deployed must allow the copy.
    let source_env = &state.envs[&source];
    for deploy in [source_env.serving, source_env.target()] {
        let release = state.release_of(deploy)?;
        let server = release.database_server(&release.declared_volume(source_name)?.name)?;
        if !server.database.copy_to_previews {
            return None;
        }
    }
    state.volumes.named(source, source_name, 0)
}

/// The other name under which `source` has a database of a preview, if only one of the two has renamed it yet.
fn name_in_source<'a>(state: &'a State, preview: EnvId, source: EnvId, name: &Name) -> Option<&'a Name> {
    if state.has_volume(source, name) {
        return None;
    }

    let own = state.release_of(state.envs.get(&preview)?.target())?.declared_volume(name)?;
    if let Some(old) = &own.renamed_from {
        return Some(old);
    }

    let release = state.release_of(state.envs.get(&source)?.target())?;
    let renamed =
        release.manifest.volumes.iter().find(|volume| volume.renamed_from.as_ref() == Some(name))?;
    Some(release.volume_names.current_name(&renamed.name))
}

/// Decides `apply`, which creates an environment, and fills its database from the one that `restore` names.
pub(super) fn restore_beside(
    state: &State,
    apply: &Command,
    restore: &Restore,
    rooms: &Rooms,
    context: &Context,
) -> Result<Decision, Rejection> {
    let mut decision = dispatch(state, apply, context)?;
    let env = decision.done.env.filter(|env| !state.envs.contains_key(env));
    let env = env.ok_or_else(|| missing("a new environment for the copy"))?;
    let after = applied(state, &decision.events, context);
    let planned = Restore { env, ..restore.clone() }.plan(&after, rooms)?;
    decision.done.summary = copy_summary(&planned, &after.env_label(env));

    let restore = Box::new(planned.new);
    let volume = VolumeId::from_parts(context.now, context.random_bits(FIRST_VOLUME_BITS));
    decision.events.push(Event::Volume(VolumeEvent::CopyStarted { volume, restore }));
    Ok(decision)
}

/// Says what the copy of a database is made from. Nothing explains it beforehand, since it changes no data.
fn copy_summary(planned: &Restoration, env_label: &str) -> String {
    let mut summary = format!("restoring the database {} into {env_label}", planned.new.name);
    if let Some(copy) = &planned.copy {
        summary += &format!(" from {copy}");
    }

    for passed in &planned.passed_over {
        if let Advice::RestoreDatabase { database, from, .. } = passed.command.clone() {
            let command = Advice::CopyDatabase { database, from };
            summary += &format!(". {}", PassedOver { command, ..passed.clone() });
        }
    }
    summary
}

impl State {
    /// Makes the specification of a process into that of a database, if it is one.
    pub(crate) fn specify_database(&self, instance: InstanceId, spec: &mut InstanceSpec) {
        let Some(database) = &mut spec.database else { return };
        // After an upgrade, the release that serves still names the old version.
        let mut filled_volumes =
            self.volumes.of_instance(instance).filter(|(_, volume)| volume.origin != Origin::Empty);
        if let Some(server) = filled_volumes.find_map(|(_, volume)| volume.database.as_ref())
            && server.database.version != database.version
        {
            database.version = server.database.version;
            spec.image = server.image.clone();
            spec.restricted_pull = server.restricted_pull;
        }
        database.isolated |= self.volumes.is_rehearsal;

        let has_cron = database.extensions.iter().any(|extension| extension == "pg_cron");
        if has_cron && self.is_preview(spec.env_id) && self.supports(Feature::V1_1) {
            database.settings.insert("cron.launch_active_jobs".to_owned(), "off".to_owned());
        }

        spec.command = script(&["start"]);
        spec.user = Some("postgres".to_owned());
        spec.stop_signal = Some(StopSignal::INT);
        spec.health = Some(Database::health());

        // A specification never changes, so this stays after a promotion. The script copies only into an empty volume.
        if self
            .volumes
            .of_instance(instance)
            .any(|(_, volume)| matches!(volume.origin, Origin::Standby { .. }))
        {
            spec.command = script(&["start-copy"]);
            spec.health = Some(Health { grace: COPY_GRACE, ..Database::health() });
        }
    }

    /// Notes the image and the settings with which a database has last answered.
    pub(super) fn record_database_settings(&mut self, envelope: &Envelope) -> Option<()> {
        let Event::InstanceChanged { instance, change: Change::Ready, .. } = envelope.event else {
            return None;
        };
        let record = self.instances.get(&instance).filter(|record| !record.is_run)?;
        let server = self.releases.get(&record.release)?.database_server(&record.process)?;
        let (id, _) = self.volumes.of_instance(instance).next()?;
        let volume = self.volumes.edit(id)?;
        let recorded = volume.database.as_mut()?;

        // Once a volume has data, its major version never changes.
        let may_change = !volume.has_database_files || recorded.database.version == server.database.version;
        volume.has_database_files = true;
        if may_change && **recorded != server {
            **recorded = server;
            let node = volume.node;
            self.touch_node_plan(envelope, node);
        }
        Some(())
    }

    /// For each recent release of an environment that ran a migration: the time before its first run.
    pub fn restore_points(&self, env: EnvId) -> BTreeMap<u32, Timestamp> {
        let newest_first =
            self.runs.of(env).rev().filter(|(_, run)| run.is_of_deploy() && run.node.is_some());
        newest_first
            .filter_map(|(_, run)| Some((self.release_number(env, run.of.release)?, run.created)))
            .collect()
    }

    /// How to undo what the migration of a failed deploy has done to each database.
    pub(crate) fn restore_offers(&self, deploy: DeployId) -> Option<String> {
        let deploy = self.deploys.get(&deploy)?;
        if deploy.kind != DeployKind::Apply || deploy.failure.is_none() {
            return None;
        }
        let release = self.releases.get(&deploy.release)?;
        if self.envs[&deploy.env].promoted.contains(&deploy.release) {
            return None;
        }
        let point = *self.restore_points(deploy.env).get(&release.number)?;

        let mut offers = String::new();
        for (name, _) in release.manifest.databases() {
            let name = release.volume_names.current_name(name);
            let Some((id, volume)) = self.volumes.named(deploy.env, name, 0) else { continue };
            if self.snapshot_before_migration(volume, release.number).is_some()
                || self.history(id, &Rooms::default()).has_base_before(point)
            {
                let from = DatabaseSource::BeforeRelease(release.number);
                let command = Advice::CopyDatabase { database: name.to_string(), from };
                offers += &format!("; to get the data from before the migration: {command}");
            }
        }
        Some(offers)
    }
}
