//! Users, service accounts, and the user's own password and tokens.

use super::{
    next_page,
    tokens::{EXPIRES_IN, NAME, ROLE, SCOPE, TOKEN, scope_flags},
};
use crate::{
    actions::{Action, repeated},
    components::{card, head, list, span},
    forms::{Field, Forms, Kind},
    layout::Refresh,
    page_context::{ApiResult, PageContext},
};
use axum::response::Response;
use holdfast_api::{Page, PersonRow, routes};
use maud::{Markup, html};

const USER: Field = Field::new("name", "User", Kind::Choice(&[]));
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
    Action::new("revoke-own", "Revoke one of your tokens", &routes::OWN_TOKEN_REVOKE)
        .command("tokens revoke {id}")
        .note("It stops working immediately, and open streams end.")
        .fields(&[TOKEN]),
    Action::new("add-member", "Add a user", &routes::MEMBER_ADD)
        .command("users create {name} --role {role}")
        .note("Without a scope the user's role is on your own org and, in the first org, the cluster.")
        .fields(&[NAME, ROLE, SCOPE, NEW_PASSWORD])
        .arguments(scope_flags),
    Action::new("grant-role", "Give a user a role on a scope", &routes::MEMBER_GRANT)
        .command("users grant {name} --role {role}")
        .note("Replaces the user's role on that scope.")
        .fields(&[USER, ROLE, SCOPE])
        .arguments(scope_flags),
    Action::new("revoke-role", "Take away a user's role on a scope", &routes::MEMBER_GRANT)
        .command("users revoke {name}")
        .note("Applies immediately, also to open pages and streams.")
        .fields(&[USER, SCOPE])
        .arguments(scope_flags),
    Action::new("set-role", "Change a user's role", &routes::MEMBER_SET)
        .command("users set {name} --role {role}")
        .note("Applies immediately, also to open pages and streams.")
        .fields(&[USER, ROLE]),
    Action::new("set-password", "Set a user's password", &routes::MEMBER_SET)
        .command("users set {name} --password")
        .note("Ends the sessions of the old password.")
        .fields(&[USER, NEW_PASSWORD]),
    Action::new("link-member", "Link a user to a login provider", &routes::MEMBER_LINK)
        .command("users link {name} --issuer {issuer} --subject {subject}")
        .note("This identity can then log in as this user. A refused login shows issuer and subject.")
        .fields(&[
            USER,
            Field::new("issuer", "Issuer URL", Kind::Text),
            Field::new("subject", "Subject", Kind::Text),
        ]),
    Action::new("unlink-member", "Unlink a user from the login provider", &routes::MEMBER_UNLINK)
        .command("users unlink {name}")
        .note("Ends the sessions that were opened with the provider.")
        .fields(&[USER]),
    Action::new("remove-member", "Remove a user", &routes::MEMBER_REMOVE)
        .command("users delete {name}")
        .note("Ends the user's sessions and revokes the tokens. The last owner cannot be removed.")
        .fields(&[USER]),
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

/// `GET /members`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = render(&page).await;
    page.render("Users", Refresh::OnEvents, content)
}

async fn render(page: &PageContext) -> ApiResult<Markup> {
    let users = if page.may(&routes::MEMBERS) { Some(page.list(&routes::MEMBERS, &[]).await?) } else { None };
    let services =
        if page.may(&routes::TOKENS) { Some(page.all(&routes::TOKENS, &[], "").await?) } else { None };
    let own = match page.user.member {
        Some(_) => page.all(&routes::OWN_TOKENS, &[], "").await?,
        None => Vec::new(),
    };
    let rows = users.iter().flat_map(|users: &Page<PersonRow>| &users.rows);
    let valid = own.iter().filter(|token| !token.revoked);
    let mut forms = Forms::default()
        .choices("role", page.grantable_roles())
        .choices("name", rows.map(|user| (&user.name, format!("{} ({})", user.name, user.role))))
        .choices("id", valid.map(|token| (token.id, format!("{} ({})", token.name, token.id))));
    if let Some(name) = &page.user.member {
        forms = forms.hidden("member", name);
    }
    let has_session = page.user.token.is_none();
    let actions = ACTIONS.iter().filter(|action| match action.key {
        "own-password" => page.user.member.is_some(),
        "own-token" => page.user.member.is_some() && has_session,
        _ => true,
    });
    let (main, rare): (Vec<&Action>, Vec<&Action>) =
        actions.partition(|action| matches!(action.key, "own-token" | "add-member"));
    Ok(html! {
        (head("Users", &forms.folded(page, main)))
        @match &users {
            Some(users) => { (list("members", "Users", &users.rows, page.now)) (next_page(page, users.next.as_deref())) }
            None => p .quiet { "Your role cannot list other users." },
        }
        @if let Some(services) = &services {
            @let services = services.iter().filter(|token| token.scopes.is_some());
            (list("services", "Service accounts", services, page.now))
        }
        (card("account", "Your account", &account(page)))
        @if page.user.member.is_some() { (list("own", "Your tokens", &own, page.now)) }
        (forms.show(page, rare))
    })
}

fn account(page: &PageContext) -> Markup {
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
                "ends after " (span(holdfast_server::SESSION_IDLE.as_ms())) " without use, and after "
                (span(holdfast_server::SESSION_TTL.as_ms())) " at the latest"
            }
        }
    }
}
