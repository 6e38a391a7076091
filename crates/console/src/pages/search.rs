//! The results of the search field: resources, and pages of the console.

use crate::{
    layout::Refresh,
    page_context::{PageContext, encoded, query},
};
use axum::response::Response;
use holdfast_api::{ResourceRef, SearchGroup, SearchResults, routes};
use holdfast_types::{RequestId, ResourceKind, limits};
use maud::{Markup, html};

/// One link in the results.
struct Hit {
    url: String,
    name: String,
    location: String,
    id: Option<String>,
}

/// The results of one type.
struct Group {
    /// The value of `type` in URLs.
    kind: &'static str,
    heading: &'static str,
    total: u64,
    hits: Vec<Hit>,
}

/// `GET /search`
pub(crate) async fn show(page: PageContext) -> Response {
    let text = page.url.param("q").trim().to_owned();
    let kind = page.url.param("type");
    let limit = if kind.is_empty() { String::new() } else { limits::PAGE_ROWS.to_string() };
    let query = query(&[("q", &text), ("type", &kind), ("limit", &limit)]);
    let results = page.get(&routes::SEARCH, &[], &query).await;
    page.render("Search", Refresh::Never, results.map(|results| render(&page, &text, results)))
}

fn render(page: &PageContext, text: &str, results: SearchResults) -> Markup {
    let is_one_type = !page.url.param("type").is_empty();
    let mut groups: Vec<Group> = results.groups.into_iter().map(|found| group(page, found)).collect();
    if !is_one_type {
        let hits = pages(page, text);
        let is_best = hits.iter().any(|hit| hit.name.eq_ignore_ascii_case(text));
        let index = if is_best { 0 } else { groups.len() };
        groups.insert(index, Group { kind: "page", heading: "Pages", total: hits.len() as u64, hits });
    }
    groups.retain(|group| !group.hits.is_empty());
    html! {
        h1 { "Search" @if !text.is_empty() { span .quiet { " for " (text) } } }
        @if is_one_type { p { a href=(page.url.with("type", "")) { "Results of all types" } } }
        div #results {
            @if groups.is_empty() {
                p .card.none {
                    @if !text.is_empty() { "No results. " }
                    "Search for an app, a host name or URL, a host, a key, a volume, a user, a token, a page, or at \
                     least six characters of an id."
                }
            }
            @for (nth, group) in groups.iter().enumerate() {
                section .card.hits id={ "results-" (group.kind) } {
                    h2 { (group.heading) " " span .quiet { (group.total) } }
                    ul {
                        @for (index, hit) in group.hits.iter().enumerate() {
                            li { a href=(hit.url) autofocus[nth == 0 && index == 0] {
                                strong { (hit.name) } " " span .quiet { (hit.location) }
                                @if let Some(id) = &hit.id { " " span .id { (id) } }
                            } }
                        }
                    }
                    @let more = group.total.saturating_sub(group.hits.len() as u64);
                    @if more > 0 && is_one_type {
                        p .note { (more) " more. Type more of the name to find them." }
                    } @else if more > 0 {
                        p { a href=(page.url.with("type", group.kind)) { (more) " more" } }
                    }
                }
            }
        }
    }
}

fn group(page: &PageContext, SearchGroup { kind, total, rows }: SearchGroup) -> Group {
    let has_id = [
        ResourceKind::Instance,
        ResourceKind::Run,
        ResourceKind::Deploy,
        ResourceKind::Release,
        ResourceKind::Token,
        ResourceKind::Change,
    ]
    .contains(&kind);
    let hit = |row: ResourceRef| {
        let location = match (&row.app, &row.env, &row.namespace) {
            _ if [ResourceKind::Environment, ResourceKind::Namespace].contains(&row.kind) => String::new(),
            (Some(app), Some(env), _) => format!("{app}/{env}"),
            (_, _, Some(path)) => path.to_string(),
            _ => String::new(),
        };
        Some(Hit { url: url(page, &row)?, name: row.name, location, id: has_id.then_some(row.id) })
    };
    Group {
        hits: rows.into_iter().filter_map(hit).collect(),
        kind: kind.as_str(),
        heading: heading(kind),
        total,
    }
}

fn heading(kind: ResourceKind) -> &'static str {
    match kind {
        ResourceKind::Environment => "Apps",
        ResourceKind::Route => "Routes",
        ResourceKind::Node => "Hosts",
        ResourceKind::Member => "Servers",
        ResourceKind::Namespace => "Namespaces",
        ResourceKind::Key => "Configuration keys",
        ResourceKind::Volume => "Volumes",
        ResourceKind::Person => "Users",
        ResourceKind::Token => "Tokens",
        ResourceKind::Change => "Changes",
        ResourceKind::Instance => "Instances",
        ResourceKind::Run => "Runs",
        ResourceKind::Deploy => "Deploys",
        ResourceKind::Release => "Releases",
        ResourceKind::Event => "Events",
        other => other.as_str(),
    }
}

/// The pages whose title has the text, and those that look up a request by its id.
fn pages(page: &PageContext, text: &str) -> Vec<Hit> {
    let hit = |url: &str, name: &str, location: &str| Hit {
        url: url.to_owned(),
        name: name.to_owned(),
        location: location.to_owned(),
        id: None,
    };
    if let Ok(id) = text.parse::<RequestId>() {
        let outcome = hit(&format!("/requests?id={id}"), "Outcome of this request", "");
        let audit = hit(&super::audit::url(Some(id), None), "Audit records of this request", "");
        return [outcome].into_iter().chain(page.may(&routes::AUDIT).then_some(audit)).collect();
    }
    let text = text.to_lowercase();
    let fits = |title: &str| !text.is_empty() && title.to_lowercase().contains(&text);
    let mut all = page.menu_pages();
    all.extend(page.may(&routes::APPLY).then_some(("/new", "New app", "Overview")));
    all.retain(|(_, title, entry)| fits(title) || fits(entry));
    all.sort_by_key(|(_, title, _)| !fits(title));
    all.into_iter()
        .map(|(path, title, entry)| hit(path, title, if title == entry { "" } else { entry }))
        .collect()
}

/// The page of a resource, if it has one.
pub(super) fn url(page: &PageContext, resource: &ResourceRef) -> Option<String> {
    let ResourceRef { kind, id, name, app, env, namespace, deleted } = resource;
    let of_env = |below: &str| Some(format!("/apps/{}/{}{below}", app.as_ref()?, env.as_ref()?));
    let of_namespace =
        |below: &str| Some(format!("/config/{}{below}", encoded(namespace.as_ref()?.as_str())));
    // A list begins after its cursor, so it begins with this row or shortly before it.
    let list =
        |path: &str, key: &str| Some(format!("{path}?cursor={}", key.get(..key.len().checked_sub(1)?)?));
    match kind {
        _ if *deleted => None,
        ResourceKind::Environment | ResourceKind::Route => of_env(""),
        ResourceKind::Secrets => of_env("/settings"),
        ResourceKind::Release => of_env("/deploys"),
        ResourceKind::Deploy | ResourceKind::Instance | ResourceKind::Run | ResourceKind::Volume => {
            of_env(&format!("/{kind}s/{id}"))
        }
        ResourceKind::Namespace => of_namespace(""),
        ResourceKind::Key => of_namespace(&format!("/values/{}", encoded(name))),
        ResourceKind::Change => Some(format!("/changes/{id}")),
        ResourceKind::Node => Some(format!("/nodes/{name}")),
        ResourceKind::Member => Some("/cluster".to_owned()),
        ResourceKind::Token if page.may(&routes::TOKENS) => list("/tokens", id),
        ResourceKind::Token => Some("/members".to_owned()),
        ResourceKind::Person => list("/members", name),
        ResourceKind::Channel => Some("/channels".to_owned()),
        ResourceKind::Event => Some(format!("/events?after={}", id.parse::<u64>().ok()?.saturating_sub(1))),
        _ => None,
    }
}
