//! What the loss of a machine would cost now. The leader answers, since it knows how far its backups are.

use holdfast_api::{RecoveryStatus, VolumeProblem, rounded_duration};
use holdfast_domain::{
    State,
    volumes::{Rooms, Volume},
};
use holdfast_resources_apps::volumes::store_check;
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{Http, Read, Result};
use holdfast_types::Timestamp;
use std::collections::BTreeSet;

const ENABLE: &str = "holdfast backups enable s3://BUCKET/PREFIX";

/// `GET /v1/backups`
pub(crate) async fn show(read: Read, (): ()) -> Result<RecoveryStatus> {
    Ok(status(&read).await)
}

/// Reports which data would be lost if a machine failed now, and how to prevent that. Must run on the leader, which has
/// the reports about backups.
pub(crate) async fn status(read: &Read) -> RecoveryStatus {
    let http = &read.http;
    let state = &*read.state;
    let now = read.http.core.now();
    let store = state.volumes.cluster_store.as_ref().map(|store| store.url.clone());
    let mut status = RecoveryStatus { store, ..RecoveryStatus::default() };

    if state.volumes.is_rehearsal {
        let what = "this is a rehearsal: backups, scheduled tasks, webhooks, notifications and ACME are off"
            .to_owned();
        let hint =
            "for real use: holdfast backups recover URL --key-file FILE, without --rehearse".to_owned();
        status.losses.push("all that this rehearsal has written".to_owned());
        status.problems.push(VolumeProblem::new(what, hint));
        return status;
    }

    // The loss of this server costs nothing if other servers have the log, the master key and the images.
    let has_other_servers =
        http.cluster.as_ref().is_some_and(|cluster| cluster.log().status().voters.len() >= 2);
    if !has_other_servers {
        add_server_losses(http, state, now, &mut status);
    }

    let rooms = Rooms::of(&http.core.heartbeats().snapshot());
    add_volume_losses(state, &rooms, now, &mut status);

    // A store on the server's own machine is lost together with it.
    let stores = state.volumes.stores.values().chain(&state.volumes.cluster_store);
    let urls: BTreeSet<String> = stores.map(|store| store.url.clone()).collect();
    for url in urls {
        if let Some(warning) = store_check::on_own_machine(http, &url).await {
            status.losses.push(format!("all backups in {url}, if it is the server's machine"));
            let is_cluster_store = state.volumes.cluster_store.as_ref().is_some_and(|store| store.url == url);
            let command = if is_cluster_store {
                "holdfast backups enable URL --replace"
            } else {
                "holdfast volumes store set URL --replace"
            };
            let hint = format!("choose a store on another machine: {command}");
            status.problems.push(VolumeProblem::new(warning, hint));
        }
    }
    status
}

/// Adds to `status` the data that would be lost with the cluster's only server: recent changes, secrets and images.
fn add_server_losses(http: &Http, state: &State, now: Timestamp, status: &mut RecoveryStatus) {
    let backups = http.cluster.as_ref().and_then(|cluster| cluster.backups());
    let report = backups.and_then(|backups| backups.report());

    // `place` is the destination of backups. Ignore the last backup if the destination has changed since.
    let mut last_backup = state.backups.made.as_ref();
    if let Some(report) = &report {
        last_backup = last_backup.filter(|backup| backup.place == report.place);
    }

    // The log is saved up to the end of its archive, or else up to the last backup.
    let archived = report.as_ref().and_then(|report| report.archived);
    let backed_up = last_backup.map(|backup| (backup.event, backup.at));
    let saved_until = archived.or(backed_up);
    match saved_until {
        // Everything in the log is saved.
        Some((event, _)) if event >= state.head => {}
        Some((_, saved_at)) => {
            let span = rounded_duration(now.since(saved_at));
            status.losses.push(format!("{span} of changes to apps and settings"));
        }
        None => {
            status.losses.push("all apps and settings".to_owned());
            let hint = if report.is_some() { "holdfast cluster backup" } else { ENABLE };
            let what = "the log has no backup".to_owned();
            status.problems.push(VolumeProblem::new(what, hint));
        }
    }

    // The master key, which decrypts the secrets, is backed up only if the cluster has a backup store.
    let has_secrets = state.secrets.keys().next().is_some();
    let has_backup_store = status.store.is_some();
    if has_secrets && !has_backup_store {
        status.losses.push("all secrets, unless you keep a copy of the master key".to_owned());
    }
    match backups.map_or(0, |backups| backups.unsaved_images(state)) {
        0 => {}
        1 => status.losses.push("1 pushed image".to_owned()),
        count => status.losses.push(format!("{count} pushed images")),
    }
}

/// Names the volumes that would lose most.
fn add_volume_losses(state: &State, rooms: &Rooms, now: Timestamp, status: &mut RecoveryStatus) {
    let mut all: Vec<(Option<Timestamp>, &Volume)> = Vec::new();
    for (id, volume) in &state.volumes.all {
        if volume.is_current() && !state.is_disposable(volume.env, &volume.name) {
            all.push((state.history(*id, rooms).newest_stored().map(|point| point.at), volume));
        }
    }
    all.sort_by_key(|(stored_until, _)| *stored_until);

    for (stored_until, volume) in all.iter().take(LISTED_NAMES_MAX) {
        let part = stored_until.map_or_else(|| "all".to_owned(), |at| rounded_duration(now.since(at)));
        status.losses.push(format!("{part} of volume {}", volume.label));
    }
    if all.len() > LISTED_NAMES_MAX {
        status.losses.push(format!("no more than that of {} other volumes", all.len() - LISTED_NAMES_MAX));
    }

    let Some((None, first)) = all.first() else { return };
    let more = match all.iter().filter(|(stored_until, _)| stored_until.is_none()).count() {
        0 | 1 => String::new(),
        2 => ", nor has one other".to_owned(),
        count => format!(", nor have {} others", count - 1),
    };
    let lacks = if first.report.backups.is_empty() { "no backup" } else { "no undamaged backup" };
    let hint = if first.backup.is_some() { "holdfast volumes backup NAME" } else { ENABLE };
    status.problems.push(VolumeProblem::new(format!("volume {} has {lacks}{more}", first.label), hint));
}
