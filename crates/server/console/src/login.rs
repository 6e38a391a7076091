//! Login with a password, a token or a provider, and logout.
//!
//! Invariants:
//! - no cookie and no page contains the token that a user has logged in with.
//! - only the response to a successful login tells a browser the CSRF token of a session.
//! - only pages of this server log a user in or out, and a login leads to a page of this server.

use crate::{
    Console, components, layout,
    login_steps::{self, PendingLogin},
    page_context::{ApiResult, PageUrl, body_of, parse, query},
    security_headers, session_path,
};
use axum::{
    Form,
    body::Body,
    extract::{OriginalUri, Path, Query, State, rejection::QueryRejection},
    http::{
        Extensions, HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, header, request::Parts,
    },
    response::{IntoResponse, Response},
};
use holdfast_api::{
    Code, Enrolment, EnrolmentRequest, LoginAnswer, LoginRequest, LoginStep, Password, Problem, Whoami,
    routes,
};
use holdfast_domain::Actor;
use holdfast_server_http::browser::{
    Browser, Callback, FormOutcome, ProviderLogin, SEC_FETCH_SITE, Secrets, token_of,
};
use maud::{Html, html};

/// The headers of a browser that the API needs: those of its session and its origin.
pub(crate) fn headers_for_api(browser: &HeaderMap) -> HeaderMap {
    const NAMES: [HeaderName; 5] =
        [header::COOKIE, HeaderName::from_static(routes::CSRF), header::HOST, header::ORIGIN, SEC_FETCH_SITE];
    let forwarded = browser.iter().filter(|(name, _)| NAMES.contains(name));
    forwarded.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Redirects to the login page and back afterwards; what is not a page gets a problem.
pub(crate) fn redirect_to_login(parts: &Parts, why: &str) -> Response {
    to_login(parts, why, "")
}

/// Redirects a request without a CSRF token, as from a bookmark, to the login page. If the script of that page has the
/// token, it goes back at once.
pub(crate) fn redirect_for_csrf_token(parts: &Parts, why: &str) -> Response {
    to_login(parts, why, "&resume")
}

fn to_login(parts: &Parts, why: &str, flag: &str) -> Response {
    let accept = parts.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    if parts.method != Method::GET || !accept.is_some_and(|accept| accept.contains("text/html")) {
        let problem = Problem::new(Code::Unauthenticated, why).with_hint("log in at /login");
        return FormOutcome::refused(&problem, None).attach_to(layout::problem_page(&problem));
    }
    let page = parts.uri.path_and_query().map_or("/", |page| page.as_str());
    redirect(&format!("/login?{}{flag}", query(&[("to", &page), ("why", &why)])))
}

pub(crate) fn redirect(to: &str) -> Response {
    let to = HeaderValue::from_bytes(to.as_bytes()).unwrap_or(HeaderValue::from_static("/"));
    security_headers::secured((StatusCode::SEE_OTHER, [(header::LOCATION, to)]).into_response())
}

/// The page to open after a login, if it is one of this server.
///
/// Browsers remove tabs and line breaks from URLs and read a backslash as a slash: `/<tab>/evil` is another server.
/// Streams are no pages: no script would hide the CSRF token in their address.
fn local_page(to: &str) -> &str {
    let path = to.split(['?', '#']).next().unwrap_or_default().to_ascii_lowercase().replace("%2e", ".");
    let segments: Vec<_> = path.split('/').collect();
    let is_page = match segments[..] {
        ["", "", _, ..] | ["", "login" | "live", ..] | ["", "instances", _, "log"] => false,
        ["", _, ..] => !segments.contains(&".") && !segments.contains(&".."),
        _ => false,
    };
    if is_page && !to.contains(|c: char| c == '\\' || c == ' ' || c.is_control()) { to } else { "/" }
}

/// `GET /login`
pub(crate) async fn show(
    State(console): State<Console>,
    OriginalUri(uri): OriginalUri,
    headers: HeaderMap,
) -> Response {
    let url = PageUrl::new(&uri.to_string());
    let to = url.param("to");
    if !url.param("enrol").is_empty() {
        return enrolment_form(&headers, local_page(&to), None);
    }
    login_page(&console, &headers, local_page(&to), &url.param("why"), None)
}

/// The first page of setting up a second factor, which asks for the password.
fn enrolment_form(headers: &HeaderMap, to: &str, problem: Option<&Problem>) -> Response {
    let title = "Set up a second factor";
    let content = html! {
        h1 { (title) }
        p { "You need an authenticator app for this. First confirm your name and your password." }
        @if let Some(problem) = problem { (components::problem(problem)) }
        form .card method="post" action="/login" {
            input type="hidden" name="to" value=(to);
            input type="hidden" name="enrol" value="yes";
            (password_fields())
            button .primary { "Continue" }
        }
    };

    let page = layout::public_page(title, session_path::token(headers), &content);
    match problem {
        Some(problem) => layout::with_status(page, problem),
        None => page,
    }
}

fn password_fields() -> Html {
    html! {
        p {
            label for="name" { "Name" }
            input #name name="name" required autocomplete="username" spellcheck="false";
        }
        p {
            label for="password" { "Password" }
            input #password type="password" name="password" required autocomplete="current-password";
        }
    }
}

/// Renders the login page, with a form each for a password and a token, and a button for each login provider.
///
/// `to` is the page that opens after the login, and `why` tells the user why a login is needed.
fn login_page(
    console: &Console,
    headers: &HeaderMap,
    to: &str,
    why: &str,
    problem: Option<&Problem>,
) -> Response {
    let providers = ProviderLogin::titles(&console.http.auth);
    let content = html! {
        h1 { "Log in" }
        @if !why.is_empty() { p { (why) } }
        @if let Some(problem) = problem { (components::problem(problem)) }

        @if !providers.is_empty() {
            div .card #providers {
                @for (name, title) in &providers {
                    p { a .button href={ "/login/" (name) "?" (query(&[("to", &to)])) } { "Log in with " (title) } }
                }
            }
        }

        form .card method="post" action="/login" {
            input type="hidden" name="to" value=(to);
            (password_fields())
            button .primary { "Log in" }
        }

        form .card method="post" action="/login" {
            h2 { "With a token" }
            input type="hidden" name="to" value=(to);
            p {
                label for="token" { "Token" }
                input #token type="password" name="token" required autocomplete="off" spellcheck="false"
                    aria-describedby="about-token";
            }
            p #about-token .note {
                @if to.starts_with(holdfast_types::visit::CONSOLE_PATH) {
                    "Use this form only if you were given a token in place of a password."
                } @else {
                    "Create one with " code { "holdfast tokens create NAME --role ROLE" } ". "
                    code { "holdfast up" } " prints the first."
                }
            }
            button #with-token { "Log in with the token" }
        }
    };

    // The forms carry the CSRF token of the current session, if there is one, so that a login replaces that session.
    let page = layout::public_page("Log in", session_path::token(headers), &content);
    match problem {
        Some(problem) => layout::with_status(page, problem),
        None => page,
    }
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(crate) struct Login {
    token: String,
    name: String,
    password: String,
    to: String,
    /// Set if the user wants to set up a second factor.
    enrol: String,
    /// The password, in the forms that follow the first one.
    sealed_password: String,
    code: String,
    /// The id of the factor that `code` confirms. Its `secret` and `uri` only serve to show it again after a wrong code.
    enrolment: String,
    secret: String,
    uri: String,
    /// The CSRF token of the session that the page with the recovery codes leads into.
    session: String,
}

/// `POST /login`
pub(crate) async fn submit(
    State(console): State<Console>,
    headers: HeaderMap,
    connection: Extensions,
    Form(login): Form<Login>,
) -> Response {
    let browser = Browser { http: &console.http, headers: &headers, connection: &connection };
    let to = local_page(&login.to);

    let session = match browser.check_origin() {
        Err(problem) => Err(problem),
        // The page with the recovery codes leads into a session that is open already.
        Ok(()) if !login.session.is_empty() => return redirect(&session_path::path(&login.session, to)),
        // The API writes the audit entry of a login with a password.
        Ok(()) if login.token.is_empty() => return with_password(&console, browser, &login).await,
        Ok(()) => with_token(&console, browser, login.token.trim()).await,
    };

    match session {
        Ok((actor, Secrets { cookie, csrf })) => FormOutcome::executed(actor)
            .attach_to(with_cookies(redirect(&session_path::path(&csrf, to)), [cookie])),
        Err(problem) => {
            let outcome = FormOutcome::refused(&problem, token_of(&console.http, login.token.trim()));
            outcome.attach_to(login_page(&console, &headers, to, "", Some(&problem)))
        }
    }
}

fn with_cookies(mut response: Response, cookies: impl IntoIterator<Item = HeaderValue>) -> Response {
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response
}

/// Handles a login with a name and a password. Opens a session, or shows the next step of the login, which is to enter
/// the code of a second factor or to enrol one.
async fn with_password(console: &Console, browser: Browser<'_>, login: &Login) -> Response {
    let auth = &console.http.auth;
    let to = local_page(&login.to);

    // Only the first form contains the password as the user typed it. The forms of later steps carry it sealed, so
    // that it never appears in a page.
    let is_first_step = login.sealed_password.is_empty();
    let (password, sealed_password) = if is_first_step {
        let password = Password::new(&login.password);
        let sealed_password = auth.seal_password(&login.name, &password);
        (password, sealed_password)
    } else if let Some(password) = auth.unseal_password(&login.name, &login.sealed_password) {
        (password, login.sealed_password.clone())
    } else {
        // A sealed password is valid only for a short time.
        let problem =
            Problem::new(Code::LoginExpired, "the code did not come in time").with_hint("log in again");
        let outcome = FormOutcome::refused(&problem, None);
        return outcome.attach_to(login_page(console, browser.headers, to, "", Some(&problem)));
    };

    let csrf = session_path::token(browser.headers);
    let pending = PendingLogin { csrf, name: &login.name, sealed_password, to };
    let wants_enrolment = !login.enrol.is_empty();
    if wants_enrolment {
        return begin_enrolment(console, browser, &pending, password).await;
    }

    let mut request = LoginRequest::new(&login.name, password);
    if !login.code.is_empty() {
        request.code = Some(Password::new(&login.code));
    }
    if !login.enrolment.is_empty() {
        request.enrolment = Some(login.enrolment.clone());
    }
    let problem = match open_session(console, browser, &request, to).await {
        Ok(response) => return response,
        Err(problem) => problem,
    };

    // The login was refused. The problem says whether it needs another step.
    match LoginStep::asked_by(&problem) {
        Some(LoginStep::Enrolment) => begin_enrolment(console, browser, &pending, request.password).await,
        // No code has been entered yet, so there is no error to show.
        Some(LoginStep::Code) if request.code.is_none() => pending.code_page(None),
        // The code of an existing second factor was wrong.
        Some(LoginStep::Code) if request.enrolment.is_none() => pending.code_page(Some(&problem)),
        // The code was wrong during an enrolment, so the page shows the same secret again.
        Some(LoginStep::Code) => {
            let secret = Password::new(&login.secret);
            let enrolment = Enrolment { id: login.enrolment.clone(), secret, uri: Password::new(&login.uri) };
            pending.enrolment_page(&enrolment, Some(&problem))
        }
        None => login_page(console, browser.headers, to, "", Some(&problem)),
    }
}

/// Logs in at the API. The response sets the cookies, and leads to the page `to`.
async fn open_session(
    console: &Console,
    browser: Browser<'_>,
    request: &LoginRequest,
    to: &str,
) -> ApiResult<Response> {
    let response = post(console, browser, routes::LOGIN.path(), request).await;
    let cookies: Vec<HeaderValue> = response.headers().get_all(header::SET_COOKIE).iter().cloned().collect();
    let answer: LoginAnswer = parse(&body_of(response).await?)?;

    let page = if answer.recovery_codes.is_empty() {
        redirect(&session_path::path(&answer.csrf, to))
    } else {
        login_steps::recovery_codes_page(&answer.recovery_codes, &answer.csrf, to)
    };
    Ok(with_cookies(page, cookies))
}

/// Gets the secret of a new second factor from the API, and shows it.
async fn begin_enrolment(
    console: &Console,
    browser: Browser<'_>,
    pending: &PendingLogin<'_>,
    password: Password,
) -> Response {
    let request = EnrolmentRequest { name: pending.name.to_owned(), password };
    let response = post(console, browser, routes::LOGIN_ENROL.path(), &request).await;

    match body_of(response).await.and_then(|body| parse::<Enrolment>(&body)) {
        Ok(enrolment) => pending.enrolment_page(&enrolment, None),
        Err(problem) => enrolment_form(browser.headers, pending.to, Some(&problem)),
    }
}

/// Calls an operation of the API that needs no session, in the name of a browser.
async fn post(
    console: &Console,
    browser: Browser<'_>,
    path: &str,
    body: &(impl serde::Serialize + Sync),
) -> Response {
    let body = serde_json::to_string(body).expect("a request is plain data");
    let mut request = Request::post(path).body(Body::from(body)).expect("a path of the API");
    *request.headers_mut() = headers_for_api(browser.headers);
    console.send(request, browser.connection).await
}

/// Starts a session with a token that the API accepts. Returns the token as an actor, and the secrets of the session.
async fn with_token(console: &Console, browser: Browser<'_>, token: &str) -> ApiResult<(Actor, Secrets)> {
    let request = Request::get(routes::WHOAMI.path());
    let request = request.header(header::AUTHORIZATION, format!("Bearer {token}")).body(Body::empty());
    let request = request.map_err(|_| Problem::new(Code::Unauthenticated, "this is not a token"))?;
    let user: Whoami = parse(&body_of(console.send(request, browser.connection).await).await?)?;
    let token = user.token.ok_or_else(|| Problem::new(Code::Unauthenticated, "this is not a token"))?;
    Ok((Actor::Token(token), browser.log_in(token)?))
}

/// `GET /login/{provider}`
///
/// This and the callback are links: the policy of our pages allows forms to this server only.
pub(crate) async fn begin(
    State(console): State<Console>,
    Path(provider): Path<String>,
    OriginalUri(uri): OriginalUri,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let login = ProviderLogin { auth: &console.http.auth, headers: &headers, connection: &connection };
    let to = PageUrl::new(&uri.to_string()).param("to");
    match login.begin(&provider, local_page(&to).to_owned()).await {
        Ok(redirect) => {
            let headers = [(header::LOCATION, redirect.location), (header::SET_COOKIE, redirect.cookie)];
            security_headers::secured((StatusCode::SEE_OTHER, headers).into_response())
        }
        Err(problem) => login_page(&console, &headers, local_page(&to), "", Some(&problem)),
    }
}

/// `GET /login/{provider}/callback`
pub(crate) async fn finish(
    State(console): State<Console>,
    Path(provider): Path<String>,
    callback: Result<Query<Callback>, QueryRejection>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let login = ProviderLogin { auth: &console.http.auth, headers: &headers, connection: &connection };
    let callback = callback.map(|Query(callback)| callback).unwrap_or_default();
    let (opened, cookie) = login.finish(&provider, &callback).await;
    let response = match opened {
        Ok(opened) => {
            with_cookies(continue_to(&session_path::path(&opened.csrf, &opened.to)), opened.cookies)
        }
        Err(problem) => login_page(&console, &headers, "/", "", Some(&problem)),
    };
    with_cookies(response, [cookie])
}

/// A page that opens another one. After a redirect from the provider's site the browser would not send the session's
/// cookie, which is `SameSite=Strict`.
fn continue_to(to: &str) -> Response {
    let content = html! { h1 { "You are logged in" } p { a href=(to) { "Continue" } } };
    let mut response = layout::public_page("You are logged in", None, &content);
    if let Ok(refresh) = HeaderValue::from_bytes(format!("0;url={to}").as_bytes()) {
        response.headers_mut().insert(header::REFRESH, refresh);
    }
    response
}

/// `POST /logout`
pub(crate) async fn logout(
    State(console): State<Console>,
    headers: HeaderMap,
    connection: Extensions,
) -> Response {
    let browser = Browser { http: &console.http, headers: &headers, connection: &connection };
    if let Err(problem) = browser.check_origin() {
        return FormOutcome::refused(&problem, None).attach_to(layout::problem_page(&problem));
    }
    let session = browser.session();
    let response = with_cookies(redirect("/login?why=You%20are%20logged%20out."), [browser.log_out()]);
    match session {
        Some(session) => FormOutcome::executed(session.owner()).attach_to(response),
        None => response,
    }
}

/// `POST /org`: selects the org that the console shows to this browser.
pub(crate) async fn select_org(
    State(console): State<Console>,
    headers: HeaderMap,
    connection: Extensions,
    body: String,
) -> Response {
    let browser = Browser { http: &console.http, headers: &headers, connection: &connection };
    if let Err(problem) = browser.check_origin() {
        return layout::problem_page(&problem);
    }
    browser.select_org(body.strip_prefix("org=").and_then(|org| org.parse().ok()));
    redirect("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_redirects_only_to_local_pages() {
        for to in ["/nodes?x=1", "/requests?id=%2F", "/", "/apps/log", "/instances/1#log"] {
            assert_eq!(local_page(to), to);
        }
        for to in [
            "",
            "nodes",
            "http://evil.example",
            "//evil.example",
            "/login/corp",
            "/live?after=1",
            "/instances/1/log?tail=1",
            "/apps/%2E./live",
            "/\\evil.example",
            "/nodes\\..",
            "/\t/evil.example",
            "/\n/evil.example",
            "/\r/evil.example",
            "\t//evil.example",
            "/\0/evil.example",
            "/\u{7f}/evil.example",
            "/\u{85}/evil.example",
        ] {
            assert_eq!(local_page(to), "/", "{to:?}");
        }
    }
}
