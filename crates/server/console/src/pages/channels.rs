//! Notification channels: where alerts are sent.

use super::next_page;
use crate::{
    actions::Action,
    components::{head, list},
    form_fields::{Field, Kind, REASON},
    forms::Forms,
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::routes;
use maud::html;

const CHANNEL: Field = Field::new("channel", "Channel", Kind::Choice(&[]));

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("create-channel", "Create a channel", &routes::CHANNEL_CREATE)
        .command("channels create {name} --kind {kind}")
        .note("The URL is stored encrypted and never shown again.")
        .fields(&[
            Field::new("name", "Name", Kind::Text),
            Field::new(
                "kind",
                "Kind",
                Kind::Choice(&[("slack", "Slack or compatible"), ("webhook", "JSON")]),
            ),
            Field::new("secret_url", "URL", Kind::Password("off")),
            Field::new("alerts", "Alerts", Kind::Words).initial(
                "deploy.failed backup.failed node.offline certificate.expiring edge.down overlay.partition \
                     drain.stuck scheduler.suspicion scheduler.move_limit scheduler.restarted disk.pressure \
                     volume.backup_failed volume.unproven volume.nearly_full volume.wal_gap volume.damaged volume.node_lost \
                     task.failed task.missed task.unknown memory.cap_reached memory.cap_restored",
            ),
        ]),
    Action::new("test-channel", "Send a test notification", &routes::CHANNEL_TEST)
        .command("channels test {channel}")
        .note("The list shows whether it was delivered.")
        .fields(&[CHANNEL]),
    Action::new("delete-channel", "Delete a channel", &routes::CHANNEL_DELETE)
        .command("channels delete {channel} --reason {reason}")
        .note("Its alerts are no longer sent.")
        .fields(&[CHANNEL, REASON])
        .confirm("{channel}"),
];

/// `GET /channels`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::CHANNELS, &[]).await.map(|channels| {
        let names = channels.rows.iter().map(|channel| (&channel.name, channel.name.to_string()));
        let forms = Forms::default().choices("channel", names);
        html! {
            (head("Notifications", &forms.collapsed(&page, &ACTIONS[..2])))
            (list("channels", "Channels", &channels.rows, page.now))
            (next_page(&page, channels.next.as_deref()))
            (forms.show(&page, &ACTIONS[2..]))
        }
    });
    page.render("Notifications", Refresh::OnEvents, content)
}
