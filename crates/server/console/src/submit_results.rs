//! Pages that answer a form: an explanation to confirm, a receipt, or a problem.

use crate::{
    actions::{ACKNOWLEDGE, Action},
    components::{self, event_link, table},
    form_fields::FormData,
    forms::{self, with_known_request},
    menu::menu_title,
    page_context::{PageContext, encoded},
    pages,
};
use holdfast_api::{
    ActDone, Explained, Problem, Receipt,
    routes::{self, fill},
};
use maud::{Html, html};
use serde_json::Value;

/// The field with the confirmation token of a guarded action.
pub(crate) const CONFIRM: &str = "confirm";
/// The field that is set once an action was explained.
pub(crate) const EXPLAINED: &str = "explained";
/// The field with the name that is typed to confirm an action.
pub(crate) const TYPED: &str = "typed";

/// Renders what a guarded action will do, and the form that confirms it.
pub(crate) fn explanation(
    page: &PageContext,
    action: &Action,
    form: &FormData,
    explained: &Explained,
) -> Html {
    let name = action.name_to_confirm(form);
    let until = page.now.plus(holdfast_types::DurationMs::from_ms(explained.expires_ms));

    html! {
        h1 { "Confirm: " (explained.act) }
        p { strong { "Nothing has been done yet." } }
        section .card { (effects(explained)) }

        form .card method="post" action={ "/do/" (action.key) } {
            h2 { "Confirm" }
            (forms::hidden_fields(page, &repeated_fields(form)))
            input type="hidden" name=(EXPLAINED) value="yes";
            input type="hidden" name=(CONFIRM) value=(explained.token);

            @for (index, risk) in explained.overrides.iter().enumerate() {
                p {
                    label for={ "acknowledge-" (index) } {
                        (risk.warning()) " Type " code { (risk.type_this) } " to accept that"
                    }
                    input id={ "acknowledge-" (index) } name=(ACKNOWLEDGE) required autocomplete="off" spellcheck="false";
                }
            }
            @if !form.get("reason").is_empty() { p { "Reason: " (form.get("reason")) } }

            // The API sends a token only for an action that needs a confirmation.
            @if !explained.token.is_empty() {
                @if !name.is_empty() {
                    p {
                        label for=(TYPED) { "Type " code { (name) } " to confirm" }
                        input id=(TYPED) name=(TYPED) required autocomplete="off" spellcheck="false";
                    }
                }
                p {
                    "Valid for " span data-until=(until.as_ms()) { (components::span(explained.expires_ms)) }
                    ", unless the state shown here changes."
                }
            }

            button .primary { "Confirm: " (explained.act) }
            " "
            a href=(pages::menu_path(action.key)) { "Cancel" }
        }
        (components::command(&action.command_line(form)))
    }
}

fn effects(explained: &Explained) -> Html {
    let checks = explained.invariants.iter().map(|proof| format!("{}: {}", proof.name, proof.proven_by));
    let checks: Vec<String> = checks.collect();
    let has_values = explained.facts.as_object().is_some_and(|facts| !facts.is_empty());
    html! {
        (components::sentences("What will happen", &[&explained.will[..], &explained.touches[..]].concat()))
        (components::sentences("What cannot be undone", &explained.irreversible))
        @if explained.has_rows() { (components::json_value("Details", &explained.facts)) }
        @if has_values || !checks.is_empty() {
            details {
                summary { "What Holdfast has checked" }
                (components::sentences("Invariants", &checks))
                @if has_values { h2 { "Details" } (components::json_value("Details", &explained.facts)) }
            }
        }
    }
}

/// The fields that are sent again: all but those that each response renews.
fn repeated_fields(form: &FormData) -> Vec<(String, String)> {
    let renewed = [CONFIRM, ACKNOWLEDGE, EXPLAINED, TYPED];
    form.0.iter().filter(|(name, _)| !renewed.contains(&name.as_str())).cloned().collect()
}

/// The page with the result of an action that was executed.
pub(crate) fn done(action: &Action, form: &FormData, value: &Value) -> Html {
    let ResultParts { title, news, details } = result(action, form, value);

    // Except for a restore, an action that is confirmed with a name deletes something, whose page is then gone.
    let is_restore = action.operation.path == routes::VOLUME_RESTORE.path();
    let has_page = is_restore || action.name_to_confirm(form).is_empty();
    html! { h1 { (title) } section .card { (news) @if has_page { (links(form)) } (details) } }
}

/// The result of an action that was executed, as a notice above the page of its form.
pub(crate) fn notice(action: &Action, form: &FormData, value: &Value) -> Html {
    let ResultParts { title, news, details } = result(action, form, value);
    html! {
        div .notice.done #done role="status" {
            strong { (title) }
            (news)
            details { summary { "Receipt" } (details) }
        }
    }
}

/// The parts of a page or notice about an executed action.
struct ResultParts {
    title: String,
    /// What the user needs to know of the result.
    news: Html,
    /// Its events, where it is recorded, and the equivalent command.
    details: Html,
}

/// Renders the API's answer to an executed action. `value` is a receipt, the result of a guarded action, or other JSON.
fn result(action: &Action, form: &FormData, value: &Value) -> ResultParts {
    let receipt = serde_json::from_value::<Receipt>(value.clone()).ok();

    // A restore and a backup go on in the background, but have no receipt that says so.
    let background_paths = [routes::VOLUME_RESTORE.path(), routes::CLUSTER_BACKUP.path()];
    let is_started = background_paths.contains(&action.operation.path)
        || receipt.as_ref().is_some_and(|receipt| receipt.started().is_some());
    let title = format!("{}: {}", action.title, if is_started { "started" } else { "executed" });

    let summary = if let Some(receipt) = &receipt {
        receipt_summary(form, receipt)
    } else if action.is_guarded()
        && let Ok(done) = serde_json::from_value::<ActDone>(value.clone())
    {
        guarded_result(&done)
    } else {
        components::json_value("Result", value)
    };

    // The message is never updated, so it warns that it will not show how background work ends. A deploy needs no
    // warning, because the page below the message shows its progress.
    let is_deploy = receipt.as_ref().is_some_and(|receipt| receipt.result.deploy.is_some());
    let news = html! {
        @if is_started && !is_deploy {
            p { "The work was started in the background. This message does not say how it ended." }
        }
        (summary)
    };

    let details = html! {
        @if let Some(receipt) = &receipt {
            (table("", "Events", "none", &receipt.events, &[
                ("Event", &|event| event_link(event.id)),
                ("Type", &|event| html! { (event.kind) }),
                ("Subject", &|event| html! { span .id { (event.subject) } }),
            ]))
        }
        (outcome_links(action, form))
        (components::command(&action.command_line(form)))
    };
    ResultParts { title, news, details }
}

fn guarded_result(done: &ActDone) -> Html {
    html! {
        p { strong { (done.done) } }
        dl {
            @if let Some(epoch) = done.epoch { dt { "Epoch" } dd { (epoch) } }
            @if let Some(event) = done.event { dt { "Event" } dd { (event_link(event)) } }
            @if let Some(gap) = done.gap_ms { dt { "Writes interrupted for" } dd { (components::span(gap)) } }
        }
    }
}

fn receipt_summary(form: &FormData, receipt: &Receipt) -> Html {
    let result = &receipt.result;
    html! {
        @if let Some(unchanged) = &result.unchanged { p { strong { "Nothing changed: " } (unchanged) } }
        @for warning in &result.warnings { p .notice.warn { (warning) } }
        @if let Some(secret) = &result.secret {
            p { "The secret, shown only once:" }
            p { code .secret { (secret) } }
        }
        @if let (Some(deploy), false) = (&result.deploy, form.get("app").is_empty()) {
            @let deploy = deploy.to_string();
            p { a href=(fill("/apps/{app}/{env}/deploys/{deploy}", &[form.get("app"), form.get("env"), &deploy])) {
                "Show the deploy"
            } }
        }
        @if let Some(change) = &result.change { p { a href={ "/changes/" (change) } { "Show the change" } } }
    }
}

/// Links back to what the form was about.
fn links(form: &FormData) -> Html {
    let pages: [(&str, &[&str], &str); 5] = [
        ("/apps/{app}/{env}/volumes/{volume}", &["app", "env", "volume"], "Back to the volume"),
        ("/apps/{app}/{env}", &["app", "env"], "Back to the environment"),
        ("/config/{namespace}", &["namespace"], "Back to the namespace"),
        ("/config/{namespace}/rollout", &["namespace", "stage"], "Back to the rollout"),
        ("/changes/{change}", &["change"], "Back to the change"),
    ];
    html! {
        @for (page, fields, text) in pages {
            @if fields.iter().all(|name| !form.get(name).is_empty()) {
                @let values: Vec<&str> = fields.iter().map(|name| form.get(name)).collect();
                p { a href=(fill(page, &values[..page.matches('{').count()])) { (text) } }
            }
        }
    }
}

/// The result of an action that was not executed, or whose outcome is unknown.
pub(crate) fn failed(
    page: &PageContext,
    action: &Action,
    form: &FormData,
    problem: &Problem,
    is_sent: bool,
) -> Html {
    let can_repeat =
        is_sent && problem.status >= 500 && action.operation.has_verdict && !action.has_secret(form);
    let mut fields = repeated_fields(form);
    if action.is_guarded() {
        // A new explanation is a new request.
        fields.retain(|(name, _)| name != forms::REQUEST);
    }

    html! {
        h1 { (action.title) ": " (components::outcome(problem.outcome)) }
        (components::problem(&with_known_request(action, problem)))
        @if is_sent { (outcome_links(action, form)) }
        @if action.is_guarded() || can_repeat {
            form method="post" action={ "/do/" (action.key) } {
                (forms::hidden_fields(page, &fields))
                @if action.is_guarded() { button { "Explain again" } }
                @else { p { "A request runs only once, even if it is sent again." } button { "Send again" } }
            }
        }
        (components::command(&action.command_line(form)))
    }
}

/// Where the outcome can be looked up.
fn outcome_links(action: &Action, form: &FormData) -> Html {
    if action.operation.has_verdict {
        let id = form.get(forms::REQUEST);
        return html! { p { "Request " a .id href=(request_url(id)) { (id) } " has the outcome." } };
    }

    let path = pages::menu_path(action.key);
    let title = menu_title(path).unwrap_or("Overview");
    let url = if path == "/requests" { request_url(form.get("id")) } else { path.to_owned() };
    html! { p { "This is not recorded as a request. See " a href=(url) { (title) } "." } }
}

fn request_url(id: &str) -> String {
    format!("/requests?id={}", encoded(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::action_tests::{action, form};
    use crate::{actions::RejectedForm, forms::refused};
    use holdfast_golden::{assert_wording, element_text};
    use serde_json::json;

    fn sent() -> FormData {
        form(&[
            ("request_id", "r"),
            ("confirm", "t"),
            ("acknowledge", "a"),
            ("node", "<two>"),
            ("explained", "yes"),
            ("typed", "two"),
        ])
    }

    #[test]
    fn an_explanation_is_complete_and_escaped() {
        let explained: Explained = serde_json::from_value(json!({
            "act": "cluster promote <two>", "will": ["w<"], "touches": ["t<"], "irreversible": ["i<"],
            "invariants": [{ "name": "one_authority", "proven_by": "p<" }], "overrides": [],
            "facts": [{ "member": "<two>", "lag": 3 }], "token": "act_1", "expires_ms": 120000
        }))
        .expect("an explanation");
        let text = effects(&explained).into_string();
        for part in
            ["w&lt;", "t&lt;", "i&lt;", "one_authority: p&lt;", "&lt;two&gt;", "<th scope=\"col\">lag</th>"]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        for (facts, headings) in [
            (json!(null), 0),
            (json!([]), 0),
            (json!({}), 0),
            (json!([{ "lag": 3 }]), 1),
            (json!({ "lag": 3 }), 1),
        ] {
            let text = effects(&Explained { facts, ..explained.clone() }).into_string();
            assert_eq!(text.matches(">Details<").count(), headings, "{text}");
        }
    }

    #[test]
    fn a_confirmation_is_never_sent_again() {
        assert_eq!(
            repeated_fields(&sent()),
            [("request_id".into(), "r".into()), ("node".into(), "<two>".into())]
        );
    }

    #[test]
    fn reports_when_rejected_form_is_missing_from_page() {
        let problem = Problem::new(holdfast_api::Code::Conflict, "it is published <b>");
        let rejected = RejectedForm { action: action("scale"), form: sent(), problem };
        let text = refused(&rejected, &html! { summary #scale-summary { "Scale" } }).into_string();
        assert!(text.contains("href=\"#scale-summary\"") && !text.contains("<b>"), "{text}");
        let text = refused(&rejected, &html! { p { "nothing" } }).into_string();
        assert!(!text.contains("#scale"), "{text}");
        assert_wording!("form is gone", element_text(&text, &["</section>", "<p>"]));
    }

    #[test]
    fn results_of_any_shape_are_shown() {
        let receipt = json!({ "request_id": holdfast_types::RequestId::from_u128(1), "outcome": "executed", "event": 5,
            "events": [{ "id": 5, "kind": "token.created", "subject": "tok_1" }], "result": { "secret": "hf_<x>" } });
        let acted = json!({ "outcome": "executed", "done": "two sequences", "epoch": 2, "gap_ms": 9 });
        for (key, value, parts) in [
            ("token", receipt, ["hf_&lt;x&gt;", "token.created", "after=4"]),
            ("snapshot", json!({ "event": 7 }), ["<dt>event</dt><dd>7</dd>", "executed", "snapshot"]),
            ("backup", json!({ "event": 7 }), ["<dt>event</dt><dd>7</dd>", ": started", "backup"]),
            ("promote", acted, ["two sequences", "<dd>2</dd>", "9 ms"]),
        ] {
            let text = done(action(key), &sent(), &value).into_string();
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
        let started = done(action("backup"), &sent(), &json!({ "event": 7 })).into_string();
        assert_wording!("started action", element_text(&started, &["<p>"]));
    }

    #[test]
    fn only_recorded_requests_are_linked() {
        let mut form = sent();
        form.0.push(("id".to_owned(), "a/b".to_owned()));
        for (key, link) in [
            ("scale", "/requests?id=r"),
            ("drain", "/requests?id=r"),
            ("token", "/requests?id=r"),
            ("member-token", "/requests?id=r"),
            ("remove", "/requests?id=r"),
            ("adopt", "/requests?id=r"),
            ("promote", "/cluster"),
            ("handover", "/cluster"),
            ("fence", "/cluster"),
            ("snapshot", "/cluster"),
            ("backup", "/cluster"),
            ("rebuild", "/views"),
            ("void", "/requests?id=a%2Fb"),
        ] {
            let text = done(action(key), &form, &json!({})).into_string();
            assert!(text.contains(&format!("href=\"{link}\"")), "{key}: {text}");
            let lost = Problem::new(holdfast_api::Code::UnknownOutcome, "cut")
                .with_request(holdfast_types::RequestId::from_u128(1));
            let known = with_known_request(action(key), &lost).request_id;
            assert_eq!(known.is_some(), link.ends_with("?id=r"), "{key}");
        }
    }
}
