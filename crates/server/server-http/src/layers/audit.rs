//! Writes refused, denied, failed and abandoned requests to the audit journal.
//!
//! Executed ones are in the log. If another server answered, its journal has the line. Guarded actions write their own
//! lines.

use super::{authorization, error::Call, forwarding::FromOtherServer};
use crate::{
    audit_attempt::{Attempt, kind, source},
    bearer_tokens,
    caller::Caller,
    extract::{is_raw, request_id},
    response::PendingProblem,
    serve::Peer,
    state::Http,
};
use axum::{extract::Request, http::request::Parts, middleware::Next, response::Response};
use holdfast_api::{
    Code, Outcome, Problem,
    exec::{self, Grant},
    operation::{Access, Declared, ResponseForm},
    routes as at,
};
use holdfast_domain::Actor;
use holdfast_server_cluster::Forwarded;
use holdfast_server_storage::audit::{self, AuditedAttempt, Ended, Note, RecordError};
use serde_json::json;

/// Operations without an event in the log: the journal has a line if they are executed, too.
const UNLOGGED: [&str; 9] = [
    at::LAYER_COPY_OUT.path(),
    at::VOLUME_COPY_OUT.path(),
    at::VOLUME_COPY_IN.path(),
    at::VIEW_REBUILD.path(),
    at::CLUSTER_SNAPSHOT.path(),
    at::CLUSTER_BACKUP.path(),
    at::LOGIN.path(),
    at::LOGIN_ENROL.path(),
    at::LOGOUT.path(),
];

/// The layer between errors and authorization.
pub(crate) async fn watch(http: &Http, call: &Call, request: Request, next: Next) -> Response {
    let Some(operation) = call.operation.filter(|operation| is_audited(operation)) else {
        return authorization::authorize(http, call, request, next).await;
    };

    let attempt = Attempt::default();
    let (mut parts, body) = request.into_parts();
    let mut watched =
        Watched { http: http.clone(), operation, attempt: attempt.clone(), parts: Some(head(&parts)) };
    parts.extensions.insert(attempt.clone());

    // Layers do not belong into the journal.
    let body =
        if matches!(operation.answer, ResponseForm::Distribution) { body } else { attempt.capture(body) };
    let request = Request::from_parts(parts, body);
    let response = authorization::authorize(http, call, request, next).await;

    if let Some(parts) = watched.parts.take()
        && let Some(attempted) = watched.ended(&parts, &response)
    {
        http.audit.record(&http.core, attempted).await;
    }
    response
}

fn is_audited(operation: &Declared) -> bool {
    operation.method != "GET" || operation.path == at::EXEC.path()
}

/// The parts of a request that the journal needs.
fn head(parts: &Parts) -> Parts {
    let (mut head, ()) = Request::new(()).into_parts();
    head.method = parts.method.clone();
    head.uri = parts.uri.clone();
    head.headers = parts.headers.clone();

    if let Some(peer) = parts.extensions.get::<Peer>() {
        head.extensions.insert(*peer);
    }
    if let Some(forwarded) = parts.extensions.get::<Forwarded>() {
        head.extensions.insert(*forwarded);
    }
    head
}

/// A request in flight. If it is dropped before `parts` was taken, the client has disconnected.
struct Watched {
    http: Http,
    operation: &'static Declared,
    attempt: Attempt,
    parts: Option<Parts>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        let Some(parts) = self.parts.take() else { return };
        let is_whole = {
            let captured = self.attempt.captured();
            if captured.is_confirmed || captured.is_written {
                return;
            }
            captured.is_whole
        };
        if is_dry_run(self.operation, &parts) {
            return;
        }

        let (kind, why, outcome) = if std::thread::panicking() {
            (Ended::Failed, "the server failed while handling the request", Outcome::Unknown)
        } else if self.has_body() && !is_whole {
            let why = "the client disconnected before the whole request had arrived";
            (Ended::Abandoned, why, Outcome::NotExecuted)
        } else {
            (Ended::Abandoned, "the client disconnected before there was an outcome", Outcome::Unknown)
        };
        let attempted = self.attempted(&parts, kind, None, why.to_owned(), outcome);
        self.http.audit.enqueue(&self.http.core, attempted);
    }
}

impl Watched {
    fn has_body(&self) -> bool {
        self.operation.body.is_some()
    }

    /// The line for an answer, if it needs one.
    fn ended(&self, parts: &Parts, response: &Response) -> Option<AuditedAttempt> {
        if self.attempt.captured().is_written || response.extensions().get::<FromOtherServer>().is_some() {
            return None;
        }

        let Some(PendingProblem { problem, .. }) = response.extensions().get::<PendingProblem>() else {
            if response.status().is_success() && UNLOGGED.contains(&self.operation.path) {
                return Some(self.attempted(parts, Ended::Executed, None, String::new(), Outcome::Executed));
            }
            return None;
        };

        let kind = kind(problem)?;
        if kind != Ended::Denied && is_dry_run(self.operation, parts) {
            return None;
        }
        let why = problem.detail.clone();
        Some(self.attempted(parts, kind, Some(problem.code), why, problem.outcome))
    }

    /// Builds the audit record of an attempted request, with its secrets removed.
    fn attempted(
        &self,
        parts: &Parts,
        kind: Ended,
        code: Option<Code>,
        why: String,
        outcome: Outcome,
    ) -> AuditedAttempt {
        let core = &self.http.core;
        let headers = &parts.headers;

        let (body, is_fully_read) = self.attempt.body();
        let is_whole = is_fully_read || !self.has_body();

        // A raw body may itself be a secret. It is wrapped in a field named `value`, because `audit::request` redacts
        // such fields.
        let body = if is_raw(parts) {
            json!({ "value": String::from_utf8_lossy(&body) }).to_string().into()
        } else {
            body
        };

        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        let id = request_id(headers);
        let (request, secrets) = audit::request(id, parts.method.as_str(), path, &body, is_whole);

        let authenticated_actor = self.authenticated_actor(parts);
        let actor_name = if let Some(actor) = authenticated_actor {
            actor.to_string()
        } else if let Some(invalid_token) = bearer_tokens::presented_token_id(&core.state(), headers) {
            Actor::Token(invalid_token).to_string()
        } else {
            "nobody".to_owned()
        };

        let source = source(parts);

        // Repeated attempts of some kinds are only counted, under this key, so that they cannot flood the journal.
        let flood = self.flood_key(kind, code, authenticated_actor, source.as_deref());
        let reason = audit::scrubbed(why, &request, &secrets);
        let note = Note { source, code, reason, ..Note::new(kind, actor_name, request, outcome) };
        AuditedAttempt { at: core.now(), note, flood }
    }

    /// The user of the request's session, or else the holder of its token, if that is valid.
    fn authenticated_actor(&self, parts: &Parts) -> Option<Actor> {
        if let Some(actor) = self.attempt.captured().actor {
            return Some(actor);
        }

        let core = &self.http.core;
        let caller = bearer_tokens::authenticate(&core.state(), &parts.headers, core.now()).ok()?;
        Some(caller.actor())
    }

    /// Under which name lines are counted that may become too many: those of nodes, of clients without a valid token, and
    /// of clients over the rate limit. Executed requests always get a line.
    fn flood_key(
        &self,
        kind: Ended,
        code: Option<Code>,
        authenticated_actor: Option<Actor>,
        source: Option<&str>,
    ) -> Option<String> {
        if kind == Ended::Executed {
            return None;
        }
        if let Some(actor) = authenticated_actor
            && code == Some(Code::RateLimited)
        {
            return Some(actor.to_string());
        }
        if kind == Ended::Denied || authenticated_actor.is_none() || self.operation.access == Access::Node {
            return Some(source.unwrap_or("unknown sources").to_owned());
        }
        None
    }
}

/// Whether it only asks what would happen.
fn is_dry_run(operation: &Declared, parts: &Parts) -> bool {
    let Some(query) = parts.uri.query() else { return false };
    query.split('&').any(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        [at::EXPLAIN_FLAG, "plan"].contains(&key) && operation.query.contains(&key) && value != "false"
    })
}

/// Records the grant of an exec session. Fails if the line is not durable.
pub async fn grant(http: &Http, caller: &Caller, parts: &Parts, grant: &Grant) -> Result<(), RecordError> {
    let (note, _) = of_session(caller, parts, Ended::Executed, grant, Outcome::Executed);
    // A long body is cut, and then one text.
    let action = note.request.body.as_ref().and_then(|body| body.get("action"));
    let action = action.map_or("a long command".to_owned(), ToString::to_string);
    http.audit.write(&http.core, Note { reason: format!("{}: {action}", grant.instance), ..note }).await
}

/// Records a request that was refused after its connection had switched to WebSocket.
pub async fn refusal(
    http: &Http,
    caller: &Caller,
    parts: &Parts,
    request: &exec::Request,
    problem: &Problem,
) {
    let Some(kind) = kind(problem) else { return };
    let (note, secrets) = of_session(caller, parts, kind, request, Outcome::NotExecuted);
    let reason = audit::scrubbed(problem.detail.clone(), &note.request, &secrets);
    let note = Note { code: Some(problem.code), reason, ..note };
    http.audit.record(&http.core, AuditedAttempt { at: http.core.now(), note, flood: None }).await;
}

/// A line with a frame in the place of the body, and the texts that were removed from it.
fn of_session(
    caller: &Caller,
    parts: &Parts,
    kind: Ended,
    frame: &impl serde::Serialize,
    outcome: Outcome,
) -> (Note, Vec<String>) {
    let body = serde_json::to_vec(frame).expect("it is plain data");
    let (request, secrets) = audit::request(None, parts.method.as_str(), parts.uri.path(), &body, true);
    (Note { source: source(parts), ..Note::new(kind, caller.actor().to_string(), request, outcome) }, secrets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{confirmation::tests::ConfirmationServer, operation_by_path, response::ApiError};
    use axum::{http::header, response::IntoResponse};
    use holdfast_server_storage::audit::FLOOD_LINES;

    /// A write that another member has to answer, when it is known here already: it is not authorized yet.
    fn watched(http: &Http, token: Option<&str>) -> Watched {
        let request = Request::builder().method("POST").uri(at::TOKENS.path());
        let request = match token {
            Some(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            None => request,
        };
        let (parts, _) = request.body(()).expect("a request").into_parts();
        let operation = operation_by_path::row("POST", at::TOKENS.path()).expect("a row");
        Watched { http: http.clone(), operation, attempt: Attempt::default(), parts: Some(parts) }
    }

    /// What is counted for a call that fails before authentication, as on a member without a leader.
    fn of_failure(http: &Http, token: Option<&str>) -> Option<String> {
        let mut watched = watched(http, token);
        let parts = watched.parts.take().expect("its head");
        let failed = ApiError::from(Problem::new(Code::NoQuorum, "no member leads")).into_response();
        let attempted = watched.ended(&parts, &failed).expect("a line");
        assert_eq!(attempted.note.ended, Ended::Failed);
        attempted.flood
    }

    #[tokio::test]
    async fn rejected_unauthenticated_requests_are_counted() {
        let server = ConfirmationServer::start().await;
        assert_eq!(of_failure(&server.http, Some("hf_ann")), None, "not limited for a user");
        let anonymous = Some("unknown sources".to_owned());
        assert_eq!(of_failure(&server.http, None), anonymous);
        assert_eq!(of_failure(&server.http, Some("hf_guessed")), anonymous);
        for _ in 0..FLOOD_LINES + 7 {
            drop(watched(&server.http, None));
        }
        for _ in 0..1000 {
            let metrics = server.http.audit.metrics();
            // What is written is counted when it is, which may be later.
            if metrics.counted == 7 && metrics.written.get("abandoned") == Some(&FLOOD_LINES) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("{:?}", server.http.audit.metrics());
    }
}
