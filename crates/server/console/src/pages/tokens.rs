//! API tokens, without their secrets.

use super::next_page;
use crate::{
    actions::Action,
    components::{Column, card, head, list_with},
    form_fields::{Field, FormData, Kind},
    forms::{Forms, ROW, row_link},
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{TokenRow, routes};
use holdfast_server_http::browser::may;
use holdfast_types::RoleScope;
use maud::{Html, html};

pub(crate) const NAME: Field = Field::new("name", "Name", Kind::Text);
pub(crate) const ROLE: Field = Field::new("role", "Role", Kind::Choice(&[]));
pub(crate) const EXPIRES_IN: Field = Field::new("expires_in", "Expires after", Kind::Text);
pub(crate) const SCOPE: Field = Field::new(
    "on",
    "Scope, as in cluster, org:main, app:main/shop, env:main/shop/prod or namespace:main/shop",
    Kind::Scope,
);

/// The flags that name the scope of a form.
pub(crate) fn scope_flags(form: &FormData) -> Vec<String> {
    let flags = form.get("on").parse::<RoleScope>().map(|scope| scope.flags()).unwrap_or_default();
    flags.split_whitespace().map(str::to_owned).collect()
}

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("token", "Create a token", &routes::TOKEN_CREATE)
        .command("tokens create {name} --role {role} --expires-in {expires_in}")
        .note("The token is shown only once. Without a scope its role is on your own org and, in the first org, the cluster.")
        .fields(&[NAME, ROLE, SCOPE, EXPIRES_IN.initial("90d")])
        .arguments(scope_flags),
    Action::new("revoke", "Revoke the token", &routes::TOKEN_REVOKE)
        .command("tokens revoke {id}")
        .note("It stops working immediately, and open streams end. Deploys from Git that depend on it wait."),
];

// The positions of actions in `ACTIONS`.
pub(super) const REVOKE: usize = 1;

/// `GET /tokens`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::TOKENS, &[]).await.map(|tokens| {
        let forms = Forms::default().choices("role", page.grantable_roles());
        html! {
            (head("Tokens", &forms.collapsed(&page, &ACTIONS[..1])))
            (tokens_table(&page, "tokens", "Tokens", &tokens.rows, &ACTIONS[REVOKE]))
            (next_page(&page, tokens.next.as_deref()))
        }
    });
    page.render("Tokens", Refresh::OnEvents, content)
}

/// Tokens, each with a link to the form that revokes it: one click would be too little for what cannot be undone.
pub(super) fn tokens_table(
    page: &PageContext,
    id: &str,
    caption: &str,
    rows: &[TokenRow],
    revoke: &Action,
) -> Html {
    let may_revoke = may(&page.user.roles, &revoke.operation);
    let row = page.url.param(ROW);
    let actions: Column<'_, TokenRow> = ("Actions", &|token| revoke_link(page, token));
    let chosen = rows.iter().find(|token| may_revoke && !token.revoked && token.id.to_string() == row);
    html! {
        @if let Some(token) = chosen {
            @let owner = token.member.as_ref().map(|name| format!(" of {name}")).unwrap_or_default();
            @let form = Forms::default().hidden("id", token.id).open(page, revoke);
            (card("row", &format!("Revoke the token {}{owner}?", token.name), &form))
        }
        (list_with(id, caption, rows, page.now, may_revoke.then_some(actions)))
    }
}

fn revoke_link(page: &PageContext, token: &TokenRow) -> Html {
    html! { @if !token.revoked { (row_link(page, &token.id.to_string(), "", "Revoke")) } }
}
