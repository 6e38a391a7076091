//! `webhooks`

use super::write_progress;
use crate::{args::declarations::Uses, context::Context, failure::Failure};
use clap::Subcommand;
use holdfast_api::{WebhookRequest, routes};
use holdfast_types::Name;
use holdfast_types::NamespacePath;

#[derive(Debug, Subcommand)]
pub enum WebhooksVerb {
    /// List the webhooks of the org, with their pending deliveries
    #[command(add = Uses::READ | Uses::ORG)]
    List,
    /// Create a webhook; its signing key is printed only once
    #[command(add = Uses::WRITE | Uses::ORG)]
    Create {
        /// The name of the webhook
        name: Name,
        /// The URL that gets the messages
        url: String,
        /// Only send events of this kind, as in change.published, or of this group, as in change. Can be repeated
        #[arg(long = "event", value_name = "KIND")]
        events: Vec<String>,
        /// Only send events of this namespace and those below it
        #[arg(long, value_name = "NAMESPACE")]
        below: Option<NamespacePath>,
    },
    /// Delete a webhook
    #[command(add = Uses::WRITE | Uses::ORG)]
    Delete {
        /// The name of the webhook
        name: Name,
    },
    /// Replace the signing key; the new one is printed only once
    #[command(add = Uses::WRITE | Uses::ORG)]
    Key {
        /// The name of the webhook
        name: Name,
    },
    /// Send a test message
    #[command(add = Uses::WRITE | Uses::ORG)]
    Test {
        /// The name of the webhook
        name: Name,
    },
    /// List successful, pending and failed deliveries
    #[command(add = Uses::READ | Uses::ORG)]
    Deliveries {
        /// The name of the webhook
        name: Name,
    },
    /// Retry failed deliveries, and resume a suspended webhook
    #[command(add = Uses::WRITE | Uses::ORG)]
    Retry {
        /// The name of the webhook
        name: Name,
    },
}

/// Runs a subcommand of `webhooks`.
pub async fn run(context: &Context, verb: Option<WebhooksVerb>) -> Result<(), Failure> {
    let org = &context.org;
    let done = match verb.unwrap_or(WebhooksVerb::List) {
        WebhooksVerb::List => return context.list(routes::WEBHOOKS, &[org]).await,
        WebhooksVerb::Deliveries { name } => {
            return context.list(routes::WEBHOOK_DELIVERIES, &[org, &name]).await;
        }
        WebhooksVerb::Create { name, url, events, below } => {
            let request = WebhookRequest { name, url, events, below };
            context.write(routes::WEBHOOK_CREATE, &[org], &request).await?
        }
        WebhooksVerb::Delete { name } => context.write(routes::WEBHOOK_DELETE, &[org, &name], &()).await?,
        WebhooksVerb::Key { name } => context.write(routes::WEBHOOK_KEY, &[org, &name], &()).await?,
        WebhooksVerb::Test { name } => {
            let done = context.write(routes::WEBHOOK_TEST, &[org, &name], &()).await?;
            context.form.note(&format!("See whether it arrived with: holdfast webhooks deliveries {name}"));
            done
        }
        WebhooksVerb::Retry { name } => context.write(routes::WEBHOOK_RETRY, &[org, &name], &()).await?,
    };
    write_progress::print_receipt(context, done).await
}
