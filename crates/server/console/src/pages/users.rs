//! Users, service accounts, and the user's own password and tokens.

use super::{
    next_page, second_factor,
    tokens::{self, EXPIRES_IN, NAME, ROLE, SCOPE, scope_flags, tokens_table},
};
use crate::{
    actions::{Action, repeated},
    components::{Column, card, head, list_with, span},
    form_fields::{Field, Kind},
    forms::{Forms, ROW, row_link},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::response::Response;
use holdfast_api::{PersonRow, TokenRow, routes};
use maud::{Html, html};

const NEW_PASSWORD: Field = Field::new("password", "New password", Kind::Password("new-password"));

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("own-password", "Change your password", &routes::OWN_PASSWORD)
        .command("users password")
        .note("Ends all your sessions, this one too.")
        .fields(&[
            Field::new("current", "Current password", Kind::Password("current-password")),
            NEW_PASSWORD,
        ]),
    Action::new("own-token", "Create a token for yourself", &routes::OWN_TOKEN_CREATE)
        .command("login {member} --role {role} --token-name {name} --expires-in {expires_in}")
        .note("It has your role or a lower one, and is shown only once.")
        .fields(&[NAME, ROLE, EXPIRES_IN.initial("12h")]),
    Action::new("revoke-own", "Revoke your token", &routes::OWN_TOKEN_REVOKE)
        .command("tokens revoke {id}")
        .note("It stops working immediately, and open streams end."),
    Action::new("add-member", "Add a user", &routes::MEMBER_ADD)
        .command("users create {name} --role {role}")
        .note("Without a scope the user's role is on your own org and, in the first org, the cluster.")
        .fields(&[NAME, ROLE, SCOPE, NEW_PASSWORD])
        .arguments(scope_flags),
    Action::new("grant-role", "Give a role on a scope", &routes::MEMBER_GRANT)
        .command("users grant {name} --role {role}")
        .note("Replaces the user's role on that scope. A password, link or token ends if it was set by someone who \
             could not give this role.")
        .fields(&[ROLE, SCOPE])
        .arguments(scope_flags),
    Action::new("revoke-role", "Take away the role on a scope", &routes::MEMBER_GRANT)
        .command("users revoke {name}")
        .note("Applies immediately, also to open pages and streams.")
        .fields(&[SCOPE])
        .arguments(scope_flags),
    Action::new("set-role", "Change the role", &routes::MEMBER_SET)
        .command("users set {name} --role {role}")
        .note("Applies immediately, also to open pages and streams. A password, link or token ends if it was set \
             by someone who could not give this role.")
        .fields(&[ROLE]),
    Action::new("set-password", "Set the password", &routes::MEMBER_SET)
        .command("users set {name} --password")
        .note("Ends the sessions of the old password.")
        .fields(&[NEW_PASSWORD]),
    Action::new("reset-second-factor", "Reset the second factor", &routes::MEMBER_SECOND_FACTOR_RESET)
        .command("users second-factor reset {name}")
        .note("For a user who has lost the device and the recovery codes. Ends the user's tokens, and the sessions \
             of the password. What the user has connected or approved in Git has to be renewed."),
    Action::new("link-member", "Link to a login provider", &routes::MEMBER_LINK)
        .command("users link {name} --issuer {issuer} --subject {subject}")
        .note("This identity can then log in as this user. A refused login shows issuer and subject.")
        .fields(&[
            Field::new("issuer", "Issuer URL", Kind::Text),
            Field::new("subject", "Subject", Kind::Text),
        ]),
    Action::new("unlink-member", "Unlink from the login provider", &routes::MEMBER_UNLINK)
        .command("users unlink {name}")
        .note("Ends the sessions that were opened with the provider."),
    Action::new("remove-member", "Remove the user", &routes::MEMBER_REMOVAL)
        .command("users delete {name} --to {to}")
        .note("Ends the user's sessions and tokens, and the tokens that this user has made. A token that you hand over \
             keeps its secret. The last owner cannot be removed.")
        .fields(&[
            Field::new("hand_over", "Ids of tokens to hand over, separated by spaces", Kind::Words),
            Field::new("to", "The user who gets them, if not you", Kind::Optional),
        ])
        .arguments(|form| repeated("--hand-over", form.get("hand_over"))),
    Action::new("service", "Create a service account", &routes::TOKEN_CREATE)
        .command("tokens create {name} --role {role} --service --expires-in {expires_in}")
        .note(
            "A token for programs that can confirm the guarded actions of its scopes. It is shown only once.",
        )
        .fields(&[
            NAME,
            ROLE,
            SCOPE,
            Field::new("scopes", "Scopes, separated by spaces", Kind::Words)
                .initial("confirm:cluster.promote"),
            EXPIRES_IN.initial("90d"),
        ])
        .arguments(|form| [repeated("--scope", form.get("scopes")), scope_flags(form)].concat()),
];

// The positions of actions in `ACTIONS`.
const REVOKE_OWN_TOKEN: usize = 2;

/// `GET /members`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = render(&page).await;
    page.render("Users", Refresh::OnEvents, content)
}

/// Renders the page of users: the users and service accounts that the viewer may list, and the viewer's own account.
async fn render(page: &PageContext) -> ApiResult<Html> {
    let mut users = None;
    if page.may(&routes::MEMBERS) {
        users = Some(page.list(&routes::MEMBERS, &[]).await?);
    }

    // A service account is a token that is limited to scopes.
    let mut services = None;
    let mut all_tokens = Vec::new();
    if page.may(&routes::TOKENS) {
        all_tokens = page.all(&routes::TOKENS, &[], "").await?;
        services = Some(Vec::from_iter(all_tokens.iter().filter(|token| token.scopes.is_some()).cloned()));
    }

    // Only a user has personal tokens. A login with a token may belong to no user.
    let mut own_tokens = None;
    let mut forms = Forms::default().choices("role", page.grantable_roles());
    if let Some(name) = &page.user.member {
        own_tokens = Some(page.all(&routes::OWN_TOKENS, &[], "").await?);
        forms = forms.hidden("member", name);
    }
    let second_factor = second_factor::render(page).await?;

    let is_user = page.user.member.is_some();
    let is_token_login = page.user.token.is_some();
    let actions = ACTIONS.iter().filter(|action| match action.key {
        "add-member" | "service" => true,
        "own-password" => is_user,
        "own-token" => is_user && !is_token_login,
        _ => false,
    });

    // The common actions are at the top of the page, and the rare ones at the bottom.
    let (common_actions, rare_actions): (Vec<&Action>, Vec<&Action>) =
        actions.partition(|action| matches!(action.key, "own-token" | "add-member"));

    Ok(html! {
        (head("Users", &forms.collapsed(page, common_actions)))
        @match &users {
            Some(users) => { (users_table(page, &users.rows, &all_tokens)) (next_page(page, users.next.as_deref())) }
            None => p .quiet { "Your role cannot list other users." },
        }
        @if let Some(services) = &services {
            (tokens_table(page, "services", "Service accounts", services, &tokens::ACTIONS[tokens::REVOKE]))
        }

        (card("account", "Your account", &account(page)))
        (second_factor)
        @if let Some(own_tokens) = &own_tokens {
            (tokens_table(page, "own", "Your tokens", own_tokens, &ACTIONS[REVOKE_OWN_TOKEN]))
        }
        (forms.show(page, rare_actions))
    })
}

/// The users, below the forms of the one that is chosen.
fn users_table(page: &PageContext, rows: &[PersonRow], tokens: &[TokenRow]) -> Html {
    let may_manage = page.may(&routes::MEMBER_SET);
    let row = page.url.param(ROW);
    let actions: Column<'_, PersonRow> = ("Actions", &|user| user_links(page, user));
    let chosen = rows.iter().find(|user| may_manage && user.name.as_str() == row);
    html! {
        @if let Some(user) = chosen { (user_forms(page, user, tokens)) }
        (list_with("members", "Users", rows, page.now, may_manage.then_some(actions)))
    }
}

fn user_links(page: &PageContext, user: &PersonRow) -> Html {
    html! {
        @for (open, label) in [("set-role", "Change role"), ("remove-member", "Remove"), ("", "More")] {
            (row_link(page, user.name.as_str(), open, label))
        }
    }
}

/// Renders the forms of all actions whose path names a user.
fn user_forms(page: &PageContext, user: &PersonRow, tokens: &[TokenRow]) -> Html {
    let forms = Forms::default()
        .hidden("name", &user.name)
        .choices("role", page.grantable_roles())
        .value("role", user.role);
    let actions = ACTIONS.iter().filter(|action| action.operation.path.contains("{name}"));
    let made = tokens.iter().filter(|token| token.ends_with(&user.name, page.now));
    let content = html! {
        @for token in made {
            p { "The token " strong { (token.name) } " (" span .id { (token.id) } ") ends with this user, unless you hand it over." }
        }
        div .acts { (forms.collapsed(page, actions)) }
    };
    card("row", &format!("User {}", user.name), &content)
}

fn account(page: &PageContext) -> Html {
    let user = &page.user;
    html! {
        dl {
            dt { "Logged in" }
            dd { @match (&user.member, user.token) {
                (Some(name), None) => { "as " (name) ", with a password or a login provider" }
                (Some(name), Some(_)) => { "as " (name) ", with a token" }
                (None, _) => "with a token that belongs to no user",
            } }
            dt { "Roles" } dd { @for row in &user.roles { div { (row.role) " on " (row.on) } } }
            dt { "ID in events" } dd { span .id { (user.principal) } }
            dt { "Session" }
            dd {
                "ends after " (span(holdfast_server_http::sessions::lifetimes::SESSION_IDLE.as_ms())) " without use, and after "
                (span(holdfast_server_http::sessions::lifetimes::SESSION_TTL.as_ms())) " at the latest"
            }
        }
    }
}
