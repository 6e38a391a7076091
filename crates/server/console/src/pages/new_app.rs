//! A new app from an image or from pasted text, and the editor of a manifest.
//!
//! ```text
//!   GET /new ─▶ POST /new: parse, plan ─▶ POST /do/new-app: the request that was planned, with its digests
//! ```
//! The server keeps nothing between the steps. The form of the plan has the request, and the input for a refusal.

mod draft;

use crate::{
    actions::Action,
    components::{self, Tone, badge, env_link},
    form_fields::{Field, FormData, Kind, VALUE_FORM_BODY_BYTES},
    forms,
    layout::{self, Refresh},
    page_context::{ApiResult, PageContext, body_of, parse},
};
use axum::{body::Body, extract::Request, response::Response};
use draft::{DOT_ENV, Draft, EDIT};
use holdfast_api::{
    ApplyRequest, Code, Difference, EnvStatus, Outcome, PlanAnswer, Problem, ReleaseManifest, routes,
};
use holdfast_compose::{Message, Topic};
use holdfast_os::SharedPool;
use holdfast_server_http::browser::{Browser, FormOutcome, read_form};
use holdfast_types::{Name, manifest::Manifest};
use maud::{Html, html};
use serde_json::{Value, json};
use std::time::Duration;

pub(crate) static ACTIONS: &[Action] = &[Action::new("new-app", "Deploy", &routes::APPLY)
    .command("apply --app {app} --env {env}")
    .note("Applies this plan. Images are pinned to the digests that it shows.")
    .fields(&[Field::new(PLANNED, "Request", Kind::Lines)])
    .body(planned_request)];

const TITLE: &str = "New app";
/// The field with the request that was planned, as JSON.
const PLANNED: &str = "planned";
/// The field with the last deploy of the environment when it was planned.
const BASE: &str = "base_deploy";
/// The prefix of the fields for missing variables.
const VARIABLE: &str = "var.";
/// Texts that are parsed at once: two of an org, one of a user.
const PARSERS: usize = 3;
/// For the wait for a parser, and its work.
const PARSE_TIMEOUT: Duration = Duration::from_secs(20);
/// TOML can nest thousands of tables, which are dropped recursively.
const PARSER_STACK_BYTES: usize = 32 << 20;

/// The pool that bounds the processor time for pasted text.
pub(crate) fn parsers() -> SharedPool<String> {
    SharedPool::new("texts that are being parsed", PARSERS)
}

/// Why there is no plan.
enum Refusal {
    Input(Vec<Message>),
    Api(Box<Problem>),
}

impl From<Box<Problem>> for Refusal {
    fn from(problem: Box<Problem>) -> Self {
        Self::Api(problem)
    }
}

struct Plan {
    draft: Draft,
    answer: PlanAnswer,
    /// The environment, if it exists.
    status: Option<EnvStatus>,
}

/// `GET /new`; with `?app=…&env=…` it has the manifest of that environment.
pub(crate) async fn show(page: PageContext) -> Response {
    let content = initial_input(&page).await.map(|input| {
        html! {
            h1 { (heading(&input)) } (input_forms(&input, &[]))
            @if !input.has("text") && !input.has("image") { (super::app::git::new_app_card(&page)) }
        }
    });
    page.render(TITLE, Refresh::Never, content)
}

async fn initial_input(page: &PageContext) -> ApiResult<FormData> {
    must_deploy(page)?;
    if let Some(entered) = page.entered(&ACTIONS[0]) {
        return Ok(input_of(entered));
    }

    let app = page.url.param("app");
    let env = page.url.param("env");
    let mut fields = Vec::new();
    if status_of(page, &app, &env).await?.is_some_and(|status| status.release.is_some()) {
        let current = editable_manifest(page, &[&app, &env]).await?;
        fields.push(("text".to_owned(), holdfast_manifest::to_text(&current.manifest)));
        fields.push((EDIT.to_owned(), "yes".to_owned()));
    }
    fields.extend([("app".to_owned(), app), ("env".to_owned(), env)]);
    Ok(FormData(fields))
}

/// The manifest of an environment, if the user may deploy and gets all of it. `names` are those of app and environment.
pub(super) async fn editable_manifest(page: &PageContext, names: &[&str; 2]) -> ApiResult<ReleaseManifest> {
    must_deploy(page)?;
    let current = page.get(&routes::ENV_MANIFEST, names, "").await?;
    if current.are_files_hidden {
        let detail = "this manifest has files or values that only those may read who may run commands in its environment";
        return Err(Problem::new(Code::Forbidden, detail)
            .with_hint("holdfast apply -f YOUR_MANIFEST")
            .into());
    }
    Ok(current)
}

/// The plan of a manifest that another form has changed, as if the user had typed it into the editor.
pub(super) async fn plan_of_manifest(
    page: &PageContext,
    names: &[&str; 2],
    manifest: &Manifest,
) -> ApiResult<Html> {
    let [app, env] = *names;
    let text = holdfast_manifest::to_text(manifest);
    let fields = [("text", text.as_str()), (EDIT, "yes"), ("app", app), ("env", env)];
    let input = input_of(&FormData(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into()));

    match make_plan(page, &input).await {
        Ok(plan) => Ok(plan_page(page, &input, &plan)),
        Err(Refusal::Api(problem)) => Err(problem),
        Err(Refusal::Input(errors)) => {
            let texts: Vec<&str> = errors.iter().map(|error| error.text.as_str()).collect();
            Err(Problem::new(Code::InvalidManifest, texts.join("; ")).into())
        }
    }
}

/// The plan decides for the environment. This keeps other users from the parsers.
fn must_deploy(page: &PageContext) -> ApiResult<()> {
    if page.may(&routes::APPLY) {
        return Ok(());
    }
    let problem = Problem::new(Code::Forbidden, format!("the role {} may not deploy", page.user.role));
    Err(problem.with_hint("ask an owner or admin for the role developer").into())
}

/// `POST /new`: the plan, or the form again. Nothing is written.
pub(crate) async fn plan(page: PageContext, request: Request) -> Response {
    let input = match receive(&page, request).await {
        Ok(input) => input,
        Err(problem) => {
            let outcome = FormOutcome::refused(&problem, Some(page.actor));
            return outcome.attach_to(page.render(TITLE, Refresh::Never, Err(problem)));
        }
    };

    let (problem, notice, errors) = match make_plan(&page, &input).await {
        Ok(plan) => return page.render("Plan", Refresh::Never, Ok(plan_page(&page, &input, &plan))),
        Err(Refusal::Api(problem)) => {
            let notice = components::problem(&problem);
            (*problem, notice, Vec::new())
        }
        Err(Refusal::Input(errors)) => (Problem::new(Code::InvalidManifest, ""), error_list(&errors), errors),
    };
    let content = html! { h1 { (heading(&input)) } (notice) (input_forms(&input, &errors)) };
    layout::with_status(page.render(TITLE, Refresh::Never, Ok(content)), &problem)
}

async fn receive(page: &PageContext, request: Request) -> ApiResult<FormData> {
    let (parts, body) = request.into_parts();
    let fields = read_form(VALUE_FORM_BODY_BYTES, &parts.headers, body).await?;
    Browser { http: &page.console.http, headers: &parts.headers, connection: &parts.extensions }
        .check_origin()?;
    must_deploy(page)?;
    Ok(input_of(&FormData(fields)))
}

/// What the user entered. The values of missing variables join the others.
fn input_of(form: &FormData) -> FormData {
    let mut variables = form.get("variables").replace("\r\n", "\n");
    for (field, value) in &form.0 {
        let Some(name) = field.strip_prefix(VARIABLE) else { continue };
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        variables.push_str(&format!("\n{name}=\"{value}\""));
    }

    let mut fields = vec![
        ("variables".to_owned(), variables.trim().to_owned()),
        ("publish".to_owned(), form.all("publish").join(" ").trim().to_owned()),
    ];
    for name in ["text", EDIT, "app", "env", "image", "port", "host", "memory"] {
        if form.has(name) {
            fields.push((name.to_owned(), form.exact(name).replace("\r\n", "\n")));
        }
    }
    FormData(fields)
}

/// None if the environment is new. If the user may not read it, the API refuses the plan too.
async fn status_of(page: &PageContext, app: &str, env: &str) -> ApiResult<Option<EnvStatus>> {
    if app.parse::<Name>().is_err() || env.parse::<Name>().is_err() {
        return Ok(None);
    }
    match page.get(&routes::ENV, &[app, env], "").await {
        Err(problem) if matches!(problem.code, Code::NotFound | Code::Forbidden) => Ok(None),
        status => status.map(Some),
    }
}

async fn make_plan(page: &PageContext, input: &FormData) -> Result<Plan, Refusal> {
    let mut status = status_of(page, input.get("app"), input.get("env")).await?;
    let mut draft = parse_input(page, input.clone(), status.clone()).await?;

    // If only the text names the app, its environment is known only now, and the text is parsed again with it.
    if input.get("app").is_empty() {
        status = status_of(page, draft.request.manifest.app.as_str(), input.get("env")).await?;
        if status.is_some() {
            draft = parse_input(page, input.clone(), status.clone()).await?;
        }
    }

    let url = format!("{}?plan=true", page.path(routes::APPLY.path(), &[]));
    let request = Request::post(url).body(Body::from(json!(draft.request).to_string()));
    let response = page.send(request).await?;
    let answer: PlanAnswer = parse(&body_of(response).await?)?;

    draft.request.digest = Some(answer.image.digest.clone());
    draft.request.digests =
        answer.images.iter().map(|(name, image)| (name.clone(), image.digest.clone())).collect();
    Ok(Plan { draft, answer, status })
}

/// Parses on a thread of its own, which keeps its slot until it ends.
async fn parse_input(
    page: &PageContext,
    input: FormData,
    status: Option<EnvStatus>,
) -> Result<Draft, Refusal> {
    let holders = [format!("org {}", page.org()), page.actor.to_string()];
    let parsed = async {
        let permit = page.console.parsers.take(&holders).await;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES).spawn(move || {
            drop(sender.send(draft::read(&input, status.as_ref())));
            drop(permit);
        });
        thread.ok()?;
        receiver.await.ok()
    };
    let Ok(Some(draft)) = tokio::time::timeout(PARSE_TIMEOUT, parsed).await else {
        let detail = format!("the text was not parsed within {} s", PARSE_TIMEOUT.as_secs());
        let problem = Problem::new(Code::Unavailable, detail).with_hint("try again, or use holdfast apply");
        return Err(Refusal::Api(problem.into()));
    };
    draft.map_err(Refusal::Input)
}

/// The request of the plan, with what the user has agreed to.
fn planned_request(form: &FormData) -> Value {
    let Ok(mut request) = serde_json::from_slice::<ApplyRequest>(form.get(PLANNED).as_bytes()) else {
        return Value::Null;
    };
    request.take_ports.extend(form.all("take_port").into_iter().filter_map(|port| port.parse::<u16>().ok()));
    request.allow_ephemeral.extend(form.all("allow_ephemeral").iter().map(ToString::to_string));
    request
        .start_empty
        .extend(form.all("start_empty").into_iter().filter_map(|name| name.parse::<Name>().ok()));
    request.reopen.extend(form.all("reopen").iter().map(ToString::to_string));
    json!(request)
}

fn last_deploy(status: Option<&EnvStatus>) -> String {
    status.and_then(|status| status.deploy.as_ref()).map_or(String::new(), |deploy| deploy.id.to_string())
}

/// Refuses the form of a plan that another deploy has overtaken; any other form passes. `If-Match` would also refuse it
/// after each crash of an instance.
pub(crate) async fn check_base(page: &PageContext, form: &FormData) -> ApiResult<()> {
    if !form.has(BASE) {
        return Ok(());
    }

    let status = status_of(page, form.get("app"), form.get("env")).await.map_err(not_executed)?;
    if last_deploy(status.as_ref()) == form.get(BASE) {
        return Ok(());
    }

    // A form that is sent again has started that deploy itself, and gets its receipt.
    let request = page.get(&routes::REQUEST, &[form.get(forms::REQUEST)], "").await.map_err(not_executed)?;
    if request.is_final {
        return Ok(());
    }

    let problem = Problem::new(Code::PreconditionFailed, "another deploy started after this plan was made");
    Err(problem.with_hint("show the plan again").into())
}

fn not_executed(mut problem: Box<Problem>) -> Box<Problem> {
    problem.outcome = Outcome::NotExecuted;
    problem
}

fn heading(input: &FormData) -> String {
    if input.has(EDIT) { format!("Edit {}/{}", input.get("app"), input.get("env")) } else { TITLE.to_owned() }
}

/// A message with its position.
fn message(message: &Message, text: &str) -> Html {
    html! {
        @if let Some((line, others)) = message.lines.split_first() {
            span .quiet {
                @if message.file == DOT_ENV { "Variables, line " } @else { "Line " }
                (line) ", column " (message.column)
                @for other in others { ", line " (other) }
                ": "
            }
        }
        @for (index, part) in text.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } }
    }
}

fn error_list(errors: &[Message]) -> Html {
    let others: Vec<&Message> = errors.iter().filter(|error| error.missing_variable().is_none()).collect();
    html! {
        @if !others.is_empty() {
            div .notice.bad #input-errors role="alert" {
                strong { "This cannot be deployed yet." }
                ul { @for error in &others { li { (message(error, &error.text)) } } }
            }
        }
        @if others.len() < errors.len() {
            p .notice.warn role="alert" { "The file needs values for " a href="#missing" { "some variables" } "." }
        }
    }
}

/// The form that has the input; both if there is none yet.
fn input_forms(input: &FormData, errors: &[Message]) -> Html {
    html! {
        div .columns.new-app #new-app-summary {
            @if !input.has("image") { (text_form(input, errors)) }
            @if !input.has("text") { (image_form(input)) }
        }
    }
}

/// A form field with one line of text.
#[derive(Clone, Copy)]
struct LineField<'a> {
    name: &'a str,
    label: &'a str,
    placeholder: &'a str,
}

/// Renders a field of the form with the id `form`, filled in with the user's `input`.
fn line_input(form: &str, input: &FormData, field: LineField<'_>) -> Html {
    let LineField { name, label, placeholder } = field;
    let value = match input.get(name) {
        "" if name == "env" => Some("prod"),
        "" => None,
        value => Some(value),
    };
    let is_required = name == "env" || name == "image" || (name == "app" && form == "image");

    html! {
        p {
            label for={ (form) "-" (name) } { (label) }
            input id={ (form) "-" (name) } name=(name) value=[value]
                placeholder=(placeholder) required[is_required] autocomplete="off" spellcheck="false";
        }
    }
}

fn variables_field(form: &str, input: &FormData, label: &str) -> Html {
    html! {
        p {
            label for={ (form) "-variables" } { (label) }
            // Browsers ignore a line break after the tag.
            textarea id={ (form) "-variables" } name="variables" rows="3" autocomplete="off" spellcheck="false" {
                "\n" (input.exact("variables"))
            }
            span .note { "One NAME=value per line, as in .env. Passwords become secrets." }
        }
    }
}

/// Renders the form for a pasted Compose file or manifest. It is also the editor of an existing manifest.
fn text_form(input: &FormData, errors: &[Message]) -> Html {
    let is_edit = input.has(EDIT);
    let app_field = LineField { name: "app", label: "App", placeholder: "as in the text" };
    let env_field = LineField { name: "env", label: "Environment", placeholder: "" };
    let publish_field =
        LineField { name: "publish", label: "Ports to make public", placeholder: "none, or 8080" };
    let variables = variables_field("paste", input, "Variables of a Compose file");

    html! {
        form .card #paste-form method="post" action="/new" {
            @if is_edit {
                @for name in [EDIT, "app", "env"] { input type="hidden" name=(name) value=(input.get(name)); }
            } @else {
                h2 { "From a Compose file or a manifest" }
            }
            (missing_variables(errors))
            (text_field(input))

            @if is_edit {
                // The editor shows these fields only if they have values.
                @if !input.get("publish").is_empty() { (line_input("paste", input, publish_field)) }
                @if !input.get("variables").is_empty() { (variables) }
            } @else {
                div .fields {
                    (line_input("paste", input, app_field))
                    (line_input("paste", input, env_field))
                    (line_input("paste", input, publish_field))
                }
                (variables)
            }

            button .primary #paste-plan { "Show plan" }
        }
    }
}

/// Renders a field for each variable that the text needs and that has no value.
fn missing_variables(errors: &[Message]) -> Html {
    let mut missing: Vec<(&str, &Message)> =
        errors.iter().filter_map(|error| Some((error.missing_variable()?, error))).collect();
    missing.sort_by_key(|(name, _)| *name);
    missing.dedup_by_key(|(name, _)| *name);

    html! {
        @if !missing.is_empty() {
            h2 #missing { "Missing variables" }
            div .fields {
                @for (name, error) in &missing {
                    @let first_clause = error.text.split(';').next().unwrap_or_default();
                    p {
                        label for={ "var-" (name) } { (name) }
                        input id={ "var-" (name) } name={ (VARIABLE) (name) } autocomplete="off" spellcheck="false";
                        span .note { (message(error, first_clause)) }
                    }
                }
            }
        }
    }
}

fn text_field(input: &FormData) -> Html {
    let is_edit = input.has(EDIT);
    let rows = if is_edit { "28" } else { "14" };
    html! {
        p {
            label for="paste-text" { @if is_edit { "Manifest" } @else { "compose.yaml or holdfast.toml" } }
            textarea #paste-text name="text" rows=(rows) required autocomplete="off" spellcheck="false" {
                "\n" (input.exact("text"))
            }
            span .note {
                @if is_edit {
                    "Copy the change to your holdfast.toml too: its next apply replaces this one."
                } @else {
                    "For builds and mounted files, run " code { "holdfast apply" } " in the project's folder."
                }
            }
        }
    }
}

fn image_form(input: &FormData) -> Html {
    html! {
        form .card #image-form method="post" action="/new" {
            h2 { "From an image" }
            div .fields {
                (line_input("image", input, LineField { name: "image", label: "Image", placeholder: "nginx:1.27" }))
            }
            div .fields {
                (line_input("image", input, LineField { name: "app", label: "App", placeholder: "shop" }))
                (line_input("image", input, LineField { name: "env", label: "Environment", placeholder: "" }))
                (line_input("image", input, LineField { name: "memory", label: "Memory", placeholder: "512Mi" }))
            }
            div .fields {
                (line_input("image", input, LineField { name: "port", label: "HTTP port", placeholder: "none" }))
                (line_input("image", input, LineField { name: "host", label: "Host name", placeholder: "none" }))
            }
            p .note { "Enter the port that the app listens on to make it public; its host name is generated unless you enter one. Leave both empty to keep it private." }
            (variables_field("image", input, "Variables"))
            button .primary #image-plan { "Show plan" }
        }
    }
}

/// Renders a plan: what it changes, its warnings, and the form that deploys it.
fn plan_page(page: &PageContext, input: &FormData, plan: &Plan) -> Html {
    let Plan { draft, answer, status } = plan;
    let app = draft.request.manifest.app.as_str();
    let env = draft.request.env.as_str();
    let (removed, changed): (Vec<Difference>, Vec<Difference>) =
        answer.changes.iter().cloned().partition(|change| change.after.is_none());
    let has_release = status.as_ref().is_some_and(|status| status.release.is_some());

    // The notes about private ports are left out, because `ports_form` lists these ports with their buttons.
    let notes: Vec<&Message> = draft.notes.iter().filter(|note| note.topic != Topic::PrivatePort).collect();

    html! {
        h1 { "Plan for " (app) span .quiet { "/" (env) } }
        div #plan {
            section .card {
                @if answer.changes.is_empty() {
                    p { strong { "No changes. " } (env_link(app, env)) " has this manifest already." }
                } @else if has_release {
                    p .notice.warn #exists {
                        strong { (env_link(app, env)) " exists already. " } "This replaces its manifest"
                        @if !removed.is_empty() { ", and removes what is listed under Removed" } "."
                    }
                } @else {
                    p { strong { "Nothing has been done yet. " } "This deploys " (app) "/" (env) " for the first time." }
                }

                @if !answer.warnings.is_empty() {
                    ul #warnings {
                        @for warning in &answer.warnings { li { (badge(Tone::Warn, "warning")) " " (warning) } }
                    }
                }
                @if !draft.ports.is_empty() { (ports_form(page, input, draft)) }
                @if !answer.changes.is_empty() { (deploy_form(page, input, plan)) }
            }

            @if !removed.is_empty() { (components::differences("removed", "Removed", &removed)) }
            @if !changed.is_empty() { (components::differences("changes", "Changes", &changed)) }
            @if !notes.is_empty() {
                section .card #notes {
                    h2 { "Notes on the Compose file" }
                    ul { @for note in &notes { li { (message(note, &note.text)) } } }
                }
            }
        }

        details { summary #change-input { "Change the input" } (input_forms(input, &[])) }
    }
}

/// Lists the ports, with buttons that make them public. These are not in the form of the input: as its first button,
/// Enter in any field would make a port public.
fn ports_form(page: &PageContext, input: &FormData, draft: &Draft) -> Html {
    html! {
        form #ports method="post" action="/new" {
            (forms::hidden_fields(page, &input.0))
            @for port in &draft.ports {
                p {
                    @if port.is_public { (badge(Tone::Busy, "public")) } @else { (badge(Tone::Idle, "private")) }
                    " " (port.description) " "
                    @if !port.is_public { button name="publish" value=(port.number) { "Make public" } }
                }
            }
        }
    }
}

/// Renders the form that deploys a plan. It carries the planned request, and the user's input in case it is refused.
fn deploy_form(page: &PageContext, input: &FormData, plan: &Plan) -> Html {
    let action = &ACTIONS[0];
    let request = &plan.draft.request;
    let app = &request.manifest.app;
    let env = &request.env;

    let plan_fields = [
        ("app", app.to_string()),
        (PLANNED, json!(request).to_string()),
        (BASE, last_deploy(plan.status.as_ref())),
        (forms::PAGE, "/new".to_owned()),
        (forms::NEXT_PAGE, format!("/apps/{app}/{env}")),
    ];
    let mut hidden = FormData(plan_fields.map(|(name, value)| (name.to_owned(), value)).to_vec());
    hidden.0.extend(input.0.iter().filter(|(name, _)| name != "app").cloned());

    html! {
        form method="post" action={ "/do/" (action.key) } {
            (forms::hidden_fields(page, &hidden.0))
            (risk_checkboxes(&plan.answer))
            p { button .primary #new-app-deploy { (action.title) } " " span .note { (action.note) } }
            (components::command(&action.command_line(&hidden)))
        }
    }
}

/// Renders a checkbox for each risk of a plan that the user has to accept.
fn risk_checkboxes(answer: &PlanAnswer) -> Html {
    html! {
        @for port in &answer.ports_in_use {
            p { label {
                input type="checkbox" name="take_port" value=(port) required;
                " Take port " (port) " when the program that listens on it ends"
            } }
        }

        @for uncovered in &answer.uncovered {
            p { label {
                input type="checkbox" name="allow_ephemeral" value=(uncovered.path) required;
                " Deploy although " (uncovered.process) " loses the files in " (uncovered.path)
                " with each new instance"
            } }
        }

        @for empty in &answer.empty_starts {
            p .notice.warn { "With this change, " (empty.problem()) "; " (empty.remedy()) "." }
            p { label {
                input type="checkbox" name="start_empty" value=(empty.name) required;
                " Start " (empty.name) " empty, without the data in " (empty.left_behind)
            } }
        }

        @for reopened in &answer.reopened_routes {
            p { label {
                input type="checkbox" name="reopen" value=(reopened.route) required;
                " Deploy although " (reopened.problem())
            } }
        }
    }
}
