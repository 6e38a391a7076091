//! What only the volume of a database has: a restore into a new environment, and a major upgrade.

use crate::{
    deploy_command, secrets,
    volumes::{VolumeRef, rooms, to_api::node_name},
};
use holdfast_api::{ApplyRequest, Code, DatabaseRestoreRequest, DatabaseUpgradeRequest};
use holdfast_domain::{
    Command, State,
    copies::CopyKind,
    state::Release,
    volumes::{Restoration, Restore, Source, Volume, VolumeCommand},
};
use holdfast_server_http::{
    ActionPreview, GuardedAction, Prepared, Result, Write, bound, image_pinning, lookup, refused,
    submission::would_be_refused,
};
use holdfast_types::{
    DurationMs,
    database::{DatabaseServer, login_secrets},
    image::Pins,
    manifest::{Database, DeployPolicy, Manifest},
};
use serde_json::json;
use std::sync::Arc;

/// The deploy of a copy waits for its restore.
const RESTORE_DEADLINE: DurationMs = DurationMs::from_secs(86_400);

fn database_server_of(volume: &Volume) -> Result<&DatabaseServer> {
    let server = volume.database.as_deref();
    server.ok_or_else(|| {
        refused(Code::Conflict, format!("the volume {} holds no database", volume.short_name()))
    })
}

/// Builds a manifest that runs nothing but the database of a volume, isolated and with the given image and version.
fn only_database(state: &State, volume: &VolumeRef, image: &str, version: u32) -> Result<Manifest> {
    let name = &volume.record.name;
    let Some(release) = release_with_database(state, volume) else {
        return Err(refused(
            Code::Conflict,
            format!("no release of this environment has that database {name}"),
        ));
    };

    // Start from the release's manifest, and remove everything but the database. The configuration namespaces stay,
    // because they restrict who may use the environment, and the copy must be as restricted as the original.
    let mut manifest = release.declared().clone();
    manifest.processes.retain(|process, _| process == name);
    manifest.volumes.retain(|declared| declared.name == *name);
    manifest.secrets.generate = login_secrets(name).into();
    manifest.secrets.formats.retain(|secret, _| login_secrets(name).contains(secret));
    manifest.secrets.required.clear();
    manifest.image = Default::default();
    manifest.sleep_after = None;
    manifest.deploy = DeployPolicy {
        deadline: RESTORE_DEADLINE,
        stable: DurationMs::from_ms(0),
        ..DeployPolicy::default()
    };

    for process in manifest.processes.values_mut() {
        process.image = Some(image.to_owned());
        process.keep_awake = false;
        if let Some(database) = &mut process.database {
            database.version = version;
            // The restored data already has the extensions that were installed at its time.
            database.extensions.clear();
        }
    }

    let terms =
        state.copy_terms(CopyKind::RestoredDatabase, &manifest).map_err(|why| would_be_refused(&why))?;
    deploy_command::check(&terms.manifest)?;
    Ok(terms.manifest)
}

/// The release that declares the database of a volume: the one that serves, or else the last one that had the volume.
fn release_with_database<'a>(state: &'a State, volume: &VolumeRef) -> Option<&'a Arc<Release>> {
    if volume.record.env != volume.env.id {
        return None;
    }

    let name = &volume.record.name;
    let env = &volume.env.record;
    if let Some(serving) = state.release_of(env.serving)
        && serving.database_server(name).is_some()
    {
        return Some(serving);
    }
    let last = state.releases.get(env.volume_releases.get(name)?);
    last.filter(|release| release.database_server(name).is_some())
}

fn restore_of(volume: &VolumeRef, from: Source) -> Restore {
    let name = volume.record.name.clone();
    Restore { env: volume.env.id, name, replica: 0, of: Some(volume.id), from, to: None, size: None }
}

fn requested_source(request: &DatabaseRestoreRequest) -> Result<Source> {
    match (request.at, &request.backup, request.before_release) {
        (None, None, None) => Ok(Source::Default),
        (Some(time), None, None) => Ok(Source::Time(time)),
        (None, Some(id), None) => Ok(Source::BackupAndWal(id.clone())),
        (None, None, Some(release)) => Ok(Source::BeforeRelease(release)),
        (Some(_), ..) => Err(refused(Code::InvalidRequest, "a time needs no other source").with_path("at")),
        (None, Some(_), Some(_)) => {
            Err(refused(Code::InvalidRequest, "a release needs no other source").with_path("before_release"))
        }
    }
}

/// `POST …/volumes/{volume}/restore-beside`: restores a database into a new environment.
pub(crate) async fn restore_beside(
    write: Write<DatabaseRestoreRequest>,
    volume: VolumeRef,
) -> Result<Prepared> {
    let Write { http, caller, state, body, .. } = &write;
    let VolumeRef { env, record, .. } = &volume;
    let current_server = database_server_of(record)?;
    caller.must_reach(state, state.named_env_scope(env.org, &env.app, &body.into))?;
    if state.env_names.contains_key(&(env.record.app, body.into.clone())) {
        let hint =
            format!("name another one with --into, or delete it with: holdfast envs delete {}", body.into);
        return Err(
            refused(Code::NameTaken, format!("the environment {} exists already", body.into)).with_hint(hint)
        );
    }

    // By default the copy goes to the node of the original, if that has room. A snapshot decides the node itself.
    let rooms = rooms(http);
    let to = match &body.to {
        Some(node_name) => Some(lookup::node_named(state, node_name)?),
        None if body.before_release.is_some() => None,
        None if rooms.takes(state, record.node, record.size).is_ok() => Some(record.node),
        None => None,
    };
    let restore = Restore { to, ..restore_of(&volume, requested_source(body)?) };

    // The restored data may be from before an upgrade. The copy then runs the database server of that time.
    let restored_server =
        restore.database(state, &rooms).map_err(|rejection| would_be_refused(&rejection))?;
    let server = restored_server.as_deref().unwrap_or(current_server);
    let manifest = only_database(state, &volume, &server.image.reference, server.database.version)?;
    let images = Pins::new(&manifest, |_workload, _reference| Arc::new(server.image.clone().into()));

    let request = ApplyRequest::new(body.into.clone(), manifest);
    let apply = Command::Deploy(deploy_command::command(http, env.org, request, images).await);
    let no_given_secrets = Default::default();
    let prepared = secrets::with_generated(http, apply, no_given_secrets).await?;
    Ok(prepared.map(|apply| {
        Command::Volume(VolumeCommand::RestoreBeside { apply: Box::new(apply), restore, rooms })
    }))
}

/// `POST …/volumes/{volume}/upgrade`: upgrades a database to another major version.
pub(crate) async fn upgrade(
    write: Write<DatabaseUpgradeRequest>,
    volume: VolumeRef,
) -> Result<GuardedAction> {
    let Write { http, caller, state, body, .. } = &write;
    let VolumeRef { env, record, .. } = &volume;
    let old = database_server_of(record)?;

    // The image of the new version can be derived only if the database runs the official image.
    let is_official = old.image.reference == Database::default_image(old.database.version);
    let reference = match &body.image {
        Some(reference) => reference.clone(),
        None if is_official => Database::default_image(body.version),
        None => {
            let detail = format!(
                "the database runs {}, so name the image with version {}",
                old.image.reference, body.version
            );
            return Err(refused(Code::InvalidRequest, detail).with_hint("the same command with --image REF"));
        }
    };

    let manifest = only_database(state, &volume, &reference, body.version)?;

    // The closure supplies no known digest, so the image is resolved now.
    let images = image_pinning::pin(http, caller, env.org, &manifest, |_| None).await?;
    let new = DatabaseServer {
        database: Database { version: body.version, ..old.database.clone() },
        image: images.main().clone(),
        restricted_pull: !state.restricted_images(caller.actor(), env.id, &images).is_empty(),
        ..old.clone()
    };

    let restore = restore_of(&volume, Source::Upgrade(Box::new(new.clone())));
    let rooms = rooms(http);
    // `shown` records what the user confirms, so that the command is refused if that has changed in the meantime.
    let (shown, preview) = match restore.plan(state, &rooms) {
        Ok(planned) => {
            let preview = preview_upgrade(state, record, old.database.version, &new, &planned);
            (planned.content, Ok(preview))
        }
        Err(rejection) => (Default::default(), Err(would_be_refused(&rejection))),
    };
    Ok(GuardedAction::new(format!("db upgrade {}", record.label), preview, move |confirmed| {
        Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed })
    }))
}

/// Describes an upgrade from the major version `from` for the user who has to confirm it.
fn preview_upgrade(
    state: &State,
    volume: &Volume,
    from: u32,
    new: &DatabaseServer,
    planned: &Restoration,
) -> ActionPreview {
    let to = new.database.version;
    let has_backups = volume.backup.is_some();
    let backup_note = if has_backups {
        "It is backed up first, and the"
    } else {
        "It has no backups, so none is made. The"
    };
    let further_steps = if has_backups { ", a check and a new base backup" } else { " and a check" };

    ActionPreview {
        will: vec![
            format!(
                "This upgrades the database {} from PostgreSQL {from} to {to} ({}).",
                volume.label, new.image.reference
            ),
            format!("{backup_note} upgrade is rehearsed on a copy while the database serves."),
            format!(
                "Then the database stops for pg_upgrade{further_steps}. Your app cannot connect meanwhile."
            ),
            format!("If a step fails, PostgreSQL {from} goes on with its data untouched."),
        ],
        irreversible: vec![
            format!(
                "Afterwards your manifest needs version = {to}, and no rollback to an earlier release is possible."
            ),
            format!(
                "The old data is fenced. It keeps its {} on {} until you delete it.",
                volume.size,
                node_name(state, volume.node)
            ),
        ],
        facts: json!({ "from": from, "to": to, "image": new.image.digest }),
        state: bound(&planned.content),
        ..ActionPreview::default()
    }
}
