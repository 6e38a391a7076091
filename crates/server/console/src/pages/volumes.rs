//! Volumes, with their snapshots and backups.

use super::{
    app::AppPage,
    graphs::{self, Subject},
    host_link, next_page,
};
use crate::{
    actions::Action,
    components::{
        Column, Tone, badge, card, env_link, list, list_with, maybe_time, meter, or_dash, size, state, table,
        time, utc,
    },
    form_fields::{Field, FormData, Kind, REASON, number, utc_ms},
    forms::{ROW, row_link},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{VolumeRow, proven_copy, routes};
use holdfast_types::volume::Snapshot;
use maud::{Html, html};
use serde_json::json;

const RESTORE_SNAPSHOT: &str = "restore-snapshot";
const RESTORE_DATABASE: &str = "restore-database";
const PROMOTE_STANDBY: &str = "promote-standby";

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("snapshot-volume", "Take a snapshot", &routes::VOLUME_TASK)
        .command("volumes snapshot {volume} --app {app} --env {env}")
        .note("It is stored on the volume's host and is not a backup.")
        .body(|_| json!({ "task": "snapshot" })),
    Action::new("backup-volume", "Back up now", &routes::VOLUME_TASK)
        .command("volumes backup {volume} --app {app} --env {env}")
        .note("The app keeps running.")
        .body(|_| json!({ "task": "backup" })),
    Action::new("verify-volume", "Verify the newest backup", &routes::VOLUME_TASK)
        .command("volumes verify {volume} --app {app} --env {env}")
        .note("Restores it to a temporary location and checks it.")
        .body(|_| json!({ "task": "verify" })),
    Action::new("grow-volume", "Grow", &routes::VOLUME_GROW)
        .command("volumes grow {volume} --size {size} --app {app} --env {env}")
        .note("A volume cannot be made smaller again.")
        .fields(&[Field::new("size", "New size", Kind::Text)]),
    Action::new(PROMOTE_STANDBY, "Promote the standby", &routes::DATABASE_PROMOTE)
        .command("db promote {name} --app {app} --env {env} --reason {reason}")
        .note("The standby becomes the primary, with every acknowledged commit. Clients connect again.")
        .fields(&[REASON]),
    Action::new(RESTORE_SNAPSHOT, "Restore a snapshot", &routes::VOLUME_RESTORE)
        .command("volumes restore {volume} --snapshot {snapshot} --app {app} --env {env} --reason {reason}")
        .note("What was written since the snapshot is lost to the app. The old copy is kept and fenced.")
        .fields(&[Field::new("snapshot", "Snapshot", Kind::Choice(&[])), REASON])
        .body(|form| json!({ "snapshot": number(form.get("snapshot")), "reason": form.get("reason") }))
        .confirm("{name}"),
    Action::new(RESTORE_DATABASE, "Restore to a time", &routes::VOLUME_RESTORE)
        .command("db restore {name} --in-place --at {at} --app {app} --env {env} --reason {reason}")
        .note("What was committed after that time is lost to the app. The old copy is kept and fenced.")
        .fields(&[Field::new("at", "Time in UTC, as in 2026-12-30 14:05:00", Kind::Text), REASON])
        // Without a time, the API would choose one. So text that is no time is not sent.
        .check(time_fault)
        .body(|form| json!({ "at": utc_ms(form.get("at")), "reason": form.get("reason") }))
        .confirm("{name}"),
    Action::new("restore-volume", "Restore a backup", &routes::VOLUME_RESTORE)
        .command(
            "volumes restore {volume} --backup {backup} --to {to} --app {app} --env {env} --reason {reason}",
        )
        .note("What was written since the backup is lost to the app. The old copy is kept and fenced.")
        .fields(&[
            Field::new(
                "backup",
                "Backup",
                Kind::Choice(&[(
                    "",
                    "the last proven one; of a database, or if the volume is lost or damaged, its newest data",
                )]),
            ),
            Field::new("to", "Host, if another", Kind::Optional),
            REASON,
        ])
        .confirm("{name}"),
    Action::new("delete-volume", "Delete a volume", &routes::VOLUME_DELETE)
        .command("volumes delete {volume} --app {app} --env {env} --reason {reason}")
        .note("Deletes its snapshots too. It must be detached and have a proven backup, which stays.")
        .fields(&[REASON])
        .confirm("{name}"),
];

fn time_fault(form: &FormData) -> Option<String> {
    let text = form.get("at");
    if utc_ms(text).is_some() {
        return None;
    }
    Some(format!("{text:?} is not a time such as 2026-12-30 14:05:00"))
}

/// `GET /volumes`
pub(crate) async fn all(page: PageContext) -> Response {
    let content = page.list(&routes::VOLUMES, &[]).await.map(|volumes| {
        html! {
            h1 { "Volumes" }
            div #volumes data-renewed { (volumes_table(&page, "Volumes", &volumes.rows, true)) }
            (next_page(&page, volumes.next.as_deref()))
        }
    });
    page.render("Volumes", Refresh::OnEventsAndTimer, content)
}

/// Renders a table of volumes with links to their pages. The column "Environment" appears only with `shows_env`.
pub(super) fn volumes_table(
    page: &PageContext,
    caption: &str,
    volumes: &[VolumeRow],
    shows_env: bool,
) -> Html {
    let now = page.now;
    let columns: [Column<'_, VolumeRow>; 8] = [
        ("Volume", &|volume| {
            html! { a href={ "/apps/" (volume.app) "/" (volume.env) "/volumes/" (volume.id) } { (volume.name) } }
        }),
        ("Environment", &|volume| env_link(volume.app.as_str(), volume.env.as_str())),
        ("Host", &|volume| host_link(page, &volume.node)),
        ("State", &|volume| {
            html! {
                (badge(tone(volume), volume.state))
                @for problem in &volume.problems { div .note { (problem.what) } }
            }
        }),
        ("Used", &usage),
        ("Growth", &|volume| {
            html! {
                (or_dash(volume.growth_per_day.map(|growth| format!("{} a day", size(growth)))))
                @if let Some(at) = volume.full_at { div .note { "full " (time(at, now)) } }
            }
        }),
        ("Last backup", &|volume| maybe_time(volume.backups.last().map(|backup| backup.at), now, "none")),
        ("Proven copy", &|volume| match volume.last_proven().and_then(|backup| proven_copy(backup, now)) {
            Some(copy) => html! { (copy) },
            None => badge(Tone::Warn, "none"),
        }),
    ];

    let mut columns = columns.to_vec();
    if !shows_env {
        columns.retain(|(heading, _)| *heading != "Environment");
    }
    table("", caption, "none yet. Declare one in the manifest of an app.", volumes, &columns)
}

/// The colour of a volume's state, which is at least a warning if it has a problem.
pub(super) fn tone(volume: &VolumeRow) -> Tone {
    Tone::of_state(volume.state).max(if volume.problems.is_empty() { Tone::Ok } else { Tone::Warn })
}

/// How full a volume is, in the words of the command line.
fn usage(volume: &VolumeRow) -> Html {
    match (volume.usage(), volume.used, volume.capacity()) {
        (Some(text), Some(used), Some(capacity)) => meter(text, used.bytes(), capacity.bytes()),
        _ => html! { "unknown of " (size(volume.size)) },
    }
}

/// `GET /apps/{app}/{env}/volumes/{volume}`
pub(crate) async fn show(app: AppPage, Path((_, _, id)): Path<(String, String, String)>) -> Response {
    let content = details(&app, &id).await;
    app.render("Settings", content)
}

/// Renders the page of a volume: its status, graphs, backups, snapshots and forms.
async fn details(app: &AppPage, id: &str) -> ApiResult<Html> {
    let page = &app.page;
    let [app_name, env_name] = app.names();
    let volume = page.get(&routes::VOLUME, &[app_name, env_name, id], "").await?;
    let graphs = graphs::section(page, Subject::Volume { env: app.names(), name: &volume.name }).await;

    let history = volume.history();
    let backups = history.iter().rev().map(|backup| (&backup.id, backup.at));
    let snapshots = volume.snapshots.iter().rev().map(|snapshot| (snapshot.number, snapshot_label(snapshot)));
    let forms = app
        .forms()
        .hidden("volume", volume.id)
        .hidden("name", &volume.name)
        .choices("backup", backups)
        .choices("snapshot", snapshots)
        .value("snapshot", page.url.param(ROW));

    // Only a database whose WAL is archived can be restored to a time.
    let has_archive = volume.database.as_ref().is_some_and(|database| !database.restorable.is_empty());
    let has_standby = volume.database.as_ref().is_some_and(|database| database.standby.is_some());
    let actions = ACTIONS[2..].iter().filter(|action| match action.key {
        RESTORE_DATABASE => has_archive,
        PROMOTE_STANDBY => has_standby,
        _ => true,
    });

    Ok(html! {
        div .head {
            h2 { "Volume " (volume.name) }
            div .toolbar #volume-actions data-renewed { (forms.collapsed(page, &ACTIONS[..2])) }
        }
        (card("state", "Status", &status(page, &volume)))
        (graphs)
        (list("backups", "Backups, newest first", history.iter().rev(), page.now))
        (snapshots_table(page, &volume))
        div #row { (forms.show(page, actions)) }
    })
}

/// Lists the snapshots. A user who may restore them gets a link from each to the form.
fn snapshots_table(page: &PageContext, volume: &VolumeRow) -> Html {
    let links: Column<'_, Snapshot> =
        ("Actions", &|snapshot| row_link(page, &snapshot.number.to_string(), RESTORE_SNAPSHOT, "Restore"));
    let last_column = if page.may(&routes::VOLUME_RESTORE) { Some(links) } else { None };
    list_with("snapshots", "Snapshots, newest first", volume.snapshots.iter().rev(), page.now, last_column)
}

fn snapshot_label(snapshot: &Snapshot) -> String {
    let label = format!("{}, taken {}", snapshot.number, utc(snapshot.at));
    match snapshot.before_release {
        Some(release) => format!("{label}, {} before release {release}", snapshot.kind()),
        None if snapshot.point.is_some() => format!("{label}, {}", snapshot.kind()),
        None => label,
    }
}

/// Renders the problems and the state of a volume, and the facts that the command line shows too.
fn status(page: &PageContext, volume: &VolumeRow) -> Html {
    html! {
        @for problem in &volume.problems { p .notice.warn { (problem.what) ". Next: " code { (problem.hint) } } }
        p { (state(volume.state)) " " (volume.proven) }

        dl {
            @for (label, text) in volume.facts(page.now) {
                @match label {
                    "State" => {}
                    "Id" => { dt { "ID" } dd { span .id { (text) } } }
                    "Node" => { dt { "Host" } dd { (host_link(page, &volume.node)) } }
                    "Used" => { dt { (label) } dd { (usage(volume)) } }
                    _ => { dt { (label) } dd { (text) } }
                }
            }
        }
    }
}
