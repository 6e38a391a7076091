//! Values: one key with its history, and the difference between two releases.

use super::{author, key_link, namespace_link, namespace_url, render_values};
use crate::{
    actions::{Action, repeated},
    components::{self, Column, Tone, badge, card, event_link, head, or_dash, table, time},
    form_fields::{Field, FormData, Kind},
    forms::Forms,
    layout::Refresh,
    page_context::{ApiResult, PageContext, query},
    pages::next_page,
};
use axum::{extract::Path, response::Response};
use holdfast_api::{
    Code, ComparedRow, LayerEffect, LayerRow, NamespaceRow, Page, Problem, ValueRow, VersionRow,
    config_display::{self, Side},
    exact_json, routes, shell,
};
use holdfast_types::{ConfigKey, NamespacePath, Timestamp, ValueKind};
use maud::{Html, html};
use serde_json::{Value, json};
use std::sync::Arc;

/// Bytes of a value that a page shows, and that a form takes.
const DISPLAY_BYTES_MAX: usize = 16 << 10;
/// Bytes of a value that is shown as an argument of a command.
const ARGUMENT_BYTES_MAX: usize = 4 << 10;
/// Versions on a page.
const VERSIONS: usize = 10;

const BECOMES: Kind = Kind::Choice(&[
    ("set", "set the value"),
    ("inherit", "use the inherited value"),
    ("delete", "have no value"),
]);
const KINDS: Kind = Kind::Choice(&[
    ("", "unchanged; text for a new key"),
    ("string", "one line of text"),
    ("number", "number"),
    ("boolean", "true or false"),
    ("json", "JSON"),
    ("text", "text"),
    ("binary", "bytes in base64"),
    ("secret", "secret text"),
]);
pub(super) const KEY: Field = Field::new("key", "Key", Kind::Text);
pub(super) const CHANGE: Field = Field::new("becomes", "Change", BECOMES);
pub(super) const TYPE: Field = Field::new("kind", "Type", KINDS);
pub(super) const VALUE: Field = Field::new("value", "Value", Kind::Lines);
pub(super) const DESCRIPTION: Field =
    Field::new("description", "Description (empty: unchanged)", Kind::Optional);
pub(super) const TAGS: Field =
    Field::new("tags", "Tags, separated by spaces (empty: unchanged)", Kind::Optional);
/// The field with the version that the form shows: newer versions are not overwritten.
const VERSION: &str = "version";

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("write-value", "Write a value", &routes::VALUES_WRITE)
        .command("config set {namespace} --note {note}")
        .note("It is published immediately, without a review.")
        .fields(&[KEY, CHANGE, TYPE, VALUE, DESCRIPTION, TAGS, Field::new("note", "Reason", Kind::Optional)])
        .body(|form| json!({ "edits": edits(form), "note": form.get("note") }))
        .check(check)
        .arguments(edit_arguments),
    Action::new("draft-change", "Draft a change", &routes::DRAFT)
        .command("config draft {namespace} --title {title}")
        .note("It is published after a review. You can add more keys to it.")
        .fields(&[
            KEY,
            CHANGE,
            TYPE,
            VALUE,
            DESCRIPTION,
            TAGS,
            Field::new("title", "Title of the change", Kind::Text),
        ])
        .body(|form| json!({ "title": form.get("title"), "edits": edits(form) }))
        .check(check)
        .arguments(edit_arguments),
];

/// The actions that write values of a namespace.
pub(super) fn actions(namespace: &NamespaceRow) -> impl Iterator<Item = &'static Action> {
    let is_direct = namespace.effective.direct == Some(true);
    ACTIONS.iter().filter(move |action| is_direct || action.key != "write-value")
}

/// The value as it was entered. Browsers send a line break as two characters.
fn text(form: &FormData) -> String {
    form.exact("value").replace("\r\n", "\n")
}

/// The edit of one key, in a list as the API takes it.
pub(super) fn edits(form: &FormData) -> Value {
    let put = match form.get("becomes") {
        "inherit" => json!("inherit"),
        "delete" => json!("delete"),
        _ => json!({ "set": new_value(form) }),
    };

    let mut edit = json!({ "key": form.get("key"), "put": put });
    if let Ok(version) = form.get(VERSION).parse::<u32>() {
        edit["expect"] = json!(version);
    }
    json!([edit])
}

/// The value that a form sets, with its type, description and tags. Empty fields are left out, and so stay unchanged.
fn new_value(form: &FormData) -> Value {
    let text = text(form);
    let value = match form.get("kind") {
        // Invalid JSON was refused by `check`.
        "json" => exact_json::read(text.as_bytes()).unwrap_or_default(),
        // A secret is not shown in the form: an empty one is unchanged.
        "secret" if text.is_empty() => Value::Null,
        _ => json!(text),
    };

    let mut set = json!({ "value": value });
    for name in ["kind", "description"] {
        if !form.get(name).is_empty() {
            set[name] = json!(form.get(name));
        }
    }
    if !form.get("tags").is_empty() {
        set["tags"] = form.get("tags").split_whitespace().collect();
    }
    set
}

/// What is wrong with a JSON text.
pub(super) fn json_fault(text: &str) -> Option<String> {
    match exact_json::read::<Value>(text.as_bytes()) {
        Ok(value) if !exact_json::is_lost(&value) => None,
        Ok(_) => Some(format!("is invalid: {}", exact_json::LOST)),
        Err(error) => Some(format!("is not JSON: {error}")),
    }
}

pub(super) fn check(form: &FormData) -> Option<String> {
    if ["inherit", "delete"].contains(&form.get("becomes")) {
        return None;
    }
    let fault = match form.get("kind") {
        _ if !form.has("value") => Some("is missing".to_owned()),
        "json" => json_fault(&text(form)),
        _ => None,
    };
    fault.map(|fault| format!("the value of {} {fault}", form.get("key")))
}

/// The arguments of `holdfast config set`, `draft` and `edit` for one key.
pub(super) fn edit_arguments(form: &FormData) -> Vec<String> {
    let key = form.get("key");
    let mut arguments = match form.get("becomes") {
        "delete" => vec!["--hide".to_owned(), key.to_owned()],
        "inherit" => vec!["--unset".to_owned(), key.to_owned()],
        _ if !form.has("value") => vec!["--unset".to_owned(), key.to_owned()],
        _ => {
            let text = text(form);
            // Shells remember commands, and refuse very long ones.
            let mut arguments = if form.is_secret() || text.len() > ARGUMENT_BYTES_MAX {
                vec!["--from-file".to_owned(), format!("{key}=FILE")]
            } else {
                vec![format!("{key}={text}")]
            };
            for (option, name) in [("--type", "kind"), ("--description", "description")] {
                arguments.extend([option.to_owned(), form.get(name).to_owned()]);
            }
            arguments.extend(repeated("--tag", form.get("tags")));
            arguments
        }
    };
    arguments.extend(["--if-version".to_owned(), form.get(VERSION).to_owned()]);
    arguments
}

/// Adds a value to the forms: its type, text, description and tags. A value that is too long for a form can only be
/// removed with one.
pub(super) fn fill_in(forms: Forms, side: Side<'_>) -> Forms {
    let Some(text) = editable(side) else {
        return forms.value("becomes", "inherit").omit(&["kind", "value", "description", "tags"]);
    };
    let tags = side.tags.unwrap_or_default().iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    forms
        .value("kind", side.kind)
        .value("value", text)
        .value("description", side.description.unwrap_or_default())
        .value("tags", tags)
}

/// A value as the text of a form; none if it is too long for one.
pub(super) fn editable(side: Side<'_>) -> Option<String> {
    let text = match side.value.as_str() {
        _ if side.kind == ValueKind::Secret => String::new(),
        Some(text) if side.kind != ValueKind::Json => text.to_owned(),
        _ => side.lines().join("\n"),
    };
    (text.len() <= DISPLAY_BYTES_MAX).then_some(text)
}

/// The command that reads a value from a file, if it is too long for a form.
pub(super) fn from_file(command: &str, key: &ConfigKey, side: Side<'_>) -> Html {
    let file = shell::quoted(&format!("{key}=FILE"));
    html! {
        @if editable(side).is_none() {
            p .command { "Too long for a form. Read it from a file: " code { (command) " --from-file " (file) } }
        }
    }
}

/// A value in its lines.
pub(super) fn value(side: Option<Side<'_>>) -> Html {
    side.map_or_else(|| html! { "no value" }, |side| value_up_to(DISPLAY_BYTES_MAX, side))
}

/// A value, cut after so many bytes.
pub(super) fn value_up_to(limit: usize, side: Side<'_>) -> Html {
    if !side.is_short() {
        let text = config_display::visible(&side.lines().join("\n"));
        return lines(limit, &text, |text| html! { (text) });
    }
    html! { @if side.bytes().is_empty() { "(empty)" } @else { code { (side.short()) } } }
}

fn lines(limit: usize, text: &str, render: fn(&str) -> Html) -> Html {
    let end = text.floor_char_boundary(limit);
    html! {
        pre tabindex="0" { (render(&text[..end])) }
        @if end < text.len() { p .note { (text.len() - end) " more bytes: use the command line" } }
    }
}

/// The lines of a difference, coloured by their signs.
fn diff(limit: usize, all: &[String]) -> Html {
    let mut shown_lines = Vec::new();
    for line in all {
        let unindented = line.strip_prefix("      ").unwrap_or(line);
        // Line ends of Windows would not be visible.
        shown_lines.push(unindented.replace('\r', "\\r"));
    }

    lines(limit, &shown_lines.join("\n"), |text| {
        html! {
            @for line in text.split_inclusive('\n') {
                @if line.starts_with('+') { ins .diff-new { (line) } }
                @else if line.starts_with('-') { del .diff-old { (line) } }
                @else { (line) }
            }
        }
    })
}

/// The lines that differ between two values, and the notes of a new one.
pub(super) fn difference(
    limit: usize,
    key: &ConfigKey,
    before: Option<Side<'_>>,
    after: Option<Side<'_>>,
) -> Html {
    let all: Vec<String> = match (before, after) {
        (Some(old), Some(new)) => {
            // The first line is the key, which the table shows already.
            let mut lines = config_display::lines(key, before, after).split_off(1);
            if old.kind != new.kind {
                lines.insert(0, format!("{}, was {}", new.kind, old.kind));
            }
            lines
        }
        (None, Some(after)) => config_display::notes(None, after),
        (_, None) => Vec::new(),
    };
    html! {
        @if !all.is_empty() {
            @if before.is_some() { p .note { "Difference:" } }
            (diff(limit, &all))
        }
    }
}

/// A row in the history of a key.
struct Version<'a> {
    row: &'a VersionRow,
    after: Option<&'a ValueRow>,
    before: Option<&'a ValueRow>,
}

struct PageData {
    key: ConfigKey,
    namespace: NamespaceRow,
    value: Option<ValueRow>,
    layers: Vec<LayerRow>,
    /// The newest first, each with its value if it has one.
    versions: Vec<(VersionRow, Option<ValueRow>)>,
    now: Timestamp,
}

/// `GET /config/{namespace}/values/{key}`
pub(crate) async fn show(page: PageContext, Path((path, key)): Path<(String, String)>) -> Response {
    let page = Arc::new(page);
    let data = collect(&page, &path, &key).await;
    let content = render_values(&page, data, render_with_forms).await;
    page.render(&key, Refresh::OnEvents, content)
}

fn render_with_forms(page: &PageContext, data: &PageData) -> Html {
    let newest = data.versions.first().map_or(0, |(row, _)| row.version).to_string();
    let is_newest = page.url.param("cursor").is_empty();
    let mut forms = Forms::default()
        .hidden("namespace", &data.namespace.path)
        .hidden("key", &data.key)
        .hidden(VERSION, if is_newest { &newest } else { "" });
    if let Some(row) = &data.value {
        forms = fill_in(forms, Side::from(row));
    }

    // The history was read with one version more than the page shows.
    let mut older = None;
    if data.versions.len() > VERSIONS {
        let (last_shown, _) = &data.versions[VERSIONS - 1];
        older = Some(last_shown.version.to_string());
    }
    let title = html! { (data.key) span .quiet { " in " } (namespace_link(&data.namespace.path)) };

    html! {
        (head(title, &forms.collapsed(page, actions(&data.namespace))))
        (render(data))
        (next_page(page, older.as_deref()))
    }
}

async fn collect(page: &PageContext, path: &str, key: &str) -> ApiResult<PageData> {
    let path_params = [path, key];
    let namespace = page.get(&routes::NAMESPACE, &[path], "").await?;
    let layers = page.get(&routes::VALUE_EXPLAIN, &path_params, "").await?.rows;

    // One more version is read than is shown, to compare the last one with.
    let history_query = query(&[("limit", &(VERSIONS + 1)), ("cursor", &page.url.param("cursor"))]);
    let history = optional(page.get(&routes::VALUE_HISTORY, &path_params, &history_query).await)?;
    let mut versions = Vec::new();
    for row in history.into_iter().flat_map(|page: Page<VersionRow>| page.rows) {
        let value = match row.kind {
            Some(_) => {
                optional(page.get(&routes::VALUE, &path_params, &query(&[("version", &row.version)])).await)?
            }
            None => None,
        };
        versions.push((row, value));
    }

    let key = key
        .parse()
        .map_err(|error: holdfast_types::ParseError| Problem::new(Code::InvalidRequest, error.to_string()))?;
    let value = optional(page.get(&routes::VALUE, &path_params, "").await)?;
    Ok(PageData { key, namespace, value, layers, versions, now: page.now })
}

/// None instead of a problem if there is no such thing.
fn optional<T>(result: ApiResult<T>) -> ApiResult<Option<T>> {
    match result {
        Err(problem) if problem.code == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Renders a key: its value, the namespaces that it is inherited through, and its versions.
fn render(data: &PageData) -> Html {
    let path = &data.namespace.path;
    let key = &data.key;
    let current_value = match &data.value {
        Some(row) => value_details(data, row),
        None => html! { p { "No value." } },
    };

    html! {
        (card("value", "Value", &current_value))
        (layers_table(&data.layers))
        (history_table(data))
        (components::command(&format!("holdfast config explain {path} {key}")))
    }
}

fn value_details(data: &PageData, row: &ValueRow) -> Html {
    let path = &data.namespace.path;
    let verb = if data.namespace.effective.direct == Some(true) { "set" } else { "draft" };
    let tags: Vec<String> = row.tags.iter().map(ToString::to_string).collect();

    html! {
        div { (value(Some(Side::from(row)))) }
        dl {
            dt { "Type" } dd { (row.kind) }
            dt { "Defined in" }
            dd { (namespace_link(&row.from)) ", version " (row.version) ", release " (row.release) }
            @if !row.description.is_empty() { dt { "Description" } dd { (row.description) } }
            @if !tags.is_empty() { dt { "Tags" } dd { (tags.join(", ")) } }
        }
        (from_file(&format!("holdfast config {verb} {path}"), &data.key, Side::from(row)))
    }
}

fn layers_table(layers: &[LayerRow]) -> Html {
    let columns: [Column<'_, LayerRow>; 3] = [
        ("Namespace", &|layer| namespace_link(&layer.namespace)),
        ("Result", &|layer| match layer.effect {
            LayerEffect::Holds => badge(Tone::Ok, layer.effect.as_str()),
            _ => html! { (layer.effect.as_str()) },
        }),
        ("Value", &|layer| match &layer.value {
            Some(row) => html! { code { (Side::from(row).short()) } },
            None => or_dash(None::<u8>),
        }),
    ];
    table("layers", "Inheritance, this namespace first", "none", layers, &columns)
}

fn history_table(data: &PageData) -> Html {
    let mut versions = Vec::new();
    for (index, (row, value)) in data.versions.iter().take(VERSIONS).enumerate() {
        let older_value = data.versions.get(index + 1).and_then(|(_, value)| value.as_ref());
        versions.push(Version { row, after: value.as_ref(), before: older_value });
    }

    let columns: [Column<'_, Version<'_>>; 6] = [
        ("Version", &|version| html! { "version " (version.row.version) }),
        ("Time", &|version| time(version.row.at, data.now)),
        ("Author", &|version| author(&version.row.by)),
        ("Change", &|version| html! { (version.row.became) }),
        ("Value or difference", &|version| value_or_difference(&data.key, version)),
        (
            "Published",
            &|Version { row, .. }| html! { "release " (row.release) ", event " (event_link(row.event)) },
        ),
    ];
    table("history", "Versions, newest first", "none in this namespace", &versions, &columns)
}

/// Shows the difference to the previous version, or the value itself if that difference is only one line.
fn value_or_difference(key: &ConfigKey, version: &Version<'_>) -> Html {
    let after = version.after.map(Side::from);
    let preview = config_display::preview(key, version.before.map(Side::from), after);
    if preview.len() == 1 { value(after) } else { diff(DISPLAY_BYTES_MAX, &preview) }
}

/// `GET /config/{namespace}/compare`: what differs between two releases.
pub(crate) async fn compare(page: PageContext, Path(path): Path<String>) -> Response {
    let page = Arc::new(page);
    let comparison = compared(&page, &path).await;
    let content = render_values(&page, comparison, render_comparison).await;
    page.render("Compare releases", Refresh::Never, content)
}

async fn compared(page: &PageContext, path: &str) -> ApiResult<(NamespacePath, Page<ComparedRow>)> {
    let [from, to, cursor] = ["from", "to", "cursor"].map(|name| page.url.param(name));
    let path: NamespacePath = path
        .parse()
        .map_err(|error: holdfast_types::ParseError| Problem::new(Code::InvalidRequest, error.to_string()))?;
    let rows = query(&[("from", &from), ("to", &to), ("cursor", &cursor)]);
    let rows = page.get(&routes::COMPARE, &[path.as_str()], &rows).await?;
    Ok((path, rows))
}

/// Renders the values that differ between two releases of a namespace, below the form that chooses the releases.
fn render_comparison(page: &PageContext, (path, rows): &(NamespacePath, Page<ComparedRow>)) -> Html {
    // Without `from`, a release is compared with the one before it.
    let to = page.url.param("to").parse::<u32>().ok();
    let default_from = to.map(|release| release.saturating_sub(1));
    let from = page.url.param("from").parse::<u32>().ok().or(default_from);
    let old_title = release_title(from, "Previous release");
    let new_title = release_title(to, "Newest release");

    let mut command = format!("holdfast config diff {path}");
    if let Some(from) = from {
        command.push_str(&format!(" {from}"));
    }
    if let Some(to) = to {
        command.push_str(&format!(" {to}"));
    }

    html! {
        h1 { (namespace_link(path)) ": " (old_title) " and " (new_title) }
        form .choose method="get" action={ (namespace_url(path)) "/compare" } role="search" aria-label="Releases" {
            @for (name, label, value) in [("from", "From release", from), ("to", "To release", to)] {
                p {
                    label for=(name) { (label) }
                    input id=(name) name=(name) type="number" min="0" value=[value];
                }
            }
            p { button { "Compare" } }
        }

        (table("", "Differences", "none", &rows.rows, &[
            ("Key", &|row: &ComparedRow| key_link(path, row.key.as_str())),
            (&old_title, &|row| html! { div .diff-old { (value(row.before.as_ref().map(Side::from))) } }),
            (&new_title, &new_value_cell),
        ]))
        (next_page(page, rows.next.as_deref()))
        (components::command(&command))
    }
}

/// Renders the newer value of a key, and how it differs from the older one.
fn new_value_cell(row: &ComparedRow) -> Html {
    let before = row.before.as_ref().map(Side::from);
    let after = row.after.as_ref().map(Side::from);
    html! { div .diff-new { (value(after)) } (difference(DISPLAY_BYTES_MAX, &row.key, before, after)) }
}

fn release_title(release: Option<u32>, otherwise: &str) -> String {
    match release {
        Some(0) => "Before the first release".to_owned(),
        Some(release) => format!("Release {release}"),
        None => otherwise.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};
    use holdfast_golden::assert_wording;

    #[test]
    fn form_maps_to_edit_and_cli_command() {
        let typed =
            form(&[("namespace", "shop/prod"), ("key", "motd"), ("kind", "text"), ("value", "a\r\nb ")]);
        let write = action("write-value");
        assert_eq!(write.path(&typed, "main"), "/v1/orgs/main/config/shop%2Fprod/values");
        let set = json!({ "set": { "kind": "text", "value": "a\nb " } });
        assert_eq!(
            write.request_body(&typed),
            json!({ "edits": [{ "key": "motd", "put": set }], "note": "" })
        );
        assert_eq!(write.command_line(&typed), "holdfast config set shop/prod 'motd=a\nb ' --type text");
        let plain = form(&[("namespace", "shop"), ("key", "a"), ("kind", ""), ("value", "b")]);
        assert_eq!(edits(&plain), json!([{ "key": "a", "put": { "set": { "value": "b" } } }]));
        assert_eq!(write.command_line(&plain), "holdfast config set shop a=b");
        let unset = form(&[("namespace", "shop"), ("key", "a"), ("becomes", "inherit"), ("title", "less")]);
        assert_eq!(edits(&unset), json!([{ "key": "a", "put": "inherit" }]));
        assert_eq!(
            action("draft-change").command_line(&unset),
            "holdfast config draft shop --title less --unset a"
        );
    }

    #[test]
    fn invalid_json_is_not_sent() {
        let invalid = form(&[("key", "a"), ("kind", "json"), ("value", "{\"b\": }")]);
        let fault = check(&invalid).expect("a fault");
        let (cause, _parser_error) = fault.split_once(": ").expect("a cause");
        assert_wording!("invalid JSON", cause);
        let valid = form(&[("key", "a"), ("kind", "json"), ("value", "{\"b\": 1}")]);
        assert_eq!(check(&valid), None);
        assert_eq!(edits(&valid)[0]["put"]["set"]["value"], json!({ "b": 1 }));
        assert!(
            check(&form(&[("key", "a"), ("becomes", "set")])).is_some(),
            "a value that is not there is not empty"
        );
    }

    fn row(text: &str, version: u32) -> ValueRow {
        let row = json!({ "key": "motd", "kind": "text", "value": text, "from": "shop", "version": version, "release": 1,
            "event": 5 });
        serde_json::from_value(row).expect("a row")
    }

    #[test]
    fn value_shows_origin_and_version_diffs() {
        let version = |number: u32| -> VersionRow {
            let row = json!({ "version": number, "release": number, "became": "set", "kind": "text", "bytes": 4,
                "event": 5, "at": 1000, "by": { "id": "tok_1", "name": "<ann>" } });
            serde_json::from_value(row).expect("a version")
        };
        let namespace = json!({ "id": holdfast_types::NamespaceId::from_u128(1), "path": "shop/prod", "description": "",
            "settings": {}, "effective": {}, "release": 2, "values": 1, "bytes": 9, "open_changes": 0, "changed": 5 });
        let layers = json!([{ "namespace": "shop/prod", "effect": "nothing" },
            { "namespace": "shop", "effect": "holds", "value": row("a\n<b>\nd\n", 2) }]);
        let data = PageData {
            key: "motd".parse().expect("a key"),
            namespace: serde_json::from_value(namespace).expect("a namespace"),
            value: Some(row("a\n<b>\nd\n", 2)),
            layers: serde_json::from_value(layers).expect("layers"),
            versions: vec![
                (version(2), Some(row("a\n<b>\nd\n", 2))),
                (version(1), Some(row("a\nc\nd\n", 1))),
            ],
            now: Timestamp::from_ms(2000),
        };
        let text = render(&data).into_string();
        for part in [
            "in effect",
            "&lt;ann&gt;",
            "- c\n</del><ins class=\"diff-new\">+ &lt;b&gt;",
            "holdfast config explain shop/prod motd",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("<b>") && !text.contains("--from-file motd=FILE"), "{text}");
        let data = PageData { value: Some(row(&"x".repeat(20 << 10), 3)), ..data };
        let text = render(&data).into_string();
        assert!(text.contains("holdfast config draft shop/prod --from-file motd=FILE"), "{text}");
    }
}
