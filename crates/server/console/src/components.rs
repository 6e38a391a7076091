//! Parts of pages: times, tables, problems, JSON values.

use holdfast_api::{
    Difference, InstanceRow, InstanceState, Outcome, PlanGroup, Problem, StateClass, StateLabel,
    pagination::{Cell, Listed},
    rounded_size,
    routes::fill,
};
use holdfast_types::{ByteSize, EnvHealth, EventId, Timestamp};
use maud::{Html, html};
use serde_json::Value;

/// Characters of a short id. The search needs at least as many.
const SHORT_ID_CHARS: usize = 6;

/// The age of a time, which the script updates. Pointing at it shows the time.
pub(crate) fn time(at: Timestamp, now: Timestamp) -> Html {
    html! { time title=(utc(at)) data-since=(at.as_ms()) datetime=(at) { (ago(at, now)) } }
}

/// A time with its age, for records.
pub(crate) fn exact_time(at: Timestamp, now: Timestamp) -> Html {
    html! { span .unbroken { (utc(at)) } " " span .unbroken.quiet { "(" (time(at, now)) ")" } }
}

/// A time to the second, as in `2026-12-30 14:05:00 UTC`.
pub(crate) fn utc(at: Timestamp) -> String {
    let whole = at.to_string();
    format!("{} {} UTC", whole.get(..10).unwrap_or_default(), whole.get(11..19).unwrap_or_default())
}

pub(crate) fn maybe_time(at: Option<Timestamp>, now: Timestamp, otherwise: &str) -> Html {
    match at {
        Some(at) => time(at, now),
        None => html! { (otherwise) },
    }
}

fn ago(at: Timestamp, now: Timestamp) -> String {
    if at.as_ms().abs_diff(now.as_ms()) < 1000 {
        "just now".to_owned()
    } else if at > now {
        format!("in {}", span(at.since(now).as_ms()))
    } else {
        format!("{} ago", span(now.since(at).as_ms()))
    }
}

/// A duration in its largest unit, rounded down.
pub(crate) fn span(ms: u64) -> String {
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..120_000 => format!("{} s", ms / 1000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / 86_400_000),
    }
}

/// A size as the command line shows it, but `512 MiB` for `512.0 MiB`.
pub(crate) fn size(size: ByteSize) -> String {
    rounded_size(size).replace(".0 ", " ")
}

/// The end of an id. Ids begin with their time, so their ends tell them apart.
pub(crate) fn id_suffix(id: impl std::fmt::Display) -> String {
    let mut text = id.to_string();
    text.split_off(text.len().saturating_sub(SHORT_ID_CHARS))
}

/// The end of an id. Pointing at it shows all of it.
pub(crate) fn short_id(id: impl std::fmt::Display) -> Html {
    html! { span .id title=(id.to_string()) { (id_suffix(id)) } }
}

/// The value, or a dash that screen readers call "none".
pub(crate) fn or_dash(value: Option<impl std::fmt::Display>) -> Html {
    match value {
        Some(value) => html! { (value.to_string()) },
        None => html! { span aria-label="none" role="img" { "–" } },
    }
}

/// The colour of a state, from best to worst. It always comes with a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Ok,
    /// Neither good nor bad: stopped, superseded.
    Idle,
    /// Under way, or waiting for a user.
    Busy,
    Warn,
    Bad,
}

impl Tone {
    /// The CSS class that sets `--tone` and `--tint`.
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Idle => "idle",
            Self::Busy => "busy",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }

    pub(crate) const fn of(health: EnvHealth) -> Self {
        match health {
            EnvHealth::Healthy => Self::Ok,
            EnvHealth::Stopped | EnvHealth::Asleep | EnvHealth::Maintenance => Self::Idle,
            EnvHealth::Deploying => Self::Busy,
            EnvHealth::Degraded | EnvHealth::Unknown => Self::Warn,
            EnvHealth::Down => Self::Bad,
        }
    }

    /// The tone of a lifecycle state.
    pub(crate) fn of_state(state: impl Into<StateLabel>) -> Self {
        match state.into().class {
            StateClass::Good => Self::Ok,
            StateClass::Idle => Self::Idle,
            StateClass::Busy => Self::Busy,
            StateClass::Warning => Self::Warn,
            StateClass::Bad => Self::Bad,
        }
    }
}

/// A state as a coloured word. The stylesheet capitalises it.
pub(crate) fn badge(tone: Tone, word: impl std::fmt::Display) -> Html {
    html! { span class={ "badge " (tone.class()) } { (word.to_string()) } }
}

/// The verdict on an environment as a badge.
pub(crate) fn health(health: EnvHealth) -> Html {
    badge(Tone::of(health), health)
}

/// A lifecycle state as a badge.
pub(crate) fn state(state: impl Into<StateLabel>) -> Html {
    let label: StateLabel = state.into();
    badge(Tone::of_state(label), label.word.replace('_', " "))
}

/// The colour and word of an instance's state. One that crashes is `booting` like a new one, and must not look like it.
pub(crate) fn instance_state(row: &InstanceRow) -> (Tone, &str) {
    match row.state {
        InstanceState::Allocated
        | InstanceState::Preparing
        | InstanceState::Booting
        | InstanceState::Running
            if row.reason.is_some_and(|reason| reason != holdfast_types::plan::Reason::VolumeInUse) =>
        {
            (Tone::Bad, if row.restarts > 0 { "crashing" } else { "failing" })
        }
        state => (Tone::of_state(state), state.as_str()),
    }
}

/// The state of an instance as a badge.
pub(crate) fn instance_badge(row: &InstanceRow) -> Html {
    let (tone, word) = instance_state(row);
    badge(tone, word)
}

/// A text above a bar that turns yellow at 80 % and red at 95 %. The text has the figure: screen readers skip the bar.
pub(crate) fn meter(text: impl std::fmt::Display, part: u64, whole: u64) -> Html {
    let percent = (part.saturating_mul(100) / whole.max(1)).min(100);
    let tone = match percent {
        95.. => Some("bad"),
        80.. => Some("warn"),
        _ => None,
    };
    html! { (text.to_string()) progress class=[tone] max="100" value=(percent) aria-hidden="true" {} }
}

/// Bytes in use with their limit: `24 MiB of 64 MiB`.
pub(crate) fn size_of_limit(used: u64, limit: u64) -> String {
    format!("{} of {}", size(ByteSize::from_bytes(used)), size(ByteSize::from_bytes(limit)))
}

/// The text of [`size_of_limit`] above a bar.
pub(crate) fn size_meter(used: u64, limit: u64) -> Html {
    meter(size_of_limit(used, limit), used, limit)
}

/// Links to the parts of something: URL, title, and whether it is the open one.
pub(crate) fn tabs<'a>(
    label: &str,
    tabs: impl IntoIterator<Item = (impl AsRef<str>, &'a str, bool)>,
) -> Html {
    html! {
        nav .tabs aria-label=(label) {
            @for (url, title, is_open) in tabs { a href=(url.as_ref()) aria-current=[is_open.then_some("page")] { (title) } }
        }
    }
}

/// Whether a fragment has no content.
pub(crate) fn is_empty(fragment: &Html) -> bool {
    fragment.clone().into_string().is_empty()
}

/// The title of a page, and its main actions, which are updated while it is open.
pub(crate) fn head(title: impl maud::ToHtml, toolbar: &Html) -> Html {
    html! { div .head { h1 { (title) } div .toolbar #toolbar data-renewed { (toolbar) } } }
}

/// A box with a heading, which is updated while the page is open.
pub(crate) fn card(id: &str, title: &str, content: &Html) -> Html {
    html! { section .card id=(id) data-renewed aria-label=(title) { h2 { (title) } (content) } }
}

/// A column of a table: its heading and the cell of a row.
pub(crate) type Column<'a, T> = (&'a str, &'a dyn Fn(&T) -> Html);

/// Renders a table that screen readers can use: it has a caption, and the first cell of each row names the row.
///
/// A table with an `id` is updated while the page is open. Without rows, the text `empty` is shown instead.
pub(crate) fn table<'a, T: 'a>(
    id: &str,
    caption: &str,
    empty: &str,
    rows: impl IntoIterator<Item = &'a T>,
    columns: &[Column<'_, T>],
) -> Html {
    let mut rows = rows.into_iter().peekable();
    let has_id = !id.is_empty();

    html! {
        div .card.list id=[has_id.then_some(id)] data-renewed[has_id] {
            @if rows.peek().is_none() {
                p .none { strong { (caption) } ": " (empty) }
            } @else {
                div .scroll role="region" aria-label=(caption) tabindex="0" {
                    table {
                        caption { (caption) }
                        thead { tr { @for (heading, _) in columns { th scope="col" { (heading) } } } }
                        tbody { @for row in rows { (table_row(row, columns)) } }
                    }
                }
            }
        }
    }
}

/// On a phone each row is a card, in which `data-label` stands for the heading of the column.
fn table_row<T>(row: &T, columns: &[Column<'_, T>]) -> Html {
    html! {
        tr {
            @for (index, (heading, cell)) in columns.iter().enumerate() {
                @if index == 0 {
                    th scope="row" { (cell(row)) }
                } @else {
                    td data-label=(heading) { (cell(row)) }
                }
            }
        }
    }
}

/// A table with the columns that the type of its rows declares, which the command line shows too.
pub(crate) fn list<'a, T: Listed>(
    id: &str,
    caption: &str,
    rows: impl IntoIterator<Item = &'a T>,
    now: Timestamp,
) -> Html {
    list_with(id, caption, rows, now, None)
}

/// Like [`list`], with an optional last column for the actions of a row.
pub(crate) fn list_with<'a, T: Listed>(
    id: &str,
    caption: &str,
    rows: impl IntoIterator<Item = &'a T>,
    now: Timestamp,
    last: Option<Column<'_, T>>,
) -> Html {
    let cells: Vec<_> =
        T::COLUMNS.iter().map(|(_, value)| move |row: &T| cell(&value(row, now), now)).collect();
    let mut columns: Vec<Column<'_, T>> =
        T::COLUMNS.iter().zip(&cells).map(|((heading, _), cell)| (*heading, cell as _)).collect();
    if let Some(last) = last {
        columns.push(last);
    }
    table(id, caption, T::EMPTY, rows, &columns)
}

fn cell(cell: &Cell, now: Timestamp) -> Html {
    match cell {
        Cell::None => or_dash(None::<u8>),
        Cell::State(label) => state(*label),
        Cell::Text(text) => html! { (text) },
        Cell::Id(id) => html! { span .id { (id) } },
        Cell::Time(at) | Cell::Ago(at) => time(*at, now),
        Cell::Environments(all) => html! {
            @for (index, (app, env)) in all.iter().enumerate() {
                @if index > 0 { ", " }
                (env_link(app.as_str(), env.as_str()))
            }
        },
    }
}

/// The beginning of a digest, as Docker shows it; pointing at it shows all of it. Other text stays as it is.
pub(crate) fn short_digest(text: &str) -> Html {
    if text.parse::<holdfast_types::Digest>().is_ok()
        && let Some(short) = text.get(..19)
    {
        return html! { span title=(text) { (short) "…" } };
    }
    html! { (text) }
}

/// The short plan of some differences. With an id, the table is updated while the page is open.
pub(crate) fn differences(id: &str, caption: &str, changes: &[Difference]) -> Html {
    let groups = holdfast_api::short_plan(changes);
    table(id, caption, "no changes", &groups, &[("What", &changed_subject), ("Change", &change_details)])
}

fn changed_subject(group: &PlanGroup) -> Html {
    html! {
        span .diff-path {
            @if group.mark == '+' { ins .ok { "+ " (group.subject) } }
            @else if group.mark == '-' { del .bad { "- " (group.subject) } }
            @else { "~ " (group.subject) }
        }
    }
}

fn change_details(group: &PlanGroup) -> Html {
    html! {
        div .diff-details {
            @for detail in &group.details { div { (detail) } }
            @if group.details.is_empty() && group.mark == '-' { "removed" }
        }
    }
}

/// A link to an event in the list of events.
pub(crate) fn event_link(event: EventId) -> Html {
    html! { a href={ "/events?after=" (event.get().saturating_sub(1)) } { (event) } }
}

pub(crate) const fn outcome(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Executed => "executed",
        Outcome::NotExecuted => "not executed",
        Outcome::Unknown => "unknown",
    }
}

pub(crate) fn problem(problem: &Problem) -> Html {
    html! {
        section .notice.bad.problem role="alert" {
            h2 { (problem.title) }
            p { (problem.detail) }
            dl {
                dt { "Code" } dd { code { (problem.code) } }
                dt { "Outcome" } dd { (outcome(problem.outcome)) }
                @if let Some(path) = &problem.path { dt { "Field" } dd { code { (path) } } }
                @if let Some(hint) = &problem.hint { dt { "Next step" } dd { (hint) } }
                @if let Some(id) = &problem.request_id {
                    dt { "Request" } dd { a href={ "/requests?id=" (id) } { (id) } }
                }
            }
        }
    }
}

/// The notice for a part of a page whose read has failed.
pub(crate) fn unreadable(what: &str, problem: &Problem) -> Html {
    html! { p .notice.warn { strong { "Cannot read " (what) ": " } (problem.detail) } }
}

/// Any JSON: an object as names and values, a list of objects as a table.
pub(crate) fn json_value(caption: &str, value: &Value) -> Html {
    match value {
        Value::Array(rows) if rows.iter().all(Value::is_object) && !rows.is_empty() => {
            json_table(caption, rows)
        }
        Value::Object(fields) if fields.is_empty() => html! {},
        Value::Object(fields) => html! {
            dl { @for (name, value) in fields { dt { (name) } dd { (text(value)) } } }
        },
        Value::Null => html! {},
        other => html! { p { (caption) ": " (text(other)) } },
    }
}

/// Renders objects as a table, with a column for each key that any of them has.
fn json_table(caption: &str, rows: &[Value]) -> Html {
    let mut headings: Vec<&str> = Vec::new();
    for key in rows.iter().filter_map(Value::as_object).flat_map(|row| row.keys()) {
        if !headings.contains(&key.as_str()) {
            headings.push(key);
        }
    }

    let mut cells = Vec::new();
    for &key in &headings {
        cells.push(move |row: &Value| html! { (text(&row[key])) });
    }
    let columns: Vec<Column<'_, Value>> =
        headings.iter().zip(&cells).map(|(heading, cell)| (*heading, cell as _)).collect();
    table("", caption, "none", rows, &columns)
}

/// JSON in one line.
fn text(value: &Value) -> String {
    match value {
        Value::Null => "unknown".to_owned(),
        Value::String(text) => text.clone(),
        Value::Bool(true) => "yes".to_owned(),
        Value::Bool(false) => "no".to_owned(),
        Value::Array(all) if all.is_empty() => "none".to_owned(),
        Value::Array(all) => all.iter().map(text).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let pairs = fields.iter().map(|(name, value)| format!("{name} {}", text(value)));
            pairs.collect::<Vec<_>>().join(", ")
        }
        other => other.to_string(),
    }
}

/// A list under a heading; nothing if it is empty.
pub(crate) fn sentences(heading: &str, all: &[String]) -> Html {
    html! {
        @if !all.is_empty() {
            h2 { (heading) }
            ul { @for sentence in all { li { (sentence) } } }
        }
    }
}

/// The equivalent command.
pub(crate) fn command(line: &str) -> Html {
    html! { p .command { "Command line: " code { (line) } } }
}

/// A link to the page of an environment.
pub(crate) fn env_link(app: &str, env: &str) -> Html {
    html! { a href=(fill("/apps/{app}/{env}", &[app, env])) { (app) "/" (env) } }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::{assert_wording, element_text};
    use serde_json::json;

    #[test]
    fn timestamp_shows_age() {
        let at = Timestamp::from_ms(951_782_400_000);
        let now = Timestamp::from_ms(951_782_465_000);
        let text = exact_time(at, now).into_string();
        assert!(text.contains("2000-02-29 00:00:00 UTC") && text.contains("65 s"), "{text}");
        assert_wording!("past time", element_text(&text, &["<time"]));
        let future = time(now, at).into_string();
        assert!(future.contains("65 s"), "{future}");
        assert_wording!("future time", element_text(&future, &["<time"]));
        for (ms, text) in [(999, "999 ms"), (119_999, "119 s"), (120_000, "2 min"), (172_800_000, "2 d")] {
            assert_eq!(span(ms), text);
        }
        assert_eq!(size(ByteSize::from_mib(512)), "512 MiB");
        assert_eq!(size(ByteSize::from_mib(1536)), "1.5 GiB");
        assert_eq!(size(ByteSize::from_bytes(17)), "17 B");
    }

    #[test]
    fn all_text_is_escaped() {
        let evil = "<script>alert(1)</script>\"'&";
        let problem_ = Problem::new(holdfast_api::Code::NotFound, evil).with_hint(evil).with_path(evil);
        let row = json!([{ "a": evil, evil: [evil, { "b": evil }] }]);
        for part in [
            problem(&problem_),
            json_value(evil, &row),
            json_value("x", &row[0]),
            json_value(evil, &json!(evil)),
            sentences(evil, &[evil.to_owned()]),
            command(evil),
            table("x", evil, evil, &[evil], &[(evil, &|text: &&str| html! { (text) })]),
            or_dash(Some(evil)),
        ] {
            let text = part.into_string();
            assert!(!text.contains("<script") && text.contains("&lt;script"), "{text}");
            assert!(!text.contains("\"'&\""), "an attribute cannot be left: {text}");
        }
    }

    #[test]
    fn object_list_renders_as_table_with_all_columns() {
        let text =
            json_value("Members", &json!([{ "name": "one" }, { "name": "two", "lag": 3, "up": true }]));
        let text = text.into_string();
        for part in ["<caption>Members</caption>", "<th scope=\"col\">lag</th>", "unknown", ">yes</td>"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
