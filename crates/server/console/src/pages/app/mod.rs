//! The pages of one environment of an app, below one header.

pub(crate) mod deploys;
mod diagram;
pub(crate) mod git;
pub(crate) mod logs;
pub(crate) mod maintenance;
pub(crate) mod route_forms;
pub(crate) mod settings;
pub(crate) mod shell;
pub(crate) mod summary;
pub(crate) mod tasks;
mod timeline;
pub(crate) mod variables;

use crate::{
    Console,
    actions::Action,
    components::{self, time},
    form_fields::{Field, FormData, Kind, number},
    forms::{CHOOSE, Forms},
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext},
    security_headers,
};
use axum::{
    extract::{FromRequestParts, Path},
    http::request::Parts,
    response::{IntoResponse, Response},
};
use holdfast_api::{EnvStatus, InstanceRow, operation::Declared, routes};
use holdfast_types::EnvHealth;
use maud::{Html, html};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The forms in the header.
pub(crate) static ACTIONS: &[Action] = &[
    Action::new("deploy", "Deploy", &routes::DEPLOY)
        .command("deploy --image {image} --process {process} --app {app} --env {env}")
        .note("Deploys the image with the current manifest. A tag is resolved to its digest.")
        .fields(&[
            Field::new("image", "Image", Kind::Text),
            Field::new("process", "Process", Kind::Choice(&[])),
        ]),
    Action::new("scale", "Scale", &routes::SCALE)
        .command("scale {process}={replicas} --app {app} --env {env}")
        .note("Sets the number of instances. A stopped process gets them when it is started.")
        .fields(COUNTS)
        .body(counts)
        .arguments(|form| form.get("others").split_whitespace().map(str::to_owned).collect()),
    Action::new("restart", "Restart", &routes::RESTART)
        .command("restart --app {app} --env {env}")
        .note("Replaces all instances, one after the other."),
    Action::new("stop", "Stop", &routes::STOP)
        .command("stop {process} --app {app} --env {env}")
        .note("Stops the instances until you start them again. Volumes and backups stay. A stopped environment fires no schedule.")
        .fields(SELECTION)
        .body(selection),
    Action::new("start", "Start", &routes::START)
        .command("start {process} --app {app} --env {env}")
        .note("Starts what was stopped, with as many instances as before.")
        .fields(SELECTION)
        .body(selection),
    Action::new("set-memory", "Set memory", &routes::MEMORY_SET)
        .command("scale {process} --memory {memory} --app {app} --env {env}")
        .note(
            "The cap holds until the manifest has another one. Enter \"default\" to go back to the manifest's cap. \
             A program that sizes itself by its cap, such as a database, is restarted.",
        )
        .fields(&[
            Field::new("process", "Process", Kind::Choice(&[])),
            Field::new("memory", "Memory of each instance, as in 512Mi", Kind::Text),
        ])
        .body(memory_cap),
];

/// The body that sets the memory cap of a process. The API refuses text that is not a size.
fn memory_cap(form: &FormData) -> Value {
    let cap = match form.get("memory") {
        "default" => Value::Null,
        size => json!(size),
    };
    json!({ "caps": { form.get("process"): cap } })
}

/// The fields of a scale: one process with its number, and any others.
const COUNTS: &[Field] = &[
    Field::new("process", "Process", Kind::Choice(&[])),
    Field::new("replicas", "Instances", Kind::Number),
    Field::new("others", "Other processes, as in worker=2 (optional)", Kind::Optional),
];

/// The body of a scale. The API refuses a word that is not `PROCESS=N`.
fn counts(form: &FormData) -> Value {
    let mut body: Value = COUNTS[..2].iter().filter_map(|field| field.json(form)).collect();
    for word in form.get("others").split_whitespace() {
        let (process, replicas) = word.split_once('=').unwrap_or((word, ""));
        body["others"][process] = number(replicas);
    }
    body
}

/// The field that chooses what is stopped or started.
const SELECTION: &[Field] =
    &[Field::new("process", "Process", Kind::Choice(&[("", "the whole environment")]))];

/// The body of a stop or a start.
fn selection(form: &FormData) -> Value {
    match form.get("process") {
        "" => json!({ "processes": [] }),
        process => json!({ "processes": [process] }),
    }
}

/// The tabs: path below the environment, title, and the operation that the page reads.
static TABS: [(&str, &str, Declared); 9] = [
    ("", "Summary", routes::ENV.declared()),
    ("/deploys", "Deploys", routes::DEPLOYS.declared()),
    ("/git", "Git", routes::GIT.declared()),
    ("/logs", "Logs", routes::ENV_LOGS.declared()),
    ("/graphs", "Graphs", routes::ENV.declared()),
    ("/tasks", "Tasks", routes::TASKS.declared()),
    ("/incidents", "Incidents", routes::INCIDENTS.declared()),
    ("/activity", "Activity", routes::EVENTS.declared()),
    ("/settings", "Settings", routes::ENV.declared()),
];

/// Addresses that the header shows.
const ADDRESSES: usize = 4;

/// The context of a page whose path has `{app}` and `{env}`.
pub(crate) struct AppPage {
    pub(crate) page: PageContext,
    pub(crate) status: EnvStatus,
}

#[derive(serde::Deserialize)]
struct EnvPath {
    app: String,
    env: String,
}

impl FromRequestParts<Console> for AppPage {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let page = PageContext::from_request_parts(parts, console).await?;
        let path = Path::<EnvPath>::from_request_parts(parts, console).await;
        let Path(EnvPath { app, env }) =
            path.map_err(|error| security_headers::secured(error.into_response()))?;
        match page.get(&routes::ENV, &[&app, &env], "").await {
            Ok(status) => Ok(Self { page, status }),
            Err(problem) => Err(page.render(&format!("{app}/{env}"), Refresh::Never, Err(problem))),
        }
    }
}

impl AppPage {
    /// The names of app and environment, as parameters of API paths.
    pub(crate) fn names(&self) -> [&str; 2] {
        [self.status.app.as_str(), self.status.env.as_str()]
    }

    /// The URL of one of its pages, such as `/logs`.
    pub(crate) fn url(&self, below: impl std::fmt::Display) -> String {
        format!("/apps/{}/{}{below}", self.status.app, self.status.env)
    }

    /// A link to one of its instances.
    fn instance_link(&self, row: &InstanceRow) -> Html {
        html! { a href=(self.url(format!("/instances/{}", row.id))) { (row.process) " " (components::short_id(row.id)) } }
    }

    /// Forms that are about this environment.
    pub(crate) fn forms(&self) -> Forms {
        Forms::default().hidden("app", &self.status.app).hidden("env", &self.status.env)
    }

    /// Renders a page of an app: the header, the tabs with `open_tab` selected, and then `content` or its error.
    ///
    /// The header has the `h1`, so headings in `content` must begin at `h2`.
    pub(crate) fn render(&self, open_tab: &str, content: ApiResult<Html>) -> Response {
        let page = &self.page;
        let [app, env] = self.names();
        let title = format!("{open_tab} · {app}/{env}");

        let mut tab_links = Vec::new();
        for (path, label, required_operation) in &TABS {
            if holdfast_server_http::browser::may(&page.user.roles, required_operation) {
                let is_open = *label == open_tab;
                tab_links.push((self.url(path), *label, is_open));
            }
        }
        let tabs = components::tabs("App", tab_links);

        let body = html! {
            (self.header())
            (tabs)
            @match &content {
                Ok(content) => (content),
                Err(problem) => (page.problem(problem)),
            }
        };

        // An error page is not refreshed, because a refresh only replaces parts that such a page does not have.
        let refresh = if content.is_ok() { Refresh::OnEventsAndTimer } else { Refresh::Never };
        let response = page.render(&title, refresh, Ok(body));
        match content {
            Ok(_) => response,
            Err(problem) => layout::with_status(response, &problem),
        }
    }

    /// The form that deploys an image. If nothing runs the app's image, the user has to choose a process.
    fn deploy_form(&self) -> Html {
        let release = self.status.release.as_ref();
        let (empty_choice, image) = match release {
            Some(release) if release.has_only_own_images => (CHOOSE, ""),
            Some(release) => ("those with the app's image", release.image.reference.as_str()),
            None => ("those with the app's image", ""),
        };

        let mut names: BTreeSet<&str> =
            self.status.processes.iter().map(|row| row.process.as_str()).collect();
        if let Some(release) = release {
            names.extend(release.images.keys().map(|name| name.as_str()));
        }
        let mut choices = vec![("", empty_choice)];
        choices.extend(names.into_iter().map(|name| (name, name)));

        self.forms().choices("process", choices).value("image", image).collapsed(&self.page, &ACTIONS[..1])
    }

    /// Renders the header of every tab: the name, state and addresses of the environment, and its actions.
    fn header(&self) -> Html {
        let status = &self.status;
        let urls: BTreeSet<&String> = status.routes.iter().filter_map(|route| route.url.as_ref()).collect();

        html! {
            div .head {
                div #app-status data-renewed {
                    h1 { (status.app) span .quiet { "/" (status.env) } }
                    p .facts { (self.status_line()) }
                    p .addresses {
                        @for url in urls.iter().take(ADDRESSES) { a href=(url) target="_blank" { (url) } " " }
                        @if urls.len() > ADDRESSES {
                            a href=(self.url("/settings#routes")) { (urls.len() - ADDRESSES) " more" }
                        }
                    }
                }
                div .toolbar #app-actions data-renewed { (self.toolbar()) }
            }
        }
    }

    fn status_line(&self) -> Html {
        let status = &self.status;
        let now = self.page.now;
        let ready: u32 = status.processes.iter().map(|process| process.ready).sum();
        let desired: u32 = status.processes.iter().map(|process| process.desired).sum();

        html! {
            (components::health(status.verdict.health))
            " · " span title="Instances that are ready, of those desired" { (ready) "/" (desired) }

            @if let Some(serving) = &status.serving {
                " · " a href=(self.url(format_args!("/deploys/{}", serving.deploy))) { "release " (serving.release) }
                " · " (serving.by) ", " (time(serving.at, now))
            } @else if let Some(release) = &status.release {
                // The first deploy is under way.
                " · release " (release.number)
            } @else {
                " · no release serves"
            }

            @if status.maintenance.is_some() { " · " a href=(self.url("/settings#maintenance")) { "closed for maintenance" } }
            @if let Some(expiry) = status.expires { " · preview, deleted with its volumes " (time(expiry, now)) }
        }
    }

    fn toolbar(&self) -> Html {
        let page = &self.page;
        let processes = &self.status.processes;
        let forms = self
            .forms()
            .choices("process", processes.iter().map(|process| (&process.process, &process.process)))
            .value("replicas", processes.first().map_or(1, |process| process.desired));

        let is_stopped = self.status.verdict.health == EnvHealth::Stopped;
        let can_start = is_stopped || processes.iter().any(|process| process.desired == 0);
        let scale = &ACTIONS[1..2];
        let restart_and_stop = &ACTIONS[2..4];
        let start = &ACTIONS[4..5];
        let set_memory = &ACTIONS[5..];

        html! {
            (self.deploy_form())
            (forms.collapsed(page, scale))
            (forms.collapsed(page, set_memory))
            @if page.may(&routes::ROLLBACK) { a .button #rollback-link href=(self.url("/rollback")) { "Roll back" } }
            @if !is_stopped { (forms.collapsed(page, restart_and_stop)) }
            @if can_start { (forms.collapsed(page, start)) }
            (shell::button(self, None))
        }
    }
}
