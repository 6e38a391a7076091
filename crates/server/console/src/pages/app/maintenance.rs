//! The maintenance of an environment: its forms, and the card with the team's links.

use super::AppPage;
use crate::{
    actions::Action,
    components::{time, unreadable},
    form_fields::{Field, FormData, Kind},
};
use holdfast_api::routes;
use holdfast_types::manifest::RouteMode;
use maud::{Html, html};
use serde_json::{Value, json};

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("maintenance-on", "Turn maintenance on", &routes::MAINTENANCE_ON)
        .command("maintenance on --message {message} --retry-after {retry_after} --app {app} --env {env}")
        .note("Visitors get 503 and this page, until you turn it off. Nothing is restarted. You get a link that shows the app.")
        .fields(&[
            Field::new("message", "Message (optional)", Kind::Optional),
            Field::new("retry_after", "Tell clients to try again after", Kind::Text).initial("5m"),
            Field::new("html", "Your own page, as HTML with its styles inline (optional)", Kind::Lines),
        ])
        .body(notice),
    Action::new("maintenance-off", "Turn maintenance off", &routes::MAINTENANCE_OFF)
        .command("maintenance off --app {app} --env {env}")
        .note("Visitors reach the app again, and the link stops working."),
];

// The positions of actions in `ACTIONS`.
const TURN_ON: usize = 0;
const TURN_OFF: usize = 1;

fn notice(form: &FormData) -> Value {
    let mut body = json!({ "retry_after": form.get("retry_after") });
    if !form.get("message").is_empty() {
        body["message"] = json!(form.get("message"));
    }
    if !form.get("html").is_empty() {
        body["page"] = json!(form.exact("html").replace("\r\n", "\n"));
    }
    body
}

/// The card of the settings. Without HTTP routes there is nothing to close, and no card.
pub(super) async fn card(app: &AppPage) -> Html {
    let page = &app.page;
    let has_http = app.status.routes.iter().any(|route| route.mode == RouteMode::Http);
    let content = match &app.status.maintenance {
        None if !has_http => return Html::default(),
        None => html! {
            p .none { "The site is not in maintenance." }
            (app.forms().collapsed(page, [&ACTIONS[TURN_ON]]))
        },
        Some(maintenance) => html! {
            p {
                (maintenance.by) " turned maintenance on " (time(maintenance.since, page.now)) ". Visitors get 503 with "
                @match &maintenance.message {
                    _ if maintenance.has_own_page => "your own page.",
                    Some(message) => { "the message “" (message) "”" }
                    None => "the built-in page.",
                }
            }
            (links(app).await)
            (app.forms().open(page, &ACTIONS[TURN_OFF]))
        },
    };
    html! { section .card.acts #maintenance aria-label="Maintenance" { h2 { "Maintenance" } (content) } }
}

async fn links(app: &AppPage) -> Html {
    if !app.page.may(&routes::MAINTENANCE_LINKS) {
        return Html::default();
    }
    match app.page.get(&routes::MAINTENANCE_LINKS, &app.names(), "").await {
        Ok(answer) => html! {
            p { "Anyone who opens this link sees the app until the maintenance ends:" }
            ul #maintenance-links { @for link in &answer.links { li { a href=(link) target="_blank" { (link) } } } }
        },
        Err(problem) => unreadable("the link for your team", &problem),
    }
}
