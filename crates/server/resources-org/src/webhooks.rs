//! Webhooks: create, list, rotate the key, test, delete.

use axum::extract;
use holdfast_api::{Code, DeliveryRow, DeliveryState, Page, Problem, Receipt, WebhookRequest, WebhookRow};
use holdfast_domain::{Command, State, state::Webhook, webhooks::WebhookCommand};
use holdfast_server_http::{
    Caller, FromPath as _, Http, PathParams, RawRequest, Read, Result, Versioned, Write, write,
};
use holdfast_server_services::webhooks::{Attempt, Key};
use holdfast_types::{Name, OrgId, WebhookId};
use std::sync::Arc;

/// `GET …/webhooks`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<WebhookRow>> {
    let all = read.state.webhooks.of(org);
    Ok(read.page(all.map(|(id, webhook)| (webhook.name.to_string(), row(id, webhook)))))
}

fn row(id: WebhookId, webhook: &Webhook) -> WebhookRow {
    WebhookRow {
        id,
        name: webhook.name.clone(),
        url: webhook.url.to_string(),
        events: webhook.kinds.iter().map(ToString::to_string).collect(),
        below: webhook.below.clone(),
        key: webhook.key,
        waiting: webhook.waiting.len() as u64,
        given_up: webhook.given_up.len() as u64,
        forgotten: webhook.forgotten,
        delivered: webhook.delivered,
        last: webhook.last.map(|(_, at)| at),
        suspended: webhook.suspended.as_ref().map(ToString::to_string),
    }
}

/// `POST …/webhooks`. Only this response contains the key.
pub(crate) async fn create(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    with_key(&http, &caller, &request, async |state: Arc<State>| {
        let org = OrgId::find(&state, &caller, &path)?;
        let WebhookRequest { name, url, events, below } = request.json()?;
        // The namespace must exist now; it may be deleted later.
        if let Some(path) = below.as_ref().filter(|path| state.config.at(org, path).is_none()) {
            let problem = Problem::new(Code::NotFound, format!("namespace {path} does not exist"));
            let hint = "holdfast config namespaces lists the existing ones";
            return Err(problem.with_path("below").with_hint(hint).into());
        }
        http.webhooks.check(&url).await.map_err(|why| {
            let detail = format!("cannot send to the URL: {why}");
            Problem::new(Code::InvalidRequest, detail).with_path("url")
        })?;
        let kinds = events.into_iter().map(Arc::from).collect();
        let command = WebhookCommand::Create { org, name: name.clone(), url: url.into(), kinds, below };
        Ok((command, KeyOwner::NewWebhook(org, name)))
    })
    .await
}

/// `POST …/webhooks/{webhook}/key`. Only this response contains the new key.
pub(crate) async fn change_key(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    path: PathParams,
    request: RawRequest,
) -> Result<Versioned<Receipt>> {
    with_key(&http, &caller, &request, async |state: Arc<State>| {
        let webhook = WebhookId::find(&state, &caller, &path)?;
        Ok((WebhookCommand::ChangeKey { webhook }, KeyOwner::Existing(webhook)))
    })
    .await
}

/// The webhook or channel that a command gives a key. A new one has no id until the command is decided.
pub(crate) enum KeyOwner {
    Existing(WebhookId),
    NewWebhook(OrgId, Name),
    NewChannel(OrgId, Name),
}

impl KeyOwner {
    fn id(self, state: &State) -> Option<WebhookId> {
        match self {
            Self::Existing(id) => Some(id),
            Self::NewWebhook(org, name) => state.webhooks.names.get(&(org, name)).copied(),
            Self::NewChannel(org, name) => state.webhooks.channels.get(&(org, name)).copied(),
        }
    }
}

/// Executes a command that gives a webhook or a channel a new key, and shows the key if messages are signed with it.
pub(crate) async fn with_key(
    http: &Http,
    caller: &Caller,
    request: &RawRequest,
    prepare: impl AsyncFnOnce(Arc<State>) -> Result<(WebhookCommand, KeyOwner)>,
) -> Result<Versioned<Receipt>> {
    let (submission, earlier_result) = write::begin(http, caller, request)?;
    if let Some(executed) = earlier_result {
        return Ok(submission.receipt(http, executed, None).await);
    }
    let (command, owner) = prepare(http.core.state()).await?;

    // Deriving any key fails if the cluster's key is not available. That must happen before the command runs.
    Key::of(&http.core, WebhookId::from_u128(0), 0).await.map_err(Problem::from)?;

    let executed = submission.submit(http, Command::Webhook(command)).await?;
    let _late = http.core.wait_for(executed.event).await;

    // Only the first response to a request contains the key.
    let state = http.core.state();
    let mut secret = None;
    if !executed.replayed
        && let Some(id) = owner.id(&state)
        && let Some(webhook) = state.webhooks.all.get(&id)
        && webhook.is_signed()
    {
        let key = Key::of(&http.core, id, webhook.key).await.map_err(Problem::from)?;
        secret = Some(key.reveal().to_owned());
    }
    Ok(submission.receipt(http, executed, secret).await)
}

/// `POST …/webhooks/{webhook}/test`
pub(crate) async fn test(_: Write, webhook: WebhookId) -> Result<Command> {
    Ok(Command::Webhook(WebhookCommand::Test { webhook }))
}

/// `POST …/webhooks/{webhook}/retry`
pub(crate) async fn retry(_: Write, webhook: WebhookId) -> Result<Command> {
    Ok(Command::Webhook(WebhookCommand::Retry { webhook }))
}

/// `DELETE …/webhooks/{webhook}`
pub(crate) async fn delete(_: Write, webhook: WebhookId) -> Result<Command> {
    Ok(Command::Webhook(WebhookCommand::Delete { webhook }))
}

/// `GET …/webhooks/{webhook}/deliveries`: lists the deliveries of a webhook, oldest first. These are the abandoned
/// deliveries, the waiting ones, and this server's recent attempts.
pub(crate) async fn deliveries(read: Read, id: WebhookId) -> Result<Page<DeliveryRow>> {
    let webhook = &read.state.webhooks.all[&id];
    let given_up = webhook.given_up.values().map(|delivery| DeliveryRow {
        event: delivery.event,
        state: DeliveryState::GivenUp,
        tries: delivery.tries,
        at: None,
        why: Some(delivery.why.to_string()),
    });
    let waiting = webhook.waiting.iter().map(|event| DeliveryRow {
        event: *event,
        state: DeliveryState::Waiting,
        tries: 0,
        at: None,
        why: None,
    });
    let sent = read.http.webhooks.recent(id).into_iter().map(attempt_row);

    let mut rows: Vec<DeliveryRow> = given_up.chain(waiting).chain(sent).collect();
    rows.sort_by_key(|row| (row.event, row.tries, row.state));
    Ok(read.page(rows.into_iter().map(|row| (page_key(&row), row))))
}

pub(crate) fn attempt_row(attempt: Attempt) -> DeliveryRow {
    DeliveryRow {
        event: attempt.event,
        state: if attempt.why.is_none() { DeliveryState::Arrived } else { DeliveryState::Failed },
        tries: attempt.tries,
        at: Some(attempt.at),
        why: attempt.why,
    }
}

fn page_key(row: &DeliveryRow) -> String {
    format!("{:020} {:04} {:?}", row.event.get(), row.tries, row.state)
}
