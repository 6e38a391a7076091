//! Forms for the routes of an environment: host names, allowed addresses, the login, compression and sleeping.
//!
//! A form changes the manifest that the environment runs. The result goes through the plan of the manifest's editor, so
//! it has the same checks, warnings and confirmations.

use super::AppPage;
use crate::{
    components,
    form_fields::{FORM_BODY, FormData},
    layout::{self, Refresh},
    page_context::ApiResult,
    pages::new_app,
};
use axum::{extract::Request, response::Response};
use holdfast_api::{Code, Problem, ReleaseManifest, routes};
use holdfast_server_http::browser::{Browser, FormOutcome, read_form};
use holdfast_types::{
    HostPattern,
    manifest::{Manifest, Route, RouteMode, SleepAnswer},
};
use maud::{Html, html};
use std::{collections::BTreeSet, fmt::Display, str::FromStr};

/// The field with the position of a form's first route in the manifest.
const INDEX: &str = "index";
/// The field with the number of the release that a form shows.
const RELEASE: &str = "release";

/// `GET /apps/{app}/{env}/routes`
pub(crate) async fn show(app: AppPage) -> Response {
    let content = new_app::editable_manifest(&app.page, &app.names()).await;
    app.render("Settings", content.map(|current| forms(&app, &current, None)))
}

/// `POST /apps/{app}/{env}/routes`: the plan of a changed route, or the forms again. Nothing is written.
pub(crate) async fn plan(app: AppPage, request: Request) -> Response {
    let page = &app.page;
    let (form, current) = match receive(&app, request).await {
        Ok(received) => received,
        Err(problem) => {
            let outcome = FormOutcome::refused(&problem, Some(page.actor));
            return outcome.attach_to(app.render("Settings", Err(problem)));
        }
    };

    let planned = match edited(&current, &form) {
        Ok(manifest) => new_app::plan_of_manifest(page, &app.names(), &manifest).await,
        Err(problem) => Err(problem),
    };
    match planned {
        Ok(plan) => page.render("Plan", Refresh::Never, Ok(plan)),
        Err(problem) => {
            // After another deploy, the position of the form may be that of another route.
            let entered = if problem.code == Code::PreconditionFailed { None } else { Some(&form) };
            let content = html! {
                h1 { "Routes of " (app.names().join("/")) }
                (components::problem(&problem))
                (forms(&app, &current, entered))
            };
            layout::with_status(page.render("Routes", Refresh::Never, Ok(content)), &problem)
        }
    }
}

async fn receive(app: &AppPage, request: Request) -> ApiResult<(FormData, ReleaseManifest)> {
    let (parts, body) = request.into_parts();
    let fields = read_form(FORM_BODY, &parts.headers, body).await?;
    let browser =
        Browser { http: &app.page.console.http, headers: &parts.headers, connection: &parts.extensions };
    browser.check_origin()?;
    Ok((FormData(fields), new_app::editable_manifest(&app.page, &app.names()).await?))
}

/// Whether two routes differ in nothing but their host. One form edits all such routes.
fn is_alias(route: &Route, other: &Route) -> bool {
    *route == Route { host: route.host.clone(), ..other.clone() }
}

/// Whether the form of a route has the fields about its visitors' requests.
fn serves_http(route: &Route) -> bool {
    route.mode() == RouteMode::Http && route.process.is_some()
}

/// The manifest with the routes of a form replaced.
fn edited(current: &ReleaseManifest, form: &FormData) -> ApiResult<Manifest> {
    let mut manifest = current.manifest.clone();
    let index = form.get(INDEX).parse().unwrap_or(usize::MAX);
    if index >= manifest.routes.len() || form.get(RELEASE) != current.release.to_string() {
        let problem =
            Problem::new(Code::PreconditionFailed, "another deploy has started since you opened this form");
        return Err(problem.with_hint("the forms below are current; enter your change again").into());
    }

    let old = manifest.routes[index].clone();
    let mut new = old.clone();
    let ranges: BTreeSet<_> = parse_words(form, "allow_from", "Allowed addresses")?;
    new.allow_from = if ranges.is_empty() { None } else { Some(ranges) };
    if serves_http(&old) {
        new.login = form.has("login");
        new.public_paths = parse_words(form, "public_paths", "Public paths")?;
        new.http.compress = form.has("compress");
        new.while_asleep = parse_sleep_answers(form.get("while_asleep"))?;
    }

    let mut replacements = Vec::new();
    for word in words(form.get("hosts")) {
        let host = word.parse::<HostPattern>().map_err(|error| invalid("Host names", error))?;
        replacements.push(Route { host: Some(host), ..new.clone() });
    }
    if replacements.is_empty() {
        replacements.push(Route { host: None, ..new });
    }

    manifest.routes.retain(|route| !is_alias(route, &old));
    let position = index.min(manifest.routes.len());
    manifest.routes.splice(position..position, replacements);
    Ok(manifest)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| character.is_whitespace() || character == ',')
        .filter(|word| !word.is_empty())
}

fn parse_words<T: FromStr<Err: Display> + Ord>(
    form: &FormData,
    field: &str,
    label: &str,
) -> ApiResult<BTreeSet<T>> {
    words(form.get(field)).map(|word| word.parse().map_err(|error| invalid(label, error))).collect()
}

fn parse_sleep_answers(text: &str) -> ApiResult<Vec<SleepAnswer>> {
    let label = "Paths that do not wake the app";
    let mut answers = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let parts: Vec<&str> = line.split_whitespace().collect();
        let (path, status) = match parts[..] {
            [path, status] if let Ok(status) = status.parse() => (path, status),
            _ => {
                return Err(invalid(
                    label,
                    format!("{line:?} is not a path and a status, as in /health 200"),
                ));
            }
        };
        answers.push(SleepAnswer { path: path.parse().map_err(|error| invalid(label, error))?, status });
    }
    Ok(answers)
}

fn invalid(label: &str, error: impl Display) -> Box<Problem> {
    Problem::new(Code::InvalidValue, format!("{label}: {error}; nothing was sent")).into()
}

/// One form for each route with its aliases. `entered` is a form that was refused.
fn forms(app: &AppPage, current: &ReleaseManifest, entered: Option<&FormData>) -> Html {
    let routes = &current.manifest.routes;
    let mut forms = Vec::new();
    for (index, route) in routes.iter().enumerate() {
        if routes[..index].iter().any(|earlier| is_alias(earlier, route)) {
            continue;
        }
        let values = match entered {
            Some(form) if form.get(INDEX) == index.to_string() => form.clone(),
            _ => initial_values(routes, route),
        };
        forms.push(RouteForm { index, release: current.release, route, values }.render(app));
    }

    html! {
        div .settings.route-forms {
            @for form in &forms { (form) }
            @if forms.is_empty() { p .none { "No routes: the app is private." } }
            p .note {
                "You see the plan before anything changes. If you deploy from a file or from Git, make the same change "
                "there, or the next deploy undoes it. To add or remove a route, "
                a href={ "/new?app=" (app.status.app) "&env=" (app.status.env) } { "edit the manifest" } "."
            }
        }
    }
}

fn initial_values(routes: &[Route], route: &Route) -> FormData {
    let hosts = routes.iter().filter(|other| is_alias(other, route)).filter_map(|other| other.host.as_ref());
    let sleep_answers = route.while_asleep.iter().map(|answer| format!("{} {}", answer.path, answer.status));
    let mut fields = vec![
        ("hosts".to_owned(), lines(hosts)),
        ("allow_from".to_owned(), lines(route.allow_from.iter().flatten())),
        ("public_paths".to_owned(), lines(&route.public_paths)),
        ("while_asleep".to_owned(), lines(sleep_answers)),
    ];
    for (name, is_checked) in [("login", route.login), ("compress", route.http.compress)] {
        if is_checked {
            fields.push((name.to_owned(), "yes".to_owned()));
        }
    }
    FormData(fields)
}

fn lines(values: impl IntoIterator<Item: ToString>) -> String {
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join("\n")
}

struct RouteForm<'a> {
    index: usize,
    release: u64,
    route: &'a Route,
    values: FormData,
}

impl RouteForm<'_> {
    fn render(&self, app: &AppPage) -> Html {
        let route = self.route;
        let name = route.key().map(|key| key.to_string()).unwrap_or_default();
        let target = match (&route.process, &route.redirect_to) {
            (Some(process), _) => format!("to {process}"),
            (None, Some(target)) => format!("redirects to {target}"),
            (None, None) => String::new(),
        };
        let about_hosts = if serves_http(route) {
            "One per line. Leave it empty for a generated name."
        } else {
            "One per line."
        };

        html! {
            form .card id={ "route-" (self.index) } method="post" action=(app.url("/routes")) {
                h2 { (name) " " span .quiet { (target) } }
                input type="hidden" name=(INDEX) value=(self.index);
                input type="hidden" name=(RELEASE) value=(self.release);

                div .fields {
                    @if route.listen.is_none() { (self.text("hosts", "Host names", about_hosts)) }
                    (self.text("allow_from", "Allowed addresses", "One per line, as in 192.0.2.0/24. Leave it empty to allow all."))
                }
                @if serves_http(route) {
                    (self.checkbox("login", "Visitors must log in, as users with a role for this environment"))
                    (self.checkbox("compress", "Compress responses"))
                    div .fields {
                        (self.text("public_paths", "Public paths", "They need no login. One per line, as in /webhooks."))
                        (self.text(
                            "while_asleep",
                            "Paths that do not wake the app",
                            "One per line, with the status that it gets while the app sleeps, as in /health 200.",
                        ))
                    }
                }
                @if app.page.may(&routes::APPLY) { button .primary id={ "route-" (self.index) "-plan" } { "Show plan" } }
            }
        }
    }

    fn text(&self, name: &str, label: &str, about: &str) -> Html {
        let id = format!("route-{}-{name}", self.index);
        html! {
            p {
                label for=(id) { (label) }
                textarea id=(id) name=(name) rows="3" autocomplete="off" spellcheck="false" aria-describedby={ (id) "-about" } {
                    (self.values.get(name))
                }
                span .note id={ (id) "-about" } { (about) }
            }
        }
    }

    fn checkbox(&self, name: &str, label: &str) -> Html {
        html! {
            p { label {
                input id={ "route-" (self.index) "-" (name) } type="checkbox" name=(name) value="yes" checked[self.values.has(name)];
                " " (label)
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::form;
    use serde_json::{Value, json};

    fn release(routes: &Value) -> ReleaseManifest {
        let manifest = json!({ "app": "shop", "image": { "ref": "shop:1" }, "processes": { "web": {} }, "routes": routes });
        let manifest = serde_json::from_value(manifest).expect("a manifest");
        ReleaseManifest { release: 3, manifest, are_files_hidden: false }
    }

    #[test]
    fn unchanged_form_leaves_the_manifest_as_it_is() {
        let site = json!({
            "host": "a.test", "process": "web", "login": true, "public_paths": ["/hooks"], "allow_from": ["10.0.0.0/8"],
            "basic_auth": { "user": "team", "secret": "PASSWORD" }, "while_asleep": [{ "path": "/up", "status": 204 }],
            "http": { "compress": false, "sticky": true },
        });
        let mut alias = site.clone();
        alias["host"] = json!("b.test");
        let port = json!({ "listen": 15432, "process": "web", "port": 80 });
        let current = release(&json!([site, alias, { "host": "c.test", "redirect_to": "a.test" }, port]));

        let routes = &current.manifest.routes;
        for index in [0, 2, 3] {
            let mut values = initial_values(routes, &routes[index]);
            values.0.extend(form(&[(INDEX, &index.to_string()), (RELEASE, "3")]).0);
            assert_eq!(edited(&current, &values).expect("valid"), current.manifest, "{index}");
        }
    }

    #[test]
    fn form_changes_a_route_with_its_aliases_and_no_other() {
        let api = json!({ "host": "a.test", "path": "/api", "process": "web" });
        let current = release(
            &json!([{ "host": "a.test", "process": "web" }, api, { "host": "b.test", "process": "web" }]),
        );
        let fields = [
            (INDEX, "0"),
            (RELEASE, "3"),
            ("hosts", "a.test,\r\nBücher.test"),
            ("login", "yes"),
            ("compress", "yes"),
        ];

        let closed = ["a.test", "xn--bcher-kva.test"]
            .map(|host| json!({ "host": host, "process": "web", "login": true }));
        let expected = release(&json!([closed[0], closed[1], api]));
        assert_eq!(edited(&current, &form(&fields)).expect("valid"), expected.manifest);
    }

    #[test]
    fn stale_or_invalid_form_is_refused() {
        let current = release(&json!([{ "host": "a.test", "process": "web" }]));
        for (release, field, value, code) in [
            ("2", "hosts", "a.test", Code::PreconditionFailed),
            ("3", "hosts", "https://a.test", Code::InvalidValue),
            ("3", "allow_from", "office", Code::InvalidValue),
            ("3", "while_asleep", "/health", Code::InvalidValue),
        ] {
            let problem = edited(&current, &form(&[(INDEX, "0"), (RELEASE, release), (field, value)]))
                .expect_err(value);
            assert_eq!(problem.code, code, "{value}");
        }
    }
}
