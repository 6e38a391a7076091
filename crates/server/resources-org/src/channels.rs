//! Notification channels: create, list, test, delete. What they are sent is made with the messages of webhooks.

use holdfast_api::{ActRequest, ChannelKind, ChannelRequest, ChannelRow, Code, Page, Problem};
use holdfast_domain::{
    Command, State,
    state::Webhook,
    webhooks::{self, Channel, WebhookCommand},
};
use holdfast_server_http::{
    ActionPreview, Caller, FromPath, GuardedAction, PathParams, Read, Result, Write, missing,
};
use holdfast_server_services::webhooks::channel_context;
use holdfast_types::{Name, OrgId, WebhookId};

/// The beginnings of the names of alerts that concern only one org.
const ORG_ALERT_PREFIXES: [&str; 4] = ["deploy.", "certificate.", "volume.", "task."];

/// `{channel}` of `{org}`.
pub(crate) struct ChannelRef(WebhookId);

impl FromPath for ChannelRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let org = caller.org(state, &path["org"])?;
        let name = &path["channel"];
        let id =
            name.parse::<Name>().ok().and_then(|name| state.webhooks.channels.get(&(org, name)).copied());
        id.map(Self).ok_or_else(|| missing(format_args!("notification channel {name}")))
    }
}

/// `GET …/channels`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<ChannelRow>> {
    let all = read.state.webhooks.all.values().filter(|webhook| webhook.org == org);
    Ok(read.page(all.filter_map(|webhook| Some((webhook.name.to_string(), row(webhook)?)))))
}

fn row(webhook: &Webhook) -> Option<ChannelRow> {
    Some(ChannelRow {
        name: webhook.name.clone(),
        kind: match webhook.channel.as_ref()?.kind {
            webhooks::ChannelKind::Webhook => ChannelKind::Webhook,
            webhooks::ChannelKind::Slack => ChannelKind::Slack,
        },
        url: webhook.url.to_string(),
        alerts: webhook.kinds.iter().map(ToString::to_string).collect(),
        waiting: webhook.waiting.len() as u64,
        delivered: webhook.delivered,
        given_up: webhook.given_up.len() as u64 + webhook.forgotten,
        suspended: webhook.suspended.as_ref().map(ToString::to_string),
    })
}

/// `POST …/channels`: creates a channel for alerts. Its URL is stored encrypted.
pub(crate) async fn create(write: Write<ChannelRequest>, org: OrgId) -> Result<Command> {
    let http = &write.http;
    let ChannelRequest { name, kind, secret_url, alerts } = write.body;

    // Alerts about nodes and servers can name the environments of other orgs, so only operators may subscribe.
    let has_cluster_alerts = alerts.iter().any(|alert| is_cluster_alert(alert));
    if has_cluster_alerts && !write.state.operates_cluster(write.caller.actor()) {
        let detail = "alerts about nodes and servers require the role operator on the cluster";
        let hint =
            "subscribe only to deploy.failed, certificate.expiring and the alerts of volumes and tasks";
        return Err(Problem::new(Code::Forbidden, detail).with_hint(hint).into());
    }

    let url = secret_url.reveal();
    http.webhooks.check(url).await.map_err(|why| {
        let detail = format!("cannot send to the URL: {why}");
        Problem::new(Code::InvalidRequest, detail).with_path("secret_url")
    })?;
    let target =
        http.core.encrypt_password(org, &channel_context(&name), url).await.map_err(Problem::from)?;

    let kind = match kind {
        ChannelKind::Webhook => webhooks::ChannelKind::Webhook,
        ChannelKind::Slack => webhooks::ChannelKind::Slack,
    };
    let channel = Channel { kind, target };

    // The path of the URL often contains a secret, so only the scheme and the host are stored in plain text. They end
    // at the third slash, as in `https://host/path`.
    let scheme_and_host: Vec<&str> = url.splitn(4, '/').take(3).collect();
    let shown_url = format!("{}/…", scheme_and_host.join("/"));
    let alerts = alerts.into_iter().map(Into::into).collect();
    Ok(Command::Webhook(WebhookCommand::CreateChannel { org, name, url: shown_url.into(), alerts, channel }))
}

fn is_cluster_alert(alert: &str) -> bool {
    !ORG_ALERT_PREFIXES.iter().any(|prefix| alert.starts_with(prefix))
}

/// `POST …/channels/{channel}/test`
pub(crate) async fn test(_: Write, ChannelRef(webhook): ChannelRef) -> Result<Command> {
    Ok(Command::Webhook(WebhookCommand::Test { webhook }))
}

/// `POST …/channels/{channel}/delete`
pub(crate) async fn delete(
    write: Write<ActRequest>,
    ChannelRef(webhook): ChannelRef,
) -> Result<GuardedAction> {
    let channel = &write.state.webhooks.all[&webhook];
    let name = &channel.name;
    let alerts = channel.kinds.join(", ");
    let mut will =
        vec![format!("This deletes the channel {name}. It gets no more notifications about {alerts}.")];
    if !channel.waiting.is_empty() {
        will.push(format!(
            "Notifications that are not delivered yet ({}) are dropped.",
            channel.waiting.len()
        ));
    }

    let preview = ActionPreview {
        will,
        irreversible: vec!["Its URL is deleted, and cannot be read again.".to_owned()],
        state: serde_json::json!([webhook, channel.waiting.len()]),
        ..ActionPreview::default()
    };
    Ok(GuardedAction::new(format!("channels delete {name}"), Ok(preview), move |confirmed| {
        Command::Webhook(WebhookCommand::DeleteChannel { webhook, confirmed })
    }))
}
