//! Offers a first channel for alerts, at the end of `setup`.

use crate::{commands::channels, context::Context, failure::Failure, output, prompt};
use holdfast_api::{ChannelKind, ChannelRequest, routes};
use holdfast_types::Name;

/// The line of the summary for a cluster that has no channel, and whose user is not asked for one.
pub(super) const ADVICE: &str =
    "\n  Alerts:   off. Turn them on with: holdfast channels create ops --kind ntfy";

/// Whether the org is known to have no channel that gets alerts.
pub(super) async fn are_off(context: &Context) -> bool {
    let channels = context.rows(routes::CHANNELS, &[&context.org]).await;
    channels.is_ok_and(|rows| rows.iter().all(|channel| channel.kind == ChannelKind::Heartbeat))
}

/// Asks for a channel, creates it and tests it. Holdfast already runs, so a failure here does not fail `setup`.
pub(super) async fn offer(context: &Context) {
    if let Err(failure) = create_channel(context).await {
        output::notes(&failure.text());
        output::note(
            "Holdfast runs all the same. To set up alerts later, see: holdfast help channels create",
        );
    }
}

async fn create_channel(context: &Context) -> Result<(), Failure> {
    let Some(kind) = ask_kind()? else { return Ok(()) };
    let name: Name = "ops".parse().expect("a valid name");

    let mut request = ChannelRequest::new(name.clone(), kind, channels::ask_url(kind)?);
    if kind == ChannelKind::Email {
        let recipients = prompt::ask("The recipients, separated by spaces: ")?;
        request.to = recipients.split_whitespace().map(str::to_owned).collect();
        let sender = prompt::ask("The sender (Enter for the user in the URL): ")?;
        request.from = if sender.is_empty() { None } else { Some(sender) };
    }

    context.write(routes::CHANNEL_CREATE, &[&context.org], &request).await?;
    channels::test(context, &name).await
}

/// Asks until the answer is a kind of channel, or empty.
fn ask_kind() -> Result<Option<ChannelKind>, Failure> {
    loop {
        let answer =
            prompt::ask("Get a message when an app is down, by email, ntfy or slack? (Enter to skip): ")?;
        match answer.to_ascii_lowercase().as_str() {
            "" | "n" | "no" => return Ok(None),
            "email" | "e-mail" => return Ok(Some(ChannelKind::Email)),
            "ntfy" => return Ok(Some(ChannelKind::Ntfy)),
            "slack" => return Ok(Some(ChannelKind::Slack)),
            _ => output::note("Type email, ntfy (for phones) or slack (also for Mattermost and Discord)."),
        }
    }
}
