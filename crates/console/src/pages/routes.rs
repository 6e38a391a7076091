//! Routes and the instances that they lead to.

use super::{env_link, next_page};
use crate::{
    components::{or_dash, state, table},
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
        "none yet. Add one to the manifest of an app.",
        rows,
        &[
            ("Route", &|route: &RouteRow| match route.mode {
                RouteMode::Tls => html! { (or_dash(route.host.as_ref())) " (TLS)" },
                RouteMode::Tcp => html! { "port " (or_dash(route.listen)) " (TCP)" },
                RouteMode::Udp => html! { "port " (or_dash(route.listen)) " (UDP)" },
                RouteMode::Http => {
                    let path = route.path.as_ref().map(ToString::to_string).filter(|path| path != "/");
                    let name = html! { (or_dash(route.host.as_ref())) (path.unwrap_or_default()) };
                    html! { @if let Some(url) = &route.url { a href=(url) target="_blank" { (name) } } @else { (name) } }
                }
            }),
            ("Environment", &|route| env_link(route.app.as_str(), route.env.as_str())),
            ("Target", &|route| html! { (route.target()) }),
            ("State", &|route| html! { (state(&route.state)) @if let Some(why) = &route.why { " " (why) } }),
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
        ],
    )
}
