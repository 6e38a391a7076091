//! Finds the session and the user of a request, and makes the context of its page.

use crate::{
    Console,
    actions::Answer,
    layout, login,
    page_context::{PageContext, PageUrl, body_of, parse},
    pages::events,
    session_path,
};
use axum::{
    body::Body,
    extract::FromRequestParts,
    http::{self, HeaderValue, Request, request::Parts},
    response::Response,
};
use holdfast_api::{Code, Whoami, routes};
use holdfast_server_http::browser::{Browser, FormOutcome, UNATTENDED, connection_of};
use std::sync::Mutex;

impl FromRequestParts<Console> for PageContext {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let http = &console.http;
        let url = PageUrl::new(parts.uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str));
        let mut headers = login::forwarded(&parts.headers);
        // What an open page reads by itself does not keep the session from going idle.
        if url.path == events::LIVE || parts.headers.contains_key(UNATTENDED) {
            headers.insert(UNATTENDED, HeaderValue::from_static("true"));
        }
        let browser = Browser { http, headers: &headers, connection: &parts.extensions };
        let Some(csrf) = session_path::token(&parts.headers) else { return Err(login::resume(parts)) };
        let Some(session) = browser.session() else {
            let ended = if browser.has_session_cookie() { "Your session has ended. " } else { "" };
            return Err(login::required(parts, &format!("{ended}Log in to see this page.")));
        };
        let actor = session.owner();
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = http::Uri::from_static(routes::WHOAMI.path());
        request.headers_mut().clone_from(&headers);
        let whoami = body_of(console.send(request, &parts.extensions).await).await;
        let mut user = match whoami.and_then(|body| parse::<Whoami>(&body)) {
            Ok(user) => user,
            Err(problem) if problem.code == Code::Unauthenticated => {
                return Err(login::required(parts, &format!("Your session has ended: {}.", problem.detail)));
            }
            Err(problem) => {
                return Err(FormOutcome::refused(&problem, Some(actor)).on(layout::problem_page(&problem)));
            }
        };
        let orgs = || user.roles.iter().filter_map(|row| row.on.org());
        let wanted =
            [&session.org, &user.org].into_iter().flatten().find(|org| orgs().any(|own| own == *org));
        user.org = wanted.or(orgs().next()).or(user.org.as_ref()).cloned();
        Ok(Self {
            console: console.clone(),
            headers,
            connection: connection_of(&parts.extensions),
            csrf: csrf.to_owned(),
            actor,
            is_reauthenticated: session.is_reauthenticated,
            user,
            now: http.core().now(),
            url,
            answer: parts.extensions.get::<Answer>().cloned(),
            included: Mutex::default(),
            freshness: Mutex::default(),
        })
    }
}
