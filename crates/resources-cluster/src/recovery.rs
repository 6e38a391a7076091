//! What the loss of a machine would cost now. The leader answers, since it knows how far its backups are.

use holdfast_api::{RecoveryStatus, VolumeProblem, rounded_duration};
use holdfast_domain::{State, volumes::Volume};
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

/// What the loss of a machine would cost. Only the leader knows that.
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
        status.problems.push(VolumeProblem { what, hint });
        return status;
    }
    // Other servers have the log, the master key and the images.
    if http.cluster.as_ref().is_none_or(|cluster| cluster.log().status().voters.len() < 2) {
        of_server(http, state, now, &mut status);
    }
    of_volumes(state, now, &mut status);
    let stores = state.volumes.stores.values().chain(&state.volumes.cluster_store);
    let urls: BTreeSet<String> = stores.map(|store| store.url.clone()).collect();
    for url in urls {
        if let Some(what) = store_check::on_own_machine(http, &url).await {
            status.losses.push(format!("all backups in {url}, if it is the server's machine"));
            let command = if state.volumes.cluster_store.as_ref().is_some_and(|store| store.url == url) {
                "holdfast backups enable URL --replace"
            } else {
                "holdfast volumes store set URL --replace"
            };
            let hint = format!("choose a store on another machine: {command}");
            status.problems.push(VolumeProblem { what, hint });
        }
    }
    status
}

fn of_server(http: &Http, state: &State, now: Timestamp, status: &mut RecoveryStatus) {
    let backups = http.cluster.as_ref().and_then(|cluster| cluster.backups());
    let report = backups.and_then(|backups| backups.report());
    let made = state.backups.made.as_ref();
    let made = made.filter(|made| report.as_ref().is_none_or(|report| report.place == made.place));
    match report.as_ref().and_then(|report| report.archived).or(made.map(|made| (made.event, made.at))) {
        Some((event, _)) if event >= state.head => {}
        Some((_, at)) => {
            status
                .losses
                .push(format!("{} of changes to apps and settings", rounded_duration(now.since(at))));
        }
        None => {
            status.losses.push("all apps and settings".to_owned());
            let hint = if report.is_some() { "holdfast cluster backup" } else { ENABLE };
            let what = "the log has no backup".to_owned();
            status.problems.push(VolumeProblem { what, hint: hint.to_owned() });
        }
    }
    if status.store.is_none() && state.secrets.keys().next().is_some() {
        status.losses.push("all secrets, unless you keep a copy of the master key".to_owned());
    }
    match backups.map_or(0, |backups| backups.unsaved_images(state)) {
        0 => {}
        1 => status.losses.push("1 pushed image".to_owned()),
        count => status.losses.push(format!("{count} pushed images")),
    }
}

/// Names the volumes that would lose most.
fn of_volumes(state: &State, now: Timestamp, status: &mut RecoveryStatus) {
    let newest = |it: &Volume| it.report.backups.last().map(|backup| backup.at).or(it.as_of);
    let all = state.volumes.all.values().map(|volume| &**volume);
    let mut all: Vec<&Volume> =
        all.filter(|it| it.is_current() && !state.is_disposable(it.env, &it.name)).collect();
    all.sort_by_key(|volume| newest(volume));
    for volume in all.iter().take(LISTED_NAMES_MAX) {
        let part = newest(volume).map_or_else(|| "all".to_owned(), |at| rounded_duration(now.since(at)));
        status.losses.push(format!("{part} of volume {}", volume.label));
    }
    if all.len() > LISTED_NAMES_MAX {
        status.losses.push(format!("no more than that of {} other volumes", all.len() - LISTED_NAMES_MAX));
    }
    let count = all.iter().filter(|volume| newest(volume).is_none()).count();
    if let Some(first) = all.first().filter(|_| count > 0) {
        let more = match count {
            0 | 1 => String::new(),
            2 => ", nor has one other".to_owned(),
            _ => format!(", nor have {} others", count - 1),
        };
        let hint = if first.backup.is_some() { "holdfast volumes backup NAME" } else { ENABLE };
        let what = format!("volume {} has no backup{more}", first.label);
        status.problems.push(VolumeProblem { what, hint: hint.to_owned() });
    }
}
