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
        None => {
            let query = EventsQuery { limit: Some(1), ..EventsQuery::default() };
            let head = context.read_with(routes::EVENTS, &[], &query).await?.head;
            EventId::new(head.get().saturating_sub(args.limit as u64))
        }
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
