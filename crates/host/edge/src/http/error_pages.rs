//! Responses of the edge itself. They name the request id and nothing of the inside: no address, instance or error.

use super::{body::Download, headers::REQUEST_ID, request_validation::Ambiguous};
use crate::password_guesses::GUESS_WINDOW_MS;
use hyper::{
    Response, StatusCode,
    header::{
        ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, REFERRER_POLICY, RETRY_AFTER, WWW_AUTHENTICATE,
    },
    http::request::Parts,
};

/// The media type of pages.
pub const HTML: &str = "text/html; charset=utf-8";

/// Why a request gets no response of an app.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{0}")]
    Malformed(Ambiguous),
    #[error("No app is published at this address.")]
    NoRoute,
    #[error("This app is not open to your address.")]
    NotAllowed,
    #[error("This app needs a user name and a password.")]
    Unauthorized,
    #[error("There were too many wrong passwords. Try again in a minute.")]
    TooManyGuesses,
    #[error("This app is closed until its owner sets its password.")]
    NoPassword,
    #[error(
        "This app needs a login. In a browser, open or reload its page. A script sends a token with the role visitor in \
         the header Holdfast-Token."
    )]
    LoginRequired,
    #[error("This token does not open this app. It must be valid, and have the role visitor for the app.")]
    InvalidToken,
    #[error("This app has a login, so the pages of other sites cannot use it. Open it in a tab of its own.")]
    CrossOrigin,
    #[error(
        "This app is closed, because its login is not available. Its owner sees the reason in its status."
    )]
    NoLogin,
    #[error("This link is not that of the present maintenance. Get that one with: holdfast maintenance")]
    InvalidLink,
    #[error("The visitor has lost the role, the session has expired, or a login or a maintenance has begun.")]
    NoLongerAdmitted,
    #[error("This app is stopped until its owner starts it again.")]
    Stopped,
    #[error("This server is not a forward proxy.")]
    Connect,
    #[error("The request body did not arrive in time.")]
    SlowClient,
    #[error("The request body is larger than this app accepts.")]
    TooLarge,
    #[error("The request headers are too large. Removing the cookies of this site may help.")]
    HeadTooLarge,
    #[error("There is no room for the request body. Send it with a Content-Length, or try again later.")]
    NoRoom,
    #[error("This connection does not serve that host. Open a new connection for it.")]
    Misdirected,
    #[error("The app did not send a valid response. The request may have been processed.")]
    BadGateway,
    #[error("The app is not available. Try again in a moment.")]
    Unavailable,
    #[error("The app has too many requests. Try again in a moment.")]
    Overloaded,
    #[error("The app did not respond in time. The request may have been processed.")]
    Timeout,
}

impl Refusal {
    pub const fn status(self) -> StatusCode {
        match self {
            Self::Malformed(_) => StatusCode::BAD_REQUEST,
            Self::NoRoute => StatusCode::NOT_FOUND,
            Self::NotAllowed | Self::CrossOrigin | Self::InvalidLink | Self::NoLongerAdmitted => {
                StatusCode::FORBIDDEN
            }
            Self::Unauthorized | Self::LoginRequired | Self::InvalidToken => StatusCode::UNAUTHORIZED,
            Self::TooManyGuesses => StatusCode::TOO_MANY_REQUESTS,
            Self::NoPassword | Self::NoLogin | Self::Stopped => StatusCode::SERVICE_UNAVAILABLE,
            Self::Connect => StatusCode::NOT_IMPLEMENTED,
            Self::SlowClient => StatusCode::REQUEST_TIMEOUT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::HeadTooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::NoRoom => StatusCode::SERVICE_UNAVAILABLE,
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::BadGateway => StatusCode::BAD_GATEWAY,
            Self::Unavailable | Self::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

/// The form in which a client gets a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Html,
    Text,
    /// For `HEAD`.
    Empty,
}

impl Form {
    /// HTML for browsers, else text.
    pub fn of(head: &Parts) -> Self {
        match head.headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/html")) {
            _ if head.method == hyper::Method::HEAD => Self::Empty,
            true => Self::Html,
            false => Self::Text,
        }
    }
}

/// Builds the error response for a refused request. The request `id` must be safe to include in HTML.
pub fn refusal(refusal: Refusal, id: &HeaderValue, form: Form) -> Response<Download> {
    let status = refusal.status();
    let shown = id.to_str().unwrap_or_default();
    let mut response = match form {
        Form::Html => {
            let content = format!("<p>{refusal}</p><p>Request ID: <code>{shown}</code></p>");
            page(HTML, document(&status.to_string(), &content))
        }
        Form::Text => text(format!("{status}\n{refusal}\nRequest ID: {shown}\n")),
        Form::Empty => Response::new(Download::Page(None)),
    };

    *response.status_mut() = status;
    response.headers_mut().insert(REQUEST_ID, id.clone());
    if status == StatusCode::SERVICE_UNAVAILABLE && refusal != Refusal::Stopped {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    if refusal == Refusal::Unauthorized {
        let challenge = HeaderValue::from_static("Basic realm=\"Restricted\", charset=\"UTF-8\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    if refusal == Refusal::LoginRequired || refusal == Refusal::InvalidToken {
        response
            .headers_mut()
            .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Holdfast\""));
    }
    if refusal == Refusal::TooManyGuesses {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(GUESS_WINDOW_MS / 1000));
    }
    response
}

/// A page with one paragraph of plain text. `link` is a label and a URL.
pub fn html(title: &'static str, text: &str, link: Option<(&'static str, &str)>) -> Response<Download> {
    private_page(title, &format!("<p>{}</p>{}", escaped(text), link.map(link_paragraph).unwrap_or_default()))
}

/// A page with a link, and a `script` element that follows it.
pub fn html_with_script(title: &'static str, link: (&'static str, &str), script: &str) -> Response<Download> {
    private_page(title, &(link_paragraph(link) + script))
}

fn link_paragraph((label, url): (&'static str, &str)) -> String {
    format!("<p><a href=\"{}\">{label}</a></p>", escaped(url))
}

fn private_page(title: &'static str, content: &str) -> Response<Download> {
    // The address of the page may have a ticket, which the app must not get as the referrer.
    let mut response = page(HTML, document(title, content));
    response.headers_mut().insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

fn document(title: &str, content: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
         <meta name=\"color-scheme\" content=\"light dark\"><title>{title}</title>\n\
         <body style=\"font:1rem/1.5 system-ui;max-width:36rem;margin:15vh auto;padding:1rem\">\
         <main><h1>{title}</h1>{content}</main></html>\n"
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// A plain text.
pub fn text(text: String) -> Response<Download> {
    page("text/plain; charset=utf-8", text)
}

/// A response of this media type, which no cache keeps.
pub fn page(content_type: &'static str, text: String) -> Response<Download> {
    let mut response = Response::new(Download::Page(Some(text.into())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
