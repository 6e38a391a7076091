//! Notification channels: where alerts are sent.

use super::next_page;
use crate::{
    actions::{Action, repeated},
    components::{head, list},
    form_fields::{Field, FormData, Kind, REASON},
    forms::Forms,
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{ChannelKind, routes};
use maud::html;
use serde_json::{Value, json};

const CHANNEL: Field = Field::new("channel", "Channel", Kind::Choice(&[]));
const NAME: Field = Field::new("name", "Name", Kind::Text);
const APP: Field = Field::new("app", "Only this app (empty for all)", Kind::Optional);
const ALERTS: Field = Field::new("alerts", "Only these alerts (empty for all)", Kind::Optional);

const CHANGE_KEY: &str = "change-channel-key";
/// The number of actions, at the beginning of the list, that create a channel.
const CREATION_COUNT: usize = 3;

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("create-channel", "Create a channel", &routes::CHANNEL_CREATE)
        .command("channels create {name} --kind {kind}")
        .arguments(creation_arguments)
        .note("The URL is stored encrypted and never shown again. For Discord, add /slack to its end.")
        .fields(&[
            NAME,
            Field::new(
                "kind",
                "Kind",
                Kind::Choice(&[
                    ("slack", "Slack, Mattermost or Discord"),
                    ("ntfy", "ntfy, for phones"),
                    ("webhook", "Signed JSON"),
                ]),
            ),
            Field::new("secret_url", "URL", Kind::Password("off")),
            APP,
            ALERTS,
        ])
        .body(|form| creation_body(form, form.get("kind"))),
    Action::new("create-email-channel", "Send alerts by e-mail", &routes::CHANNEL_CREATE)
        .command("channels create {name} --kind email")
        .arguments(creation_arguments)
        .note("The mail server is a URL such as smtps://USER:PASSWORD@HOST. It is stored encrypted and never shown again.")
        .fields(&[
            NAME,
            Field::new("secret_url", "Mail server", Kind::Password("off")),
            Field::new("to", "Recipients, separated by spaces", Kind::Words),
            Field::new("from", "Sender (empty for the user in the URL)", Kind::Optional),
            APP,
            ALERTS,
        ])
        .body(|form| creation_body(form, ChannelKind::Email.as_str())),
    Action::new("create-heartbeat", "Add a heartbeat", &routes::CHANNEL_CREATE)
        .command("channels create {name} --kind heartbeat")
        .note("Holdfast requests this URL once a minute. A monitor such as Healthchecks tells you when that stops.")
        .fields(&[NAME, Field::new("secret_url", "URL", Kind::Password("off"))])
        .body(|form| creation_body(form, ChannelKind::Heartbeat.as_str())),
    Action::new("test-channel", "Send a test notification", &routes::CHANNEL_TEST)
        .command("channels test {channel}")
        .note("The list shows whether it was delivered.")
        .fields(&[CHANNEL]),
    Action::new(CHANGE_KEY, "Replace a signing key", &routes::CHANNEL_KEY)
        .command("channels key {channel}")
        .note("Only a channel of the kind webhook has a key. The new key is shown once, and the previous one still signs too.")
        .fields(&[CHANNEL]),
    Action::new("delete-channel", "Delete a channel", &routes::CHANNEL_DELETE)
        .command("channels delete {channel} --reason {reason}")
        .note("Its alerts are no longer sent.")
        .fields(&[CHANNEL, REASON])
        .confirm("{channel}"),
];

fn creation_body(form: &FormData, kind: &str) -> Value {
    let alerts: Vec<&str> = form.get("alerts").split_whitespace().collect();
    let to: Vec<&str> = form.get("to").split_whitespace().collect();
    let mut body = json!({
        "name": form.get("name"),
        "kind": kind,
        "secret_url": form.get("secret_url"),
        "alerts": alerts,
        "to": to,
    });
    for optional in ["app", "from"] {
        if !form.get(optional).is_empty() {
            body[optional] = json!(form.get(optional));
        }
    }
    body
}

fn creation_arguments(form: &FormData) -> Vec<String> {
    let mut arguments = Vec::new();
    for (option, field) in [("--to", "to"), ("--from", "from"), ("--app", "app"), ("--alert", "alerts")] {
        arguments.extend(repeated(option, form.get(field)));
    }
    arguments
}

/// `GET /channels`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::CHANNELS, &[]).await.map(|channels| {
        let names = channels.rows.iter().map(|channel| (&channel.name, &channel.name));
        let forms = Forms::default().choices("channel", names);
        let has_signed_channel = channels.rows.iter().any(|channel| channel.kind == ChannelKind::Webhook);
        let (creations, others) = ACTIONS.split_at(CREATION_COUNT);
        let others = others.iter().filter(|action| has_signed_channel || action.key != CHANGE_KEY);
        html! {
            (head("Notifications", &forms.collapsed(&page, creations)))
            (list("channels", "Channels", &channels.rows, page.now))
            (next_page(&page, channels.next.as_deref()))
            (forms.show(&page, others))
        }
    });
    page.render("Notifications", Refresh::OnEvents, content)
}
