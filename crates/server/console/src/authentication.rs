//! Finds the session and the user of a request, and makes the context of its page.

use crate::{
    Console,
    actions::FormResult,
    layout, login,
    page_context::{ApiResult, PageContext, PageUrl, body_of, parse},
    pages::events,
    session_path,
};
use axum::{
    body::Body,
    extract::FromRequestParts,
    http::{self, Extensions, HeaderMap, HeaderValue, Request, request::Parts},
    response::Response,
};
use holdfast_api::{Code, Whoami, routes};
use holdfast_server_http::browser::{Browser, FormOutcome, UNATTENDED, connection_of};
use holdfast_types::{HostName, Name, visit};
use std::sync::Mutex;

impl FromRequestParts<Console> for PageContext {
    type Rejection = Response;

    /// Finds the session of a request and reads its user. Without a valid session, redirects to the login page.
    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let http = &console.http;
        let url = PageUrl::new(parts.uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str));

        // An open page refreshes itself in the background. Such requests are marked as unattended, so that they do
        // not keep the session alive.
        let mut headers = login::headers_for_api(&parts.headers);
        if url.path == events::LIVE || parts.headers.contains_key(UNATTENDED) {
            headers.insert(UNATTENDED, HeaderValue::from_static("true"));
        }

        let browser = Browser { http, headers: &headers, connection: &parts.extensions };
        let Some(csrf) = session_path::token(&parts.headers) else {
            return Err(login::redirect_for_csrf_token(parts, &login_prompt(&url)));
        };
        let Some(session) = browser.session() else {
            let prefix = if browser.has_session_cookie() { "Your session has ended. " } else { "" };
            return Err(login::redirect_to_login(parts, &format!("{prefix}{}", login_prompt(&url))));
        };

        let actor = session.owner();
        let mut user = match read_user(console, &headers, &parts.extensions).await {
            Ok(user) => user,
            Err(problem) if problem.code == Code::Unauthenticated => {
                return Err(login::redirect_to_login(
                    parts,
                    &format!("Your session has ended: {}.", problem.detail),
                ));
            }
            Err(problem) => {
                let outcome = FormOutcome::refused(&problem, Some(actor));
                return Err(outcome.attach_to(layout::problem_page(&problem)));
            }
        };
        user.org = shown_org(&user, session.org.as_ref()).cloned();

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
            form_result: parts.extensions.get::<FormResult>().cloned(),
            included: Mutex::default(),
            freshness: Mutex::default(),
        })
    }
}

/// Says what a login is for. The visitor of a site has come here without asking for the console.
fn login_prompt(url: &PageUrl) -> String {
    match url.param("host").parse::<HostName>() {
        Ok(host) if url.path == visit::CONSOLE_PATH => format!("Log in to visit {host}."),
        _ => "Log in to see this page.".to_owned(),
    }
}

/// Asks the API for the user of a session.
async fn read_user(console: &Console, headers: &HeaderMap, connection: &Extensions) -> ApiResult<Whoami> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = http::Uri::from_static(routes::WHOAMI.path());
    request.headers_mut().clone_from(headers);

    let response = console.send(request, connection).await;
    parse(&body_of(response).await?)
}

/// Chooses the org that the pages show: the selected one or else the user's own, if the user has a role in it.
/// Otherwise it is the org of the user's first role.
fn shown_org<'a>(user: &'a Whoami, selected_org: Option<&'a Name>) -> Option<&'a Name> {
    let home_org = user.org.as_ref();
    let orgs_with_role: Vec<&Name> = user.roles.iter().filter_map(|row| row.on.org()).collect();
    for candidate in [selected_org, home_org] {
        if let Some(org) = candidate
            && orgs_with_role.contains(&org)
        {
            return Some(org);
        }
    }
    orgs_with_role.first().copied().or(home_org)
}
