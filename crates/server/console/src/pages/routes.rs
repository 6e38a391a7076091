//! Routes and the instances that they lead to.

use super::next_page;
use crate::{
    components::{Column, env_link, state, table},
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{RouteRow, routes};
use maud::{Html, html};

/// `GET /routes`
pub(crate) async fn show(page: PageContext) -> Response {
    let routes = page.list(&routes::ROUTES, &[]).await;
    let content = routes.map(|routes| {
        let env_column: Column<'_, RouteRow> =
            ("Environment", &|route| env_link(route.app.as_str(), route.env.as_str()));
        html! {
            h1 { "Routes" }
            div #routes data-renewed { (routes_table("Routes", &routes.rows, &[env_column])) }
            (next_page(&page, routes.next.as_deref()))
        }
    });
    page.render("Routes", Refresh::OnEvents, content)
}

/// Routes, with `more` columns after their names.
pub(super) fn routes_table(caption: &str, rows: &[RouteRow], more: &[Column<'_, RouteRow>]) -> Html {
    let own: [Column<'_, RouteRow>; 4] = [
        ("Route", &|route| match &route.url {
            Some(url) => html! { a href=(url) target="_blank" { (url) } },
            None => html! { (route.label()) },
        }),
        ("Target", &|route| html! { (route.target()) }),
        ("State", &|route| {
            html! { (state(route.state_label())) @for why in route.why.iter().chain(&route.warning) { div .note { (why) } } }
        }),
        ("Backends", &|route| {
            html! {
                @if route.backends.is_empty() { "none" } @else {
                    details {
                        summary { (route.backends.len()) " ready" }
                        @for backend in &route.backends { div .id { (backend.address) } }
                    }
                }
            }
        }),
    ];
    let columns = [&own[..1], more, &own[1..]].concat();
    table("", caption, "none yet. Add one to the manifest of an app.", rows, &columns)
}
