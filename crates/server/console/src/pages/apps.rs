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

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("delete-app", "Delete an app", &routes::APP_DELETE)
        .command("apps delete {app} --reason {reason}")
        .note("Deletes all its environments and their volumes too. The next page says what is kept, and for how long.")
        .fields(&[Field::new("app", "App", Kind::Choice(&[])), REASON])
        .confirm("{app}"),
    Action::new("undelete", "Undelete", &routes::UNDELETE)
        .command("undelete {target} --as {name}")
        .note("Brings back a deleted environment with its volumes, secrets and last release, or a deleted volume.")
        .fields(&[DELETED, Field::new("name", "Another name, if its own is taken", Kind::Optional)]),
    Action::new("purge", "Purge", &routes::PURGE)
        .command("undelete {target} --purge --reason {reason}")
        .note("Removes a deleted environment or volume for good, and frees its disk space. Backups stay.")
        .fields(&[DELETED, REASON])
        .confirm("{target}"),
];

const DELETED: Field = Field::new("target", "Deleted environment or volume", Kind::Choice(&[]));

/// `GET /apps`
pub(crate) async fn show(page: PageContext) -> Response {
    // The apps are shown even if this list cannot be read.
    let deleted = page.all(&routes::DELETED, &[], "").await.unwrap_or_default();
    let targets = deleted.iter().map(|row| (&row.id, format!("{}, deleted at {}", row.label(), row.deleted)));

    let content = page.list(&routes::APPS, &[]).await.map(|apps| {
        let forms = Forms::default().choices("app", apps.rows.iter().map(|app| (&app.name, &app.name)));
        let forms = forms.choices("target", targets);
        html! {
            (head("Apps", &html! { @if page.may(&routes::APPLY) { a .button href="/new" { "New app" } } }))
            (list("apps", "Apps", &apps.rows, page.now))
            (next_page(&page, apps.next.as_deref()))
            div #recently-deleted data-renewed {
                @if !deleted.is_empty() {
                    h2 { "Recently deleted" }
                    (list("deleted", "Recently deleted", &deleted, page.now))
                }
            }
            (forms.show(&page, ACTIONS))
        }
    });
    page.render("Apps", Refresh::OnEvents, content)
}
