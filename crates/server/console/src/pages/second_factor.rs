//! The part of the page Users about the user's own second factor, and about the org's requirement of one.

use crate::{
    actions::Action,
    components::card,
    form_fields::{Field, Kind},
    forms::Forms,
    page_context::{ApiResult, PageContext, query},
};
use holdfast_api::{SecondFactorStatus, routes};
use maud::{Html, html};
use serde_json::json;

const PROOF: &[Field] = &[
    Field::new("password", "Password", Kind::Password("current-password")),
    Field::new("code", "Code or recovery code", Kind::Password("one-time-code")),
];

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("recovery-codes", "Get new recovery codes", &routes::OWN_RECOVERY_CODES)
        .command("users second-factor recovery-codes")
        .note("Your present recovery codes stop working. The new ones are shown only once.")
        .fields(PROOF),
    Action::new("disable-second-factor", "Switch off your second factor", &routes::OWN_SECOND_FACTOR_DISABLE)
        .command("users second-factor disable")
        .note("Your password alone then logs you in.")
        .fields(PROOF),
    Action::new(
        "require-second-factor",
        "Require a second factor in this org",
        &routes::SECOND_FACTOR_REQUIRE,
    )
    .command("users second-factor require")
    .note("Users who have none lose the sessions of their password, and set one up at their next login.")
    .body(|_| json!({ "required": true })),
    Action::new("waive-second-factor", "Stop requiring a second factor", &routes::SECOND_FACTOR_REQUIRE)
        .command("users second-factor require --off")
        .note("Users keep their second factor, and may switch it off.")
        .body(|_| json!({ "required": false })),
];

/// Renders the card about two-factor login. It shows whether the user has a second factor and whether the org requires
/// one, and has the forms to change both.
pub(super) async fn render(page: &PageContext) -> ApiResult<Html> {
    // Only a user can have a second factor. A login with a token may belong to no user.
    let mut own_factor = None;
    if page.user.member.is_some() {
        own_factor = Some(page.get(&routes::OWN_SECOND_FACTOR, &[], "").await?);
    }

    let mut is_required = false;
    if page.may(&routes::ORGS) {
        let orgs = page.all(&routes::ORGS, &[], "").await?;
        is_required = orgs.iter().any(|org| org.name.as_str() == page.org() && org.requires_second_factor);
    }

    let org_action_key = if is_required { "waive-second-factor" } else { "require-second-factor" };
    let mut action_keys = vec![org_action_key];
    if let Some(factor) = &own_factor
        && factor.enabled
    {
        action_keys.push("recovery-codes");
        if factor.required_by.is_none() {
            action_keys.push("disable-second-factor");
        }
    }
    let actions = ACTIONS.iter().filter(|action| action_keys.contains(&action.key));

    let content = html! {
        @if let Some(factor) = &own_factor { (own_state(factor)) }
        @if page.may(&routes::ORGS) {
            p {
                "Org " (page.org())
                @if is_required { " requires" } @else { " does not require" }
                " a second factor for logins by password."
            }
        }
        div .acts { (Forms::default().collapsed(page, actions)) }
    };
    Ok(card("second-factor", "Second factor", &content))
}

fn own_state(own: &SecondFactorStatus) -> Html {
    let setup = format!("/login?{}", query(&[("to", &"/members"), ("enrol", &"yes")]));
    html! {
        @if own.enabled {
            p { "Your logins by password ask for a code. Unused recovery codes: " (own.recovery_codes_left) "." }
        } @else {
            p { "You have no second factor. " a #enrol href=(setup) { "Set up a second factor" } }
        }
    }
}
