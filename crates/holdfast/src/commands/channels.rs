//! `holdfast channels`: notification channels.

use super::{
    delete::{self, DeleteArgs},
    write::Executed,
    write_progress,
};
use crate::{args::declarations::Uses, context::Context, failure::Failure, password};
use clap::{Subcommand, ValueEnum};
use holdfast_api::{ChannelKind, ChannelRequest, ChannelRow, Code, Problem, SecretText, routes};
use holdfast_types::{AlertKind, DurationMs, EventId, Name, limits};
use tokio::time::{Instant, timeout_at};

#[derive(Debug, Subcommand)]
pub enum ChannelsVerb {
    /// List the notification channels of the org
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Create a channel. Holdfast asks for its URL, or reads it from standard input
    ///
    /// With --app, the channel gets only the alerts of that app.
    #[command(add = Uses::WRITE | Uses::APP)]
    Create {
        /// The name of the channel
        name: Name,
        /// The format of the messages
        #[arg(long)]
        kind: Kind,
        /// Send this kind of notification. Can be repeated [default: all]
        #[arg(long = "alert", value_name = "ALERT", value_parser = AlertKind::ALL.map(AlertKind::as_str))]
        alerts: Vec<String>,
        /// Send e-mail to this address. Can be repeated
        #[arg(long, value_name = "ADDRESS")]
        to: Vec<String>,
        /// Send e-mail from this address [default: the user in the URL]
        #[arg(long, value_name = "ADDRESS")]
        from: Option<String>,
    },
    /// Replace the key that signs a channel's JSON; the new one is printed only once
    #[command(add = Uses::WRITE | Uses::ORG)]
    Key {
        /// The name of the channel
        name: Name,
    },
    /// Send a test notification, and say whether it has arrived
    #[command(add = Uses::WRITE | Uses::ORG | Uses::WAIT)]
    Test {
        /// The name of the channel
        name: Name,
    },
    /// Delete a channel
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete(DeleteArgs),
}

/// How long `channels test` waits. It is longer than the server waits for any receiver.
const TEST_WAIT: DurationMs = DurationMs::from_secs(45);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Kind {
    /// Signed JSON, for your own program
    Webhook,
    /// An incoming webhook of Slack, Mattermost, or Discord with /slack at its end
    Slack,
    /// E-mail. The URL is smtps://USER:PASSWORD@HOST, or smtp://… for STARTTLS
    Email,
    /// Notifications on phones. The URL is https://ntfy.sh/TOPIC
    #[allow(rustdoc::bare_urls, reason = "the comment is the help text")]
    Ntfy,
    /// No alerts: the URL is requested once a minute while Holdfast works
    Heartbeat,
}

impl From<Kind> for ChannelKind {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Webhook => Self::Webhook,
            Kind::Slack => Self::Slack,
            Kind::Email => Self::Email,
            Kind::Ntfy => Self::Ntfy,
            Kind::Heartbeat => Self::Heartbeat,
        }
    }
}

/// Runs `channels`.
pub async fn run(context: &Context, verb: Option<ChannelsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    match verb.unwrap_or(ChannelsVerb::List) {
        ChannelsVerb::List => context.list(routes::CHANNELS, &[org]).await,
        ChannelsVerb::Delete(DeleteArgs { name, why }) => {
            let command = format!("channels delete {name} --org {org}");
            delete::run(context, &command, routes::CHANNEL_DELETE, &[org, &name], why).await
        }
        ChannelsVerb::Create { name, kind, alerts, to, from } => {
            let kind = ChannelKind::from(kind);
            if kind == ChannelKind::Email && to.is_empty() {
                return Err(Failure::usage("an e-mail channel needs a recipient", "add --to ADDRESS"));
            }

            // Only a typed `--app` limits a channel. The folder's manifest would do so without the user noticing.
            let app = context.typed.app.clone();
            let request = ChannelRequest { name, kind, secret_url: ask_url(kind)?, alerts, app, to, from };
            let done = context.write(routes::CHANNEL_CREATE, &[org], &request).await?;
            print_with_key(context, done).await
        }
        ChannelsVerb::Key { name } => {
            let done = context.write(routes::CHANNEL_KEY, &[org, &name], &()).await?;
            print_with_key(context, done).await
        }
        ChannelsVerb::Test { name } => test(context, &name).await,
    }
}

/// Reads the URL of a channel without showing it.
pub(super) fn ask_url(kind: ChannelKind) -> Result<SecretText, Failure> {
    let question = match kind {
        ChannelKind::Email => "The mail server, as in smtps://USER:PASSWORD@HOST (not shown): ",
        ChannelKind::Ntfy => "The topic, as in https://ntfy.sh/TOPIC (not shown): ",
        ChannelKind::Webhook | ChannelKind::Slack | ChannelKind::Heartbeat => "URL (not shown): ",
    };
    Ok(SecretText::new(password::ask_secret(question)?.trim().to_owned()))
}

async fn print_with_key(context: &Context, done: Executed) -> Result<(), Failure> {
    if done.receipt.result.secret.is_some() {
        context.form.note("The last line is the key that signs the messages. It is shown only now.");
    }
    write_progress::print_receipt(context, done).await
}

/// Sends a test to a channel, and waits for the receiver's answer unless `--no-wait` is given.
pub(super) async fn test(context: &Context, name: &Name) -> Result<(), Failure> {
    let done = context.write(routes::CHANNEL_TEST, &[&context.org, name], &()).await?;
    let event = match done.receipt.events.first() {
        Some(event) if context.wait => event.id,
        _ => {
            context.form.note("See whether it arrived with: holdfast channels");
            return write_progress::print_receipt(context, done).await;
        }
    };

    let what = match wait_for_test(context, name, event).await {
        TestResult::Arrived => {
            return write_progress::finish_with(
                context,
                None,
                done,
                &format!("The test has arrived at {name}."),
            )
            .await;
        }
        TestResult::Failed(why) => format!("the test has not arrived at {name}: {why}"),
        TestResult::Pending => format!("it is not known yet whether the test has arrived at {name}"),
    };
    let problem = Problem::new(Code::StillGoing, what).with_request(done.receipt.request_id);
    Err(problem.with_hint("Holdfast keeps trying; see how that goes with: holdfast channels").into())
}

#[derive(Debug, PartialEq, Eq)]
enum TestResult {
    Arrived,
    /// The receiver has refused the test, or an earlier message that the test waits behind.
    Failed(String),
    Pending,
}

async fn wait_for_test(context: &Context, name: &Name, event: EventId) -> TestResult {
    let deadline = context.deadline(TEST_WAIT);
    loop {
        // A list that cannot be read, as during a change of the leader, says nothing about the test.
        let Ok(rows) = timeout_at(deadline, context.rows(routes::CHANNELS, &[&context.org])).await else {
            return TestResult::Pending;
        };
        if let Some(channel) = rows.iter().flatten().find(|channel| channel.name == *name) {
            let result = test_result(channel, event);
            if result != TestResult::Pending {
                return result;
            }
        }

        if Instant::now() >= deadline {
            return TestResult::Pending;
        }
        tokio::time::sleep(limits::WAIT_POLL.into()).await;
    }
}

/// What a channel's row says about the test with this event. Messages are sent in the order of their events.
fn test_result(channel: &ChannelRow, event: EventId) -> TestResult {
    if let Some(why) = &channel.suspended {
        return TestResult::Failed(format!("the channel is suspended: {why}"));
    }
    let Some(attempt) = &channel.last_attempt else { return TestResult::Pending };

    let is_earlier = attempt.event < event;
    match &attempt.why {
        None if is_earlier => TestResult::Pending,
        None => TestResult::Arrived,
        Some(why) if !is_earlier => TestResult::Failed(why.clone()),
        Some(why) if channel.waiting > 1 => {
            TestResult::Failed(format!("it waits behind an earlier message: {why}"))
        }
        Some(_) => TestResult::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_an_attempt_at_or_after_the_test_shows_that_it_arrived() {
        let behind = TestResult::Failed("it waits behind an earlier message: WHY".to_owned());
        for (event, why, waiting, expected) in [
            (6, None, 1, TestResult::Pending),
            (6, Some("WHY"), 1, TestResult::Pending),
            (6, Some("WHY"), 2, behind),
            (7, Some("WHY"), 1, TestResult::Failed("WHY".to_owned())),
            (7, None, 1, TestResult::Arrived),
            (8, None, 0, TestResult::Arrived),
        ] {
            let row = json!({ "name": "ops", "kind": "slack", "url": "", "alerts": [], "waiting": waiting, "delivered": 0,
                "given_up": 0, "last_attempt": { "event": event, "state": "failed", "tries": 1, "why": why } });
            let row = serde_json::from_value(row).expect("a row");
            assert_eq!(test_result(&row, EventId::new(7)), expected, "{row:?}");
        }
    }
}
