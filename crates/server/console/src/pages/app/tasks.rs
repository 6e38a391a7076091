//! The tasks of an environment, their runs, and one run with its output.

use super::{AppPage, logs};
use crate::{
    actions::Action,
    components::{self, Column, Tone, badge, or_dash, short_id, table, time},
    form_fields::{Field, Kind},
    page_context::ApiResult,
    pages::{host_link, next_page},
};
use axum::{extract::Path, response::Response};
use holdfast_api::{Page, RunRow, RunState, TaskRow, TaskTrigger, routes};
use holdfast_types::{InstanceId, Timestamp};
use maud::{Html, html};

/// The forms of tasks and runs.
pub(crate) static ACTIONS: &[Action] = &[
    Action::new("run-task", "Run now", &routes::RUN_START)
        .command("tasks start {name} --app {app} --env {env}")
        .note("Runs the task once, with the release that serves.")
        .fields(&[Field::new("name", "Task", Kind::Text)]),
    Action::new("stop-run", "Stop", &routes::RUN_STOP)
        .command("tasks stop {run} --app {app} --env {env}")
        .note("The run fails, and is not retried."),
    Action::new("confirm-run", "Confirm the result", &routes::RUN_CONFIRM)
        .command("tasks confirm {run} {outcome} --app {app} --env {env}")
        .note("The next deploy runs a failed deploy task again, but not one that succeeded.")
        .fields(&[Field::new(
            "outcome",
            "Result",
            Kind::Choice(&[("failed", "Failed"), ("succeeded", "Succeeded")]),
        )]),
    Action::new("pause-schedule", "Pause", &routes::SCHEDULE_PAUSE)
        .command("tasks pause {task} --app {app} --env {env}")
        .note("The schedule does not fire until you resume it. Runs that have begun go on.")
        .fields(&[Field::new("task", "Task", Kind::Text)]),
    Action::new("resume-schedule", "Resume", &routes::SCHEDULE_RESUME)
        .command("tasks resume {task} --app {app} --env {env}")
        .note("The schedule goes on with its next instant.")
        .fields(&[Field::new("task", "Task", Kind::Text)]),
];

// The positions of actions in `ACTIONS`.
const RUN_NOW: usize = 0;
const STOP_RUN: usize = 1;
const CONFIRM_RUN: usize = 2;
const PAUSE_SCHEDULE: usize = 3;
const RESUME_SCHEDULE: usize = 4;

const EXAMPLE: &str =
    "[tasks.report]\ncommand = [\"bin/report\"]\nmemory = \"128Mi\"\nschedule = \"30 2 * * *\"";

/// `GET /apps/{app}/{env}/tasks`
pub(crate) async fn list(app: AppPage) -> Response {
    let content = list_content(&app).await;
    app.render("Tasks", content)
}

async fn list_content(app: &AppPage) -> ApiResult<Html> {
    let tasks = app.page.get(&routes::TASKS, &app.names(), "").await?;
    let runs = app.page.list(&routes::RUNS, &app.names()).await?;
    Ok(html! {
        div #tasks data-renewed {
            @if tasks.rows.is_empty() {
                section .card {
                    h2 { "No tasks" }
                    p {
                        "A task is a program that ends, such as a migration or a nightly report. Declare one in "
                        code { "holdfast.toml" } " and run " code { "holdfast apply" } ":"
                    }
                    pre { (EXAMPLE) }
                    p .note {
                        "With " code { "when = \"deploy\"" } " instead of a schedule, it runs once for each release. "
                        "With neither, it runs only on request."
                    }
                }
            } @else {
                (tasks_table(app, &tasks.rows))
            }
        }
        div #runs data-renewed { @if !tasks.rows.is_empty() || !runs.rows.is_empty() { (runs_table(app, &runs)) } }
    })
}

fn tasks_table(app: &AppPage, tasks: &[TaskRow]) -> Html {
    let now = app.page.now;
    let columns: [Column<'_, TaskRow>; 5] = [
        ("Task", &|task| html! { (task.name) }),
        ("Runs", &trigger),
        ("Next", &|task| next_run(task, now)),
        ("Last result", &|task| last_result(app, task)),
        ("Actions", &|task| task_buttons(app, task)),
    ];
    let shown_columns = if app.page.may(&routes::RUN_START) { &columns[..] } else { &columns[..4] };
    table("", "Tasks", "none", tasks, shown_columns)
}

fn trigger(task: &TaskRow) -> Html {
    match &task.trigger {
        TaskTrigger::Deploy => html! { "at each deploy" },
        TaskTrigger::Request => html! { "on request" },
        schedule @ TaskTrigger::Schedule { .. } => html! { code { (schedule) } },
    }
}

fn next_run(task: &TaskRow, now: Timestamp) -> Html {
    match task.next {
        Some(next) => time(next, now),
        None if task.paused => html! { span .quiet { "paused" } },
        None => or_dash(None::<u8>),
    }
}

fn last_result(app: &AppPage, task: &TaskRow) -> Html {
    html! {
        @if let Some(run) = &task.last {
            (components::state(run.state)) " " a href=(run_url(app, run)) { (time(run.created, app.page.now)) }
        } @else {
            span .quiet { "never run" }
        }
        @if let Some(alert) = &task.alert { " " (badge(Tone::Warn, format_args!("alert {alert}"))) }
    }
}

fn task_buttons(app: &AppPage, task: &TaskRow) -> Html {
    let run_button = app.forms().hidden("name", &task.name).button(&app.page, &ACTIONS[RUN_NOW], "Run now");
    html! { div id={ "task-" (task.name) } { (run_button) " " (schedule_button(app, task)) } }
}

/// The button that pauses or resumes the schedule of a task; nothing if it has no schedule.
fn schedule_button(app: &AppPage, task: &TaskRow) -> Html {
    if !matches!(task.trigger, TaskTrigger::Schedule { .. }) {
        return Html::default();
    }
    let action = if task.paused { &ACTIONS[RESUME_SCHEDULE] } else { &ACTIONS[PAUSE_SCHEDULE] };
    app.forms().hidden("task", &task.name).button(&app.page, action, action.title)
}

fn runs_table(app: &AppPage, runs: &Page<RunRow>) -> Html {
    let now = app.page.now;
    let columns: [Column<'_, RunRow>; 6] = [
        ("Run", &|run| html! { a href=(run_url(app, run)) { (run.name) " " (short_id(run.id)) } }),
        ("State", &|run| components::state(run.state)),
        ("Created", &|run| time(run.created, now)),
        ("Duration", &|run| duration(run, now)),
        ("Cause", &cause),
        ("Details", &|run| {
            html! {
                @if !run.command.is_empty() { code { (run.command.join(" ")) } " " }
                @if let Some(detail) = &run.detail { (detail) }
            }
        }),
    ];
    html! {
        (table("", "Runs", "none yet", &runs.rows, &columns))
        (next_page(&app.page, runs.next.as_deref()))
    }
}

fn run_url(app: &AppPage, run: &RunRow) -> String {
    app.url(format_args!("/runs/{}", run.id))
}

fn duration(run: &RunRow, now: Timestamp) -> Html {
    or_dash(run.started.map(|at| components::span(run.ended.unwrap_or(now).since(at).as_ms())))
}

fn cause(run: &RunRow) -> Html {
    html! { (run.cause) @if run.attempt > 1 { ", attempt " (run.attempt) } }
}

/// `GET /apps/{app}/{env}/runs/{run}`
pub(crate) async fn run(app: AppPage, Path((_, _, id)): Path<(String, String, String)>) -> Response {
    let content = match id.parse::<InstanceId>() {
        Ok(id) if logs::wants_stream(&app) => return logs::follow(app, Some(id)).await,
        _ => run_content(&app, &id).await,
    };
    app.render("Tasks", content)
}

async fn run_content(app: &AppPage, id: &str) -> ApiResult<Html> {
    let [name, env] = app.names();
    let run = app.page.get(&routes::RUN, &[name, env, id], "").await?;
    let output = logs::viewer(app, Some(run.id)).await;
    Ok(html! {
        (facts(app, &run))
        h2 { "Output" }
        @match &output { Ok(output) => (output), Err(problem) => (app.page.problem(problem)) }
    })
}

/// Renders the card with the details of a task's run, and the forms to stop the run or to confirm its result.
fn facts(app: &AppPage, run: &RunRow) -> Html {
    let page = &app.page;
    let forms = app.forms().hidden("run", run.id);
    let stop_action = &ACTIONS[STOP_RUN];
    let confirm_action = &ACTIONS[CONFIRM_RUN];
    let is_unknown = run.state == RunState::Unknown;
    let may_still_run = is_unknown || !run.state.has_ended();
    let detail = run.detail.as_deref().unwrap_or_default();

    html! {
        section .card #run data-renewed data-state=(run.state) {
            div .head {
                h2 { (run.name) " " (short_id(run.id)) " " (components::state(run.state)) }
                @if may_still_run { div #stop-run { (forms.button(page, stop_action, "Stop")) } }
            }
            @if !detail.is_empty() {
                p class={ "notice " (Tone::of_state(run.state).class()) } { (detail) }
            }

            dl {
                @if let Some(code) = run.exit_code { dt { "Exit code" } dd { (code) } }
                dt { "Duration" } dd { (duration(run, page.now)) }
                dt { "Created" } dd { (time(run.created, page.now)) }
                dt { "Cause" } dd {
                    (cause(run))
                    @if let Some(due_time) = run.instant { ", due " (components::exact_time(due_time, page.now)) }
                }
                @if !run.command.is_empty() { dt { "Command" } dd { code { (run.command.join(" ")) } } }
                @if run.release > 0 { dt { "Release" } dd { (run.release) } }
                @if let Some(host) = &run.node { dt { "Host" } dd { (host_link(page, host.as_str())) } }
                dt { "ID" } dd { span .id { (run.id) } }
            }

            @if is_unknown {
                h3 { "The result is unknown" }
                p { "This run may have done its work. It is not repeated. Check what it did, then confirm the result." }
                (forms.open(page, confirm_action))
            }
        }
    }
}
