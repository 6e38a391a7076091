//! What only the volume of a database has: a restore into a new environment, and a major upgrade.

use crate::{
    deploy_command, secrets,
    volumes::{VolumeRef, rooms, to_api::node_name},
};
use holdfast_api::{ApplyRequest, Code, DatabaseRestoreRequest, DatabaseUpgradeRequest};
use holdfast_domain::{
    Command, State,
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

fn server_of(volume: &Volume) -> Result<&DatabaseServer> {
    let none = || refused(Code::Conflict, format!("the volume {} holds no database", volume.short_name()));
    volume.database.as_deref().ok_or_else(none)
}

/// A manifest with nothing but the database of a volume, isolated, with this image and version.
fn only_database(state: &State, volume: &VolumeRef, image: &str, version: u32) -> Result<Manifest> {
    let name = &volume.record.name;
    let env = &volume.env.record;
    let last = env.volume_releases.get(name).and_then(|id| state.releases.get(id));
    let mut releases = state.release_of(env.serving).into_iter().chain(last);
    let release =
        releases.find(|it| volume.record.env == volume.env.id && it.database_server(name).is_some());
    let undeclared =
        || refused(Code::Conflict, format!("no release of this environment has that database {name}"));
    let mut manifest = release.ok_or_else(undeclared)?.declared().clone();
    manifest.processes.retain(|other, _| other == name);
    manifest.volumes.retain(|other| other.name == *name);
    manifest.secrets.generate = login_secrets(name).into();
    manifest.secrets.formats.retain(|secret, _| login_secrets(name).contains(secret));
    (manifest.image, manifest.tasks, manifest.routes, manifest.sleep_after) = Default::default();
    // Its namespaces stay, so that the copy is closed to the same people as the original.
    (manifest.secrets.required, manifest.network) = Default::default();
    manifest.deploy = DeployPolicy {
        deadline: RESTORE_DEADLINE,
        stable: DurationMs::from_ms(0),
        ..DeployPolicy::default()
    };
    for process in manifest.processes.values_mut() {
        process.image = Some(image.to_owned());
        process.keep_awake = false;
        // It has the extensions of its time.
        let own = process.database.take().map(|it| Database { extensions: Vec::new(), ..it });
        process.database = own.map(|it| Database {
            version,
            isolated: true,
            copy_from: None,
            copy_to_previews: false,
            ..it
        });
    }
    deploy_command::check(&manifest).map(|()| manifest)
}

fn restore_of(volume: &VolumeRef, from: Source) -> Restore {
    let name = volume.record.name.clone();
    Restore { env: volume.env.id, name, replica: 0, of: Some(volume.id), from, to: None, size: None }
}

fn source(request: &DatabaseRestoreRequest) -> Result<Source> {
    match (request.at, &request.backup) {
        (None, None) => Ok(Source::Default),
        (Some(time), None) => Ok(Source::Time(time)),
        (None, Some(id)) => Ok(Source::BackupAndWal(id.clone())),
        (Some(_), Some(_)) => {
            Err(refused(Code::InvalidRequest, "a time needs no other source").with_path("at"))
        }
    }
}

/// `POST …/volumes/{volume}/restore-beside`
pub(crate) async fn restore_beside(
    write: Write<DatabaseRestoreRequest>,
    volume: VolumeRef,
) -> Result<Prepared> {
    let Write { http, caller, state, body, .. } = &write;
    let VolumeRef { env, record, .. } = &volume;
    let present = server_of(record)?;
    caller.must_reach(state, state.named_env_scope(env.org, &env.app, &body.into))?;
    if state.env_names.contains_key(&(env.record.app, body.into.clone())) {
        let hint =
            format!("name another one with --into, or delete it with: holdfast envs delete {}", body.into);
        return Err(
            refused(Code::NameTaken, format!("the environment {} exists already", body.into)).with_hint(hint)
        );
    }
    let rooms = rooms(http);
    let own_node = Some(record.node).filter(|node| rooms.takes(state, *node, record.size).is_ok());
    let to = body.to.as_ref().map(|text| lookup::node_named(state, text)).transpose()?.or(own_node);
    let restore = Restore { to, ..restore_of(&volume, source(body)?) };
    let server = restore.database(state, &rooms).map_err(|rejection| would_be_refused(&rejection))?;
    let server = server.as_deref().unwrap_or(present);
    let manifest = only_database(state, &volume, &server.image.reference, server.database.version)?;
    let images = Pins::new(&manifest, |_, _| Arc::new(server.image.clone().into()));
    let apply =
        deploy_command::command(http, env.org, ApplyRequest::new(body.into.clone(), manifest), images).await;
    let prepared = secrets::with_generated(http, apply, <_>::default()).await?;
    Ok(prepared.map(|apply| {
        Command::Volume(VolumeCommand::RestoreBeside { apply: Box::new(apply), restore, rooms })
    }))
}

/// `POST …/volumes/{volume}/upgrade`
pub(crate) async fn upgrade(
    write: Write<DatabaseUpgradeRequest>,
    volume: VolumeRef,
) -> Result<GuardedAction> {
    let Write { http, caller, state, body, .. } = &write;
    let VolumeRef { env, record, .. } = &volume;
    let old = server_of(record)?;
    let is_official = old.image.reference == Database::default_image(old.database.version);
    let reference =
        body.image.clone().or(is_official.then(|| Database::default_image(body.version))).ok_or_else(
            || {
                let detail = format!(
                    "the database runs {}, so name the image with version {}",
                    old.image.reference, body.version
                );
                refused(Code::InvalidRequest, detail).with_hint("the same command with --image REF")
            },
        )?;
    let manifest = only_database(state, &volume, &reference, body.version)?;
    let images = image_pinning::pin(http, caller, env.org, &manifest, |_| None).await?;
    let server = DatabaseServer {
        database: Database { version: body.version, ..old.database.clone() },
        image: images.main().clone(),
        restricted_pull: !state.restricted_images(caller.actor(), env.id, &images).is_empty(),
        ..old.clone()
    };
    let restore = restore_of(&volume, Source::Upgrade(Box::new(server.clone())));
    let rooms = rooms(http);
    let planned = restore.plan(state, &rooms).map_err(|rejection| would_be_refused(&rejection));
    let shown = planned.as_ref().map(|planned| planned.content.clone()).unwrap_or_default();
    let explained = planned.map(|planned| upgrading(state, record, old.database.version, &server, &planned));
    let command =
        move |confirmed| Command::Volume(VolumeCommand::Restore { restore, rooms, shown, confirmed });
    Ok(GuardedAction::new(format!("db upgrade {}", record.label), explained, command))
}

fn upgrading(
    state: &State,
    volume: &Volume,
    from: u32,
    new: &DatabaseServer,
    planned: &Restoration,
) -> ActionPreview {
    let to = new.database.version;
    let (before, after) = match volume.backup {
        Some(_) => ("It is backed up first, and the", ", a check and a new base backup"),
        None => ("It has no backups, so none is made. The", " and a check"),
    };
    ActionPreview {
        will: vec![
            format!(
                "This upgrades the database {} from PostgreSQL {from} to {to} ({}).",
                volume.label, new.image.reference
            ),
            format!("{before} upgrade is rehearsed on a copy while the database serves."),
            format!("Then the database stops for pg_upgrade{after}. Your app cannot connect meanwhile."),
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
