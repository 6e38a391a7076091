//! The first page: what needs attention, then all apps in one table.
//!
//! With 300 apps it has less than 200 KB, so a row has one link to this server, and the stylesheet labels its cells on
//! a phone.

use super::attention;
use crate::{
    components::{self, Tone, env_link},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::response::Response;
use holdfast_api::{
    ChangeRow, Code, EnvSummary, Fault, ProblemList, Ready, TokenRole, operation::List, percent, routes,
};
use holdfast_types::{EnvHealth, Timestamp};
use maud::{Html, html};
use serde::de::DeserializeOwned;
use std::{cmp::Ordering, collections::BTreeMap};

/// What the page reads. A read that fails hides no other.
pub(super) struct Overview {
    pub(super) apps: ApiResult<Vec<EnvSummary>>,
    pub(super) problems: ApiResult<ProblemList>,
    /// The changes that wait for the user's approval.
    pub(super) changes: ApiResult<Vec<ChangeRow>>,
    pub(super) ready: ApiResult<Ready>,
}

/// A sortable column of the table of apps.
#[derive(Clone, Copy)]
struct Column {
    /// The column's name in the URL.
    name: &'static str,
    heading: &'static str,
    /// Whether the first click puts the largest first.
    largest_first: bool,
    /// The ascending order.
    compare: fn(&EnvSummary, &EnvSummary) -> Ordering,
}

static COLUMNS: [Column; 7] = [
    Column { name: "app", heading: "App", largest_first: false, compare: |a, b| by_name(a).cmp(&by_name(b)) },
    Column {
        name: "health",
        heading: "Health",
        largest_first: true,
        compare: |a, b| a.health.cmp(&b.health),
    },
    Column {
        name: "instances",
        heading: "Instances",
        largest_first: true,
        compare: |a, b| (a.desired, a.ready).cmp(&(b.desired, b.ready)),
    },
    Column {
        name: "release",
        heading: "Release",
        largest_first: true,
        compare: |a, b| a.serving.as_ref().map(|it| it.at).cmp(&b.serving.as_ref().map(|it| it.at)),
    },
    Column {
        name: "memory",
        heading: "Memory",
        largest_first: true,
        compare: |a, b| a.usage.map(|it| it.memory_bytes).cmp(&b.usage.map(|it| it.memory_bytes)),
    },
    Column {
        name: "cpu",
        heading: "CPU",
        largest_first: true,
        compare: |a, b| a.usage.map(|it| it.cpu_millicores).cmp(&b.usage.map(|it| it.cpu_millicores)),
    },
    Column {
        name: "address",
        heading: "Address",
        largest_first: false,
        compare: |a, b| (a.address.is_none(), &a.address).cmp(&(b.address.is_none(), &b.address)),
    },
];

/// `web-2` comes before `web-10`.
fn by_name(row: &EnvSummary) -> impl Ord {
    [&row.app, &row.env].map(|name| {
        let name = name.as_str();
        (name.trim_end_matches(|it: char| it.is_ascii_digit()), name.len(), name)
    })
}

/// `GET /`
pub(crate) async fn show(page: PageContext) -> Response {
    if page.user.role == TokenRole::Visitor {
        return page.render("Overview", Refresh::Never, Ok(for_visitor(&page)));
    }

    let (apps, problems, changes, ready) = tokio::join!(
        rows(&page, &routes::STATUS, ""),
        problems(&page),
        rows(&page, &routes::CHANGES, "mine=true"),
        page.get(&routes::HEALTH_READY, &[], ""),
    );
    let overview = Overview { apps, problems, changes, ready };
    page.render("Overview", Refresh::OnEventsAndTimer, Ok(render(&page, &overview)))
}

/// What a user sees whose roles read nothing.
fn for_visitor(page: &PageContext) -> Html {
    html! {
        h1 { "You are logged in" }
        p { "Your role lets you visit sites of your team. Open the address that you were given, and it lets you in." }
        @if page.user.member.is_some() {
            p { a href="/members" { "Change your password, or set up a second factor" } }
        }
    }
}

/// Without a leader, this server's own copy tells which servers are missing.
async fn problems(page: &PageContext) -> ApiResult<ProblemList> {
    let operation = if page.orgs().is_empty() { &routes::CLUSTER_PROBLEMS } else { &routes::PROBLEMS };
    match page.get(operation, &[], "").await {
        Err(error) if matches!(error.code, Code::NoQuorum | Code::Unavailable) => {
            page.get(operation, &[], "consistency=stale").await
        }
        result => result,
    }
}

async fn rows<T: DeserializeOwned>(page: &PageContext, list: &List<T>, filter: &str) -> ApiResult<Vec<T>> {
    // A user may have roles on the cluster only.
    if list.path().contains("{org}") && page.orgs().is_empty() {
        return Ok(Vec::new());
    }
    page.all(list, &[], filter).await
}

/// Renders the start page: the number of apps in each state of health, the problems, and the table of apps.
fn render(page: &PageContext, overview: &Overview) -> Html {
    let mut counts = BTreeMap::<EnvHealth, usize>::new();
    for app in overview.apps.iter().flatten() {
        *counts.entry(app.health).or_default() += 1;
    }

    html! {
        div .head {
            div {
                h1 { "Overview" }
                p #counts data-renewed {
                    @for (health, count) in counts.iter().rev() {
                        (components::badge(Tone::of(*health), format!("{count} {health}"))) " "
                    }
                }
            }
            @if page.may(&routes::APPLY) { a .button.primary #new-app href="/new" { "New app" } }
        }
        div #first-steps data-renewed {
            @if overview.apps.as_ref().is_ok_and(Vec::is_empty) { (first_steps(page, overview)) }
        }
        div #attention data-renewed { (attention::section(overview, &page.url)) }
        div #apps data-renewed {
            @match &overview.apps {
                Ok(apps) if apps.is_empty() => {},
                Ok(apps) => (table(page, apps)),
                Err(problem) => (page.problem(problem)),
            }
        }
    }
}

/// Renders the instructions for a user who sees no apps yet.
fn first_steps(page: &PageContext, overview: &Overview) -> Html {
    let mut problems = overview.problems.iter().flat_map(|list| &list.problems);
    let lacks_host = problems.any(|row| matches!(row.fault, Fault::NoHosts { .. }));
    let may_apply = page.may(&routes::APPLY);
    html! {
        section .card aria-label="First steps" {
            h2 { "No apps yet" }
            @if lacks_host || may_apply {
                ol {
                    @if lacks_host {
                        li {
                            strong { "Add a host. " } "Apps run on hosts. "
                            a href="/nodes?open=join-token" { "Create a join token here" } ", or with "
                            code { "holdfast nodes join-token" } "."
                        }
                    }
                    li {
                        strong { "Deploy an app. " }
                        @if may_apply { a href="/new" { "Create one here" } " from an image or a Compose file, or run " }
                        @else { "A developer can run " }
                        code { "holdfast apply" } " in a folder with a Dockerfile or a Compose file."
                    }
                }
            } @else {
                p .none { "There are none that you can see. An admin can give you a role on an app." }
            }
        }
    }
}

/// Renders the table of apps, with the least healthy first by default.
///
/// The query `?sort=memory` sorts by the column `memory`, and `?sort=-memory` reverses that order.
fn table(page: &PageContext, apps: &[EnvSummary]) -> Html {
    let sort_param = page.url.param("sort");
    let requested_name = sort_param.trim_start_matches('-');
    let is_reversed = sort_param.starts_with('-');

    let health_column = &COLUMNS[1];
    let sort_column = COLUMNS.iter().find(|column| column.name == requested_name).unwrap_or(health_column);
    let is_descending = if is_reversed { !sort_column.largest_first } else { sort_column.largest_first };
    let direction = if is_descending { "descending" } else { "ascending" };

    // The second sort is stable, so apps that compare equal stay sorted by name.
    let mut apps: Vec<&EnvSummary> = apps.iter().collect();
    apps.sort_by_key(|app| by_name(app));
    let compare = sort_column.compare;
    apps.sort_by(|a, b| if is_descending { compare(b, a) } else { compare(a, b) });

    html! {
        div .card.list {
            div .scroll role="region" aria-label="Apps" tabindex="0" {
                table .apps {
                    caption { "Apps" }
                    thead { tr {
                        @for Column { name, heading, .. } in COLUMNS {
                            // A click on the column that is already sorted reverses the order.
                            @let is_sorted = name == sort_column.name;
                            @let sign = if is_sorted && !is_reversed { "-" } else { "" };
                            th scope="col" aria-sort=[is_sorted.then_some(direction)] {
                                a id={ "sort-" (name) } href={ "/?sort=" (sign) (name) "#apps" } { (heading) }
                            }
                        }
                    } }
                    tbody { @for app in apps { (row(app, page.now)) } }
                }
            }
        }
    }
}

fn row(app: &EnvSummary, now: Timestamp) -> Html {
    html! {
        tr {
            th scope="row" { (env_link(app.app.as_str(), app.env.as_str())) }
            td { (components::health(app.health)) }
            td { (app.ready) "/" (app.desired) }
            td {
                @if let Some(serving) = &app.serving {
                    (serving.release) small { " · " (serving.by) ", " (components::time(serving.at, now)) }
                }
            }
            td { @if let Some(usage) = app.usage { (components::size_meter(usage.memory_bytes, usage.memory_limit_bytes)) } }
            td { @if let Some(usage) = app.usage { (percent(usage.cpu_millicores, 1000)) } }
            td {
                @if let Some(address) = &app.address {
                    @if let Some((_, name)) = address.split_once("://") { a href=(address) { (name) } } @else { (address) }
                }
            }
        }
    }
}
