//! An environment: its status, instances, routes, deploys and releases.

use super::{env_link, routes::routes_table, volumes::volumes_table};
use crate::{
    actions::Action,
    components::{self, event_link, list, maybe_time, or_dash, table, time},
    forms::{Field, Forms, Kind, REASON},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{DeployRow, DeployState, EnvStatus, InstanceRow, Page, ReleaseRow, routes};
use holdfast_types::Timestamp;
use maud::{Markup, html};

struct Environment {
    now: Timestamp,
    status: EnvStatus,
    instances: Page<InstanceRow>,
    releases: Page<ReleaseRow>,
    deploys: Page<DeployRow>,
}

/// `GET /apps/{app}/{env}`
pub(crate) async fn show(page: PageContext, Path((app, env)): Path<(String, String)>) -> Response {
    let content = collect(&page, &[&app, &env]).await.map(|data| {
        let status = &data.status;
        let releases = data.releases.rows.iter().filter(|release| !release.current);
        let releases =
            releases.map(|row| (row.number, format!("release {}: {}", row.number, row.references())));
        let image = status.release.as_ref().map_or("", |release| release.image.reference.as_str());
        let forms = Forms::default()
            .hidden("app", &status.app)
            .hidden("env", &status.env)
            .choices("process", status.processes.iter().map(|process| (&process.process, &process.process)))
            .choices("release", releases)
            .value("image", image);
        // Only a preview is deleted without the role for guarded actions.
        let may_delete = status.expires.is_some() || page.may(&routes::VOLUME_DELETE);
        let actions = ACTIONS.iter().filter(|action| may_delete || action.key != "delete-env");
        html! { (render(&data)) (forms.show(&page, actions)) }
    });
    page.render(&format!("{app}/{env}"), Refresh::OnEventsAndTimer, content)
}

async fn collect(page: &PageContext, env: &[&str]) -> ApiResult<Environment> {
    Ok(Environment {
        now: page.now,
        status: page.get(&routes::ENV, env, "").await?,
        instances: page.get(&routes::INSTANCES, env, "limit=200").await?,
        releases: page.get(&routes::RELEASES, env, "limit=20").await?,
        deploys: page.get(&routes::DEPLOYS, env, "limit=20").await?,
    })
}

fn render(data: &Environment) -> Markup {
    let (status, explanation, now) = (&data.status, &data.status.verdict, data.now);
    let (app, env) = (status.app.as_str(), status.env.as_str());
    // Ended instances keep their pages.
    let running = |row: &&InstanceRow| !matches!(row.state.as_str(), "stopped" | "collected");
    html! {
        h1 { (app) "/" (env) }
        section #state data-renewed aria-labelledby="state-heading" {
            h2 #state-heading { "Status" }
            p { strong { (explanation.summary) } }
            @if let Some(at) = status.expires { p { "This preview expires, with its volumes, at " (time(at, now)) } }
            @if !explanation.lines.is_empty() {
                (table("", "Reasons", "none", &explanation.lines, &[
                    ("Subject", &|line| html! { (line.subject) }),
                    ("Desired", &|line| html! { (line.desired) }),
                    ("Actual", &|line| html! { (line.actual) }),
                    ("Reason", &|line| html! { (line.why) }),
                    ("Next step", &|line| or_dash(line.next.as_ref())),
                    ("Since event", &|line| line.since_event.map_or_else(|| or_dash(None::<u8>), event_link)),
                ]))
            }
            @if let Some(release) = &status.release { (release_list(release)) }
        }
        (list("processes", "Processes", &status.processes, now))
        (table("instances", "Instances", "none", data.instances.rows.iter().filter(running), &[
            ("Instance", &|instance: &InstanceRow| html! {
                a .id href={ "/apps/" (app) "/" (env) "/instances/" (instance.id) } { (instance.id) }
            }),
            ("Process", &|instance| html! { (instance.process) }),
            ("Release", &|instance| html! { (instance.release) }),
            ("Node", &|instance| html! { (instance.node) }),
            ("State", &|instance| html! { (instance.state) }),
            ("Restarts", &|instance| html! { (instance.restarts) }),
            ("CPU", &|instance| html! { @if let Some(usage) = instance.usage { (holdfast_api::percent(usage.cpu_millicores, 1000)) } }),
            ("Memory", &|instance| html! { @if let Some(usage) = instance.usage { (holdfast_api::rounded_size(holdfast_types::ByteSize::from_bytes(usage.memory_bytes))) } }),
            ("Since", &|instance| time(instance.since, now)),
            ("Reason", &|instance| html! { (reason(instance)) }),
        ]))
        @if data.instances.next.is_some() { p { "There are more: " code { "holdfast ps" } } }
        (routes_table(&status.routes))
        @if !status.volumes.is_empty() { (volumes_table(&status.volumes, now)) }
        (table("deploys", "Deploys, newest first", "none", &data.deploys.rows, &[
            ("Deploy", &|deploy| html! {
                a .id href={ "/apps/" (app) "/" (env) "/deploys/" (deploy.id) } { (deploy.id) }
            }),
            ("Type", &|deploy| html! { (deploy.kind) }),
            ("Release", &|deploy| html! { (deploy.release) }),
            ("State", &|deploy| html! { (deploy.state) }),
            ("Started", &|deploy| time(deploy.started, now)),
            ("Ended", &|deploy| maybe_time(deploy.ended, now, "in progress")),
            ("Reason", &|deploy| html! { (deploy.reason.as_deref().unwrap_or_default()) }),
        ]))
        (table("releases", "Releases, newest first", "none", &data.releases.rows, &[
            ("Release", &|release| html! { (release.number) @if release.current { " (current)" } }),
            ("State", &|release| html! { (release.state_text()) }),
            ("By", &|release| html! { (release.author) }),
            ("Created", &|release| time(release.created, now)),
            ("Image", &|release| html! { @for image in release.distinct_images() { div { (image.reference) } } }),
            ("Digest", &|release| html! { @for image in release.distinct_images() { div .id { (image.digest) } } }),
        ]))
    }
}

/// A release with its images.
fn release_list(release: &ReleaseRow) -> Markup {
    html! {
        dl {
            @if release.images.is_empty() {
                dt { "Release" } dd { (release.number) ", " (release.image.reference) }
                dt { "Digest" } dd { span .id { (release.image.digest) } }
            } @else {
                dt { "Release" } dd { (release.number) }
            }
            @for (name, image) in &release.images {
                dt { "Image of " (name) } dd { (image.reference) " " span .id { (image.digest) } }
            }
        }
    }
}

/// Why an instance does not run.
pub(super) fn reason(instance: &InstanceRow) -> String {
    let reason = instance.reason.as_ref().map(ToString::to_string);
    reason.into_iter().chain(instance.detail.clone()).collect::<Vec<_>>().join(": ")
}

/// `GET /apps/{app}/{env}/deploys/{deploy}`
pub(crate) async fn deploy(
    page: PageContext,
    Path((app, env, id)): Path<(String, String, String)>,
) -> Response {
    let content = page.get(&routes::DEPLOY_ONE, &[&app, &env, &id], "").await.map(|deploy| {
        let forms = Forms::default().hidden("app", &app).hidden("env", &env);
        let rollback = ACTIONS.iter().filter(|action| action.key == "rollback");
        html! {
            (render_deploy(&deploy, &app, &env, page.now))
            @if deploy.way_back.is_some() { (forms.show(&page, rollback)) }
        }
    });
    page.render(&format!("Deploy of {app}/{env}"), Refresh::OnEventsAndTimer, content)
}

fn render_deploy(deploy: &DeployRow, app: &str, env: &str, now: Timestamp) -> Markup {
    html! {
        h1 { "Deploy of " (env_link(app, env)) }
        section #deploy data-renewed data-state=(deploy.state) aria-labelledby="deploy-heading" {
            h2 #deploy-heading { @match deploy.state {
                DeployState::Succeeded => "Succeeded",
                DeployState::Failed => "Failed",
                other => { "In progress: " (other) }
            } }
            @if let Some(reason) = &deploy.reason { p { (reason) } }
            h3 #steps-heading { "Steps" }
            ol aria-labelledby="steps-heading" { @for step in &deploy.steps { li { (step) } } }
            dl {
                dt { "Deploy" } dd { span .id { (deploy.id) } }
                dt { "Type" } dd { (deploy.kind) }
                dt { "Release" } dd { (deploy.release) }
                dt { "Started" } dd { (time(deploy.started, now)) }
                dt { "Ended" } dd { (maybe_time(deploy.ended, now, "not yet")) }
                @if !deploy.state.is_final() { dt { "Deadline" } dd { (time(deploy.deadline, now)) } }
                dt { "Failed instances" } dd { (deploy.failures) " of at most " (deploy.attempts) }
            }
            @if let Some(command) = &deploy.way_back { (components::command(command)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::overview::tests::status;
    use serde_json::json;

    #[test]
    fn environment_page_is_complete_and_escaped() {
        let instance = json!([{ "id": holdfast_types::InstanceId::from_u128(1), "app": "shop", "env": "prod", "process": "web",
            "release": 3, "node": "one", "state": "booting", "reason": "image_unavailable",
            "detail": "<script>x</script>", "restarts": 2, "address": "fd00::1", "since": 1000 }]);
        let empty = json!({ "rows": [] });
        let data = Environment {
            now: Timestamp::from_ms(61_000),
            status: status(),
            instances: serde_json::from_value(json!({ "rows": instance })).expect("instances"),
            releases: serde_json::from_value(empty.clone()).expect("none"),
            deploys: serde_json::from_value(empty).expect("none"),
        };
        let text = render(&data).into_string();
        for part in [
            "&lt;i&gt;one&lt;/i&gt; way",
            "href=\"/events?after=4\"",
            "image_unavailable: &lt;script&gt;x&lt;/script&gt;",
            "60 s ago",
            "Deploys, newest first</strong>: none",
            "3, r/shop:1",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<script>") && !text.contains("<u>"), "{text}");
    }

    #[test]
    fn failed_deploy_shows_reason_and_rollback_command() {
        let deploy: DeployRow = serde_json::from_value(json!({
            "id": holdfast_types::DeployId::from_u128(1), "kind": "deploy", "release": 2, "state": "failed", "started": 1000,
            "deadline": 9000, "ended": 5000, "failures": 3, "attempts": 3, "reason": "<i>its instances</i> failed",
            "way_back": "holdfast rollback 1", "steps": ["decided at", "given up <b>"]
        }))
        .expect("a deploy");
        let text = render_deploy(&deploy, "shop", "prod", Timestamp::from_ms(6000)).into_string();
        for part in [
            "Failed",
            "&lt;i&gt;its",
            "holdfast rollback 1",
            "given up &lt;b&gt;",
            "href=\"/apps/shop/prod\"",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("Deadline"), "{text}");
    }
}
