//! The results of the search field: resources, and pages of the console.

use crate::{
    layout::Refresh,
    page_context::{PageContext, encoded, query},
};
use axum::response::Response;
use holdfast_api::{ResourceRef, SearchGroup, SearchResults, routes};
use holdfast_types::{RequestId, ResourceKind, limits};
use maud::{Html, html};

/// One link in the results.
struct Hit {
    url: String,
    name: String,
    location: String,
    id: Option<String>,
}

impl Hit {
    fn page(url: &str, name: &str, location: &str) -> Self {
        Self { url: url.to_owned(), name: name.to_owned(), location: location.to_owned(), id: None }
    }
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

/// Renders search results, grouped by type. A search without a type filter also finds the console's own pages.
fn render(page: &PageContext, text: &str, results: SearchResults) -> Html {
    let is_one_type = !page.url.param("type").is_empty();
    let mut groups: Vec<Group> = results.groups.into_iter().map(|matches| group(page, matches)).collect();

    // The group of console pages comes last, unless the search text is exactly the title of a page.
    if !is_one_type {
        let hits = pages(page, text);
        let has_exact_hit = hits.iter().any(|hit| hit.name.eq_ignore_ascii_case(text));
        let index = if has_exact_hit { 0 } else { groups.len() };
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
            @for (position, group) in groups.iter().enumerate() { (group_card(page, group, position)) }
        }
    }
}

/// Renders the hits of one type. The first hit of the group at position 0 gets the focus.
fn group_card(page: &PageContext, group: &Group, position: usize) -> Html {
    let is_one_type = !page.url.param("type").is_empty();
    let more = group.total.saturating_sub(group.hits.len() as u64);

    html! {
        section .card.hits id={ "results-" (group.kind) } {
            h2 { (group.heading) " " span .quiet { (group.total) } }
            ul {
                @for (index, hit) in group.hits.iter().enumerate() {
                    li { a href=(hit.url) autofocus[position == 0 && index == 0] {
                        strong { (hit.name) } " " span .quiet { (hit.location) }
                        @if let Some(id) = &hit.id { " " span .id { (id) } }
                    } }
                }
            }

            @if more > 0 && is_one_type {
                p .note { (more) " more. Type more of the name to find them." }
            } @else if more > 0 {
                p { a href=(page.url.with("type", group.kind)) { (more) " more" } }
            }
        }
    }
}

fn group(page: &PageContext, SearchGroup { kind, total, rows }: SearchGroup) -> Group {
    let shows_id = matches!(
        kind,
        ResourceKind::Instance
            | ResourceKind::Run
            | ResourceKind::Deploy
            | ResourceKind::Release
            | ResourceKind::Token
            | ResourceKind::Change
    );

    let mut hits = Vec::new();
    for row in rows {
        let Some(url) = url(page, &row) else { continue };
        let location = location(&row);
        hits.push(Hit { url, name: row.name, location, id: shows_id.then_some(row.id) });
    }
    Group { hits, kind: kind.as_str(), heading: heading(kind), total }
}

/// The environment or namespace that a resource is in; empty if it is in none, or is one itself.
fn location(resource: &ResourceRef) -> String {
    if matches!(resource.kind, ResourceKind::Environment | ResourceKind::Namespace) {
        return String::new();
    }
    match (&resource.app, &resource.env, &resource.namespace) {
        (Some(app), Some(env), _) => format!("{app}/{env}"),
        (_, _, Some(path)) => path.to_string(),
        _ => String::new(),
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

/// Finds the console pages whose title contains `text`. If `text` is a request id, returns the pages about that
/// request.
fn pages(page: &PageContext, text: &str) -> Vec<Hit> {
    if let Ok(id) = text.parse::<RequestId>() {
        let mut hits = vec![Hit::page(&format!("/requests?id={id}"), "Outcome of this request", "")];
        if page.may(&routes::AUDIT) {
            hits.push(Hit::page(&super::audit::url(Some(id), None), "Audit records of this request", ""));
        }
        return hits;
    }
    if text.is_empty() {
        return Vec::new();
    }

    let mut candidates = page.menu_pages();
    if page.may(&routes::APPLY) {
        candidates.push(("/new", "New app", "Overview"));
    }

    // Pages that match by their own title come before those that match only by their entry in the menu.
    let text = text.to_lowercase();
    let mut title_hits = Vec::new();
    let mut entry_hits = Vec::new();
    for (path, title, menu_entry) in candidates {
        let subtitle = if title == menu_entry { "" } else { menu_entry };
        let hit = Hit::page(path, title, subtitle);
        if title.to_lowercase().contains(&text) {
            title_hits.push(hit);
        } else if menu_entry.to_lowercase().contains(&text) {
            entry_hits.push(hit);
        }
    }
    title_hits.extend(entry_hits);
    title_hits
}

/// The page of a resource, if it has one.
pub(super) fn url(page: &PageContext, resource: &ResourceRef) -> Option<String> {
    let ResourceRef { kind, id, name, deleted, .. } = resource;
    if *deleted {
        return None;
    }

    match kind {
        ResourceKind::Environment | ResourceKind::Route => env_url(resource, ""),
        ResourceKind::Secrets => env_url(resource, "/settings"),
        ResourceKind::Release => env_url(resource, "/deploys"),
        ResourceKind::Deploy | ResourceKind::Instance | ResourceKind::Run | ResourceKind::Volume => {
            env_url(resource, &format!("/{kind}s/{id}"))
        }
        ResourceKind::Namespace => namespace_url(resource, ""),
        ResourceKind::Key => namespace_url(resource, &format!("/values/{}", encoded(name))),
        ResourceKind::Change => Some(format!("/changes/{id}")),
        ResourceKind::Node => Some(format!("/nodes/{name}")),
        ResourceKind::Member => Some("/cluster".to_owned()),
        ResourceKind::Token if page.may(&routes::TOKENS) => list_url("/tokens", id),
        ResourceKind::Token => Some("/members".to_owned()),
        ResourceKind::Person => list_url("/members", name),
        ResourceKind::Channel => Some("/channels".to_owned()),
        ResourceKind::Event => Some(format!("/events?after={}", id.parse::<u64>().ok()?.saturating_sub(1))),
        _ => None,
    }
}

fn env_url(resource: &ResourceRef, below: &str) -> Option<String> {
    let app = resource.app.as_ref()?;
    let env = resource.env.as_ref()?;
    Some(format!("/apps/{app}/{env}{below}"))
}

fn namespace_url(resource: &ResourceRef, below: &str) -> Option<String> {
    let namespace = resource.namespace.as_ref()?;
    Some(format!("/config/{}{below}", encoded(namespace.as_str())))
}

/// The URL of a list that begins with the row of this key, or shortly before it. A list begins after its cursor, so
/// the cursor is the key without its last character.
fn list_url(path: &str, key: &str) -> Option<String> {
    let cursor = key.get(..key.len().checked_sub(1)?)?;
    Some(format!("{path}?cursor={cursor}"))
}
