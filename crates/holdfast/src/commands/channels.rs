//! `holdfast channels`: notification channels.

use super::{
    delete::{self, DeleteArgs},
    write_progress,
};
use crate::{args::declarations::Uses, context::Context, failure::Failure, password};
use clap::{Subcommand, ValueEnum};
use holdfast_api::{ChannelKind, ChannelRequest, SecretText, routes};
use holdfast_types::Name;

#[derive(Debug, Subcommand)]
pub enum ChannelsVerb {
    /// List the notification channels of the org
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Create a channel. Holdfast asks for its URL, or reads it from standard input
    #[command(add = Uses::WRITE | Uses::ORG)]
    Create {
        /// The name of the channel
        name: Name,
        /// The format of the messages
        #[arg(long)]
        kind: Kind,
        /// Send this kind of notification. Can be repeated [default: all]
        #[arg(long = "alert", value_name = "ALERT", value_parser = ALERTS)]
        alerts: Vec<String>,
    },
    /// Send a test notification
    #[command(add = Uses::WRITE | Uses::ORG)]
    Test {
        /// The name of the channel
        name: Name,
    },
    /// Delete a channel
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete(DeleteArgs),
}

/// What a channel can report.
const ALERTS: [&str; 22] = [
    "deploy.failed",
    "backup.failed",
    "node.offline",
    "certificate.expiring",
    "edge.down",
    "overlay.partition",
    "drain.stuck",
    "scheduler.suspicion",
    "scheduler.move_limit",
    "scheduler.restarted",
    "disk.pressure",
    "volume.backup_failed",
    "volume.unproven",
    "volume.nearly_full",
    "volume.wal_gap",
    "volume.damaged",
    "volume.node_lost",
    "task.failed",
    "task.missed",
    "task.unknown",
    "memory.cap_reached",
    "memory.cap_restored",
];

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Kind {
    /// JSON
    Webhook,
    /// An incoming webhook of Slack, Mattermost or a compatible program
    Slack,
}

/// Runs `channels`.
pub async fn run(context: &Context, verb: Option<ChannelsVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let done = match verb.unwrap_or(ChannelsVerb::List) {
        ChannelsVerb::List => return context.list(routes::CHANNELS, &[org]).await,
        ChannelsVerb::Delete(DeleteArgs { name, why }) => {
            let command = format!("channels delete {name} --org {org}");
            return delete::run(context, &command, routes::CHANNEL_DELETE, &[org, &name], why).await;
        }
        ChannelsVerb::Create { name, kind, alerts } => {
            let secret_url = SecretText::new(password::ask_secret("URL: ")?);
            let kind = match kind {
                Kind::Webhook => ChannelKind::Webhook,
                Kind::Slack => ChannelKind::Slack,
            };
            let alerts = if alerts.is_empty() { ALERTS.map(str::to_owned).to_vec() } else { alerts };
            let request = ChannelRequest { name, kind, secret_url, alerts };
            context.write(routes::CHANNEL_CREATE, &[org], &request).await?
        }
        ChannelsVerb::Test { name } => {
            let done = context.write(routes::CHANNEL_TEST, &[org, &name], &()).await?;
            context.form.note("See whether it arrived with: holdfast channels");
            done
        }
    };
    write_progress::print_receipt(context, done).await
}
