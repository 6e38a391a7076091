//! Namespaces: the list, and one with its values, releases and open changes.

use super::{author, changes_if_any, key_link, namespace_link, namespace_url, values};
use crate::{
    actions::Action,
    components::{self, Tone, card, head, table},
    form_fields::{Field, Kind, REASON, number},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext, PageUrl, query},
    pages::next_page,
};
use axum::{extract::Path, response::Response};
use holdfast_api::{
    ChangeRow, NamespaceRow, Page, PublicationRow, ReviewersBody, RolloutAnswer, ValueRow,
    config_display::Side, routes, shell::quoted,
};
use holdfast_types::Timestamp;
use maud::{Html, html};
use serde_json::json;

/// The query parameter with the cursor of older releases.
const OLDER: &str = "older";

/// The actions of the list.
pub(crate) static LIST_ACTIONS: &[Action] =
    &[Action::new("create-namespace", "Create a namespace", &routes::NAMESPACE_CREATE)
        .command("config namespaces create {path} --description {description} --direct {direct}")
        .note("shop/prod inherits from shop, which must exist.")
        .fields(&[
            Field::new("path", "Path, such as shop/prod", Kind::Text),
            Field::new("description", "Description", Kind::Optional),
            Field::new(
                "direct",
                "Values are written",
                Kind::Choice(&[
                    ("", "as in the parent namespace"),
                    ("yes", "directly"),
                    ("no", "after a review"),
                ]),
            ),
        ])
        .body(|form| {
            let settings = match form.get("direct") {
                "" => json!({}),
                direct => json!({ "direct": direct == "yes" }),
            };
            json!({ "path": form.get("path"), "description": form.get("description"), "settings": settings })
        })];

/// The actions of one namespace.
pub(crate) static ACTIONS: &[Action] = &[
    Action::new("roll-config-back", "Roll back to an earlier release", &routes::CONFIG_ROLLBACK)
        .command("config rollback {namespace} {release} --note {note}")
        .note("Publishes its values as a new release, or drafts a change if the namespace requires reviews.")
        .fields(&[
            Field::new("release", "Release", Kind::Choice(&[])),
            Field::new("note", "Reason", Kind::Optional),
        ])
        .body(|form| json!({ "release": number(form.get("release")), "note": form.get("note") })),
    Action::new("delete-namespace", "Delete a namespace", &routes::NAMESPACE_DELETE)
        .command("config namespaces delete {namespace} --reason {reason}")
        .note("Deletes its values and their history too.")
        .fields(&[REASON])
        .confirm("{namespace}"),
];

/// `GET /config`: all namespaces, or values found in them.
pub(crate) async fn list(page: PageContext) -> Response {
    let is_search = ["search", "tag"].iter().any(|name| !page.url.param(name).is_empty());
    let (title, content) = if is_search {
        ("Search results", search(&page).await)
    } else {
        ("Configuration", namespaces(&page).await)
    };
    page.render(title, if is_search { Refresh::Never } else { Refresh::OnEvents }, content)
}

async fn namespaces(page: &PageContext) -> ApiResult<Html> {
    let namespaces = page.list(&routes::NAMESPACES, &[]).await?;
    let waiting = waiting_for_approval(page).await?;
    Ok(html! {
        (head("Configuration", &Forms::default().collapsed(page, LIST_ACTIONS)))
        p .quiet { "Values that apps read while they run. Variables and secrets are in the settings of each app." }
        (waiting)
        (search_form("/config", "Search keys, descriptions and values of all namespaces", ""))
        (namespaces_table(&namespaces.rows))
        (next_page(page, namespaces.next.as_deref()))
    })
}

/// The changes that the user can approve.
pub(super) async fn waiting_for_approval(page: &PageContext) -> ApiResult<Html> {
    if !page.may(&routes::CHANGE_APPROVE) {
        return Ok(html! {});
    }
    let changes = page.get(&routes::CHANGES, &[], "mine=true&open=true").await?;
    Ok(changes_if_any("mine", "Waiting for your approval", &changes.rows, page.now))
}

fn namespaces_table(rows: &[NamespaceRow]) -> Html {
    table(
        "namespaces",
        "Namespaces",
        "none yet. Create a namespace to give your apps values that change without a deploy.",
        rows,
        &[
            ("Namespace", &|row: &NamespaceRow| namespace_link(&row.path)),
            ("Description", &|row| html! { (row.description) }),
            ("Own values", &|row| html! { (row.values) }),
            ("Release", &|row| html! { (row.release) }),
            ("Values are written", &|row| html! { (row.effective.written()) }),
            ("Open changes", &|row| html! { (row.open_changes) }),
        ],
    )
}

/// A form that searches values in one namespace or in all.
fn search_form(url: &str, label: &str, text: &str) -> Html {
    html! {
        form method="get" action=(url) role="search" aria-label="Values" {
            p {
                label for="search" { (label) }
                input #search name="search" value=(text) spellcheck="false" autocomplete="off";
                button { "Search" }
            }
        }
    }
}

/// The query of the API that finds values, from that of the page.
fn values_query(url: &PageUrl) -> String {
    let [search, tag, cursor] = ["search", "tag", "cursor"].map(|name| url.param(name));
    query(&[("limit", &100), ("search", &search), ("tag", &tag), ("cursor", &cursor)])
}

async fn search(page: &PageContext) -> ApiResult<Html> {
    let results = page.get(&routes::ALL_VALUES, &[], &values_query(&page.url)).await?;
    Ok(render_search(&page.url, &results))
}

fn render_search(url: &PageUrl, results: &Page<ValueRow>) -> Html {
    let options = ["search", "tag"].map(|name| match url.param(name) {
        text if text.is_empty() => text,
        text => format!(" --{name} {}", quoted(&text)),
    });
    let empty = if results.next.is_some() { "none so far" } else { "none; secrets are not searched" };
    html! {
        h1 { "Search results" }
        (search_form("/config", "Search keys, descriptions and values of all namespaces", &url.param("search")))
        @if !url.param("tag").is_empty() { p { "Values with the tag " strong { "#" (url.param("tag")) } } }
        (table("found", "Values", empty, &results.rows, &[
            ("Key", &|row: &ValueRow| key_link(&row.from, row.key.as_str())),
            ("Namespace", &|row| namespace_link(&row.from)),
            ("Value", &|row| html! { code { (Side::from(row).short()) } }),
            ("Type", &|row| html! { (row.kind) }),
            ("Description", &|row| description(row, "/config")),
        ]))
        @if let Some(next) = &results.next { p { a href=(url.with("cursor", next)) { "Next page" } } }
        p { a href="/config" { "All namespaces" } }
        (components::command(&format!("holdfast config list{}", options.concat())))
    }
}

/// The description of a value and its tags, which lead to all values with the same tag.
fn description(row: &ValueRow, url: &str) -> Html {
    html! {
        (row.description)
        @for tag in &row.tags { " " a href={ (url) "?" (query(&[("tag", tag)])) } { "#" (tag) } }
    }
}

struct PageData {
    namespace: NamespaceRow,
    values: Page<ValueRow>,
    releases: Page<PublicationRow>,
    changes: Page<ChangeRow>,
    rollout: RolloutAnswer,
}

/// `GET /config/{namespace}`
pub(crate) async fn show(page: PageContext, Path(path): Path<String>) -> Response {
    let content = collect(&page, &path).await.map(|data| {
        let newest = data.namespace.release;
        let releases = data.releases.rows.iter().filter(|row| row.release < newest);
        let releases = releases.map(|row| (row.release, format!("release {}: {}", row.release, row.note)));
        let forms = Forms::default().hidden("namespace", &data.namespace.path).choices("release", releases);
        html! {
            (head(data.namespace.path.as_str(), &forms.collapsed(&page, values::actions(&data.namespace))))
            (render(&data, &page.url, page.now))
            (forms.show(&page, ACTIONS))
        }
    });
    page.render(&path, Refresh::OnEvents, content)
}

async fn collect(page: &PageContext, path: &str) -> ApiResult<PageData> {
    let releases = query(&[("limit", &10), ("cursor", &page.url.param(OLDER))]);
    let changes = query(&[("open", &true), ("namespace", &path)]);
    Ok(PageData {
        namespace: page.get(&routes::NAMESPACE, &[path], "").await?,
        values: page.get(&routes::VALUES, &[path], &values_query(&page.url)).await?,
        releases: page.get(&routes::PUBLICATIONS, &[path], &releases).await?,
        changes: page.get(&routes::CHANGES, &[], &changes).await?,
        rollout: page.get(&routes::CONFIG_ROLLOUT, &[path], "").await?,
    })
}

/// Renders the page of a configuration namespace: its open changes, its values, its settings and its releases.
fn render(data: &PageData, url: &PageUrl, now: Timestamp) -> Html {
    let namespace = &data.namespace;
    let path = namespace_url(&namespace.path);
    let allows_direct_writes = namespace.effective.direct == Some(true);

    let rollout_summary = html! {
        @match &data.rollout.rollout {
            Some(row) => { "release " (row.release) " is in stage " (row.stage) " of " (row.stages.len()) }
            None if data.rollout.stages.is_empty() => "to all clients at once",
            None => { "in stages: " (data.rollout.stages) }
        }
    };
    let about = html! {
        dl {
            dt { "Inherits from" }
            dd { @match &namespace.inherits { Some(parent) => (namespace_link(parent)), None => "nothing" } }
            dt { "Values are written" } dd { (namespace.effective.written()) }
            dt { "Writers" } dd { (names(namespace.effective.writers.as_ref())) }
            @if !allows_direct_writes { dt { "Reviewers" } dd { (reviewers(namespace)) } }
            dt { "Rollout" } dd { a href={ (path) "/rollout" } { (rollout_summary) } }
            dt { "Schema" }
            dd { @match &namespace.schema_of { Some(owner) => { "of " (namespace_link(owner)) }, None => "none" } }
            dt { "Rules" } dd { a href={ (path) "/rules" } { "all rules and their origin" } }
        }
    };

    html! {
        @if !namespace.description.is_empty() { p .quiet { (namespace.description) } }
        (changes_if_any("open", "Open changes", &data.changes.rows, now))
        (search_form(&path, "Search keys, descriptions and values", &url.param("search")))
        (values(data, url))
        (card("about", "Settings", &about))
        (releases(data, url, now))
    }
}

pub(super) fn reviewers(namespace: &NamespaceRow) -> String {
    let others = if namespace.effective.four_eyes == Some(true) { "; not the author" } else { "" };
    format!("{}{others}", names(namespace.effective.reviewers.as_ref()))
}

/// The roles and users of a rule.
pub(super) fn names(reviewers: Option<&ReviewersBody>) -> String {
    let Some(reviewers) = reviewers else { return "all with permission".to_owned() };
    let roles = reviewers.roles.iter().map(|role| format!("every {role}"));
    roles.chain(reviewers.people.iter().map(ToString::to_string)).collect::<Vec<_>>().join(", ")
}

fn values(data: &PageData, url: &PageUrl) -> Html {
    let path = &data.namespace.path;
    let tag = url.param("tag");
    let empty = if data.values.next.is_some() { "none so far" } else { "none" };
    html! {
        @if !tag.is_empty() {
            p { "Values with the tag " strong { "#" (tag) } ". " a href=(namespace_url(path)) { "Show all" } }
        }
        (table("values", "Values", empty, &data.values.rows, &[
            ("Key", &|row: &ValueRow| key_link(path, row.key.as_str())),
            ("Value", &|row| html! { code { (Side::from(row).short()) } }),
            ("Type", &|row| html! { (row.kind) }),
            ("Defined in", &|row| html! {
                @if row.from == *path { "this namespace" } @else { (namespace_link(&row.from)) }
                @if let Some(hidden) = &row.shadows { ", overrides " (namespace_link(hidden)) }
            }),
            ("Version", &|row| html! { (row.version) }),
            ("Description", &|row| description(row, &namespace_url(path))),
        ]))
        @if let Some(next) = &data.values.next { p { a href=(url.with("cursor", next)) { "Next page" } } }
    }
}

fn releases(data: &PageData, url: &PageUrl, now: Timestamp) -> Html {
    let path = namespace_url(&data.namespace.path);
    let newest = data.namespace.release;
    html! {
        (table("releases", "Releases, newest first", "none yet", &data.releases.rows, &[
            ("Release", &|row: &PublicationRow| html! {
                a href={ (path) "/compare?to=" (row.release) } { "release " (row.release) }
            }),
            ("Published", &|row| components::time(row.at, now)),
            ("Author", &|row| author(&row.by)),
            ("Keys", &|row| html! { (row.keys) }),
            ("Note", &|row| html! {
                @if let Some(why) = &row.break_glass { (components::badge(Tone::Warn, "not approved")) " " (why) ". " }
                (row.note)
                @if let Some(change) = &row.change { " " a href={ "/changes/" (change) } { "change" } }
                @if row.release < newest {
                    " " a href={ (path) "/compare?from=" (newest) "&to=" (row.release) } { "effect of a rollback" }
                }
            }),
        ]))
        @if let Some(next) = &data.releases.next {
            p { a href={ (url.with(OLDER, next)) "#releases" } { "Older releases" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::{assert_wording, element_text};

    #[test]
    fn namespace_page_shows_review_rule_and_escapes() {
        let row = json!({ "id": holdfast_types::NamespaceId::from_u128(1), "path": "shop/prod", "description": "<b>",
            "settings": {}, "effective": { "direct": false, "approvals": 2 }, "release": 7, "values": 3, "bytes": 9,
            "open_changes": 1, "changed": 5 });
        let text = namespaces_table(&[serde_json::from_value(row).expect("a row")]).into_string();
        for part in ["href=\"/config/shop%2Fprod\"", "&lt;b&gt;", "after 2 approvals"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn search_results_link_to_namespace_and_next_page() {
        let row = json!({ "key": "db/pool", "kind": "string", "value": "<b>", "description": "<i>", "tags": ["size"],
            "from": "shop/prod", "version": 1, "release": 1, "event": 5 });
        let page =
            serde_json::from_value(json!({ "rows": [row], "next": "shop/prod db/pool" })).expect("a page");
        let url = PageUrl::new("/config?search=a%20b");
        let text = render_search(&url, &page).into_string();
        for part in [
            "href=\"/config/shop%2Fprod/values/db%2Fpool\"",
            "href=\"/config?tag=size\"",
            "/config?cursor=shop%2Fprod%20db%2Fpool&amp;search=a%20b",
            "holdfast config list --search 'a b'",
            "value=\"a b\"",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<b>") && !text.contains("<i>"), "{text}");
        let nothing = Page { rows: Vec::new(), next: page.next };
        let text = render_search(&url, &nothing).into_string();
        assert_wording!(
            "empty page before more results",
            element_text(&text, &["id=\"found\"", "class=\"none\""])
        );
    }
}
