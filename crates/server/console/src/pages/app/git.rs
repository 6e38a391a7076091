//! The branch that an environment follows, and what became of each push.

use super::AppPage;
use crate::{
    actions::{Action, repeated},
    components::{self, Column, maybe_time, table, time},
    form_fields::{Field, FormData, Kind, number},
    forms::Forms,
    page_context::{ApiResult, PageContext},
};
use axum::response::Response;
use holdfast_api::{
    Code, advised_commands,
    git::{GitStatus, GitWebhook, PushGrantRow, PushRow},
    routes,
};
use holdfast_types::git::{PushKind, PushState};
use maud::{Html, html};
use serde_json::{Value, json};

/// The forms of a connection.
pub(crate) static ACTIONS: &[Action] = &[
    Action::new("git-connect", "Connect", &routes::GIT_CONNECT)
        .command("git connect {url} --branch {branch} --dir {dir} --app {app} --env {env}")
        .note(
            "Deploys the branch now and after each push, as a developer of this environment. The project needs no Dockerfile.",
        )
        .arguments(|form| repeated("--file", form.get("files")))
        .fields(SETTINGS)
        .body(settings),
    Action::new("git-deploy", "Deploy now", &routes::GIT_ACTION)
        .command("git deploy --app {app} --env {env}")
        .note("Looks for a new commit. Without one, it builds and deploys the last commit again.")
        .body(|_| json!({"action": "deploy"})),
    Action::new("git-pause", "Pause", &routes::GIT_ACTION)
        .command("git pause --app {app} --env {env}")
        .note("Pushes are recorded, and not deployed.")
        .body(|_| json!({"action": "pause"})),
    Action::new("git-resume", "Resume", &routes::GIT_ACTION)
        .command("git resume --app {app} --env {env}")
        .note("Deploys the newest push, and later ones.")
        .body(|_| json!({"action": "resume"})),
    Action::new("git-approve", "Approve", &routes::GIT_ACTION)
        .command("git approve {commit} --app {app} --env {env}")
        .note("Lets this very commit go on, and grants it the rights that it names.")
        .body(|form| json!({"action": "approve", "push": number(form.get("push"))})),
    Action::new("git-disconnect", "Disconnect", &routes::GIT_ACTION)
        .command("git disconnect --app {app} --env {env}")
        .note("Forgets the repository with its token and keys. The app keeps running.")
        .body(|_| json!({"action": "disconnect"})),
    Action::new("git-revoke", "Revoke", &routes::GIT_ACTION)
        .command("git revoke {grant} --app {app} --env {env}")
        .note("A push that needs this grant waits for an approval again.")
        .body(|form| json!({"action": "revoke", "grant": number(form.get("grant"))})),
];

// The positions of actions in `ACTIONS`.
const CONNECT: usize = 0;
const DEPLOY_NOW: usize = 1;
const PAUSE: usize = 2;
const RESUME: usize = 3;
const APPROVE: usize = 4;
const DISCONNECT: usize = 5;
const REVOKE: usize = 6;

/// What stands before each way on in the reason of a failed build.
const CHOICE_SEPARATOR: &str = "; to ";

const SETTINGS: &[Field] = &[
    Field::new("url", "Repository URL, for HTTPS or SSH", Kind::Text),
    Field::new("branch", "Branch (optional)", Kind::Optional),
    Field::new(
        "token",
        "Access token (for a private repository over HTTPS, and for previews)",
        Kind::OptionalPassword,
    ),
    Field::new("app", "App", Kind::Text),
    Field::new("env", "Environment", Kind::Text).initial("prod"),
    Field::new("dir", "Folder in the repository (optional)", Kind::Optional),
    Field::new("files", "Files that describe the app, as in Dockerfile (optional)", Kind::Optional),
    Field::new("paths", "Deploy only changes in these paths (optional)", Kind::Optional),
    Field::new("publish", "Public ports of a Compose file (optional)", Kind::Optional),
    Field::new("submodules", "URLs of private submodules (optional)", Kind::Optional),
    Field::new(
        "previews",
        "Pull requests",
        Kind::Choice(&[("false", "No previews"), ("true", "A preview for each")]),
    ),
];

fn settings(form: &FormData) -> Value {
    let mut body: Value = SETTINGS[..3].iter().filter_map(|field| field.json(form)).collect();
    body["dir"] = form.get("dir").into();
    body["files"] = form.get("files").split_whitespace().collect();
    body["paths"] = form.get("paths").split_whitespace().collect();
    body["publish"] = form.get("publish").split_whitespace().map(number).collect();
    body["submodules"] = form.get("submodules").split_whitespace().collect();
    body["previews"] = (form.get("previews") == "true").into();
    body
}

/// The card of *New app*.
pub(crate) fn new_app_card(page: &PageContext) -> Html {
    let form =
        Forms::default().omit(&["paths"]).next_page("/apps/{app}/{env}/git").open(page, &ACTIONS[CONNECT]);
    components::card("from-git", "From a Git repository", &form)
}

/// `GET /apps/{app}/{env}/git`
pub(crate) async fn show(app: AppPage) -> Response {
    let content = content(&app).await;
    app.render("Git", content)
}

/// Renders the Git page of an environment: its connection, grants, pushes and webhook, and the forms that change them.
async fn content(app: &AppPage) -> ApiResult<Html> {
    let page = &app.page;
    let status = match page.get(&routes::GIT, &app.names(), "").await {
        Ok(status) => status,
        Err(problem) if problem.code == Code::NotFound => return Ok(connect_card(app)),
        Err(problem) => return Err(problem),
    };
    let webhook = page.get(&routes::GIT_WEBHOOK, &app.names(), "").await.ok();

    let forms = forms_with_settings(app, &status);
    let connect = &ACTIONS[CONNECT];
    let disconnect = &ACTIONS[DISCONNECT];

    Ok(html! {
        (facts(app, &status))
        div #grants data-renewed { @if !status.grants.is_empty() { (grants(app, &status.grants)) } }
        div #pushes data-renewed { (pushes(app, &status.pushes)) }
        @if let Some(webhook) = &webhook { (webhook_card(webhook)) }
        (forms.show(page, [connect, disconnect]))
    })
}

/// Renders the card of an environment that follows no branch.
fn connect_card(app: &AppPage) -> Html {
    let is_preview = app.status.expires.is_some();
    let content = html! {
        @if is_preview {
            p { "This is a preview. The environment that it belongs to lists its pushes." }
        } @else {
            p { "This environment follows no branch." }
            (app.forms().open(&app.page, &ACTIONS[CONNECT]))
        }
    };
    components::card("git", "Deploy each push", &content)
}

/// Returns the forms of an app, filled in with the current settings of its connection.
fn forms_with_settings(app: &AppPage, status: &GitStatus) -> Forms {
    let source = &status.source;
    let ports: Vec<String> = source.publish.iter().map(u16::to_string).collect();
    let submodules: Vec<&str> = status.submodules.iter().map(String::as_str).collect();

    app.forms()
        .value("url", &source.url)
        .value("branch", &source.branch)
        .value("dir", &source.dir)
        .value("files", source.files.join(" "))
        .value("paths", source.paths.join(" "))
        .value("publish", ports.join(" "))
        .value("submodules", submodules.join(" "))
        .value("previews", source.previews)
}

/// Renders the card of a Git connection, with its branch, its buttons, its problems and its details.
fn facts(app: &AppPage, status: &GitStatus) -> Html {
    let page = &app.page;
    let source = &status.source;
    let deploy_now = &ACTIONS[DEPLOY_NOW];
    let pause_or_resume = if status.paused.is_some() { &ACTIONS[RESUME] } else { &ACTIONS[PAUSE] };
    let last_branch_push = status.pushes.iter().find(|push| push.pull_request.is_none());

    html! {
        section .card #git data-renewed {
            div .head {
                h2 { "Branch " (source.branch) }
                div {
                    @for action in [deploy_now, pause_or_resume] { (app.forms().button(page, action, action.title)) " " }
                }
            }

            @if let Some(why) = &status.paused { p .notice.warn { "Deploys from Git are paused: " (why) } }
            @for problem in &status.problems { p .notice.warn { (problem) } }
            @if let Some(push) = last_branch_push {
                @for note in &push.notes { p .notice { (note) } }
            }

            dl {
                dt { "Repository" } dd { code { (source.url) } }
                @if !source.dir.is_empty() { dt { "Folder" } dd { code { (source.dir) } } }
                @if !source.files.is_empty() { dt { "Files" } dd { code { (source.files.join(" ")) } } }
                dt { "Connected by" } dd { (status.by) }
                @if !status.tokens.is_empty() {
                    dt { "Rights" } dd { @for token in &status.tokens { (token.sentence()) " " } }
                }

                dt { "Last check" } dd { (maybe_time(status.checked, page.now, "not yet")) }
                dt { "Last webhook" } dd { (maybe_time(status.notified, page.now, "none")) }
                @if let Some(key) = &status.deploy_key { dt { "Deploy key" } dd { code { (key) } } }
                @if let Some(fingerprint) = &status.host_fingerprint { dt { "Key of the server" } dd { code { (fingerprint) } } }
            }
        }
    }
}

/// Renders the table of pushes, with a note on approvals if a push waits for one.
fn pushes(app: &AppPage, rows: &[PushRow]) -> Html {
    let columns: [Column<'_, PushRow>; 5] = [
        ("Commit", &commit_cell),
        ("For", &|push| target_cell(app, push)),
        ("State", &|push| components::state(push.state)),
        ("Seen", &|push| time(push.seen, app.page.now)),
        ("Details", &|push| details_cell(app, push)),
    ];

    html! {
        (table("", "Pushes", "none yet", rows, &columns))
        @if rows.first().and_then(|push| push.why.as_ref()).is_some_and(|why| why.contains(" --file ")) {
            p .note { "You can also choose the files that describe the app on this page, under Connect." }
        }
        @if rows.iter().any(|push| push.state == PushState::Waiting) {
            p .note {
                "An approval grants each right that the commit needs to later pushes too, until you revoke it. Once an environment "
                "reads a namespace of configuration, only developers with a role on that namespace can deploy or run commands there."
            }
        }
    }
}

/// A push that waits for an approval shows its whole commit id.
fn commit_cell(push: &PushRow) -> Html {
    let commit = &push.commit;
    let id = if push.state == PushState::Waiting { &commit.id } else { commit.short() };
    html! { code title=(commit.id) { (id) } " " (commit.message) " " span .quiet { (commit.author) } }
}

fn target_cell(app: &AppPage, push: &PushRow) -> Html {
    match push.pull_request {
        Some(pull) if push.run.is_some() => {
            html! { a href=(env_url(app, push)) { "pull request " (pull.number) } }
        }
        Some(pull) => html! { "pull request " (pull.number) },
        None => html! { "the branch" },
    }
}

fn details_cell(app: &AppPage, push: &PushRow) -> Html {
    let env_url = env_url(app, push);
    let forms = app.forms().hidden("push", push.number).hidden("commit", &push.commit.id);
    let approve = &ACTIONS[APPROVE];

    html! {
        @if let Some(why) = &push.why {
            @if push.state == PushState::Failed { (failure(app, why)) } @else { (why) }
            " "
        }
        @if let Some(run) = push.run {
            a href={ (env_url) "/runs/" (run) } { "Build output" } " "
            @if let (Some(release), Some(deploy)) = (push.release, push.deploy) {
                a href={ (env_url) "/deploys/" (deploy) } { "Release " (release) }
            }
        }
        @if push.state == PushState::Waiting { (forms.button(&app.page, approve, "Approve")) }
    }
}

/// Renders why a push has failed. A reason that offers choices, such as other files, gets a line for each.
fn failure(app: &AppPage, why: &str) -> Html {
    let flags = [("--app", app.status.app.as_str()), ("--env", app.status.env.as_str())];
    let text = advised_commands::with_flags(why, &flags);
    let mut parts = text.split(CHOICE_SEPARATOR);
    let reason = parts.next().unwrap_or_default();
    let choices: Vec<&str> = parts.collect();

    html! {
        (reason)
        @if !choices.is_empty() { ul { @for choice in &choices { li { "To " (choice) } } } }
    }
}

/// Returns the URL of the environment that a push deploys to: its preview, or else the connected environment.
fn env_url(app: &AppPage, push: &PushRow) -> String {
    let env = push.env.as_ref().unwrap_or(&app.status.env);
    format!("/apps/{}/{env}", app.status.app)
}

fn grants(app: &AppPage, rows: &[PushGrantRow]) -> Html {
    let columns: [Column<'_, PushGrantRow>; 5] = [
        ("For", &|grant| match grant.pushes {
            PushKind::Branch => html! { "the branch" },
            PushKind::PullRequest => html! { "pull requests" },
        }),
        ("May", &|grant| html! { (grant.privilege) }),
        ("Given", &|grant| html! { "by " (grant.by) " " (time(grant.at, app.page.now)) }),
        ("State", &|grant| components::state(grant.state())),
        ("Action", &|grant| {
            app.forms().hidden("grant", grant.number).button(&app.page, &ACTIONS[REVOKE], "Revoke")
        }),
    ];

    html! {
        (table("", "Grants", "none", rows, &columns))
        @if rows.iter().any(|grant| !grant.is_in_force) {
            p .note {
                "A grant lapses when its giver loses that right or the login that gave it, and when the token of the pushes is "
                "revoked. The next push that needs it waits for an approval."
            }
        }
    }
}

fn webhook_card(webhook: &GitWebhook) -> Html {
    let content = html! {
        p { "Holdfast looks for new commits every 30 seconds. With a webhook for pushes and pull requests, it looks at once." }
        details {
            summary { "Show its URL and secret" }
            dl {
                dt { "URL" } dd { @if webhook.url.starts_with('/') { "This server's address, then " } code { (webhook.url) } }
                dt { "Secret" } dd { code { (webhook.secret.reveal()) } }
            }
        }
    };
    components::card("webhook", "Webhook", &content)
}
