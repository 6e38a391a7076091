//! Views: data that this server derives from the log.

use crate::{
    actions::Action,
    components::list,
    form_fields::{Field, Kind},
    forms::Forms,
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::routes;
use maud::html;

pub(crate) static ACTIONS: &[Action] = &[Action::new("rebuild", "Rebuild a view", &routes::VIEW_REBUILD)
    .command("views rebuild {name}")
    .note("Builds it again from the first event and compares the result. Reads continue meanwhile.")
    .fields(&[Field::new("name", "View", Kind::Choice(&[]))])];

/// `GET /views`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.get(&routes::VIEWS, &[], "").await.map(|views| {
        let forms = Forms::default().choices("name", views.rows.iter().map(|view| (&view.name, &view.name)));
        html! {
            h1 { "Views" }
            p .quiet { "Views are derived from the log. Equal content has the same fingerprint on all servers of one version." }
            (list("views", "Views of this server", &views.rows, page.now))
            p .note { "To compare them with rebuilt ones on every server: " code { "holdfast views verify" } }
            (forms.show(&page, ACTIONS))
        }
    });
    page.render("Views", Refresh::OnEvents, content)
}
