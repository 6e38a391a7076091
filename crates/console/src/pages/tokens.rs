//! API tokens, without their secrets.

use super::next_page;
use crate::{
    actions::Action,
    components::{head, list},
    forms::{Field, FormData, Forms, Kind},
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::routes;
use holdfast_types::RoleScope;
use maud::html;

pub(crate) const NAME: Field = Field::new("name", "Name", Kind::Text);
pub(crate) const ROLE: Field = Field::new("role", "Role", Kind::Choice(&[]));
pub(crate) const TOKEN: Field = Field::new("id", "Token", Kind::Choice(&[]));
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
    Action::new("revoke", "Revoke a token", &routes::TOKEN_REVOKE)
        .command("tokens revoke {id}")
        .note("It stops working immediately, and open streams end.")
        .fields(&[TOKEN]),
];

/// `GET /tokens`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::TOKENS, &[]).await.map(|tokens| {
        let valid = tokens.rows.iter().filter(|token| !token.revoked);
        let forms = Forms::default().choices("role", page.grantable_roles()).choices(
            "id",
            valid.map(|token| (token.id, format!("{} ({}), {}", token.name, token.role, token.id))),
        );
        html! {
            (head("Tokens", &forms.folded(&page, &ACTIONS[..1])))
            (list("tokens", "Tokens", &tokens.rows, page.now))
            (next_page(&page, tokens.next.as_deref()))
            (forms.show(&page, &ACTIONS[1..]))
        }
    });
    page.render("Tokens", Refresh::OnEvents, content)
}
