//! An instance and its log.

use super::{env_link, environments};
use crate::{
    components::{self, time},
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext, body_of, query},
};
use axum::{
    body::Body,
    extract::Path,
    http::{HeaderMap, Request, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, InstanceRow, Problem, routes};
use holdfast_server::browser::wants_events;
use holdfast_types::Timestamp;
use maud::{Markup, html};

/// Lines that the page shows.
const TAIL: u32 = 200;

/// `GET /apps/{app}/{env}/instances/{id}`
pub(crate) async fn instance(
    page: PageContext,
    Path((app, env, id)): Path<(String, String, String)>,
) -> Response {
    let content = match find(&page, &app, &env, &id).await {
        Ok(instance) => {
            let log = page.read(routes::LOGS.path(), &[&id], &format!("tail={TAIL}")).await;
            let log = log.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            Ok(render(&instance, &log, page.now))
        }
        Err(problem) => Err(problem),
    };
    page.render(&format!("Instance {id}"), Refresh::OnEventsAndTimer, content)
}

async fn find(page: &PageContext, app: &str, env: &str, id: &str) -> ApiResult<InstanceRow> {
    let missing =
        || Box::new(Problem::new(Code::NotFound, format!("instance {id} does not exist in {app}/{env}")));
    let wanted: holdfast_types::InstanceId = id.parse().map_err(|_| missing())?;
    let mut cursor = String::new();
    // Rows are sorted by id.
    loop {
        let rows = page.get(&routes::INSTANCES, &[app, env], &query(&[("cursor", &cursor)])).await?;
        if let Some(row) = rows.rows.into_iter().find(|row| row.id == wanted) {
            return Ok(row);
        }
        cursor = rows.next.filter(|next| next.as_str() < id).ok_or_else(missing)?;
    }
}

fn render(instance: &InstanceRow, log: &ApiResult<String>, now: Timestamp) -> Markup {
    let (app, env) = (instance.app.as_str(), instance.env.as_str());
    let (text, reason) = (format!("/instances/{}/log", instance.id), environments::reason(instance));
    html! {
        h1 { "Instance of " (env_link(app, env)) }
        section #instance data-renewed aria-label="Status" {
            dl {
                dt { "Instance" } dd { span .id { (instance.id) } }
                dt { "Process" } dd { (instance.process) ", release " (instance.release) }
                dt { "Node" } dd { (instance.node) }
                dt { "State" } dd { (instance.state) ", since " (time(instance.since, now)) }
                @if !reason.is_empty() { dt { "Reason" } dd { (reason) } }
                @for note in &instance.notes { dt { "Note" } dd { (note) } }
                dt { "Restarts" } dd { (instance.restarts) }
                dt { "Address" } dd { span .id { (instance.address) } }
            }
        }
        h2 #log-heading { "Log" }
        @match log {
            Ok(lines) => {
                form action=(text) {
                    "Last " (TAIL) " lines, loaded " (time(now, now)) ". "
                    input type="hidden" name="tail" value="10000";
                    button { "Download more" } " "
                    noscript { a href={ (text) "?tail=20&follow=true" } { "Follow, as text" } }
                }
                p #follow {}
                pre #log tabindex="0" role="region" aria-labelledby="log-heading"
                    data-follow={ (text) "?tail=0&follow=true" } { (lines) }
            }
            Err(problem) => (components::problem(problem)),
        }
        (components::command(&format!("holdfast logs {} --app {app} --env {env}", instance.id)))
    }
}

/// `GET /instances/{id}/log`: the last lines as a file, or a stream.
pub(crate) async fn show(page: PageContext, Path(id): Path<String>, headers: HeaderMap) -> Response {
    let tail = page.url.param("tail").parse::<u32>().unwrap_or_default();
    let follow = page.url.param("follow") == "true";
    let path = page.path(routes::LOGS.path(), &[&id]);
    let mut request = Request::get(format!("{path}?tail={tail}&follow={follow}"));
    if wants_events(&headers) {
        request = request.header("accept", "text/event-stream");
    }
    let problem = match page.send(request.body(Body::empty())).await {
        Ok(log) if log.status().is_success() => {
            // A page of text would show the CSRF token in the address bar.
            let file = [(header::CONTENT_DISPOSITION, format!("attachment; filename={id}.log"))];
            return layout::secured(((!follow).then_some(file), log).into_response());
        }
        Ok(refused) => body_of(refused).await.err(),
        Err(problem) => Some(problem),
    };
    layout::problem_page(&problem.expect("a response without success is a problem"))
}
