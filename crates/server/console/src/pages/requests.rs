//! The outcome of a request.

use super::audit;
use crate::{
    actions::Action,
    components::{Tone, badge, command, event_link, exact_time, id_suffix},
    forms::Forms,
    layout::{self, Refresh},
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{RequestState, RequestVerdict, routes};
use holdfast_types::{RequestId, Timestamp};
use maud::{Html, html};

pub(crate) static ACTIONS: &[Action] = &[Action::new("void", "Void this request", &routes::REQUEST_VOID)
    .command("requests void {id}")
    .note("It will never run, even if a delayed copy of it arrives.")];

/// `GET /requests`, with the id to look up.
pub(crate) async fn show(page: PageContext) -> Response {
    let id = page.url.param("id").trim().to_owned();
    if id.is_empty() {
        return respond(&page, &id, Refresh::OnEvents, &Html::default());
    }

    let request = match page.get(&routes::REQUEST, &[&id], "").await {
        Ok(request) => request,
        Err(problem) => {
            let response = respond(&page, &id, Refresh::Never, &page.problem(&problem));
            return layout::with_status(response, &problem);
        }
    };

    // The section of actions is rendered even without one, so that an open page loses the form when the request
    // arrives.
    let actions = if request.state == RequestVerdict::NotSeen { ACTIONS } else { &[] };
    let result = html! {
        (render(&request, page.now))
        @if page.may(&routes::AUDIT) {
            p { a href=(audit::url(Some(request.request_id), request.event)) { "Audit records of this request" } }
        }
        (Forms::default().hidden("id", &id).show(&page, actions))
    };
    respond(&page, &id, Refresh::OnEvents, &result)
}

/// Renders a result below the search form, which stays so that a mistyped id can be corrected.
fn respond(page: &PageContext, id: &str, refresh: Refresh, result: &Html) -> Response {
    page.render("Requests", refresh, Ok(html! { h1 { "Requests" } (search(id)) (result) }))
}

/// A link to a request, with the end of its id.
pub(super) fn link(id: RequestId) -> Html {
    html! { a .id href={ "/requests?id=" (id) } title=(id) { (id_suffix(id)) } }
}

fn search(id: &str) -> Html {
    html! {
        form .card method="get" action="/requests" role="search" aria-label="Requests" {
            p {
                label for="request" { "Request ID" }
                input #request name="id" value=(id) required spellcheck="false" autocomplete="off"
                    aria-describedby="about-request";
                button { "Look up" }
            }
            p #about-request .note {
                "Look up whether a request was executed, for example if its response was lost. Backups, snapshots and \
                 changes of the leader are not recorded as requests: see " a href="/cluster" { "Servers" } "."
            }
        }
    }
}

fn render(state: &RequestState, now: Timestamp) -> Html {
    let (tone, word, meaning) = match state.state {
        RequestVerdict::Executed => (Tone::Ok, "executed", "It was executed once."),
        RequestVerdict::Refused => (Tone::Bad, "refused", "It had no effect."),
        RequestVerdict::Voided => (Tone::Idle, "voided", "It will never run."),
        RequestVerdict::Expired => {
            (Tone::Warn, "expired", "It will not run now, and whether it ran is no longer known.")
        }
        RequestVerdict::NotSeen => (Tone::Busy, "not seen so far", "It can still arrive."),
    };
    html! {
        section .card #verdict data-renewed aria-labelledby="verdict-heading" {
            h2 #verdict-heading { "Outcome" }
            dl {
                dt { "Request" } dd { span .id { (state.request_id) } }
                dt { "State" } dd { (badge(tone, word)) " " (meaning) }
                dt { "Final" } dd { @if state.is_final { "yes" } @else { "no" } }
                @if let Some(event) = state.event { dt { "Event" } dd { (event_link(event)) } }
                @if let Some(at) = state.at { dt { "Time" } dd { (exact_time(at, now)) } }
                @if let Some(code) = state.code { dt { "Code" } dd { code { (code) } } }
                @if let Some(reason) = &state.reason { dt { "Reason" } dd { (reason) } }
            }
        }
        (command(&format!("holdfast requests show {}", state.request_id)))
    }
}
