//! A shell in an instance.
//!
//! ```text
//!   form ─▶ page with a grant ─▶ WebSocket ─▶ `exec` of the API, whose frames `terminal.js` speaks
//! ```
//! Invariant: only the answer to the form has a grant and allows inline styles. A `GET` of the page opens nothing.

use super::AppPage;
use crate::{
    assets,
    components::{self, Tone},
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext, body_of},
    pages::host_link,
    security_headers,
};
use axum::{
    body::Body,
    extract::Path,
    http::{Extensions, HeaderMap, HeaderValue, Request, StatusCode, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{Code, InstanceRow, InstanceState, Problem, routes};
use holdfast_server_http::browser::{Browser, FormOutcome};
use holdfast_types::InstanceId;
use maud::{Html, html};

const TITLE: &str = "Shell";
/// The subprotocol that `terminal.js` offers before its grant. Browsers want one in the answer.
const PROTOCOL: &str = "holdfast-exec";
/// The state of a task's run that can have a shell.
const RUN: InstanceState = InstanceState::Running;
/// The states of instances that can have a shell, the best last.
const STATES: [InstanceState; 5] =
    [RUN, InstanceState::Draining, InstanceState::Booting, InstanceState::Asleep, InstanceState::Ready];

/// The form that opens a shell in this instance, or else in the best one. Nothing without the permission, or if the
/// instance does not run.
pub(crate) fn button(app: &AppPage, instance: Option<&InstanceRow>) -> Html {
    html! { @if instance.is_none_or(is_running) { (form(app, instance.map(|row| row.id), TITLE)) } }
}

fn is_running(row: &InstanceRow) -> bool {
    STATES.contains(&row.state)
}

fn form(app: &AppPage, instance: Option<InstanceId>, label: &str) -> Html {
    let path = instance.map_or_else(|| "/shell".to_owned(), |id| format!("/shell?instance={id}"));
    html! {
        @if app.page.may(&routes::EXEC) {
            form .inline method="post" action=(app.url(path)) {
                button id=[instance.is_none().then_some("shell")] { (label) }
            }
        }
    }
}

/// `GET /apps/{app}/{env}/shell`: after a reload, and for the live parts of an open terminal.
pub(crate) async fn show(app: AppPage) -> Response {
    let content = running_instances(&app).await.map(|rows| {
        html! {
            p .notice { "No shell is open. A shell ends when you leave or reload its page." }
            (instances(&app, &rows))
        }
    });
    app.render(TITLE, content)
}

/// `POST /apps/{app}/{env}/shell`: shows a terminal for one of the running instances, if the user may open one.
pub(crate) async fn open(
    page: PageContext,
    Path((app, env)): Path<(String, String)>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let http = page.console.http.clone();
    let actor = page.actor;
    let browser = Browser { http: &http, headers: &headers, connection: &connection };
    let status = match browser.check_origin() {
        Ok(()) => page.get(&routes::ENV, &[&app, &env], "").await,
        Err(problem) => Err(problem),
    };
    let app = match status {
        Ok(status) => AppPage { page, status },
        Err(problem) => {
            let outcome = FormOutcome::refused(&problem, Some(actor));
            return outcome.attach_to(page.render(TITLE, Refresh::Never, Err(problem)));
        }
    };

    let rows = match running_instances(&app).await {
        Ok(rows) => rows,
        Err(problem) => {
            let outcome = FormOutcome::refused(&problem, Some(actor));
            return outcome.attach_to(app.render(TITLE, Err(problem)));
        }
    };

    // The terminal needs its own styles and a WebSocket, so `allow_terminal` relaxes the content security policy.
    match grant_terminal(&app, browser, &rows) {
        Ok(terminal) => allow_terminal(render_above_instances(&app, &terminal, &rows), &headers),
        Err(problem) => {
            let response = render_above_instances(&app, &components::problem(&problem), &rows);
            FormOutcome::refused(&problem, Some(actor)).attach_to(layout::with_status(response, &problem))
        }
    }
}

/// Chooses the instance, gets a grant for a shell in it, and renders the terminal with that grant.
fn grant_terminal(app: &AppPage, browser: Browser<'_>, rows: &[InstanceRow]) -> ApiResult<Html> {
    let exec_path = app.page.path(routes::EXEC.path(), &app.names());
    let instance = choose(rows, &app.page.url.param("instance"))?;
    let grant = browser.grant_shell(&exec_path, instance.id)?;
    Ok(terminal(app, instance, &grant))
}

fn render_above_instances(app: &AppPage, content: &Html, rows: &[InstanceRow]) -> Response {
    app.render(TITLE, Ok(html! { (content) (instances(app, rows)) }))
}

/// `GET /apps/{app}/{env}/shell/socket`: hands the connection to `exec`, which checks the grant and the origin.
pub(crate) async fn connect(
    page: PageContext,
    Path((app, env)): Path<(String, String)>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let mut request = Request::get(page.path(routes::EXEC.path(), &[&app, &env]));
    for name in [header::SEC_WEBSOCKET_KEY, header::SEC_WEBSOCKET_PROTOCOL] {
        if let Some(value) = headers.get(&name) {
            request = request.header(name, value);
        }
    }

    let problem = match page.send(request.body(Body::empty())).await {
        Ok(mut response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
            return response;
        }
        Ok(refused) => body_of(refused).await.expect_err("exec switches protocols or fails"),
        Err(problem) => problem,
    };

    // A browser does not tell the page why a WebSocket was refused, so the session keeps the reason for it.
    let hint = problem.hint.as_ref().map(|hint| format!(". Next step: {hint}")).unwrap_or_default();
    let browser = Browser { http: &page.console.http, headers: &headers, connection: &connection };
    browser.set_shell_refusal(&format!("{}{hint}", problem.detail));
    layout::problem_page(&problem)
}

/// `POST /apps/{app}/{env}/shell/socket`: why the last WebSocket was refused, as text. Like every request it keeps the
/// session alive, so the terminal also sends it while the user types.
pub(crate) async fn refusal(page: PageContext, headers: HeaderMap, connection: Extensions) -> Response {
    let browser = Browser { http: &page.console.http, headers: &headers, connection: &connection };
    security_headers::secured(browser.shell_refusal().into_response())
}

/// The instances that can have a shell, by process.
async fn running_instances(app: &AppPage) -> ApiResult<Vec<InstanceRow>> {
    let mut rows = app.page.all(&routes::INSTANCES, &app.names(), "").await?;
    rows.retain(is_running);
    rows.sort_by(|one, other| one.process.cmp(&other.process));
    Ok(rows)
}

/// The instance with this id. Without one, as `holdfast shell` chooses, but any process will do if there is no `web`.
fn choose<'a>(rows: &'a [InstanceRow], id: &str) -> ApiResult<&'a InstanceRow> {
    let best = rows.iter().filter(|row| id.is_empty() || row.id.to_string() == id).max_by_key(|row| {
        let state = STATES.iter().position(|state| *state == row.state);
        // Instances on a host that is offline have no usage.
        (row.state != RUN, row.process.as_str() == "web", state, row.usage.is_some(), row.id)
    });
    let detail = if id.is_empty() { "no instance is running" } else { "this instance is not running" };
    best.ok_or_else(|| Box::new(Problem::new(Code::Conflict, detail)))
}

fn terminal(app: &AppPage, row: &InstanceRow, grant: &str) -> Html {
    let missing = app.page.include(&assets::TERMINAL).err();
    html! {
        section .card aria-labelledby="shell-title" {
            h2 #shell-title { "Shell in " (app.instance_link(row)) span .quiet { " on " (row.node) } }
            @if let Some(notice) = missing { (notice) }
            noscript { p .notice.warn { "The terminal needs JavaScript. Use the command below instead." } }
            div #shell-live hidden {
                div .toolbar {
                    p #shell-status role="status" {
                        span #shell-state { (components::badge(Tone::Busy, "connecting")) } " " span #shell-reason {}
                    }
                    div #shell-again hidden { (form(app, Some(row.id), "New shell")) }
                }
                div #terminal data-socket=(app.url("/shell/socket")) data-grant=(grant) data-instance=(row.id) {}
                div .toolbar.note {
                    label { input #shell-reader type="checkbox"; " Screen reader mode" }
                    p #shell-keys { "Ctrl+M or Shift+Tab leaves the terminal. Ctrl+Shift+V or Cmd+V pastes." }
                }
            }
            (components::command(&format!("holdfast shell --instance {} --app {} --env {}", row.id, row.app, row.env)))
        }
    }
}

fn instances(app: &AppPage, rows: &[InstanceRow]) -> Html {
    components::table(
        "shell-instances",
        "Running instances",
        "none. The summary shows why.",
        rows,
        &[
            ("Instance", &|row: &InstanceRow| app.instance_link(row)),
            ("State", &|row: &InstanceRow| components::instance_badge(row)),
            ("Release", &|row: &InstanceRow| html! { (row.release) }),
            ("Host", &|row: &InstanceRow| host_link(&app.page, row.node.as_str())),
            ("Actions", &|row: &InstanceRow| button(app, Some(row))),
        ],
    )
}

/// Allows the styles that xterm.js writes, and the WebSocket, which Safari before 15.4 does not count as `'self'`.
fn allow_terminal(mut response: Response, request: &HeaderMap) -> Response {
    let host = request.get(header::HOST).and_then(|host| host.to_str().ok());
    let sockets = match host {
        Some(host) if is_plain_host(host) => format!(" ws://{host} wss://{host}"),
        _ => String::new(),
    };

    if let Some(policy) = response.headers_mut().get_mut(header::CONTENT_SECURITY_POLICY) {
        let wider = String::from_utf8_lossy(policy.as_bytes())
            .replace("style-src 'self'", "style-src 'self' 'unsafe-inline'")
            .replace("connect-src 'self'", &format!("connect-src 'self'{sockets}"));
        *policy = HeaderValue::from_str(&wider).expect("it is visible ASCII");
    }
    response
}

/// Checks that a `Host` header has no character that could change the meaning of a policy.
fn is_plain_host(host: &str) -> bool {
    host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte))
}
