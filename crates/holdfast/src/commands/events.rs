//! `events`

use super::write_progress;
use crate::{
    args::{
        TypedScope,
        time_spec::{Period, When},
    },
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::Args;
use holdfast_api::{EventRow, EventsQuery, routes};
use holdfast_types::{EventId, ResourceKind, Timestamp, limits, plan::Reason, short_id};
use serde_json::Value;

/// Events that are listed unless an option says otherwise.
const DEFAULT_LIMIT: usize = 50;
/// Events of the log in which the last ones of a scope are looked for.
const LOOK_BACK: u64 = 100_000;
/// The fields that say what an event is about. A line shows them with their names.
const NAMED_FIELDS: [&str; 16] = [
    "name", "number", "kind", "process", "only", "task", "replicas", "host", "listen", "serves", "version",
    "size", "health", "outcome", "act", "target",
];
/// The fields that explain an event in words. A line shows the first that the event has.
const TEXT_FIELDS: [&str; 8] = ["summary", "detail", "waiting", "why", "reason", "text", "note", "message"];
/// The fields that hold whole documents. Their keys say nothing about the event.
const DOCUMENT_FIELDS: [&str; 6] = ["manifest", "images", "edits", "labels", "set", "spec"];

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Only list events after this one
    #[arg(long, value_name = "N")]
    pub after: Option<EventId>,
    /// Only list events since this time, as in 2h, 03:10 or "2026-11-20 09:00"; without an offset it is in UTC
    #[arg(long, value_name = "TIME", conflicts_with = "after")]
    pub since: Option<When>,
    /// Only list events before this time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub until: Option<When>,
    /// The maximum number of events [default: 50, or all with --since]
    #[arg(long)]
    pub limit: Option<usize>,
    /// Print new events as they arrive
    #[arg(long, short)]
    pub follow: bool,
}

/// Prints events and, if wished, those that follow.
pub async fn run(context: &Context, args: EventsArgs) -> Result<(), Failure> {
    let mut period = Period::default();
    if args.since.is_some() || args.until.is_some() {
        period = Period::resolve(args.since, args.until, context.time().await?)?;
    }
    let limit = args.limit.unwrap_or(if period.since.is_some() { usize::MAX } else { DEFAULT_LIMIT });

    let mut after = match (args.after, period.since) {
        (Some(after), _) => after,
        (None, Some(since)) => last_before(context, since).await?,
        (None, None) => before_last(context, limit, period.until).await?,
    };
    if args.follow {
        return follow(context, after).await;
    }

    let mut left = limit;
    while left > 0 {
        let query = EventsQuery { after, limit: Some(left.min(limits::PAGE_ROWS)), ..EventsQuery::default() };
        let page = context.read_with(routes::EVENTS, &[], &query).await?;
        let Some(last) = page.events.last() else { break };
        after = last.id;
        for event in &page.events {
            if is_in(&context.typed, event) && period.contains(event.at) {
                left = left.saturating_sub(1);
                print(context.form, event);
            }
        }
        if period.until.is_some_and(|until| last.at >= until) {
            break;
        }
    }
    Ok(())
}

/// Asks the server for the cursor after which the events of `time` and later come.
async fn last_before(context: &Context, time: Timestamp) -> Result<EventId, Failure> {
    let query = EventsQuery { since: Some(time), limit: Some(1), ..EventsQuery::default() };
    let page = context.read_with(routes::EVENTS, &[], &query).await?;
    match page.events.first() {
        None => Ok(page.head),
        Some(first) if first.at >= time => Ok(EventId::new(first.id.get() - 1)),
        // A server of version 1.0 ignores `since`, and answers with its first event.
        Some(_) => Err(Failure::usage(
            "the server cannot find events by their time; that needs version 1.1",
            "holdfast events --after N",
        )),
    }
}

/// Prints the events after a cursor as they arrive.
async fn follow(context: &Context, after: EventId) -> Result<(), Failure> {
    write_progress::stream(
        after,
        async |after: &EventId| context.client.event_stream(*after).await,
        |event: EventRow| {
            if is_in(&context.typed, &event) {
                print(context.form, &event);
            }
            event.id
        },
    )
    .await
}

/// Finds the cursor before the last `count` events of the typed scope that precede `until`. Events of other scopes lie
/// between them, so the search goes back through the log in windows that grow.
async fn before_last(context: &Context, count: usize, until: Option<Timestamp>) -> Result<EventId, Failure> {
    let query = EventsQuery { limit: Some(1), ..EventsQuery::default() };
    let head = match until {
        Some(until) => last_before(context, until).await?.get(),
        None => context.read_with(routes::EVENTS, &[], &query).await?.head.get(),
    };
    let look_back = LOOK_BACK.max(count as u64);

    let mut start = head;
    let mut missing = count;
    while missing > 0 && start > 0 && head - start < look_back {
        let end = start;
        let window = (4 * (head - end)).max(count as u64);
        start = end.saturating_sub(window);

        let ids = ids_in_scope(context, start, end, count.min(limits::PAGE_ROWS)).await?;
        if let Some(first) = ids.iter().nth_back(missing - 1) {
            return Ok(EventId::new(first - 1));
        }
        missing -= ids.len();
    }
    Ok(EventId::new(start))
}

/// Reads the numbers of the events of the typed scope after `start`, up to and including `end`.
async fn ids_in_scope(
    context: &Context,
    start: u64,
    end: u64,
    page_size: usize,
) -> Result<Vec<u64>, Failure> {
    let mut ids = Vec::new();
    let mut after = EventId::new(start);
    while after.get() < end {
        let query = EventsQuery { after, limit: Some(page_size), ..EventsQuery::default() };
        let events = context.read_with(routes::EVENTS, &[], &query).await?.events;
        let Some(last) = events.last().filter(|last| last.id > after) else { break };
        after = last.id;

        for event in &events {
            if is_in(&context.typed, event) && event.id.get() <= end {
                ids.push(event.id.get());
            }
        }
    }
    Ok(ids)
}

/// Whether an event is of the typed `--app` and `--env`.
fn is_in(TypedScope { app, env, .. }: &TypedScope, event: &EventRow) -> bool {
    (app.is_none() || *app == event.app) && (env.is_none() || *env == event.env)
}

/// Prints one event in one line: for a reader or, with `--verbose`, in full.
pub fn print(form: Form, event: &EventRow) {
    if output::is_verbose() {
        print_in_full(form, event);
    } else {
        form.print(event, || output::line(&readable(event)));
    }
}

/// Prints one event in one line, with its number, its ids and all of its data.
pub fn print_in_full(form: Form, event: &EventRow) {
    form.print(event, || {
        output::line(&format!(
            "{:>6}  {}  {:<22} {}  {}  {}",
            event.id,
            output::time(event.at),
            event.kind,
            event.subject.id,
            event.actor,
            event.data
        ))
    });
}

/// Formats an event as one line of text: its time, kind, app and environment, subject, details, and actor.
fn readable(event: &EventRow) -> String {
    let mut parts = Vec::new();
    match (&event.app, &event.env) {
        (Some(app), Some(env)) => parts.push(format!("{app}/{env}")),
        (Some(app), None) => parts.push(app.to_string()),
        (None, _) => {}
    }

    // Leave out the id of the subject if the app and environment above already identify it, or if it would not help.
    let omits_subject_id = matches!(
        event.subject.kind,
        ResourceKind::Cluster
            | ResourceKind::App
            | ResourceKind::Environment
            | ResourceKind::Secrets
            | ResourceKind::Request
    );
    if !omits_subject_id {
        parts.push(short_id(&event.subject.id));
    }

    let mut named_fields = Vec::new();
    for name in NAMED_FIELDS {
        if let Some(value) = field(&event.data, name) {
            named_fields.push(format!("{name} {value}"));
        }
    }
    if !named_fields.is_empty() {
        parts.push(named_fields.join(", "));
    }
    if let Some(explanation) = explanation(&event.data) {
        parts.push(explanation);
    }

    if event.actor != "system" {
        let actor = event.actor_name.clone().unwrap_or_else(|| short_id(&event.actor));
        parts.push(format!("by {actor}"));
    }

    let line = format!("{}  {:<22}  {}", output::time(event.at), event.kind, parts.join("  "));
    line.trim_end().to_owned()
}

/// Why an instance ended or waits, or else the text that the event carries.
fn explanation(data: &Value) -> Option<String> {
    let reason =
        field(data, "reason").and_then(|text| serde_json::from_value::<Reason>(Value::String(text)).ok());
    match reason {
        Some(reason) => Some(reason.predicate(&field(data, "detail").unwrap_or_default())),
        None => TEXT_FIELDS.iter().find_map(|name| field(data, name)),
    }
}

/// A text or a number of an event, also from an object that is nested in it.
fn field(data: &Value, name: &str) -> Option<String> {
    let fields = data.as_object()?;
    match fields.get(name) {
        Some(Value::String(text)) if !text.is_empty() => Some(short_id(text)),
        Some(Value::Number(number)) => Some(number.to_string()),
        _ => {
            let mut nested = fields.iter().filter(|(key, _)| !DOCUMENT_FIELDS.contains(&key.as_str()));
            nested.find_map(|(_, value)| field(value, name))
        }
    }
}
