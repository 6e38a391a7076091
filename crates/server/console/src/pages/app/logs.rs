//! The logs of an environment, and an instance with its log.
//!
//! A page with a log also answers its script: with `follow=true` it is a stream of the same lines, and then of new ones.

mod reader;

use super::{AppPage, shell};
use crate::{
    assets,
    components::{self, Tone, badge, short_id, time},
    layout,
    page_context::{ApiResult, PageContext, body_of, query},
    pages::{
        graphs::{self, Subject},
        host_link,
        period::{self, Period, utc_time_text},
    },
    security_headers,
};
use axum::{
    body::Body,
    extract::Path,
    http::{Request, header},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use holdfast_api::{Code, InstanceRow, LogFilter, LogRow, LogStream, Problem, routes};
use holdfast_server_http::browser::stream_events;
use holdfast_types::{InstanceId, Name, Timestamp};
use maud::{Html, html};
use reader::{Batch, Instances, Line, READ_TIMEOUT, View, text_or_empty};
use serde_json::json;
use std::{collections::BTreeSet, convert::Infallible, sync::Arc, time::Duration};

/// Lines that a page shows.
const PAGE_LINES: usize = 500;
/// Lines in the download of a merged log.
const DOWNLOAD_LINES: usize = 10_000;
/// How long that download waits for lines.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Lines shown of the run before a restart.
const PREVIOUS_LINES: usize = 50;
/// Problems that are listed above a log; the rest is counted.
const PROBLEMS_SHOWN: usize = 3;
/// The colours `--c0` and up.
const COLOURS: usize = 6;

/// `GET /apps/{app}/{env}/logs`
pub(crate) async fn merged(app: AppPage) -> Response {
    if wants_stream(&app) {
        return follow(app, None).await;
    }
    if app.page.url.param("download") == "true" {
        let file = download(&app).await;
        return file.unwrap_or_else(|problem| app.render("Logs", Err(problem)));
    }
    let content = viewer(&app, None).await;
    app.render("Logs", content)
}

/// `GET /apps/{app}/{env}/instances/{id}`
pub(crate) async fn instance(app: AppPage, Path((_, _, id)): Path<(String, String, String)>) -> Response {
    let content = match id.parse::<InstanceId>() {
        Ok(id) if wants_stream(&app) => return follow(app, Some(id)).await,
        Ok(id) => instance_content(&app, id).await,
        Err(_) => Err(no_instance(&id)),
    };
    app.render("Instance", content)
}

/// The last output of an instance or a run, also of a removed one, or why there is none.
pub(crate) async fn last_output(app: &AppPage, id: InstanceId, lines: u32) -> Html {
    let view = View { instance: Some(id), is_output_only: true, lines: lines as usize, ..View::default() };
    match Instances::all(app, Some(id)).await {
        Ok(instances) => output(&instances.read(app, &view, READ_TIMEOUT).await),
        Err(problem) => components::unreadable("the output", &problem),
    }
}

fn output(batch: &Batch) -> Html {
    html! {
        (notes(batch))
        @if !batch.lines.is_empty() {
            pre tabindex="0" { @for line in &batch.lines { (line.text) "\n" } }
        } @else if batch.problems.is_empty() {
            p .none { "No output: it printed nothing, did not start, or its log has expired." }
        }
    }
}

fn no_instance(id: &str) -> Box<Problem> {
    let detail = format!("this environment has no instance {id}, and no log of it");
    Problem::new(Code::NotFound, detail).into()
}

/// Renders the page of an instance: its facts, its log and its graphs.
async fn instance_content(app: &AppPage, id: InstanceId) -> ApiResult<Html> {
    let subject = Subject::Instance { env: app.names(), id };

    // A background refresh needs only the facts and the graphs, because the log is updated by its own stream.
    if app.page.is_unattended() {
        let instances = Instances::without_removed(app, Some(id)).await?;
        let graphs = graphs::section(&app.page, subject).await;
        return Ok(html! { (facts(app, id, instances.existing.first())) (graphs) });
    }

    let instances = Instances::all(app, Some(id)).await?;
    if instances.existing.is_empty() && instances.removed.is_empty() {
        return Err(match instances.problem {
            Some(why) => Problem::new(Code::Unavailable, why).into(),
            None => no_instance(&id.to_string()),
        });
    }

    let view = view_of(&app.page, Some(id))?;
    let (batch, previous_batch, graphs) = tokio::join!(
        instances.read(app, &view, READ_TIMEOUT),
        read_before_restart(app, &instances),
        graphs::section(&app.page, subject),
    );

    Ok(html! {
        (facts(app, id, instances.existing.first()))
        @if let Some(row) = instances.removed.first() { (removed_facts(row, app.page.now)) }
        @if let Some(previous_batch) = &previous_batch {
            section .card #previous { h2 { "Last output before the restart" } (output(previous_batch)) }
        }

        h2 { "Log" }
        (log_card(app, &view, &instances, &batch))
        (graphs)
    })
}

/// Reads the last lines that an instance printed before its last restart; none if it was never restarted.
async fn read_before_restart(app: &AppPage, instances: &Instances) -> Option<Batch> {
    let instance = instances.existing.first()?;
    if instance.restarts == 0 {
        return None;
    }

    let view = View { previous: true, is_output_only: true, lines: PREVIOUS_LINES, ..View::default() };
    Some(instances.read(app, &view, READ_TIMEOUT).await)
}

/// Renders the card with the facts of an instance. `row` is none if the instance was removed.
fn facts(app: &AppPage, id: InstanceId, row: Option<&InstanceRow>) -> Html {
    html! {
        section .card #instance data-renewed {
            @if let Some(row) = row {
                (existing_facts(app, id, row))
            } @else {
                h2 { "Instance " (short_id(id)) " " (badge(Tone::Idle, "removed")) }
                p { span .id { (id) } " has ended. Its host keeps its log for some days." }
            }
        }
    }
}

/// Renders the state, the warnings and the resource usage of an instance that has not been removed.
fn existing_facts(app: &AppPage, id: InstanceId, row: &InstanceRow) -> Html {
    const MILLICORES_PER_CORE: u64 = 1000;
    let page = &app.page;
    html! {
        div .head {
            h2 { (row.process) " " (short_id(id)) " " (components::instance_badge(row)) }
            (shell::button(app, Some(row)))
        }

        @if let Some(reason) = &row.reason {
            p .notice.warn {
                strong { (reason.to_string().replace('_', " ")) }
                @if let Some(detail) = &row.detail { ": " (detail) }
            }
        } @else if let Some(detail) = &row.detail {
            p .notice { (detail) }
        }
        @for note in &row.notes { p .notice.warn { (note) } }

        dl {
            @if let Some(since) = row.state_since() { dt { "State changed" } dd { (time(since, page.now)) } }
            dt { "Release" } dd { (row.release) }
            dt { "Host" } dd { (host_link(page, row.node.as_str())) @if row.is_microvm { ", in a microVM" } }
            dt { "Restarts" } dd { @if row.restarts > 0 { (badge(Tone::Warn, row.restarts)) } @else { "0" } }
            @if let Some(usage) = row.usage {
                dt { "Memory" } dd { (components::size_meter(usage.memory_bytes, usage.memory_limit_bytes)) }
                dt { "CPU" } dd { (holdfast_api::percent(usage.cpu_millicores, MILLICORES_PER_CORE)) " of a core" }
            }
            dt { "Address" } dd { span .id { (row.address) } }
            dt { "ID" } dd { span .id { (id) } }
        }
    }
}

fn removed_facts(row: &LogRow, now: Timestamp) -> Html {
    html! {
        dl .card {
            dt { "Process" } dd { (row.process) @if let Some(release) = row.release { ", release " (release) } }
            dt { "Started" } dd { (time(row.began, now)) }
            dt { "Ended" } dd {
                (components::maybe_time(row.ended, now, "unknown")) @if let Some(how) = &row.how { ": " (how) }
            }
            dt { "Restarts" } dd { (row.runs.saturating_sub(1)) }
        }
    }
}

fn view_of(page: &PageContext, instance: Option<InstanceId>) -> ApiResult<View> {
    let filter = LogFilter::try_from(page.url.param("q"));
    Ok(View {
        instance,
        process: page.url.param("process"),
        filter: filter.map_err(|error| Problem::new(Code::InvalidRequest, error.to_string()))?,
        is_output_only: false,
        period: Period::of(page),
        around: moment(page),
        previous: false,
        lines: PAGE_LINES,
    })
}

fn moment(page: &PageContext) -> Option<Timestamp> {
    page.url.time("at")
}

/// The log of the environment or of one instance. Its page answers [`wants_stream`] with [`follow`].
pub(super) async fn viewer(app: &AppPage, instance: Option<InstanceId>) -> ApiResult<Html> {
    // An open page keeps its log, which has its own stream.
    if app.page.is_unattended() {
        return Ok(Html::default());
    }
    let view = view_of(&app.page, instance)?;
    let instances = Instances::all(app, instance).await?;
    let batch = instances.read(app, &view, READ_TIMEOUT).await;
    Ok(log_card(app, &view, &instances, &batch))
}

fn log_card(app: &AppPage, view: &View, instances: &Instances, batch: &Batch) -> Html {
    let mut command = match view.instance {
        Some(id) => format!("holdfast logs {id}"),
        None if view.period.until.is_some() => "holdfast logs".to_owned(),
        None => "holdfast logs -f".to_owned(),
    };
    for (name, time) in view.period.ends() {
        command.push_str(&format!(" --{name} {time}"));
    }

    html! {
        @if let Err(notice) = app.page.include(&assets::LOGS) { (notice) }
        div .card #log {
            (controls(app, view, instances, batch))
            div #log-notes { (notes(batch)) }
            div #log-view role="region" aria-label="Lines of the log" tabindex="0" {
                div #log-lines data-max=(PAGE_LINES) { (rows(app, &batch.lines)) }
                p .none { "No lines to show." }
            }
            p .note {
                "Up to " (PAGE_LINES) " lines; a filter searches all that are stored. Times are in UTC, and lead to the "
                "lines around them. A red bar marks standard error, and a blue bar marks what Holdfast itself reports."
            }
            (components::command(&format!("{command} --app {} --env {}", app.status.app, app.status.env)))
        }
    }
}

/// Renders the form above a log: its filters, the buttons that move through time, and the download.
fn controls(app: &AppPage, view: &View, instances: &Instances, batch: &Batch) -> Html {
    let url = &app.page.url;

    // The button "Earlier" continues from the first line that is shown, or from the time of the view if it is empty.
    let view_time = view.around.or(view.period.until).unwrap_or(app.page.now);
    let first_time = batch.lines.first().map_or(view_time, Line::at);
    let period_title = view.period.title();

    html! {
        form .choose #log-form action={ (url.path) "#moment" } aria-label="Log" {
            p {
                label for="log-filter" { "Filter" }
                input #log-filter name="q" type="search" value=(url.param("q")) autocomplete="off" spellcheck="false";
            }
            @if view.instance.is_none() { (process_choice(app, view, instances)) }
            button #log-apply { "Apply" }

            button #log-pause type="button" hidden { "Pause" }
            button #log-earlier name="at" value=(first_time.as_ms()) { "Earlier" }
            @if view.is_past() {
                @let last_time = batch.lines.last().map_or(view_time, Line::at);
                @let after_last_line = last_time.as_ms().saturating_add(1);
                button #log-later name="at" value=(after_last_line) { "Later" }
            }
            @if period_title.is_some() {
                @let live_url = url.without(&period::PARAMS).without(&["at"]);
                a .button.primary #log-live href=(live_url.to_string()) { "Back to live" }
            } @else if view.is_past() {
                button .primary #log-live name="at" value="" { "Back to live" }
            }

            // These fields keep the time when the filter changes. The buttons above override `at`, because the server
            // uses the first `at` in the form.
            @if let Some(shown_time) = view.around { input #log-at type="hidden" name="at" value=(shown_time.as_ms()); }
            @for (name, time) in view.period.ends() { input type="hidden" name=(name) value=(time.as_ms()); }

            @if let Some(id) = view.instance {
                @let raw_url = raw_log_url(app, instances, id);
                a .button #log-download href={ (raw_url) "&tail=" (u32::MAX) } download { "Download" }
                noscript { a .button href={ (raw_url) "&tail=20&follow=true" } { "Follow, as text" } }
            } @else {
                button #log-download name="download" value="true" title={ "Up to " (DOWNLOAD_LINES) " lines" } { "Download" }
            }

            span .badge.idle #log-state role="status" {
                @match (&period_title, view.around) {
                    (Some(title), _) => (title),
                    (None, Some(shown_time)) => { "Around " (utc_time_text(shown_time)) },
                    (None, None) => "Not live",
                }
            }
        }
    }
}

/// Renders the choice among the processes and tasks that are declared, have a log, or are selected now.
fn process_choice(app: &AppPage, view: &View, instances: &Instances) -> Html {
    let mut names: BTreeSet<&str> = app.status.processes.iter().map(|row| row.process.as_str()).collect();
    names.extend(instances.existing.iter().map(|row| row.process.as_str()));
    names.extend(instances.removed.iter().map(|row| row.process.as_str()));
    if !view.process.is_empty() {
        names.insert(&view.process);
    }

    html! {
        p {
            label for="log-process" { "Process or task" }
            select #log-process name="process" {
                option value="" { "All" }
                @for name in names { option value=(name) selected[name == view.process] { (name) } }
            }
        }
    }
}

/// The URL of an instance's log as text. That of a removed instance names the host that keeps the log.
fn raw_log_url(app: &AppPage, instances: &Instances, id: InstanceId) -> String {
    let node = text_or_empty(instances.removed.first().and_then(|row| row.node));
    format!("/instances/{id}/log?{}", query(&[("env", &app.status.id), ("node", &node)]))
}

/// What is missing from a log.
fn notes(batch: &Batch) -> Html {
    html! {
        @if !batch.problems.is_empty() {
            div .notice.warn {
                strong { "This log is incomplete" }
                @for problem in batch.problems.iter().take(PROBLEMS_SHOWN) { div { (problem) } }
                @if batch.problems.len() > PROBLEMS_SHOWN { div { "and " (batch.problems.len() - PROBLEMS_SHOWN) " more" } }
            }
        }
        @if batch.left_out > 0 {
            p .note { "Instances and runs left out: " (batch.left_out) ". Choose a process or another time to see them." }
        }
    }
}

fn rows(app: &AppPage, lines: &[Line]) -> Html {
    let url = &app.page.url;
    // The link of a line drops the filter, to show its context.
    let process = query(&[("process", &url.param("process"))]);
    let link = format!("{}?{process}{}at=", url.path, if process.is_empty() { "" } else { "&" });

    let marked = moment(&app.page).and_then(|at| lines.iter().position(|line| line.at() >= at));
    let marked_at = marked.map(|index| lines[index].at());
    html! {
        @for (index, line) in lines.iter().enumerate() {
            @let at = line.at();
            @let is_stderr = line.stream == LogStream::Stderr;
            @let is_lifecycle = line.stream == LogStream::Holdfast;
            div .stderr[is_stderr] .lifecycle[is_lifecycle] .marked[marked_at == Some(at)]
                id=[(marked == Some(index)).then_some("moment")]
                title=[is_stderr.then_some("stderr")] data-at=(at.as_ms()) {
                @if at > Timestamp::ZERO { a href={ (link) (at.as_ms()) "#moment" } title=(at) { (utc_time_text(at)) } " " }
                b class={ "c" (colour(app, &line.process)) } { (line.process) " " (components::id_suffix(line.instance)) }
                " " span { (line.text) }
            }
        }
    }
}

/// Processes get a colour each, as far as there are any; tasks share the rest.
fn colour(app: &AppPage, name: &Name) -> usize {
    let processes = &app.status.processes;
    let taken = processes.len();
    let hash = name.as_str().bytes().map(usize::from).sum::<usize>();
    let index = processes.iter().position(|row| row.process == *name);
    index.unwrap_or(taken + hash % COLOURS.saturating_sub(taken).max(1)) % COLOURS
}

/// Whether the request is for the stream. Only an unattended one is: following must not keep the session alive.
pub(super) fn wants_stream(app: &AppPage) -> bool {
    app.page.is_unattended() && app.page.url.param("follow") == "true"
}

/// The stream of a page's log. The first message has all lines of the view, the others have new ones.
pub(super) async fn follow(app: AppPage, instance: Option<InstanceId>) -> Response {
    let head = *app.page.console.http.core().applied().borrow();
    let request = Request::get(format!("{}?after={head}", routes::EVENTS.path()));
    let events = match app.page.send(request.header("accept", "text/event-stream").body(Body::empty())).await
    {
        Ok(events) if events.status().is_success() => events.into_body(),
        Ok(refused) => return security_headers::secured(refused.status().into_response()),
        Err(problem) => return layout::problem_page(&problem),
    };

    let view = match view_of(&app.page, instance) {
        Ok(view) => view,
        Err(problem) => return layout::problem_page(&problem),
    };
    let app = Arc::new(app);
    let (sender, mut batches) = tokio::sync::mpsc::channel(1);
    tokio::spawn(reader::follow(Arc::clone(&app), view, events, sender));

    let messages = stream::poll_fn(move |context| batches.poll_recv(context)).map(move |batch: Batch| {
        let lines = rows(&app, &batch.lines).into_string();
        let notes = notes(&batch).into_string();
        let message = json!({ "lines": lines, "notes": notes, "live": batch.is_live });
        Ok::<_, Infallible>(Bytes::from(format!("data: {message}\n\n")))
    });
    security_headers::secured(stream_events(messages))
}

async fn download(app: &AppPage) -> ApiResult<Response> {
    let view = View { lines: DOWNLOAD_LINES, ..view_of(&app.page, None)? };
    let instances = Instances::all(app, None).await?;
    let batch = instances.read(app, &view, DOWNLOAD_TIMEOUT).await;

    let mut text = String::new();
    for problem in &batch.problems {
        text.push_str(&format!("# incomplete: {problem}\n"));
    }
    if batch.left_out > 0 {
        text.push_str(&format!("# instances and runs left out: {}\n", batch.left_out));
    }
    for line in &batch.lines {
        let Line { process, instance, stream, .. } = line;
        text.push_str(&format!("{} {process} {instance} {} | {}\n", line.at(), stream.as_str(), line.text));
    }

    let file = format!("attachment; filename={}-{}.log", app.status.app, app.status.env);
    Ok(security_headers::secured(([(header::CONTENT_DISPOSITION, file)], text).into_response()))
}

/// `GET /instances/{id}/log`: the last lines as they were printed, as a file or a stream.
pub(crate) async fn show(page: PageContext, Path(id): Path<String>) -> Response {
    let url = &page.url;
    let follow = page.url.param("follow") == "true";
    let tail = url.param("tail").parse::<u32>().unwrap_or_default();
    let params = query(&[
        ("tail", &tail),
        ("follow", &follow),
        ("env", &url.param("env")),
        ("node", &url.param("node")),
    ]);
    let request = Request::get(format!("{}?{params}", page.path(routes::LOGS.path(), &[&id])));
    let problem = match page.send(request.body(Body::empty())).await {
        Ok(log) if log.status().is_success() => {
            // A page of text would show the CSRF token in the address bar.
            let file = [(header::CONTENT_DISPOSITION, format!("attachment; filename={id}.log"))];
            return security_headers::secured(((!follow).then_some(file), log).into_response());
        }
        Ok(refused) => body_of(refused).await.err(),
        Err(problem) => Some(problem),
    };
    layout::problem_page(&problem.expect("a response without success is a problem"))
}
