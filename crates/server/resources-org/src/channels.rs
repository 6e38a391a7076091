//! Notification channels: create, list, test, rotate the key, delete. They are delivered as webhooks are.

use crate::webhooks::{KeyOwner, attempt_row, with_key};
use axum::extract;
use holdfast_api::{ActRequest, ChannelKind, ChannelRequest, ChannelRow, Code, Page, Problem, Receipt};
use holdfast_domain::{
    Command, Feature, State,
    secrets::Sealed,
    state::Webhook,
    webhooks::{self, Channel, WebhookCommand},
};
use holdfast_server_http::{
    ActionPreview, Caller, FromPath, GuardedAction, Http, PathParams, RawRequest, Read, Result, Versioned,
    Write, missing,
};
use holdfast_server_services::webhooks::{DeliveryError, MailSettings, channel_context, shown_url};
use holdfast_types::{AlertKind, Name, OrgId, WebhookId};
use std::sync::Arc;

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
    let all = read.state.webhooks.all.iter().filter(|(_, webhook)| webhook.org == org);
    Ok(read.page(
        all.filter_map(|(id, webhook)| Some((webhook.name.to_string(), row(&read.http, *id, webhook)?))),
    ))
}

fn row(http: &Http, id: WebhookId, webhook: &Webhook) -> Option<ChannelRow> {
    Some(ChannelRow {
        name: webhook.name.clone(),
        kind: match webhook.channel.as_ref()?.kind {
            webhooks::ChannelKind::Webhook => ChannelKind::Webhook,
            webhooks::ChannelKind::Slack => ChannelKind::Slack,
            webhooks::ChannelKind::Email => ChannelKind::Email,
            webhooks::ChannelKind::Ntfy => ChannelKind::Ntfy,
            webhooks::ChannelKind::Heartbeat => ChannelKind::Heartbeat,
        },
        url: webhook.url.to_string(),
        alerts: heard_alerts(webhook),
        waiting: webhook.waiting.len() as u64,
        delivered: webhook.delivered,
        given_up: webhook.given_up.len() as u64 + webhook.forgotten,
        suspended: webhook.suspended.as_ref().map(ToString::to_string),
        app: webhook.only_app.as_ref().map(|app| app.name.clone()),
        last_attempt: http.webhooks.recent(id).into_iter().next().map(attempt_row),
    })
}

fn heard_alerts(channel: &Webhook) -> Vec<String> {
    let kinds = AlertKind::ALL.into_iter().filter(|kind| channel.hears(*kind));
    kinds.map(|kind| kind.as_str().to_owned()).collect()
}

/// `POST …/channels`. The URL is stored encrypted. Only this response contains the key of a signed channel.
pub(crate) async fn create(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    with_key(&http, &caller, &request, async |state: Arc<State>| {
        let org = OrgId::find(&state, &caller, &path)?;
        let request: ChannelRequest = request.json()?;
        let command = match request.kind {
            ChannelKind::Heartbeat => heartbeat_creation(&http, org, &request).await?,
            _ => alert_channel_creation(&http, &state, &caller, org, &request).await?,
        };
        Ok((command, KeyOwner::NewChannel(org, request.name)))
    })
    .await
}

async fn alert_channel_creation(
    http: &Http,
    state: &State,
    caller: &Caller,
    org: OrgId,
    request: &ChannelRequest,
) -> Result<WebhookCommand> {
    let ChannelRequest { name, kind, mut alerts, app, .. } = request.clone();

    // Alerts about nodes and servers can name the environments of other orgs, so only operators may subscribe.
    let is_operator = state.operates_cluster(caller.actor());
    let has_cluster_alerts =
        alerts.iter().any(|name| AlertKind::named(name).is_some_and(AlertKind::is_of_cluster));
    if has_cluster_alerts && !is_operator {
        let detail = "alerts about nodes and servers require the role operator on the cluster";
        let hint = "name no alert, to get all those of your org";
        return Err(Problem::new(Code::Forbidden, detail).with_hint(hint).into());
    }

    // A request that names no alert asks for all that the channel may get.
    if alerts.is_empty() {
        for kind in AlertKind::ALL {
            let is_in_scope =
                if app.is_some() { kind.can_be_of_app() } else { is_operator || !kind.is_of_cluster() };
            if is_in_scope && (state.supports(Feature::V1_1) || !kind.is_new_in_1_1()) {
                alerts.push(kind.as_str().to_owned());
            }
        }
    }

    let kind = match kind {
        ChannelKind::Webhook => webhooks::ChannelKind::Webhook,
        ChannelKind::Slack => webhooks::ChannelKind::Slack,
        ChannelKind::Email => webhooks::ChannelKind::Email,
        ChannelKind::Ntfy => webhooks::ChannelKind::Ntfy,
        ChannelKind::Heartbeat => webhooks::ChannelKind::Heartbeat,
    };
    let Target { shown_url, sealed } = checked_target(http, org, request).await?;
    let channel = Channel { kind, target: sealed };
    let alerts = alerts.into_iter().map(Into::into).collect();
    Ok(WebhookCommand::CreateChannel { org, name, url: shown_url, alerts, channel, app })
}

async fn heartbeat_creation(http: &Http, org: OrgId, request: &ChannelRequest) -> Result<WebhookCommand> {
    if !request.alerts.is_empty() || request.app.is_some() {
        let detail = "a heartbeat channel gets no alerts, so it takes neither alerts nor an app";
        return Err(Problem::new(Code::InvalidRequest, detail).into());
    }

    let Target { shown_url, sealed } = checked_target(http, org, request).await?;
    Ok(WebhookCommand::CreateHeartbeat { org, name: request.name.clone(), url: shown_url, target: sealed })
}

/// Where the messages of a new channel go.
struct Target {
    /// The part that is stored in plain text. The login and the path of a URL are secrets.
    shown_url: Arc<str>,
    sealed: Sealed,
}

/// Checks the URL and the addresses of a new channel, also against the egress policy, and encrypts them.
async fn checked_target(http: &Http, org: OrgId, request: &ChannelRequest) -> Result<Target> {
    let ChannelRequest { name, kind, to, from, .. } = request;
    let url = request.secret_url.reveal();
    if *kind != ChannelKind::Email && (!to.is_empty() || from.is_some()) {
        let detail = "only a channel of the kind email has a sender and recipients";
        return Err(Problem::new(Code::InvalidRequest, detail).into());
    }

    let (shown, plaintext) = match kind {
        ChannelKind::Email => {
            let settings = MailSettings { url: url.to_owned(), from: from.clone(), to: to.clone() };
            let checked = http.webhooks.check_mail(&settings).await;
            checked.map_err(|why| Problem::new(Code::InvalidRequest, format!("cannot send mail: {why}")))?;
            (format!("mailto:{}", to.join(",")), settings.to_stored())
        }
        ChannelKind::Ntfy => {
            http.webhooks.check_topic(url).await.map_err(unusable_url)?;
            (shown_url(url), url.to_owned())
        }
        ChannelKind::Webhook | ChannelKind::Slack | ChannelKind::Heartbeat => {
            http.webhooks.check(url).await.map_err(unusable_url)?;
            (shown_url(url), url.to_owned())
        }
    };

    let sealed =
        http.core.encrypt_password(org, &channel_context(name), &plaintext).await.map_err(Problem::from)?;
    Ok(Target { shown_url: shown.into(), sealed })
}

fn unusable_url(why: DeliveryError) -> Problem {
    Problem::new(Code::InvalidRequest, format!("cannot send to the URL: {why}")).with_path("secret_url")
}

/// `POST …/channels/{channel}/key`. Only this response contains the new key.
pub(crate) async fn change_key(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    with_key(&http, &caller, &request, async |state: Arc<State>| {
        let ChannelRef(webhook) = ChannelRef::find(&state, &caller, &path)?;
        Ok((WebhookCommand::ChangeKey { webhook }, KeyOwner::Existing(webhook)))
    })
    .await
}

/// `POST …/channels/{channel}/test`
pub(crate) async fn test(write: Write, ChannelRef(webhook): ChannelRef) -> Result<Command> {
    if write.state.volumes.is_rehearsal {
        let detail = "this cluster is the rehearsal of a restore, so it sends no messages";
        return Err(Problem::new(Code::Conflict, detail).into());
    }
    Ok(Command::Webhook(WebhookCommand::Test { webhook }))
}

/// `POST …/channels/{channel}/delete`
pub(crate) async fn delete(
    write: Write<ActRequest>,
    ChannelRef(webhook): ChannelRef,
) -> Result<GuardedAction> {
    let channel = &write.state.webhooks.all[&webhook];
    let name = &channel.name;
    let effect = if channel.is_heartbeat() {
        "Its URL is no longer pinged, so its monitor will report Holdfast as down.".to_owned()
    } else {
        format!("It gets no more notifications about {}.", heard_alerts(channel).join(", "))
    };
    let mut will = vec![format!("This deletes the channel {name}. {effect}")];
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
