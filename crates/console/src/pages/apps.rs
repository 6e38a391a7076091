//! The apps of an org and their environments.

use super::next_page;
use crate::{
    actions::Action,
    components::{head, list},
    form_fields::{Field, Kind, REASON},
    forms::Forms,
    layout::Refresh,
    page_context::PageContext,
};
use axum::response::Response;
use holdfast_api::routes;
use maud::html;

pub(crate) static ACTIONS: &[Action] = &[Action::new("delete-app", "Delete an app", &routes::APP_DELETE)
    .command("apps delete {app} --reason {reason}")
    .note("Deletes all its environments and their volumes too. Backups stay, except those of previews.")
    .fields(&[Field::new("app", "App", Kind::Choice(&[])), REASON])
    .confirm("{app}")];

/// `GET /apps`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::APPS, &[]).await.map(|apps| {
        let forms = Forms::default().choices("app", apps.rows.iter().map(|app| (&app.name, &app.name)));
        html! {
            (head("Apps", &html! { @if page.may(&routes::APPLY) { a .button href="/new" { "New app" } } }))
            (list("apps", "Apps", &apps.rows, page.now))
            (next_page(&page, apps.next.as_deref()))
            (forms.show(&page, ACTIONS))
        }
    });
    page.render("Apps", Refresh::OnEvents, content)
}
