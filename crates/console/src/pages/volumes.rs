//! Volumes, with their snapshots and backups.

use super::{
    app::AppPage,
    env_link,
    graphs::{self, Subject},
    next_page,
};
use crate::{
    actions::Action,
    components::{Tone, badge, card, list, meter, or_dash, state, table},
    forms::{Field, Kind, REASON},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{VolumeRow, routes};
use holdfast_types::Timestamp;
use maud::{Markup, html};
use serde_json::json;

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
    Action::new("restore-volume", "Restore a backup", &routes::VOLUME_RESTORE)
        .command(
            "volumes restore {volume} --backup {backup} --to {to} --app {app} --env {env} --reason {reason}",
        )
        .note("What was written since the backup is lost to the app. The old copy is kept and fenced.")
        .fields(&[
            Field::new("backup", "Backup", Kind::Choice(&[("", "the last proven one")])),
            Field::new("to", "Host, if another", Kind::Optional),
            REASON,
        ]),
    Action::new("delete-volume", "Delete a volume", &routes::VOLUME_DELETE)
        .command("volumes delete {volume} --app {app} --env {env} --reason {reason}")
        .note("Deletes its snapshots too. It must be detached and have a proven backup, which stays.")
        .fields(&[REASON])
        .confirm("{name}"),
];

/// `GET /volumes`
pub(crate) async fn all(page: PageContext) -> Response {
    let content = page.list(&routes::VOLUMES, &[]).await.map(|volumes| {
        html! {
            h1 { "Volumes" }
            (volumes_table(&volumes.rows, page.now))
            (next_page(&page, volumes.next.as_deref()))
        }
    });
    page.render("Volumes", Refresh::OnEventsAndTimer, content)
}

/// Volumes, with links to their pages.
pub(super) fn volumes_table(volumes: &[VolumeRow], now: Timestamp) -> Markup {
    let proven =
        |volume: &VolumeRow| volume.last_proven().and_then(|backup| holdfast_api::proven_copy(backup, now));
    table(
        "volumes",
        "Volumes",
        "none yet. Declare one in the manifest of an app.",
        volumes,
        &[
            ("Volume", &|volume: &VolumeRow| {
                html! {
                    a href={ "/apps/" (volume.app) "/" (volume.env) "/volumes/" (volume.id) } { (volume.name) }
                }
            }),
            ("Environment", &|volume| env_link(volume.app.as_str(), volume.env.as_str())),
            ("Host", &|volume| html! { (volume.node) }),
            ("State", &|volume| {
                html! { (state(volume.state)) @if let Some(problem) = volume.problems.first() { div { (problem.what) } } }
            }),
            ("Size", &|volume| html! { (volume.size) }),
            ("Used", &usage),
            ("Last proven copy", &|volume| match proven(volume) {
                Some(copy) => html! { (copy) },
                None => badge(Tone::Warn, "none"),
            }),
        ],
    )
}

fn usage(volume: &VolumeRow) -> Markup {
    match (volume.usage(), volume.used, volume.free) {
        (Some(text), Some(used), Some(free)) => {
            meter(text, used.bytes(), used.bytes().saturating_add(free.bytes()))
        }
        _ => or_dash(None::<u8>),
    }
}

/// `GET /apps/{app}/{env}/volumes/{volume}`
pub(crate) async fn show(app: AppPage, Path((_, _, id)): Path<(String, String, String)>) -> Response {
    let content = details(&app, &id).await;
    app.render("Settings", content)
}

async fn details(app: &AppPage, id: &str) -> ApiResult<Markup> {
    let (page, env) = (&app.page, app.names());
    let volume = page.get(&routes::VOLUME, &[env[0], env[1], id], "").await?;
    let graphs = graphs::section(page, Subject::Volume { env, name: &volume.name }).await;
    let history = volume.history();
    let backups = history.iter().rev().map(|backup| (&backup.id, backup.at));
    let forms =
        app.forms().hidden("volume", volume.id).hidden("name", &volume.name).choices("backup", backups);
    let status = html! {
        @for problem in &volume.problems { p .notice.warn { (problem.what) ". Next: " code { (problem.hint) } } }
        p { (state(volume.state)) " " (volume.proven) }
        dl {
            @for (label, text) in volume.facts(page.now) {
                @match label {
                    "State" => {}
                    "Id" => { dt { "ID" } dd { span .id { (text) } } }
                    "Node" => { dt { "Host" } dd { (text) } }
                    "Used" => { dt { (label) } dd { (usage(&volume)) } }
                    _ => { dt { (label) } dd { (text) } }
                }
            }
        }
    };
    Ok(html! {
        div .head {
            h2 { "Volume " (volume.name) }
            div .toolbar #volume-actions data-renewed { (forms.folded(page, &ACTIONS[..2])) }
        }
        (card("state", "Status", &status))
        (graphs)
        (list("backups", "Backups, newest first", history.iter().rev(), page.now))
        (list("snapshots", "Snapshots, newest first", volume.snapshots.iter().rev(), page.now))
        (forms.show(page, &ACTIONS[2..]))
    })
}
