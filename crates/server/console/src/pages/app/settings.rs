//! The settings of an environment: variables, secrets, routes, volumes and the manifest.
//!
//! Each card reads by itself, so one that fails says so and leaves the others.

use super::{
    AppPage,
    variables::{PROCESSES, processes, set_variables},
};
use crate::{
    actions::Action,
    components::{Column, Tone, badge, card, list, or_dash, table, time, unreadable},
    form_fields::{Field, FormData, Kind, REASON},
    page_context::ApiResult,
    pages::{routes::routes_table, volumes::volumes_table},
};
use axum::response::Response;
use holdfast_api::{
    CertificateRow, CertificateState, DnsName, DnsStatus, MoveRow, ReleaseManifest, RouteRow, SecretRow,
    SecretsStatus, routes,
};
use holdfast_types::{
    HostPattern, SecretKey, Timestamp,
    manifest::{Manifest, RouteMode},
};
use maud::{Html, html};
use serde_json::json;
use std::{collections::BTreeMap, net::IpAddr, time::Duration};

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("set-secret", "Save secret", &routes::SECRETS_SET)
        .command("secrets set {name} --process {processes} --app {app} --env {env}")
        .note(
            "The value is never shown again. The app gets it as a variable, unless the manifest refers to it. \
             An app with several images gets it only in the processes that you name. \
             Their instances are replaced, as in a deploy.",
        )
        .fields(&[Field::new("name", "Name", Kind::Text), Field::new("value", "Value", Kind::Secret), PROCESSES])
        .check(secret_fault)
        .body(|form| {
            let options = json!({ "processes": processes(form) });
            json!({ "secrets": { form.get("name"): secret_value(form) }, "variables": options })
        }),
    Action::new("unset-secret", "Remove a secret", &routes::SECRETS_SET)
        .command("secrets unset {name} --app {app} --env {env}")
        .note("Instances that have it are replaced. A secret that the release needs cannot be removed.")
        .fields(&[Field::new("name", "Secret", Kind::Choice(&[]))])
        .body(|form| json!({ "unset": [form.get("name")] })),
    Action::new("delete-env", "Delete an environment", &routes::ENV_DELETE)
        .command("envs delete {env} --app {app} --reason {reason}")
        .note("Deletes its instances, routes, secrets and volumes too. The next page says what is kept, and for how long.")
        .fields(&[REASON])
        .confirm("{app}/{env}"),
    Action::new("move", "Move to another host", &routes::MOVE_START)
        .command("move {process} --to {to} --app {app} --env {env}")
        .note(
            "The volumes are copied while the app runs. Then it stops for a moment, in which HTTP requests wait. Snapshots stay \
             on the old host.",
        )
        .fields(&[
            Field::new("to", "New host", Kind::Text),
            Field::new("process", "Process, if not all", Kind::Optional),
        ]),
    Action::new("allow-pause", "Accept the pause", &routes::MOVE_ALLOW_PAUSE)
        .command("move --max-pause {max_pause} --app {app} --env {env}")
        .note("The app stops when the rest of its data can be copied in that time.")
        .fields(&[Field::new("max_pause", "Longest pause", Kind::Text)]),
    Action::new("cancel-move", "Cancel the move", &routes::MOVE_CANCEL)
        .command("move --cancel --app {app} --env {env}")
        .note("The app and its data stay where they are."),
];

// The positions of actions in `ACTIONS`.
const SET_SECRET: usize = 0;
const UNSET_SECRET: usize = 1;
const DELETE_ENV: usize = 2;
const MOVE: usize = 3;
const ALLOW_PAUSE: usize = 4;
const CANCEL_MOVE: usize = 5;

/// How long the page waits for DNS. A later refresh has the answer.
const DNS_TIMEOUT: Duration = Duration::from_secs(1);

/// The message does not quote the name, which may be a value in the wrong field.
fn secret_fault(form: &FormData) -> Option<String> {
    match form.get("name").parse::<SecretKey>() {
        Err(error) => Some(format!("invalid name: {}", error.why)),
        Ok(_) if form.get("value").is_empty() => Some("the value is empty".to_owned()),
        Ok(_) => None,
    }
}

/// Browsers send line breaks as CRLF. As on the command line, a single line loses its line end.
fn secret_value(form: &FormData) -> String {
    let text = form.exact("value").replace("\r\n", "\n");
    text.strip_suffix('\n').filter(|line| !line.contains('\n')).unwrap_or(&text).to_owned()
}

/// What is known of the names of routes.
struct Dns {
    status: DnsStatus,
    /// Why they were not looked up.
    unchecked: Option<String>,
}

/// `GET /apps/{app}/{env}/settings`: shows the variables, secrets, routes, volumes and manifest of an environment.
pub(crate) async fn show(app: AppPage) -> Response {
    let page = &app.page;
    let names = app.names();
    let manifest = match app.status.release {
        Some(_) => page.get(&routes::ENV_MANIFEST, &names, "").await.map(Some),
        None => Ok(None),
    };
    let secrets = page.get(&routes::SECRETS, &names, "").await;
    let dns = read_dns(&app).await;
    let certificates = read_certificates(&app).await;
    let volumes = volume_list(&app).await;
    let maintenance = super::maintenance::card(&app).await;

    // A preview is an environment that expires. Deleting any other environment needs the same role as deleting a
    // volume.
    let is_preview = app.status.expires.is_some();
    let may_delete = is_preview || page.may(&routes::VOLUME_DELETE);
    let delete_form =
        if may_delete { app.forms().collapsed(page, [&ACTIONS[DELETE_ENV]]) } else { Html::default() };
    let has_delete_form = !crate::components::is_empty(&delete_form);

    let variables_part = manifest_part(&app, &manifest, "edit-variables", variables);
    let text_part = manifest_part(&app, &manifest, "edit-manifest", manifest_text);
    let routes_part = html! {
        (route_list(&app, &dns, &certificates))
        @if app.status.routes.is_empty() {
            (edit_link(&app, "edit-routes", "Add a route in the manifest"))
        } @else if page.may(&routes::DEPLOY) {
            p { a .button #edit-routes href=(app.url("/routes")) { "Edit routes" } }
        }
    };

    let content = html! {
        div .settings {
            (set_variables(&app, &secrets))
            (card("variables", "Variables of the manifest", &variables_part))
            (secrets_card(&app, &secrets))
            (card("routes", "Routes", &routes_part))
            (maintenance)
            (card("volumes", "Volumes", &volumes))
            (card("manifest", "Manifest", &text_part))
            @if has_delete_form { section .card.acts #danger { h2 { "Danger zone" } (delete_form) } }
        }
    };
    app.render("Settings", Ok(content))
}

fn needs_dns(route: &RouteRow) -> bool {
    route.host.as_ref().is_some_and(|host| !host.is_local())
}

async fn read_dns(app: &AppPage) -> ApiResult<Dns> {
    let page = &app.page;
    if !app.status.routes.iter().any(needs_dns) {
        return Ok(Dns { status: DnsStatus::default(), unchecked: None });
    }
    let why = if page.may(&routes::DNS_CHECK) {
        let only_own = format!("env={}", app.status.id);
        match tokio::time::timeout(DNS_TIMEOUT, page.get(&routes::DNS_CHECK, &[], &only_own)).await {
            Ok(Ok(status)) => return Ok(Dns { status, unchecked: None }),
            Ok(Err(problem)) => problem.detail,
            Err(_) => format!("no answer within {} s", DNS_TIMEOUT.as_secs()),
        }
    } else {
        "your role cannot use the server's resolver".to_owned()
    };
    Ok(Dns { status: page.get(&routes::DNS, &[], "").await?, unchecked: Some(why) })
}

async fn read_certificates(app: &AppPage) -> ApiResult<Vec<CertificateRow>> {
    if !app.status.routes.iter().any(|route| route.mode == RouteMode::Http) {
        return Ok(Vec::new());
    }
    app.page.all(&routes::CERTIFICATES, &[], "").await
}

fn edit_link(app: &AppPage, id: &str, label: &str) -> Html {
    let url = format!("/new?app={}&env={}", app.status.app, app.status.env);
    html! { @if app.page.may(&routes::DEPLOY) { p { a .button id=(id) href=(url) { (label) } } } }
}

/// A part of the manifest with the link to its editor, or why there is none.
fn manifest_part(
    app: &AppPage,
    manifest: &ApiResult<Option<ReleaseManifest>>,
    link_id: &str,
    part: fn(&Manifest) -> Html,
) -> Html {
    match manifest {
        Ok(Some(current)) if current.are_files_hidden => html! {
            p .note {
                "As declared in release " (current.release) ", without its files and hidden values. Only those who may run "
                "commands in this environment see them and edit the manifest here."
            }
            (part(&current.manifest))
        },
        Ok(Some(current)) => html! {
            p .note { "As declared in release " (current.release) "." }
            (part(&current.manifest))
            (edit_link(app, link_id, "Edit the manifest"))
        },
        Ok(None) => html! {
            p .none { "Nothing is deployed yet." }
            (edit_link(app, link_id, "Deploy a manifest"))
        },
        Err(problem) => unreadable("the manifest", problem),
    }
}

fn manifest_text(manifest: &Manifest) -> Html {
    html! { pre tabindex="0" { (holdfast_manifest::to_text(manifest)) } }
}

struct Variable<'a> {
    name: &'a str,
    value: &'a str,
    /// The processes and tasks that have the variable with this value.
    users: Vec<&'a str>,
}

fn variables(manifest: &Manifest) -> Html {
    let mut users = BTreeMap::<(&str, &str), Vec<&str>>::new();
    for (process, workload) in manifest.workloads() {
        for (name, value) in &workload.env {
            users.entry((name.as_str(), value.as_str())).or_default().push(process.as_str());
        }
    }
    if users.is_empty() {
        return html! { p .none { "No variables. Add them to " code { "env" } " of a process in the manifest." } };
    }

    let rows: Vec<Variable<'_>> =
        users.into_iter().map(|((name, value), users)| Variable { name, value, users }).collect();
    let workload_count = manifest.workloads().count();
    let columns: [Column<'_, Variable<'_>>; 3] = [
        ("Name", &|row| html! { span .variable { (row.name) } }),
        ("Value", &|row| html! { span .variable { (row.value) } }),
        ("Processes", &|row| users_cell(row, workload_count)),
    ];

    // The last column is left out if every process and task has every variable.
    let are_all_shared = rows.iter().all(|row| row.users.len() == workload_count);
    let shown_columns = if are_all_shared { &columns[..2] } else { &columns[..] };
    table("", "List of variables", "none", &rows, shown_columns)
}

fn users_cell(variable: &Variable<'_>, workload_count: usize) -> Html {
    if variable.users.len() == workload_count {
        html! { span .quiet { "all" } }
    } else {
        html! { (variable.users.join(", ")) }
    }
}

fn secrets_card(app: &AppPage, secrets: &ApiResult<SecretsStatus>) -> Html {
    let names = secrets.iter().flat_map(|status| &status.secrets).map(|row| (&row.name, &row.name));
    let forms = app.forms().choices("name", names);
    html! {
        section .card.acts #secrets aria-label="Secrets" {
            h2 { "Secrets" }
            div #secret-list data-renewed {
                @match secrets {
                    Ok(status) => { (secret_list(app, status)) }
                    Err(problem) => { (unreadable("the secrets", problem)) }
                }
            }
            (forms.open(&app.page, &ACTIONS[SET_SECRET]))
            (forms.collapsed(&app.page, [&ACTIONS[UNSET_SECRET]]))
        }
    }
}

fn secret_list(app: &AppPage, status: &SecretsStatus) -> Html {
    html! {
        @for name in &status.missing {
            p .notice.bad { (badge(Tone::Bad, "missing")) " The deploy waits for " code { (name) } "." }
        }
        @if let Some(deploy) = status.deploy {
            p { "Version " (status.version) " is " a href=(app.url(format_args!("/deploys/{deploy}"))) { "rolling out" } "." }
        }

        @if status.secrets.is_empty() {
            p .none { "No secrets. The app gets one as a variable, or where the manifest refers to it as " code { "${secrets.NAME}" } "." }
        } @else {
            (table("", "List of secrets", "none", &status.secrets, &[
                ("Name", &|row: &SecretRow| html! { span .variable { (row.name) } }),
                ("State", &|row| delivery_cell(status, row)),
                ("Version", &|row| html! { (row.version) }),
                ("Set by", &|row| html! { (row.by) ", " (time(row.at, app.page.now)) }),
                ("Required", &|row| html! { @if row.required { "yes" } @else { "no" } }),
            ]))
        }
    }
}

/// Says whether all instances have the current version of a secret.
fn delivery_cell(status: &SecretsStatus, secret: &SecretRow) -> Html {
    let total = status.instances.len();
    if total == 0 {
        return badge(Tone::Idle, "no instances");
    }

    let outdated = status.instances.iter().filter(|instance| instance.version < Some(secret.version)).count();
    if outdated == 0 {
        return badge(Tone::Ok, "current");
    }

    let tone = if status.deploy.is_some() { Tone::Busy } else { Tone::Warn };
    html! {
        (badge(tone, "not delivered"))
        span .note { (outdated) " of " (total) " instances have an older version" }
    }
}

fn route_list(app: &AppPage, dns: &ApiResult<Dns>, certificates: &ApiResult<Vec<CertificateRow>>) -> Html {
    if app.status.routes.is_empty() {
        return html! { p .none { "No routes: the app is private. Add " code { "[[routes]]" } " to the manifest." } };
    }

    let columns: [Column<'_, RouteRow>; 2] = [
        ("DNS", &|route| route_dns_cell(route, dns)),
        ("Certificate", &|route| route_certificate_cell(route, certificates, app.page.now)),
    ];
    html! {
        @if let Err(problem) = dns { (unreadable("the DNS records", problem)) }
        @if let Err(problem) = certificates { (unreadable("the certificates", problem)) }
        @if let Ok(Dns { unchecked: Some(why), .. }) = dns {
            p .note { "DNS was not checked: " (why) ". " code { "holdfast doctor" } " checks it from your machine." }
        }

        (routes_table("List of routes", &app.status.routes, &columns))

        @if app.status.expires.is_some() {
            @for line in app.status.routes.iter().filter_map(RouteRow::password_command) {
                p .note { "This preview has a password of its own. To see it, run " code { (line) } "." }
            }
        }
    }
}

fn route_dns_cell(route: &RouteRow, dns: &ApiResult<Dns>) -> Html {
    let Some(host) = &route.host else { return or_dash(None::<u8>) };
    if host.is_local() {
        return badge(Tone::Idle, "local");
    }
    match dns {
        Ok(dns) => dns_cell(dns, host),
        Err(_) => badge(Tone::Warn, "unknown"),
    }
}

fn route_certificate_cell(
    route: &RouteRow,
    certificates: &ApiResult<Vec<CertificateRow>>,
    now: Timestamp,
) -> Html {
    match (route.mode, &route.host, certificates) {
        (RouteMode::Http, Some(host), Ok(rows)) => certificate_cell(rows, host, now),
        (RouteMode::Http, ..) => badge(Tone::Warn, "unknown"),
        (RouteMode::Tls, ..) => html! { span .quiet { "the app's own" } },
        _ => or_dash(None::<u8>),
    }
}

fn dns_cell(dns: &Dns, host: &HostPattern) -> Html {
    let names = &dns.status.names;
    let exact = names.iter().find(|name| name.name == *host);
    let Some(name) = exact.or_else(|| names.iter().find(|name| name.name.covers(host.as_str()))) else {
        return badge(Tone::Idle, "not checked");
    };
    let (tone, word) =
        if dns.unchecked.is_some() { (Tone::Idle, "not checked") } else { judge(&dns.status, name) };
    let resolved = name.resolved.as_deref().unwrap_or_default();
    let wanted = dns.status.wanted(name);
    html! {
        (badge(tone, word))
        @if tone != Tone::Ok {
            @for address in resolved { span .note { "Resolves to " (address) } }
            @for address in &wanted {
                span .note { "Needs " code { (name.name) @if address.is_ipv4() { " A " } @else { " AAAA " } (address) } }
            }
        }
    }
}

/// Compares the answer of DNS with the addresses of the edges.
fn judge(status: &DnsStatus, name: &DnsName) -> (Tone, &'static str) {
    let Some(resolved) = name.resolved.as_deref() else { return (Tone::Warn, "no answer") };
    let wanted = status.wanted(name);

    if resolved.is_empty() {
        (Tone::Bad, "no record")
    } else if resolved.iter().all(|address| is_proxy(status, address)) {
        (Tone::Ok, "points to a proxy")
    } else if wanted.is_empty() {
        (Tone::Warn, "no edge address")
    } else if resolved.iter().any(|address| !wanted.contains(address)) {
        (Tone::Bad, "points elsewhere")
    } else if wanted.iter().any(|address| !resolved.contains(address)) {
        (Tone::Warn, "incomplete")
    } else {
        (Tone::Ok, "points here")
    }
}

/// Whether an address is that of a proxy which an edge trusts, and not that of an edge.
fn is_proxy(status: &DnsStatus, address: &IpAddr) -> bool {
    let is_edge = status.edges.iter().any(|edge| edge.addresses.contains(address));
    let mut trusted_networks = status.edges.iter().flat_map(|edge| &edge.trusted_proxies);
    !is_edge && trusted_networks.any(|network| network.contains(*address))
}

fn certificate_cell(rows: &[CertificateRow], host: &HostPattern, now: Timestamp) -> Html {
    let Some(row) = rows.iter().find(|row| row.name == *host) else {
        return if host.is_local() { badge(Tone::Idle, "not needed") } else { badge(Tone::Warn, "unknown") };
    };
    let tone = match row.state {
        CertificateState::Valid => Tone::Ok,
        CertificateState::Unused => Tone::Idle,
        CertificateState::Missing if row.error.is_none() => Tone::Busy,
        CertificateState::Expiring => Tone::Warn,
        CertificateState::Missing | CertificateState::Expired => Tone::Bad,
    };
    html! {
        (badge(tone, row.state.as_str()))
        @if let Some(certificate) = &row.certificate {
            span .note { (certificate.issuer) ", expiry " (time(certificate.not_after, now)) }
        }
        @if let Some(error) = &row.error { span .note { (error) " " a href="/certificates" { "Certificates" } } }
    }
}

async fn volume_list(app: &AppPage) -> Html {
    if app.status.volumes.is_empty() {
        return html! {
            p .none { "No volumes. Databases and uploads that the app writes get one with its next deploy." }
        };
    }

    let moves = match app.page.get(&routes::MOVES, &app.names(), "").await {
        Ok(moves) => move_list(app, &moves.rows),
        Err(problem) => unreadable("The moves", &problem),
    };
    html! {
        p .note { "The page of a volume has its graph and its backups, and grows it." }
        (volumes_table(&app.page, "List of volumes", &app.status.volumes, false))
        div #moves data-renewed { (moves) }
    }
}

/// Shows the moves of the environment, with the forms for one that is under way, or else the form that starts one.
fn move_list(app: &AppPage, moves: &[MoveRow]) -> Html {
    let page = &app.page;
    let forms = match moves.iter().find(|row| row.state.can_be_cancelled()) {
        None => app.forms().collapsed(page, [&ACTIONS[MOVE]]),
        Some(open) => {
            let forms = app.forms().hidden("id", open.id);
            let cancel = &ACTIONS[CANCEL_MOVE];
            html! {
                @if open.needed_pause.is_some() { (forms.open(page, &ACTIONS[ALLOW_PAUSE])) }
                (forms.button(page, cancel, cancel.title))
            }
        }
    };

    html! {
        @if !moves.is_empty() { (list("move-list", "Moves, newest first", moves.iter().rev(), page.now)) }
        (forms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};

    #[test]
    fn secret_keeps_its_lines_and_stays_out_of_the_command() {
        for (typed, sent) in [("-----A\r\n b\r\n", "-----A\n b\n"), (" one \r\n", " one ")] {
            let form = form(&[("app", "shop"), ("env", "prod"), ("name", "KEY"), ("value", typed)]);
            let body = json!({ "secrets": { "KEY": sent }, "variables": { "processes": [] } });
            assert_eq!(action("set-secret").request_body(&form), body);
            assert_eq!(
                action("set-secret").command_line(&form),
                "holdfast secrets set KEY --app shop --env prod"
            );
        }
    }

    #[test]
    fn dns_is_well_only_if_it_has_exactly_the_edges() {
        let edge =
            json!({ "node": "one", "online": true, "listen": null, "addresses": ["192.0.2.1", "192.0.2.2"] });
        for (resolved, word) in [
            (json!(null), "no answer"),
            (json!([]), "no record"),
            (json!(["192.0.2.1", "198.51.100.1"]), "points elsewhere"),
            (json!(["192.0.2.1"]), "incomplete"),
            (json!(["192.0.2.2", "192.0.2.1"]), "points here"),
        ] {
            let names = json!([{ "name": "shop.test", "ipv4": true, "resolved": resolved }]);
            let status: DnsStatus =
                serde_json::from_value(json!({ "edges": [edge], "names": names })).expect("valid");
            assert_eq!(judge(&status, &status.names[0]).1, word);
        }
    }
}
