//! Responses of the edge itself. They name the request id and nothing of the inside: no address, instance or error.

use super::{body::Download, headers::REQUEST_ID, request_validation::Ambiguous};
use crate::password_guesses::GUESS_WINDOW_MS;
use hyper::{
    Response, StatusCode,
    header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE},
    http::request::Parts,
};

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
            Self::NotAllowed => StatusCode::FORBIDDEN,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::TooManyGuesses => StatusCode::TOO_MANY_REQUESTS,
            Self::NoPassword | Self::Stopped => StatusCode::SERVICE_UNAVAILABLE,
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
        Form::Html => page(
            "text/html; charset=utf-8",
            format!(
                "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
                 <meta name=\"color-scheme\" content=\"light dark\"><title>{status}</title>\n\
                 <body style=\"font:1rem/1.5 system-ui;max-width:36rem;margin:15vh auto;padding:1rem\">\
                 <main><h1>{status}</h1><p>{refusal}</p><p>Request ID: <code>{shown}</code></p></main></html>\n"
            ),
        ),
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
    if refusal == Refusal::TooManyGuesses {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(GUESS_WINDOW_MS / 1000));
    }
    response
}

/// A plain text.
pub fn text(text: String) -> Response<Download> {
    page("text/plain; charset=utf-8", text)
}

fn page(content_type: &'static str, text: String) -> Response<Download> {
    let mut response = Response::new(Download::Page(Some(text.into())));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
