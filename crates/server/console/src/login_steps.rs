//! The pages between the right password and a session: the code, the setup of a second factor, and its recovery codes.
//!
//! Invariants:
//! - No page contains the password. The forms carry it encrypted.
//! - Each form is sent to `/login` and has the field `to`, by which the script knows that a login goes on.

use crate::{components, layout};
use axum::response::Response;
use holdfast_api::{Enrolment, Password, Problem};
use maud::{Html, html};
use qrcodegen::{QrCode, QrCodeEcc};

/// The light modules that a scanner needs around a QR code.
const QUIET_ZONE: i32 = 4;
/// The size of one module of a QR code on the page.
const MODULE_PIXELS: i32 = 5;

/// A login whose password was right.
pub(crate) struct PendingLogin<'a> {
    /// The CSRF token of the session that the login replaces.
    pub(crate) csrf: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) sealed_password: String,
    /// The page to open afterwards.
    pub(crate) to: &'a str,
}

impl PendingLogin<'_> {
    /// The page that asks for a code.
    pub(crate) fn code_page(&self, problem: Option<&Problem>) -> Response {
        let fields = html! {
            p {
                label for="code" { "Code" }
                input #code name="code" required autofocus autocomplete="one-time-code" spellcheck="false"
                    autocapitalize="none" aria-describedby="about-code";
            }
            p #about-code .note {
                "Type the six digits that your authenticator app shows, or one of your recovery codes. "
                "If you have lost both, ask an admin to reset your second factor."
            }
            button .primary { "Log in" }
        };
        self.page("Enter your code", &fields, problem)
    }

    /// The page that shows the secret of a new factor, and asks for its first code.
    pub(crate) fn enrolment_page(&self, enrolment: &Enrolment, problem: Option<&Problem>) -> Response {
        let fields = html! {
            input type="hidden" name="enrolment" value=(enrolment.id);
            input type="hidden" name="secret" value=(enrolment.secret.reveal());
            input type="hidden" name="uri" value=(enrolment.uri.reveal());
            p { "A login will ask for a code besides your password. If you did not ask for this, your org requires it." }
            p { "Scan this QR code with an authenticator app." }
            p { (qr_code(enrolment.uri.reveal())) }
            p { "Or type this key into the app: " code .secret { (enrolment.secret.reveal()) } }
            p {
                label for="code" { "Code that the app shows" }
                input #code name="code" required inputmode="numeric" autocomplete="one-time-code";
            }
            p .note { "This ends your other sessions from the password, and revokes your tokens." }
            button .primary { "Confirm and log in" }
        };
        self.page("Set up a second factor", &fields, problem)
    }

    fn page(&self, title: &str, fields: &Html, problem: Option<&Problem>) -> Response {
        let content = html! {
            h1 { (title) }
            @if let Some(problem) = problem { (components::problem(problem)) }
            form .card method="post" action="/login" {
                input type="hidden" name="to" value=(self.to);
                input type="hidden" name="name" value=(self.name);
                input type="hidden" name="sealed_password" value=(self.sealed_password);
                (fields)
            }
        };

        let page = layout::public_page(title, self.csrf, &content);
        match problem {
            Some(problem) => layout::with_status(page, problem),
            None => page,
        }
    }
}

/// The page that shows new recovery codes. Its form leads into the session with the CSRF token `csrf`.
pub(crate) fn recovery_codes_page(codes: &[Password], csrf: &str, to: &str) -> Response {
    let title = "Save your recovery codes";
    let content = html! {
        h1 { (title) }
        form .card method="post" action="/login" {
            input type="hidden" name="to" value=(to);
            input type="hidden" name="session" value=(csrf);
            p {
                "If you lose your device, each of these codes logs you in once, together with your password. "
                "They are shown only now. If you miss them, get new ones under Settings, on the page Users."
            }
            ul #recovery-codes { @for code in codes { li { code { (code.reveal()) } } } }
            button .primary { "I have saved them" }
        }
    };
    layout::public_page(title, None, &content)
}

/// A text as a QR code. It is black on white in the dark theme too, because some scanners need that.
fn qr_code(text: &str) -> Html {
    let Ok(code) = QrCode::encode_text(text, QrCodeEcc::Medium) else { return Html::default() };

    let mut path = String::new();
    for y in 0..code.size() {
        for x in 0..code.size() {
            if code.get_module(x, y) {
                path.push_str(&format!("M{} {}h1v1h-1z", x + QUIET_ZONE, y + QUIET_ZONE));
            }
        }
    }

    let side = code.size() + 2 * QUIET_ZONE;
    let pixels = side * MODULE_PIXELS;
    html! {
        svg role="img" aria-label="QR code with the key" viewBox={ "0 0 " (side) " " (side) }
            width=(pixels) height=(pixels) shape-rendering="crispEdges" {
            rect width=(side) height=(side) fill="#fff" {}
            path d=(path) fill="#000" {}
        }
    }
}
