//! Puts a notification into the format of each kind of channel.
//!
//! Titles and details can contain text that a developer has chosen, such as the name of a branch. So each format keeps
//! them within the receiver's limits, and keeps them from acting as markup or as headers.

use super::{
    notification::{Notification, Urgency},
    targets::MailTarget,
};
use holdfast_api::{AlertState, ChannelMessage};
use holdfast_domain::Envelope;
use holdfast_types::{EventId, Timestamp, WebhookId};
use lettre::{
    Message,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue},
    },
};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

/// The text of a chat message. Discord refuses more than 2000 characters.
const CHAT_TEXT_BYTES_MAX: usize = 2000;
/// The text of a message for ntfy. Version 2.21 takes 4096 bytes or more for an attachment, and refuses more than 8192
/// bytes of JSON, in which a character of the text can take twice its size.
const NTFY_TEXT_BYTES_MAX: usize = 3000;
/// The title of a message for ntfy, and the subject of a mail.
const TITLE_BYTES_MAX: usize = 200;
/// The text of a mail.
const MAIL_TEXT_BYTES_MAX: usize = 16 << 10;

/// It is invisible, and keeps a chat program from reading the characters on its two sides as one piece of markup.
const ZERO_WIDTH_SPACE: char = '\u{200b}';
const ELLIPSIS: &str = "…";

/// The channel and the event that a mail is about. They make its `Message-ID`, so a repeated mail has the same one.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) channel: WebhookId,
    pub(super) event: EventId,
    pub(super) at: Timestamp,
}

/// The message for a channel of the kind `webhook`.
pub(super) fn json(notification: Notification, envelope: &Envelope) -> ChannelMessage {
    let Notification { alert, title, details, link, urgency, env, incident } = notification;
    let state = match (incident, urgency) {
        (None, _) => None,
        (Some(_), Urgency::Resolved) => Some(AlertState::Resolved),
        (Some(_), _) => Some(AlertState::Firing),
    };
    ChannelMessage {
        event: envelope.id,
        alert,
        at: envelope.at,
        text: title,
        details,
        env,
        incident,
        state,
        link,
    }
}

/// The message for Slack, and for Mattermost and Discord, which accept Slack's format.
pub(super) fn slack(notification: &Notification) -> Value {
    let text = without_markup(&full_text(notification));
    json!({ "text": with_link(&text, notification, CHAT_TEXT_BYTES_MAX) })
}

/// The message for a topic of ntfy. It is JSON, because the headers of ntfy's other format are meant for ASCII.
pub(super) fn ntfy(notification: &Notification, topic: &str) -> Value {
    // Phones vibrate for longer at the priorities 4 and 5. ntfy shows these tags as emoji.
    let (priority, tag) = match notification.urgency {
        Urgency::Critical => (5, "rotating_light"),
        Urgency::Warning => (4, "warning"),
        Urgency::Info => (3, "information_source"),
        Urgency::Resolved => (3, "white_check_mark"),
    };

    // The text repeats the title if that is cut. It also does so if there are no details, because ntfy would replace an
    // empty text by the word "triggered".
    let title = one_line(&notification.title);
    let text = if notification.details.is_empty() || title.len() > TITLE_BYTES_MAX {
        full_text(notification)
    } else {
        lines(&notification.details)
    };

    let mut message = json!({
        "topic": topic,
        "title": shortened(&title, TITLE_BYTES_MAX),
        "message": shortened(&text, NTFY_TEXT_BYTES_MAX),
        "priority": priority,
        "tags": [tag],
    });
    if let Some(link) = &notification.link {
        message["click"] = json!(link);
    }
    message
}

/// The mail for an e-mail channel.
pub(super) fn email(
    notification: &Notification,
    target: &MailTarget,
    origin: Origin,
) -> Result<Message, lettre::error::Error> {
    let Origin { channel, event, at } = origin;
    let domain = target.from.domain();

    // A restored log uses the numbers of events again, so the id also has the time. `Auto-Submitted` keeps
    // out-of-office replies away (RFC 3834).
    let mut builder = Message::builder()
        .from(Mailbox::new(Some("Holdfast".to_owned()), target.from.clone()))
        .subject(shortened(&one_line(&notification.title), TITLE_BYTES_MAX))
        .date(UNIX_EPOCH + Duration::from_millis(at.as_ms()))
        .message_id(Some(format!("<{event}.{}.{channel}@{domain}>", at.as_ms())))
        .raw_header(HeaderValue::new(
            HeaderName::new_from_ascii_str("Auto-Submitted"),
            "auto-generated".to_owned(),
        ))
        .header(ContentType::TEXT_PLAIN);
    for recipient in &target.to {
        builder = builder.to(recipient.clone().into());
    }

    // All mails about an incident reply to the same id, which puts them into one thread. No mail has that id itself,
    // so the thread does not depend on which of them have arrived.
    if let Some(incident) = notification.incident {
        let thread = format!("<incident-{incident}.{channel}@{domain}>");
        builder = builder.in_reply_to(thread.clone()).references(thread);
    }

    builder.body(with_link(&full_text(notification), notification, MAIL_TEXT_BYTES_MAX))
}

/// The title and the details, each on its own line.
fn full_text(notification: &Notification) -> String {
    let title = one_line(&notification.title);
    if notification.details.is_empty() { title } else { format!("{title}\n{}", lines(&notification.details)) }
}

fn lines(texts: &[String]) -> String {
    let lines: Vec<String> = texts.iter().map(|text| one_line(text)).collect();
    lines.join("\n")
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Adds the link as the last line. The text is cut so that both fit into `bytes_max`.
fn with_link(text: &str, notification: &Notification, bytes_max: usize) -> String {
    match &notification.link {
        Some(link) => format!("{}\n{link}", shortened(text, bytes_max.saturating_sub(link.len() + 1))),
        None => shortened(text, bytes_max),
    }
}

fn shortened(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(bytes_max.saturating_sub(ELLIPSIS.len()));
    format!("{}{ELLIPSIS}", &text[..end])
}

/// Keeps a text from mentioning users, and from hiding the target of a link behind other words.
///
/// Slack writes both in angle brackets, and asks for `&`, `<` and `>` as entities. Mattermost and Discord also read
/// `@name` and the links of Markdown, and have no escape for those in common.
fn without_markup(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            other => escaped.push(other),
        }
        if matches!(character, '<' | '@' | ']') {
            escaped.push(ZERO_WIDTH_SPACE);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::webhooks::targets::MailSettings;

    const LINK: &str = "https://console.example/incidents/7";

    fn incident(title: &str, details: &[&str]) -> Notification {
        Notification {
            alert: "app.down".to_owned(),
            title: title.to_owned(),
            details: details.iter().map(ToString::to_string).collect(),
            link: Some(LINK.to_owned()),
            urgency: Urgency::Critical,
            env: None,
            incident: Some(7),
        }
    }

    fn mail(notification: &Notification, event: u64) -> Message {
        let settings = MailSettings {
            url: "smtp://mail.example".to_owned(),
            from: Some("holdfast@shop.example".to_owned()),
            to: vec!["ann@shop.example".to_owned()],
        };
        let target = MailTarget::parse(&settings).expect("valid");
        let at = Timestamp::from_ms(1_800_000_000_000);
        let origin = Origin { channel: WebhookId::from_u128(1), event: EventId::new(event), at };
        email(notification, &target, origin).expect("composed")
    }

    #[test]
    fn chat_text_has_no_mentions_and_no_labelled_links() {
        let message = slack(&incident("a <b> & @ann", &["[c](d)\ne"]));
        assert_eq!(
            message["text"],
            format!("a &lt;\u{200b}b&gt; &amp; @\u{200b}ann\n[c]\u{200b}(d) e\n{LINK}")
        );
    }

    #[test]
    fn long_chat_text_fits_discord_and_keeps_the_link() {
        let message = slack(&incident("shop/prod is down", &[&"ß&".repeat(2000)]));
        let text = message["text"].as_str().expect("text");
        assert!(text.len() <= 2000 && text.ends_with(&format!("…\n{LINK}")), "{text}");
    }

    #[test]
    fn ntfy_message_has_title_priority_and_link() {
        let expected = json!({ "topic": "ops", "title": "größe/prod is down", "message": "one\ntwo", "priority": 5,
            "tags": ["rotating_light"], "click": LINK });
        assert_eq!(ntfy(&incident("größe/prod is down", &["one", "two"]), "ops"), expected);
        assert_eq!(ntfy(&incident("alone", &[]), "ops")["message"], "alone");
    }

    #[test]
    fn long_ntfy_message_stays_within_its_limits() {
        let quotes = "\"".repeat(9000);
        let message = ntfy(&incident(&quotes, &[&quotes]), "ops");
        assert!(message["message"].as_str().expect("text").len() < 4096);
        assert!(message.to_string().len() < 8192);
    }

    #[test]
    fn mails_of_an_incident_share_a_thread_and_keep_their_ids() {
        let down = incident("shop/prod is down", &[]);
        let first = mail(&down, 10);
        let last = mail(&Notification { urgency: Urgency::Resolved, ..incident("shop/prod is up", &[]) }, 11);
        let other = mail(&Notification { incident: Some(8), ..incident("blog/prod is down", &[]) }, 12);

        assert_eq!(first.formatted(), mail(&down, 10).formatted(), "a repeated mail is the same");
        assert_ne!(first.headers().get_raw("Message-ID"), last.headers().get_raw("Message-ID"));
        assert_eq!(first.headers().get_raw("References"), last.headers().get_raw("References"));
        assert_ne!(first.headers().get_raw("References"), other.headers().get_raw("References"));
    }

    #[test]
    fn mail_is_ascii_and_its_subject_is_one_line() {
        let message = mail(&incident("größe\r\nis down", &["🙂"]), 10);
        assert_eq!(message.headers().get_raw("Subject"), Some("größe  is down"));
        assert!(message.formatted().is_ascii());
    }
}
