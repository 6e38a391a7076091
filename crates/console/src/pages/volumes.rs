//! Volumes, with their snapshots and backups.

use super::{env_link, next_page};
use crate::{
    actions::Action,
    components::{list, table},
    forms::{Field, Forms, Kind, REASON},
    layout::Refresh,
    page_context::PageContext,
};
use axum::{extract::Path, response::Response};
use holdfast_api::{VolumeRow, routes};
use holdfast_types::Timestamp;
use maud::{Markup, html};
use serde_json::json;

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("snapshot-volume", "Take a snapshot", &routes::VOLUME_TASK)
        .command("volumes snapshot {volume} --app {app} --env {env}")
        .note("It is stored on the volume's node and is not a backup.")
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
            Field::new("to", "Node, if another", Kind::Optional),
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
        "none",
        volumes,
        &[
            ("Volume", &|volume: &VolumeRow| {
                html! {
                    a href={ "/apps/" (volume.app) "/" (volume.env) "/volumes/" (volume.id) } { (volume.name) }
                }
            }),
            ("Environment", &|volume| env_link(volume.app.as_str(), volume.env.as_str())),
            ("Node", &|volume| html! { (volume.node) }),
            ("State", &|volume| html! { (volume.state) }),
            ("Size", &|volume| html! { (volume.size) }),
            ("Used", &|volume| crate::components::or_dash(volume.usage())),
            ("Last proven copy", &|volume| html! { (proven(volume).as_deref().unwrap_or("none")) }),
            (
                "Problem",
                &|volume| html! { @if let Some(problem) = volume.problems.first() { (problem.what) } },
            ),
        ],
    )
}

/// `GET /apps/{app}/{env}/volumes/{volume}`
pub(crate) async fn show(
    page: PageContext,
    Path((app, env, id)): Path<(String, String, String)>,
) -> Response {
    let content = page.get(&routes::VOLUME, &[&app, &env, &id], "").await.map(|volume| {
        let history = volume.history();
        let backups = history.iter().rev().map(|backup| (&backup.id, backup.at));
        let forms = Forms::default()
            .hidden("app", &app)
            .hidden("env", &env)
            .hidden("volume", volume.id)
            .hidden("name", &volume.name)
            .choices("backup", backups);
        html! { (render(&volume, page.now)) (forms.show(&page, ACTIONS)) }
    });
    page.render(&format!("Volume of {app}/{env}"), Refresh::OnEventsAndTimer, content)
}

fn render(volume: &VolumeRow, now: Timestamp) -> Markup {
    html! {
        h1 { "Volume " (volume.name) " of " (env_link(volume.app.as_str(), volume.env.as_str())) }
        section #state data-renewed aria-labelledby="state-heading" {
            h2 #state-heading { "Status" }
            p { strong { (volume.proven) } }
            @for problem in &volume.problems { p { (problem.what) ". Next: " code { (problem.hint) } } }
            dl { @for (label, text) in volume.facts(now) { dt { (label) } dd { (text) } } }
        }
        (list("snapshots", "Snapshots, newest first", volume.snapshots.iter().rev(), now))
        (list("backups", "Backups, newest first", volume.history().iter().rev(), now))
    }
}
