//! `events`

use super::write_progress;
use crate::{
    args::TypedScope,
    context::Context,
    failure::Failure,
    output::{self, Form},
};
use clap::Args;
use holdfast_api::{EventRow, EventsQuery, routes};
use holdfast_types::{EventId, limits};

/// Events of the log in which the last ones of a scope are looked for.
const LOOK_BACK: u64 = 100_000;

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Only list events after this one
    #[arg(long, value_name = "N")]
    pub after: Option<EventId>,
    /// The maximum number of events
    #[arg(long, default_value_t = 50)]
    pub limit: usize,
    /// Print new events as they arrive
    #[arg(long, short)]
    pub follow: bool,
}

/// Prints events and, if wished, those that follow.
pub async fn run(context: &Context, args: EventsArgs) -> Result<(), Failure> {
    let mut after = match args.after {
        Some(after) => after,
        None => before_last(context, args.limit).await?,
    };
    if args.follow {
        let open = async |after: &EventId| context.client.event_stream(*after).await;
        let take = |event: EventRow| {
            if is_in(&context.typed, &event) {
                print(context.form, &event);
            }
            event.id
        };
        return write_progress::stream(after, open, take).await;
    }
    let mut left = args.limit;
    while left > 0 {
        let query = EventsQuery { after, limit: Some(left.min(limits::PAGE_ROWS)), wait: false };
        let page = context.read_with(routes::EVENTS, &[], &query).await?;
        let Some(last) = page.events.last() else { break };
        after = last.id;
        for event in page.events.iter().filter(|event| is_in(&context.typed, event)) {
            left = left.saturating_sub(1);
            print(context.form, event);
        }
    }
    Ok(())
}

/// The cursor before the last `count` events that are shown. Those of other scopes lie between them, so it looks further and
/// further back.
async fn before_last(context: &Context, count: usize) -> Result<EventId, Failure> {
    let query = EventsQuery { limit: Some(1), ..EventsQuery::default() };
    let head = context.read_with(routes::EVENTS, &[], &query).await?.head.get();
    let mut start = head;
    let mut left = count;
    while left > 0 && start > 0 && head - start < LOOK_BACK.max(count as u64) {
        let end = start;
        start = end.saturating_sub((4 * (head - end)).max(count as u64));
        let mut after = EventId::new(start);
        let mut shown = Vec::new();
        while after.get() < end {
            let query = EventsQuery { after, limit: Some(count.min(limits::PAGE_ROWS)), wait: false };
            let events = context.read_with(routes::EVENTS, &[], &query).await?.events;
            let Some(last) = events.last().filter(|last| last.id > after) else { break };
            after = last.id;
            let own = events.iter().filter(|event| is_in(&context.typed, event));
            shown.extend(own.map(|event| event.id.get()).filter(|id| *id <= end));
        }
        if let Some(first) = shown.iter().nth_back(left - 1) {
            return Ok(EventId::new(first - 1));
        }
        left -= shown.len();
    }
    Ok(EventId::new(start))
}

/// Whether an event is of the typed `--app` and `--env`.
fn is_in(TypedScope { app, env, .. }: &TypedScope, event: &EventRow) -> bool {
    (app.is_none() || *app == event.app) && (env.is_none() || *env == event.env)
}

/// One event in one line.
pub fn print(form: Form, event: &EventRow) {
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
