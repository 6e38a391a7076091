//! What the web console needs besides the API: the session of a browser, logins, and audit entries for forms that it
//! answers itself.

pub use crate::{
    extract::form as read_form,
    permissions::{given_by, may},
    serve::connection_of,
    sessions::{
        ActiveSession, SEC_FETCH_SITE, Secrets, UNATTENDED,
        oidc::{Callback, LoggedIn, ProviderLogin, Redirect},
        shells::SHELL_GRANT_TTL,
    },
    streams::{respond as stream_events, wants_events},
};

use crate::{
    audit_attempt::{kind, source},
    sessions,
    state::Http,
};
use axum::{
    extract::{Request, State},
    http::{Extensions, HeaderMap, HeaderValue, Method, request::Parts},
    middleware::Next,
    response::Response,
};
use holdfast_api::{Outcome, Problem};
use holdfast_domain::Actor;
use holdfast_server_core::Secret;
use holdfast_server_storage::audit::{self, AuditedAttempt, Ended, Note};
use holdfast_types::{InstanceId, Name, TokenId};

pub type Result<T> = std::result::Result<T, Box<Problem>>;

/// A browser, as one of its requests shows it.
#[derive(Clone, Copy)]
pub struct Browser<'a> {
    /// The server.
    pub http: &'a Http,
    /// Headers of the request.
    pub headers: &'a HeaderMap,
    /// Extensions of the request, which say how it is connected.
    pub connection: &'a Extensions,
}

impl Browser<'_> {
    /// The browser's session, if the headers have both its cookie and its CSRF token.
    pub fn session(&self) -> Option<ActiveSession> {
        sessions::find(&self.http.auth, self.headers, self.connection)
    }

    /// Whether it sent a session cookie, also of a session that has ended.
    pub fn has_session_cookie(&self) -> bool {
        sessions::has_session_cookie(self.headers, self.connection)
    }

    /// Refuses a form from a page of another server.
    pub fn check_origin(&self) -> Result<()> {
        sessions::check_origin(self.headers).map_err(|refused| refused.problem)
    }

    /// Starts a session with a token, in place of the one that the browser had.
    pub fn log_in(&self, token: TokenId) -> Result<Secrets> {
        sessions::begin_with_token(&self.http.auth, token, self.headers, self.connection)
            .map_err(|refused| refused.problem)
    }

    /// Sets the org that the pages of its session show.
    pub fn select_org(&self, org: Option<Name>) {
        if let Some(session) = self.session() {
            self.http.auth.sessions.select_org(&session, org);
        }
    }

    /// A single-use grant for a shell in an instance, if its user may call this path of `exec`.
    pub fn grant_shell(&self, path: &str, instance: InstanceId) -> Result<String> {
        sessions::shells::issue(&self.http.auth, self.session(), path, instance)
            .map_err(|refused| refused.problem)
    }

    /// Why its last WebSocket for a shell was refused; empty if none was since its newest grant.
    pub fn shell_refusal(&self) -> String {
        self.session().map(|session| self.http.auth.sessions.shell_refusal(&session)).unwrap_or_default()
    }

    /// Keeps the reason for [`Self::shell_refusal`].
    pub fn set_shell_refusal(&self, why: &str) {
        if let Some(session) = self.session() {
            self.http.auth.sessions.set_shell_refusal(&session, why);
        }
    }

    /// Ends its session. The header that deletes the cookie.
    pub fn log_out(&self) -> HeaderValue {
        sessions::end(&self.http.auth, self.headers, self.connection)
    }
}

/// The token with this secret, valid or not.
pub fn token_of(http: &Http, secret: &str) -> Option<Actor> {
    http.core.state().token_hashes.get(&Secret::from_text(secret).hash()).copied().map(Actor::Token)
}

/// The outcome of a form that the console answered without the API: an extension of its response, for
/// [`audit_forms`].
#[derive(Clone, Debug)]
pub struct FormOutcome {
    actor: Option<Actor>,
    problem: Option<Box<Problem>>,
}

impl FormOutcome {
    pub fn executed(actor: Actor) -> Self {
        Self { actor: Some(actor), problem: None }
    }

    /// The outcome of a form that was refused. Its user may be unknown.
    pub fn refused(problem: &Problem, actor: Option<Actor>) -> Self {
        Self { actor, problem: Some(Box::new(problem.clone())) }
    }

    /// Adds it to the response.
    pub fn attach_to(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }

    fn attempted(self, http: &Http, parts: &Parts) -> Option<AuditedAttempt> {
        let Self { actor, problem } = self;
        let ended = problem.as_ref().map_or(Some(Ended::Executed), |problem| kind(problem))?;
        let path = parts.uri.path_and_query().map_or("/", |whole| whole.as_str());
        let (mut request, secrets) = audit::request(None, parts.method.as_str(), path, b"", true);
        request.cut = Some("form fields are not recorded".to_owned());
        let outcome = problem.as_ref().map_or(Outcome::Executed, |problem| problem.outcome);
        let why = problem.as_ref().map_or(String::new(), |problem| problem.detail.clone());
        let reason = audit::scrubbed(why, &request, &secrets);
        let source = source(parts);
        let may_flood = ended != Ended::Executed;
        let flood = may_flood.then(|| source.clone().unwrap_or_else(|| "unknown sources".to_owned()));
        let actor = actor.map_or("nobody".to_owned(), |actor| actor.to_string());
        let code = problem.map(|problem| problem.code);
        let note = Note { source, code, reason, ..Note::new(ended, actor, request, outcome) };
        Some(AuditedAttempt { at: http.core.now(), note, flood })
    }
}

/// The middleware that writes [`FormOutcome`]s to the audit log.
pub async fn audit_forms(State(http): State<Http>, request: Request, next: Next) -> Response {
    if request.method() != Method::POST {
        return next.run(request).await;
    }
    let (parts, body) = request.into_parts();
    let mut response = next.run(Request::from_parts(parts.clone(), body)).await;
    let outcome = response.extensions_mut().remove::<FormOutcome>();
    if let Some(attempted) = outcome.and_then(|outcome| outcome.attempted(&http, &parts)) {
        http.audit.record(&http.core, attempted).await;
    }
    response
}
