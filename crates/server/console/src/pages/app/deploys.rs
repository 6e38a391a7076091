//! The deploys and releases of an app, one deploy, and the question before a rollback.

use super::{AppPage, logs, timeline};
use crate::{
    actions::Action,
    components::{self, Tone, badge, differences, span, table, time},
    form_fields::{Field, Kind},
    page_context::{ApiResult, PageContext, query},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{
    Code, DeployKind, DeployRow, DeployState, DeployTimeline, Page, ReleaseRow, RollbackPlan, routes,
};
use holdfast_types::{DeployId, InstanceId, Timestamp};
use maud::{Html, html};

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("rollback", "Roll back", &routes::ROLLBACK)
        .command("rollback {release} --app {app} --env {env}")
        .note("Deploys the images and the manifest of that release. Its deploy tasks do not run again. Data in volumes stays as it is. So do secrets, except those that came with a failed deploy. Routes keep their logins, passwords and allowed addresses.")
        .fields(&[Field::new("release", "Release", Kind::Optional)]),
    Action::new("pull", "Update images", &routes::PULL)
        .command("pull --app {app} --env {env}")
        .note("Databases and other images with data keep their version when their tag moves. This deploys the newer images, and restarts the processes that get one.")
        .body(|_| serde_json::json!({ "processes": [] })),
];

// The positions of actions in `ACTIONS`.
const ROLL_BACK: usize = 0;
const PULL: usize = 1;

/// Deploys, and releases, that the tab shows at once.
const ROWS: usize = 20;
/// Lines of output that a failed deploy shows.
const OUTPUT_LINES: u32 = 30;
/// The query parameter with the cursor of releases; `cursor` is that of deploys.
const RELEASES_CURSOR: &str = "releases";

/// `GET /apps/{app}/{env}/deploys`
pub(crate) async fn list(app: AppPage) -> Response {
    let content = list_content(&app).await;
    app.render("Deploys", content)
}

async fn list_content(app: &AppPage) -> ApiResult<Html> {
    let page = &app.page;
    let names = app.names();
    let deploys_query = query(&[("limit", &ROWS), ("cursor", &page.url.param("cursor"))]);
    let releases_query = query(&[("limit", &ROWS), ("cursor", &page.url.param(RELEASES_CURSOR))]);
    let deploys = page.get(&routes::DEPLOYS, &names, &deploys_query).await;
    let releases = page.get(&routes::RELEASES, &names, &releases_query).await;
    let deploys = deploys?;
    let releases = releases?;

    Ok(html! {
        div #deploys data-renewed {
            (deploys_table(app, &deploys.rows))
            (older(page, "cursor", "deploys", &deploys))
        }
        div #releases data-renewed {
            (releases_table(app, &releases.rows))
            (older(page, RELEASES_CURSOR, "releases", &releases))
        }
        @if app.status.release.is_some() { div .toolbar { (app.forms().collapsed(page, [&ACTIONS[PULL]])) } }
    })
}

fn older<T>(page: &PageContext, param: &str, what: &str, rows: &Page<T>) -> Html {
    html! { @if let Some(next) = &rows.next { p { a href={ (page.url.with(param, next)) "#" (what) } { "Older " (what) } } } }
}

fn deploys_table(app: &AppPage, rows: &[DeployRow]) -> Html {
    let now = app.page.now;
    table(
        "",
        "Deploys",
        "none yet; deploy a manifest with holdfast apply",
        rows,
        &[
            (
                "Deploy",
                &|row: &DeployRow| html! { a href=(url(app, row.id)) title=(row.id) { (title(row)) } },
            ),
            ("Result", &outcome),
            ("By", &|row| html! { (row.by) }),
            ("Started", &|row| time(row.started, now)),
            ("Duration", &|row| html! { (duration(row, now)) }),
            (
                "Reason",
                &|row| html! { @if !is_superseded(row) { (row.reason.as_deref().unwrap_or_default()) } },
            ),
        ],
    )
}

fn releases_table(app: &AppPage, rows: &[ReleaseRow]) -> Html {
    table(
        "",
        "Releases",
        "none yet",
        rows,
        &[
            ("Release", &release_name),
            ("State", &release_state),
            ("By", &release_origin),
            ("Created", &|row| time(row.created, app.page.now)),
            ("Image", &images),
            ("Actions", &|row| rollback_button(app, row)),
        ],
    )
}

fn release_name(release: &ReleaseRow) -> Html {
    html! { "Release " (release.number) @if release.current { " (current)" } }
}

fn release_state(release: &ReleaseRow) -> Html {
    html! { span title=[release.failure.as_ref()] { (components::state(release.label())) } }
}

fn release_origin(release: &ReleaseRow) -> Html {
    match &release.commit {
        Some(commit) => html! { "Commit " (commit) },
        None => html! { (release.author) },
    }
}

fn rollback_button(app: &AppPage, release: &ReleaseRow) -> Html {
    html! {
        @if !release.current && app.page.may(&routes::ROLLBACK) {
            a .button href=(app.url(format!("/rollback?release={}", release.number))) {
                "Roll back" span .unseen { " to release " (release.number) }
            }
        }
    }
}

/// The images of a release with their digests, and what runs each if they differ.
fn images(release: &ReleaseRow) -> Html {
    html! {
        @for image in release.distinct_images() {
            @let users = release.images.iter().filter(|(_, own)| *own == image).map(|(name, _)| name.as_str());
            @let users = users.collect::<Vec<_>>().join(", ");
            div {
                @if !users.is_empty() { span .quiet { (users) ": " } }
                (image.reference) " " span .id { (components::short_digest(&image.digest.to_string())) }
            }
        }
    }
}

/// `GET /apps/{app}/{env}/deploys/{deploy}`
pub(crate) async fn show(app: AppPage, Path((name, env, id)): Path<(String, String, String)>) -> Response {
    let deploy =
        match app.page.get(&routes::DEPLOY_ONE, &[name.as_str(), env.as_str(), id.as_str()], "").await {
            Ok(deploy) => deploy,
            Err(problem) => return app.render("Deploys", Err(problem)),
        };

    let timeline = timeline::read(&app, deploy.id).await;
    let output = match failed_instance(&deploy, &timeline) {
        Some(id) => Some((id, logs::last_output(&app, id, OUTPUT_LINES).await)),
        None => None,
    };
    let bars = match &timeline {
        Ok(timeline) => timeline::render(&app, timeline),
        Err(problem) => components::problem(problem),
    };

    let content = html! {
        div #deploy data-renewed data-state=(deploy.state) {
            (head(&app, &deploy))
            (reason(&app, &deploy, output))
            @for kill in &deploy.killed { p .notice.warn { (kill) } }
        }
        (components::card("timeline", "Timeline", &bars))
        div #changes data-renewed { @if let Ok(timeline) = &timeline { (changes(timeline)) } }
        (components::card("deploy-details", "Details", &details(&app, &deploy)))
    };
    app.render("Deploys", Ok(content))
}

/// Finds the instance or run whose output explains a failed deploy, or a crash during or soon after the deploy.
fn failed_instance(deploy: &DeployRow, timeline: &ApiResult<DeployTimeline>) -> Option<InstanceId> {
    if let Ok(timeline) = timeline
        && let Some(id) = timeline.failed
    {
        return Some(id);
    }
    if deploy.reason.is_some()
        && let Some(instance) = &deploy.last_failed
    {
        return Some(instance.id);
    }
    None
}

fn head(app: &AppPage, deploy: &DeployRow) -> Html {
    let logs_time = match deploy.ended {
        Some(ended) if deploy.state == DeployState::Failed => ended,
        _ => deploy.started,
    };
    let logs_url = app.url(format!("/logs?at={}", logs_time.as_ms()));
    let can_roll_back = deploy.way_back.is_some() && is_latest(app, deploy) && app.status.release.is_some();

    html! {
        div .head {
            div { h2 { (title(deploy)) } (facts(app, deploy)) }
            div .toolbar {
                @if app.page.may(&routes::ENV_LOGS) {
                    a .button #deploy-logs href=(logs_url) { "Logs at that time" }
                }
                @if can_roll_back && app.page.may(&routes::ROLLBACK) { a .button href=(app.url("/rollback")) { "Roll back" } }
            }
        }
    }
}

/// Why a deploy failed, with the output, or what it waits for.
fn reason(app: &AppPage, deploy: &DeployRow, output: Option<(InstanceId, Html)>) -> Html {
    let Some(reason) = &deploy.reason else { return Html::default() };
    let (tone, heading) = match deploy.state {
        DeployState::Failed if is_superseded(deploy) => (Tone::Idle, "Superseded by a newer deploy"),
        DeployState::Failed => (Tone::Bad, "Why it failed"),
        DeployState::Succeeded if deploy.answers.is_some() => {
            (Tone::Warn, "It is live, but does not answer well")
        }
        DeployState::Succeeded => (Tone::Warn, "Its instances have crashed since"),
        _ => (Tone::Busy, "What it waits for"),
    };
    html! {
        div #reason class={ "notice " (tone.class()) } {
            h2 { (heading) }
            p { (reason) }
            @if let Some((id, output)) = output {
                h3 { "Last output of " (components::short_id(id)) }
                div #deploy-output { (output) }
            }
            @if is_latest(app, deploy) {
                @if let Some(next_step) = &deploy.way_back { p { "Now: " (next_step) } }
            }
        }
    }
}

fn changes(timeline: &DeployTimeline) -> Html {
    if timeline.are_changes_forgotten {
        return html! { p .card.none { strong { "Changes" } ": this release or the one before it is no longer kept" } };
    }
    match timeline.previous_release {
        Some(number) => differences("", &format!("Changes from release {number}"), &timeline.changes),
        None => html! { p .card.none { strong { "Changes" } ": no release served before this deploy" } },
    }
}

fn details(app: &AppPage, deploy: &DeployRow) -> Html {
    let now = app.page.now;
    html! {
        dl {
            dt { "Deploy" } dd { span .id { (deploy.id) } }
            dt { "Started" } dd { (components::exact_time(deploy.started, now)) }
            @if let Some(at) = deploy.ended { dt { "Ended" } dd { (components::exact_time(at, now)) } }
            @if !deploy.state.is_final() { dt { "Deadline" } dd { (time(deploy.deadline, now)) } }
            // Attempts and steps describe the present state, so only the latest deploy has them.
            @if is_latest(app, deploy) {
                dt { "Attempts" } dd { (deploy.failures) " of " (deploy.attempts) " failed" }
                dt { "Steps" } dd { ol .reasons { @for step in &deploy.steps { li { (step) } } } }
            }
        }
    }
}

/// `GET /apps/{app}/{env}/rollback`. Nothing of it is renewed: the form deploys the release that the user has seen.
pub(crate) async fn rollback(app: AppPage) -> Response {
    let page = &app.page;
    let names = app.names();
    let target = query(&[("target", &page.url.param("release")), ("at_least", &app.status.event)]);
    let plan = match page.get(&routes::ROLLBACK_PLAN, &names, &target).await {
        Ok(plan) => Some(plan),
        Err(problem) if problem.code == Code::Conflict => None,
        Err(problem) => return app.render("Deploys", Err(problem)),
    };
    let releases = page.get(&routes::RELEASES, &names, "").await;
    let content = releases.map(|releases| {
        html! {
            div #rollback {
                @if let Some(plan) = &plan { (question(&app, plan)) } @else {
                    h2 { "Nothing to roll back to" }
                    p { "No earlier release of this environment has worked. Deploy a corrected image or manifest instead." }
                }
            }
            (chooser(&app, &releases.rows, plan.as_ref().map(|plan| plan.release.number)))
        }
    });
    app.render("Deploys", content)
}

/// Renders the confirmation of a rollback: what it would change, its warnings, and the form that starts it.
fn question(app: &AppPage, plan: &RollbackPlan) -> Html {
    let RollbackPlan { release, changes, changed_secrets, warnings } = plan;
    let number = release.number;
    let mut warnings = warnings.clone();
    for name in changed_secrets {
        let holdfast_api::EnvStatus { app: app_name, env: env_name, .. } = &app.status;
        warnings.push(format!(
            "{name} has changed since this release served, and keeps its present value. To restore it too, run this \
             instead: holdfast rollback {number} --with-secrets --app {app_name} --env {env_name}"
        ));
    }

    // Rolling back to the current release is useful only as a retry after its deploy has failed.
    let has_last_deploy_failed =
        app.status.deploy.as_ref().is_some_and(|deploy| deploy.state == DeployState::Failed);
    if release.current && !has_last_deploy_failed {
        return html! { h2 { "Release " (number) " is the current one" } p { "It serves, or is being deployed." } };
    }

    let is_serving = app.status.serving.as_ref().is_some_and(|serving| serving.release == number);
    let summary_url = app.url("");
    let forms = app.forms().hidden("release", number).next_page(summary_url);
    html! {
        h2 { "Roll back to release " (number) "?" }
        p .quiet { (release.references()) " · created by " (release.author) ", " (time(release.created, app.page.now)) }
        @if is_serving {
            p { "Release " (number) " still serves. Rolling back ends the newer deploy and replaces what is left of it." }
        }
        @if let Some(failure) = &release.failure { p .notice.bad { "A deploy of this release failed: " (failure) } }
        @for warning in &warnings { p .notice.warn { (warning) } }
        div #changes { (differences("", "What changes", changes)) }
        div .card { (forms.open(&app.page, &ACTIONS[ROLL_BACK])) }
    }
}

fn chooser(app: &AppPage, releases: &[ReleaseRow], chosen: Option<u64>) -> Html {
    html! {
        @if releases.len() > 1 {
            form .choose #choose-release action=(app.url("/rollback")) {
                p {
                    label for="release" { "Another release" }
                    select #release name="release" {
                        @for row in releases {
                            option value=(row.number) selected[chosen == Some(row.number)] {
                                (row.number) ": " (row.references())
                                @if row.current { " (current)" } @else if row.failure.is_some() { " (failed)" }
                            }
                        }
                    }
                }
                p { button { "Show changes" } }
            }
        }
    }
}

pub(super) fn url(app: &AppPage, deploy: DeployId) -> String {
    app.url(format!("/deploys/{deploy}"))
}

pub(super) fn title(deploy: &DeployRow) -> String {
    let what = match deploy.kind {
        DeployKind::Rollback => "Rollback to",
        DeployKind::Restart => "Restart of",
        DeployKind::Secrets => "New secrets for",
        DeployKind::Deploy => "Deploy of",
    };
    format!("{what} release {}", deploy.release)
}

/// How a deploy went, who started it, when, and how long it took.
pub(super) fn facts(app: &AppPage, deploy: &DeployRow) -> Html {
    let now = app.page.now;
    html! {
        p {
            (outcome(deploy)) " · " @if !deploy.by.is_empty() { (deploy.by) ", " } (time(deploy.started, now))
            @if deploy.ended.is_some() { " · took " (duration(deploy, now)) }
        }
    }
}

fn outcome(deploy: &DeployRow) -> Html {
    if is_superseded(deploy) { badge(Tone::Idle, "superseded") } else { components::state(deploy.state) }
}

fn duration(deploy: &DeployRow, now: Timestamp) -> String {
    span(deploy.ended.unwrap_or(now).since(deploy.started).as_ms())
}

/// The API counts such a deploy as failed, although nothing went wrong.
fn is_superseded(deploy: &DeployRow) -> bool {
    deploy.superseded_by.is_some()
}

fn is_latest(app: &AppPage, deploy: &DeployRow) -> bool {
    app.status.deploy.as_ref().is_some_and(|latest| latest.id == deploy.id)
}
