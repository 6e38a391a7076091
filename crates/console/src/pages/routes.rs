//! Routes and the instances that they lead to.

use super::{env_link, next_page};
use crate::{
    components::{or_dash, table},
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::{RouteRow, routes};
use holdfast_types::manifest::RouteMode;
use maud::{Markup, html};

/// `GET /routes`
pub(crate) async fn show(page: PageContext) -> Response {
    let routes = page.list(&routes::ROUTES, &[]).await;
    let content = routes.map(|routes| {
        html! { h1 { "Routes" } (routes_table(&routes.rows)) (next_page(&page, routes.next.as_deref())) }
    });
    page.render("Routes", Refresh::OnEvents, content)
}

pub(crate) fn routes_table(rows: &[RouteRow]) -> Markup {
    table(
        "routes",
        "Routes",
        "none",
        rows,
        &[
            ("Route", &|route: &RouteRow| match route.mode {
                RouteMode::Tls => html! { (or_dash(route.host.as_ref())) " (TLS)" },
                RouteMode::Tcp => html! { "port " (or_dash(route.listen)) " (TCP)" },
                RouteMode::Udp => html! { "port " (or_dash(route.listen)) " (UDP)" },
                RouteMode::Http => {
                    html! { (or_dash(route.host.as_ref())) (or_dash(route.path.as_ref())) " (HTTP)" }
                }
            }),
            ("Environment", &|route| env_link(route.app.as_str(), route.env.as_str())),
            ("Target", &|route| html! { (route.target()) }),
            ("State", &|route| html! { (route.state) @if let Some(why) = &route.why { ": " (why) } }),
            ("Backends", &|route| {
                html! {
                    @if route.backends.is_empty() { "none" }
                    @for (index, backend) in route.backends.iter().enumerate() {
                        @if index > 0 { br; }
                        span .id { (backend.address) }
                    }
                }
            }),
        ],
    )
}
