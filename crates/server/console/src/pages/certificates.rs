//! Certificates for the hosts of HTTP routes.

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

const HOST: Field = Field::new("host", "Name", Kind::Choice(&[]));

pub(crate) static ACTIONS: &[Action] = &[
    Action::new("renew-certificate", "Order a certificate now", &routes::CERTIFICATE_RENEW)
        .command("certs renew {host}")
        .note("The rate limits of the CA still apply. The list shows the result.")
        .fields(&[HOST]),
    Action::new("delete-certificate", "Delete a certificate", &routes::CERTIFICATE_DELETE)
        .command("certs delete {host} --reason {reason}")
        .note("Edges stop serving it, for all of its names.")
        .fields(&[HOST, REASON])
        .confirm("{host}"),
];

/// `GET /certificates`
pub(crate) async fn show(page: PageContext) -> Response {
    let content = page.list(&routes::CERTIFICATES, &[]).await.map(|certificates| {
        let names = certificates.rows.iter().map(|row| (&row.name, row.name.to_string()));
        let forms = Forms::default().choices("host", names);
        html! {
            (head("Certificates", &forms.collapsed(&page, &ACTIONS[..1])))
            (list("certificates", "Certificates", &certificates.rows, page.now))
            (next_page(&page, certificates.next.as_deref()))
            // A form would show the private key again when it is refused.
            p .note { "Upload your own with " code { "holdfast certs upload --cert FILE --key FILE" } "." }
            (forms.show(&page, &ACTIONS[1..]))
        }
    });
    page.render("Certificates", Refresh::OnEvents, content)
}
