//! The rules for volumes that hold databases: versions, copies for previews, and restores into a new environment.
//!
//! Invariant: once a volume has data, its major version never changes. An upgrade makes a new volume.

use super::{
    PassedOver, Restoration, Restore, Restored, Rooms, VolumeEvent,
    decide::{database_refusal, may_create},
};
use crate::{
    decide::{Command, Context, Decision, Rejection, applied, dispatch, missing},
    event::{DeployKind, Envelope, Event},
    feature_gates::Feature,
    state::State,
};
use holdfast_types::{
    DeployId, EnvId, InstanceId, Name, StopSignal, Timestamp, VolumeId,
    advice::{Advice, DatabaseSource},
    database::script,
    manifest::{Database, Manifest},
    plan::{Change, InstanceSpec},
    volume::{Condition, Origin},
};
use std::{cmp::Ordering, collections::BTreeMap};

/// Where the random bits of new volumes begin, after those of an apply and its routes.
const FIRST_VOLUME_BITS: u64 = 1 << 16;

/// Checks the databases of a deploy that a decision starts, and adds the copies that a preview begins with.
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
    let created = decision.events.iter().find_map(|event| match event {
        Event::ReleaseCreated { manifest, .. } => Some(manifest),
        _ => None,
    });
    let Some(manifest) = created.or(state.releases.get(&release).map(|it| &it.manifest)) else {
        return Ok(());
    };
    if manifest.volumes.is_empty() {
        return Ok(());
    }
    if kind == DeployKind::Apply {
        super::renames::check(state, env, manifest)?;
    }

    // A deploy that waits for secrets renames its volumes only later.
    let mut after = applied(state, &decision.events, context);
    after.name_volumes_as(release);
    check_deploy(&after, env, manifest, kind)?;

    let mut copies = Vec::new();
    for ((name, database), nth) in manifest.databases().zip(FIRST_VOLUME_BITS..) {
        if let (Some(from), None) = (&database.copy_from, after.volumes.named(env, name, 0)) {
            let restore = Box::new(copy(&after, env, (name, database), from, context.now)?);
            let volume = VolumeId::from_parts(context.now, context.random_bits(nth));
            copies.push(Event::Volume(VolumeEvent::CopyStarted { volume, restore }));
        }
    }
    decision.events.extend(copies);
    Ok(())
}

/// Rejects a manifest with which a database would not find its data, or another program would get its files.
fn check_deploy(state: &State, env: EnvId, manifest: &Manifest, kind: DeployKind) -> Result<(), Rejection> {
    const MOVE: &str = "give the new database another name, and move the data with holdfast db import FILE";
    let serving = state.envs.get(&env).and_then(|env| state.release_of(env.serving));
    for name in manifest.volumes.iter().map(|volume| &volume.name) {
        let wanted = manifest.processes.get(name).and_then(|process| process.database.as_ref());
        let volume = state.volumes.named(env, name, 0).map(|(_, volume)| volume);
        let has_other_volume = || serving.is_some_and(|it| it.manifest.mounts_of(name).next().is_some());
        let (is, instead) = match (wanted, volume.map(|it| (it.database.as_ref(), it.has_database_files))) {
            (Some(_), None) if has_other_volume() => (
                "would start empty, in the place of a process that has its data in another volume".into(),
                MOVE.into(),
            ),
            (Some(_), Some((None, _))) => {
                ("has the name of a volume that holds other files".into(), MOVE.into())
            }
            (None, Some((Some(_), _))) => (
                "has a volume that no other process can mount".into(),
                "give your volume another name".into(),
            ),
            (Some(wanted), Some((Some(server), true))) => {
                let has = server.database.version;
                let wanted = wanted.version;
                let instead = match wanted.cmp(&has) {
                    Ordering::Equal => continue,
                    Ordering::Greater => {
                        let image = manifest.processes[name]
                            .image
                            .as_ref()
                            .filter(|it| **it != Database::default_image(wanted));
                        let image = image.map(|image| format!(" --image {image}")).unwrap_or_default();
                        let declared = serving.and_then(|release| release.declared_volume(name));
                        let name = declared.map_or(name, |declared| &declared.name);
                        format!("first upgrade it with: holdfast db upgrade {name} --to {wanted}{image}")
                    }
                    Ordering::Less if kind == DeployKind::Rollback => {
                        format!(
                            "no rollback crosses an upgrade, so apply the earlier app with version = {has}"
                        )
                    }
                    Ordering::Less => format!("a database cannot go back, so write version = {has}"),
                };
                (format!("has the data of PostgreSQL {has}, and this release has version {wanted}"), instead)
            }
            _ => continue,
        };
        return Err(database_refusal(name, is, instead));
    }
    Ok(())
}

/// The copy that a preview starts with. Only the source's own releases can allow it.
fn copy(
    state: &State,
    env: EnvId,
    (name, wanted): (&Name, &Database),
    from: &Name,
    now: Timestamp,
) -> Result<Restored, Rejection> {
    let refusal = |instead: &str| database_refusal(name, format!("cannot be copied from {from}"), instead);
    if !state.is_preview(env) {
        return Err(refusal("only a preview can have copy_from, so move it to [environments.preview]"));
    }
    let source = state.env_names.get(&(state.envs[&env].app, from.clone())).copied();
    let source_name = source.and_then(|source| name_in_source(state, env, source, name)).unwrap_or(name);
    let allows = |source: &EnvId| {
        let source_env = &state.envs[source];
        let server = |deploy| {
            let release = state.release_of(deploy)?;
            release.database_server(&release.declared_volume(source_name)?.name)
        };
        !state.is_preview(*source)
            && [source_env.serving, source_env.target()]
                .map(server)
                .iter()
                .all(|it| it.as_ref().is_some_and(|it| it.database.copy_to_previews))
    };
    let source = source.filter(allows);
    let Some((id, source)) = source.and_then(|source| state.volumes.named(source, source_name, 0)) else {
        return Err(refusal(&format!(
            "{from} has to allow that: deploy it with databases.{name}.copy_to_previews = true in [environments.{from}]"
        )));
    };
    let version = source.database.as_ref().map_or(0, |server| server.database.version);
    if version != wanted.version {
        return Err(refusal(&format!(
            "it has PostgreSQL {version} there, so the preview needs version = {version}"
        )));
    }
    if source.offline.is_some() || source.report.condition != Condition::Ready || !source.has_database_files {
        return Err(refusal("it is not available there now, so try again later"));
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
    Some(release.volume_names.present(&renamed.name))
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
        let mut volumes = self.volumes.of_instance(instance).filter(|(_, it)| it.origin != Origin::Empty);
        if let Some(server) = volumes
            .find_map(|(_, it)| it.database.as_ref())
            .filter(|it| it.database.version != database.version)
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
    }

    /// Notes the image and the settings with which a database has last answered.
    pub(super) fn note_database(&mut self, envelope: &Envelope) -> Option<()> {
        let Event::InstanceChanged { instance, change: Change::Ready, .. } = envelope.event else {
            return None;
        };
        let found = self.instances.get(&instance).filter(|it| !it.is_run)?;
        let server = self.releases.get(&found.release)?.database_server(&found.process)?;
        let id = self.volumes.of_instance(instance).next()?.0;
        let volume = self.volumes.edit(id)?;
        let known = volume.database.as_mut()?;
        let had_files = std::mem::replace(&mut volume.has_database_files, true);
        if **known != server && (!had_files || known.database.version == server.database.version) {
            **known = server;
            let node = volume.node;
            self.touch_node(envelope, node);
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
        let deploy =
            self.deploys.get(&deploy).filter(|it| it.kind == DeployKind::Apply && it.failure.is_some())?;
        let release = self
            .releases
            .get(&deploy.release)
            .filter(|_| !self.envs[&deploy.env].promoted.contains(&deploy.release))?;
        let point = *self.restore_points(deploy.env).get(&release.number)?;

        let mut offers = String::new();
        for (name, _) in release.manifest.databases() {
            let name = release.volume_names.present(name);
            let Some((id, _)) = self.volumes.named(deploy.env, name, 0) else { continue };
            if self.history(id, &Rooms::default()).has_base_before(point) {
                let from = DatabaseSource::BeforeRelease(release.number);
                let command = Advice::CopyDatabase { database: name.to_string(), from };
                offers += &format!("; to get the data from before the migration: {command}");
            }
        }
        Some(offers)
    }
}
