//! The first tab of an app: what is wrong, the deploy under way, the picture, and the instances.

use super::{AppPage, deploys, diagram, shell, timeline};
use crate::{
    components::{self, Tone, event_link, list, table, time},
    page_context::{ApiResult, query},
    pages::{host_link, incidents, next_page, routes::routes_table, volumes::volumes_table},
};
use axum::response::Response;
use holdfast_api::{
    DeployRow, DeployState, DeployTimeline, ExplanationLine, InstanceRow, InstanceState, Page, TaskRow,
    routes,
};
use holdfast_types::{DurationMs, EnvHealth, env_fault::EnvFault};
use maud::{Html, html};

/// How long a deploy stays on the page after its end, so that a user who watches it sees the result.
const DEPLOY_SHOWN: DurationMs = DurationMs::from_secs(120);

/// `GET /apps/{app}/{env}`: shows the state of an environment, its recent deploy, its structure and its instances.
pub(crate) async fn show(app: AppPage) -> Response {
    let page = &app.page;
    let names = app.names();
    let cursor = page.url.param("cursor");
    let instances = page.get(&routes::INSTANCES, &names, &query(&[("cursor", &cursor)])).await;
    let tasks = page.get(&routes::TASKS, &names, "").await;
    let recent_incidents = incidents::recent(page, names).await;

    // The latest deploy is shown while it runs, and for a while after it has ended.
    let mut rollout_card = Html::default();
    if let Some(deploy) = &app.status.deploy
        && deploy.ended.is_none_or(|ended| page.now < ended.plus(DEPLOY_SHOWN))
    {
        let timeline = timeline::read(&app, deploy.id).await;
        rollout_card = rollout(&app, deploy, &timeline);
    }

    let listed_instances = match &instances {
        Ok(list) => list.rows.as_slice(),
        Err(_) => &[],
    };

    // The diagram sums up the memory of the instances. One page of a longer list would give wrong sums, so the diagram
    // gets the instances only if the list is complete.
    let is_whole_list = cursor.is_empty() && instances.as_ref().is_ok_and(|list| list.next.is_none());
    let diagram_instances = if is_whole_list { listed_instances } else { &[] };

    let content = html! {
        div #state data-renewed { (health_explanation(&app, listed_instances)) }
        div #last-wake data-renewed {
            @if let Some(wake) = &app.status.last_wake {
                p .note { "It was last woken " (time(wake.at, page.now)) ", by " (wake.cause) "." }
            }
        }
        div #recent-incidents data-renewed { (recent_incidents) }
        div #rollout data-renewed { (rollout_card) }
        (components::card("picture", "Structure", &structure(&app, &tasks, diagram_instances)))
        div #instances data-renewed {
            @match &instances {
                Ok(instances) => { (instances_table(&app, instances)) }
                Err(problem) => { (page.problem(problem)) }
            }
        }
        (details(&app))
    };
    app.render("Summary", Ok(content))
}

/// The reasons of the verdict and the notes of agents; nothing if there are none.
fn health_explanation(app: &AppPage, instances: &[InstanceRow]) -> Html {
    let verdict = &app.status.verdict;
    let notes = &app.status.notes;
    let is_healthy = verdict.health == EnvHealth::Healthy;
    if is_healthy && verdict.reasons().next().is_none() && notes.is_empty() {
        return Html::default();
    }
    let tone = if is_healthy { Tone::Idle } else { Tone::of(verdict.health) };
    html! {
        div class={ "notice " (tone.class()) } {
            h2 { @if is_healthy { "Notes" } @else { (verdict.summary) } }
            ul .reasons {
                @for line in verdict.reasons() {
                    li {
                        (line.to_string())
                        div {
                            @if let Some((url, title)) = next_step(app, line, instances) { a href=(url) { (title) } " · " }
                            @if let Some(next) = &line.next { "Next: " code { (next) } " · " }
                            @if let Some(event) = line.since_event { span .note { "since event " (event_link(event)) } }
                        }
                    }
                }
                @for note in notes { li { (note) } }
            }
        }
    }
}

/// Returns the URL and the title of a link to the page that tells more about a fault, if there is such a page.
fn next_step(
    app: &AppPage,
    line: &ExplanationLine,
    instances: &[InstanceRow],
) -> Option<(String, &'static str)> {
    let fault = line.fault.as_ref()?;
    match fault {
        EnvFault::Deploy { .. } => {
            let deploy = app.status.deploy.as_ref()?;
            let title =
                if deploy.state == DeployState::Failed { "Show why it failed" } else { "Show the deploy" };
            Some((deploys::url(app, deploy.id), title))
        }
        EnvFault::Secrets { .. } => Some((app.url("/settings#secrets"), "Show the secrets")),
        EnvFault::Process { process, .. } => {
            let troubled = instances
                .iter()
                .filter(|row| row.process == *process)
                .filter(|row| row.reason.is_some() || row.detail.is_some() || row.restarts > 0);

            // Prefer an instance that is failing now to one that has only restarted, and then the latest to change.
            let worst = troubled.max_by_key(|row| {
                let is_failing_now = row.reason.is_some();
                (is_failing_now, row.since)
            })?;
            Some((app.url(format!("/instances/{}", worst.id)), "Show its output"))
        }
        EnvFault::Answers { process, .. } => {
            Some((app.url(format!("/logs?process={process}")), "Show its output"))
        }
        EnvFault::Task { .. } => Some((app.url("/tasks"), "Show its runs")),
        _ if fault.route().is_some() => Some((app.url("/settings#routes"), "Show the routes")),
        EnvFault::Volume { volume: Some(id), .. } => {
            Some((app.url(format!("/volumes/{id}")), "Show the volume"))
        }
        // Any other fault links to its host, if it has one and the user may see hosts.
        _ if app.page.may(&routes::NODES) => {
            let name = fault.node()?;
            Some((format!("/nodes/{name}"), "Show the host"))
        }
        _ => None,
    }
}

fn rollout(app: &AppPage, deploy: &DeployRow, timeline: &ApiResult<DeployTimeline>) -> Html {
    html! {
        div .card data-state=(deploy.state) {
            h2 { a href=(deploys::url(app, deploy.id)) { (deploys::title(deploy)) } }
            (deploys::facts(app, deploy))
            @match timeline {
                Ok(timeline) => { (timeline::render(app, timeline)) }
                Err(problem) => { (components::problem(problem)) }
            }
        }
    }
}

fn structure(app: &AppPage, tasks: &ApiResult<Page<TaskRow>>, instances: &[InstanceRow]) -> Html {
    let status = &app.status;
    html! {
        @if let Err(problem) = tasks { (components::problem(problem)) }
        (diagram::render(app, tasks.as_ref().map(|list| list.rows.as_slice()).unwrap_or_default(), instances))
        p .note {
            (status.verdict.summary) "."
            @if let Some(release) = &status.release {
                " Release " (release.number) ": "
                @for image in release.distinct_images() { code title=(image.digest) { (image.reference) } " " }
            } @else if status.deploy.is_none() {
                " Deploy a manifest with " code { "holdfast apply" } "."
            }
        }
    }
}

fn instances_table(app: &AppPage, instances: &Page<InstanceRow>) -> Html {
    // Stopped instances are not listed, but keep their own pages.
    let mut rows: Vec<&InstanceRow> =
        instances.rows.iter().filter(|row| row.state != InstanceState::Stopped).collect();
    rows.sort_by_key(|row| (row.reason.is_none(), row.process.clone()));

    html! {
        (table("", "Instances", "none is running", rows, &[
            ("Instance", &|row: &InstanceRow| app.instance_link(row)),
            ("State", &|row| html! {
                (components::instance_badge(row))
                @if let Some(since) = row.state_since() { " " span .note { (time(since, app.page.now)) } }
            }),
            ("Host", &|row| host_link(&app.page, row.node.as_str())),
            ("Release", &|row| html! { (row.release) }),
            ("Memory", &|row| html! {
                @if let Some(usage) = row.usage { (components::size_meter(usage.memory_bytes, usage.memory_limit_bytes)) }
            }),
            ("CPU", &|row| html! { @if let Some(usage) = row.usage { (holdfast_api::percent(usage.cpu_millicores, 1000)) } }),
            ("Restarts", &|row| html! { (row.restarts) }),
            ("Reason", &|row| html! { (reason(row)) }),
            ("Actions", &|row| shell::button(app, Some(row))),
        ]))
        (next_page(&app.page, instances.next.as_deref()))
    }
}

/// What the picture leaves out.
fn details(app: &AppPage) -> Html {
    let status = &app.status;
    let now = app.page.now;
    html! {
        details #tables {
            summary { "Processes, routes and volumes in detail" }
            (list("processes", "Processes", &status.processes, now))
            div #routes data-renewed { (routes_table("Routes", &status.routes, &[])) }
            div #volumes data-renewed { (volumes_table(&app.page, "Volumes", &status.volumes, false)) }
        }
    }
}

/// Why an instance does not run.
fn reason(instance: &InstanceRow) -> String {
    let detail = instance.detail.as_deref().unwrap_or_default();
    instance.reason.map_or_else(|| detail.to_owned(), |reason| reason.predicate(detail))
}
