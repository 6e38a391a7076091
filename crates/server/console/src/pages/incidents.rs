//! Incidents: what was broken, from when to when, and where to look.

use super::{activity, app::AppPage, next_page};
use crate::{
    actions::Action,
    components::{self, env_link, exact_time, head, span, table, time},
    form_fields::{Field, Kind},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext, query},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{IncidentDetail, IncidentRow, routes};
use holdfast_types::{DurationMs, manifest::EnvLabel};
use maud::{Html, html};

/// Incidents on a page.
const ROWS: usize = 50;
/// The summary of an app shows this many of its incidents, from this long ago.
const RECENT_ROWS: usize = 3;
const RECENT: DurationMs = DurationMs::from_secs(48 * 3600);

pub(crate) static ACTIONS: &[Action] = &[Action::new(
    "silence-incident",
    "Silence",
    &routes::INCIDENT_SILENCE,
)
.command("incidents silence {incident} --for {duration}")
.note("No message about this incident is sent for that time. Afterwards one message says how it stands.")
.fields(&[Field::new(
    "duration",
    "For",
    Kind::Choice(&[
        ("1h", "an hour"),
        ("8h", "8 hours"),
        ("1d", "a day"),
        ("7d", "a week"),
        ("0s", "no longer"),
    ]),
)])];

/// `GET /incidents`
pub(crate) async fn all(page: PageContext) -> Response {
    let content = list(&page, ["", ""]).await.map(|list| html! { h1 { "Incidents" } (list) });
    page.render("Incidents", Refresh::OnEvents, content)
}

/// `GET /apps/{app}/{env}/incidents`
pub(crate) async fn of_app(app: AppPage) -> Response {
    let content = list(&app.page, app.names()).await;
    app.render("Incidents", content)
}

/// `GET /incidents/{incident}`
pub(crate) async fn show(page: PageContext, Path(number): Path<String>) -> Response {
    let incident = page.get(&routes::INCIDENT, &[&number], "").await;
    let content = incident.map(|incident| details(&page, &incident));
    page.render(&format!("Incident {number}"), Refresh::OnEventsAndTimer, content)
}

async fn list(page: &PageContext, [app, env]: [&str; 2]) -> ApiResult<Html> {
    let cursor = page.url.param("cursor");
    let query = query(&[("limit", &ROWS), ("cursor", &cursor), ("app", &app), ("env", &env)]);
    let incidents = page.get(&routes::INCIDENTS, &[], &query).await?;

    Ok(html! {
        div #incidents data-renewed {
            (incidents_table(page, "Incidents", &incidents.rows))
            (next_page(page, incidents.next.as_deref()))
        }
    })
}

/// The last incidents of an environment, for its summary; nothing if it had none lately.
pub(crate) async fn recent(page: &PageContext, [app, env]: [&str; 2]) -> Html {
    let since = page.now.minus(RECENT).as_ms();
    let query = query(&[("limit", &RECENT_ROWS), ("since", &since), ("app", &app), ("env", &env)]);

    match page.get(&routes::INCIDENTS, &[], &query).await {
        Ok(incidents) if incidents.rows.is_empty() => Html::default(),
        Ok(incidents) => incidents_table(page, "Recent incidents", &incidents.rows),
        Err(problem) => components::unreadable("the incidents", &problem),
    }
}

fn incidents_table(page: &PageContext, caption: &str, rows: &[IncidentRow]) -> Html {
    let empty = "none. A problem that lasts appears here, and is sent to your notification channels.";
    table(
        "",
        caption,
        empty,
        rows,
        &[
            (
                "Incident",
                &|row: &IncidentRow| html! { a href={ "/incidents/" (row.number) } { "Incident " (row.number) } },
            ),
            ("State", &|row| components::state(row)),
            ("Began", &|row| time(row.began, page.now)),
            ("Lasted", &|row| html! { span .unbroken { (span(row.duration(page.now).as_ms())) } }),
            ("What", &|row| html! { (row.summary) div .note { (row.figures()) } }),
        ],
    )
}

fn details(page: &PageContext, incident: &IncidentDetail) -> Html {
    let row = &incident.row;
    let silence = Forms::default().hidden("incident", row.number).collapsed(page, ACTIONS);

    html! {
        (head(html! { "Incident " (row.number) }, &silence))
        (components::card("seen", "What was seen", &observations(page, incident)))
        @if !row.envs.is_empty() {
            (table("evidence", "Logs and graphs of that time", "", &row.envs, &[
                ("App", &|env: &EnvLabel| env_link(env.app.as_str(), env.env.as_str())),
                ("Logs", &|env| html! { a href=(period_url(row, env, "logs")) { "Show the logs" } }),
                ("Graphs", &|env| html! { a href=(period_url(row, env, "graphs")) { "Show the graphs" } }),
            ]))
        }
        div #changes data-renewed {
            h2 { "Changes before and during the incident" }
            @if incident.changes.is_empty() {
                p .card.none { "No change is known from the day before the incident, or from its own time." }
            } @else {
                ol .card.feed aria-label="Changes, oldest first" {
                    @for change in &incident.changes { (activity::entry_with_location(page, change)) }
                }
            }
        }
    }
}

fn observations(page: &PageContext, incident: &IncidentDetail) -> Html {
    let row = &incident.row;
    html! {
        p { (components::state(row)) " " strong { (row.summary) } }
        @if !incident.details.is_empty() { ul .reasons { @for line in &incident.details { li { (line) } } } }
        dl {
            dt { "Began" } dd { (exact_time(row.began, page.now)) }
            @if let Some(ended) = row.ended { dt { "Ended" } dd { (exact_time(ended, page.now)) } }
            dt { "Lasted" } dd { (span(row.duration(page.now).as_ms())) }
            @if row.reopenings > 0 { dt { "Times it came back" } dd { (row.reopenings) } }
            dt { "Failed requests" } dd { (row.failed_requests) }
            dt { "Exits" } dd { (row.exits) }
            dt { "Exits for memory" } dd { (row.memory_kills) }
            @if let Some(until) = row.silenced_until { dt { "Silenced until" } dd { (exact_time(until, page.now)) } }
            @if let (None, Some(next)) = (row.ended, &incident.next) { dt { "Next step" } dd { code { (next) } } }
        }
    }
}

/// The URL of a tab of an environment that shows the time of an incident.
fn period_url(row: &IncidentRow, env: &EnvLabel, tab: &str) -> String {
    let until = row.period_end().map(|end| end.as_ms().to_string()).unwrap_or_default();
    let period = query(&[("since", &row.period_start().as_ms()), ("until", &until)]);
    format!("/apps/{env}/{tab}?{period}")
}
