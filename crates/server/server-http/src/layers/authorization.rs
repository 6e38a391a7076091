//! Authentication and authorization of every request. Denies by default.

use super::{error, forwarding, node_credentials};
use crate::{
    audit_attempt::Attempt,
    bearer_tokens::{NEW_TOKEN, authenticate, of_token},
    caller::{Caller, Credential, Principal},
    extract::{self, PathParams},
    instance_access, request_outcome,
    response::{ApiError, PendingProblem, Result, refused},
    serve::Peer,
    sessions,
    state::{ApiState, Http},
};
use axum::{
    extract::{FromRequestParts as _, MatchedPath, Request},
    http::{Extensions, HeaderMap, HeaderValue, Uri},
    middleware::Next,
    response::{IntoResponse, Response},
};
use holdfast_api::{
    Code,
    operation::{Access, Declared, Exposure},
    routes,
};
use holdfast_types::RequestId;

/// Authenticates a request and runs its handler, or forwards the request to the server that must answer it.
///
/// Error responses are completed here with the outcome of the request, which tells the client whether it was executed.
pub(crate) async fn authorize(http: &Http, call: &error::Call, mut request: Request, next: Next) -> Response {
    // A request that matches no route goes to the fallback handler, which needs no authorization.
    let Some(route) = request.extensions().get::<MatchedPath>() else { return next.run(request).await };
    let request_id = call.request_id;
    let Some(operation) = call.operation else {
        let problem = error::method_not_allowed(request.method(), route.as_str());
        return ApiError::from(problem).into_response();
    };

    // A session cookie is checked here, because the request may be forwarded. Tokens are checked further down.
    if let Err(refused) = sessions::authenticate(&http.auth, operation, &mut request) {
        return with_outcome(http, None, request_id, refused.into_response());
    }
    if let Some(Ok(caller)) = sessions::authenticated(&http.auth, request.extensions()) {
        Attempt::set_actor(request.extensions(), caller.actor());
    }

    let request = if forwarding::can_answer_here(http, operation, &request) {
        request
    } else {
        // `forward` gives the request back if this server can answer it after all. Its future is boxed, because
        // it is large and rarely needed.
        match Box::pin(forward(http, operation, request_id, request)).await {
            Ok(request) => *request,
            Err(response) => return *response,
        }
    };

    // The age of this server's data is reported in a header. It must be sampled before the handler reads anything.
    let current_as_of = forwarding::last_up_to_date(http);

    let authentication =
        authenticate_caller(http, operation, request.uri(), request.headers(), request.extensions());
    let (caller, admission) = match authentication {
        Ok(caller) => {
            // Callers that are nodes must pass further checks.
            let admission = admit_node(http, operation, caller.as_ref(), request.headers());
            (caller, admission)
        }
        Err(refused) => (None, Err(refused)),
    };

    // An authenticated client can ask for the addresses of all servers by sending this header.
    let wants_servers = caller.is_some() && request.headers().contains_key(routes::HOLDFAST_SERVERS);

    let response = match admission {
        Ok(()) => run_handler(http, operation, caller, request, next).await,
        Err(refused) => refused.into_response(),
    };

    let mut response = with_outcome(http, caller.as_ref(), request_id, response);
    if let Some(age) = forwarding::age(http, current_as_of) {
        response.headers_mut().insert(routes::HOLDFAST_AGE, age);
    }
    if wants_servers && let Ok(servers) = HeaderValue::from_str(&http.api_addresses().join(",")) {
        response.headers_mut().insert(routes::HOLDFAST_SERVERS, servers);
    }
    response
}

/// Checks the credential and the version of a caller that is a node.
fn admit_node(http: &Http, operation: &Declared, caller: Option<&Caller>, headers: &HeaderMap) -> Result<()> {
    node_credentials::admit(http, operation, caller)?;
    node_credentials::check_version(http, operation, caller, headers)
}

async fn run_handler(
    http: &Http,
    operation: &Declared,
    caller: Option<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(caller) = caller {
        request.extensions_mut().insert(caller);
    }

    let response = match caller {
        // Boxed, since few requests are about the files of a volume.
        Some(caller) if operation.exposure == Exposure::Volume => {
            Box::pin(run_if_volume_is_open(http, &caller, request, next)).await
        }
        _ => next.run(request).await,
    };

    // The credential of a node may have ended while the handler ran.
    match node_credentials::check(http, operation, caller.as_ref()) {
        Ok(()) => response,
        Err(refused) => refused.into_response(),
    }
}

/// Passes a request to its handler, unless the volume in its path is closed to the caller.
async fn run_if_volume_is_open(http: &Http, caller: &Caller, request: Request, next: Next) -> Response {
    let (mut parts, body) = request.into_parts();
    let checked = match PathParams::from_request_parts(&mut parts, http).await {
        Ok(path) => instance_access::check_volume(http, caller, &path).await,
        Err(error) => Err(error),
    };

    match checked {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(error) => {
            extract::drain(body);
            error.into_response()
        }
    }
}

/// Forwards a request. Returns it if this server answers it after all.
async fn forward(
    http: &Http,
    operation: &'static Declared,
    request_id: Option<RequestId>,
    request: Request,
) -> std::result::Result<Box<Request>, Box<Response>> {
    let saved = request_id
        .map(|id| (id, request.uri().clone(), request.headers().clone(), request.extensions().clone()));
    match forwarding::dispatch(http, operation, request).await {
        Ok(forwarding::Dispatch::Here(request)) => Ok(request),
        Ok(forwarding::Dispatch::Answered(response)) => Err(response),
        Err(mut refused) => {
            if let Some((id, uri, headers, extensions)) = saved {
                let caller = authenticate_caller(http, operation, &uri, &headers, &extensions).ok().flatten();
                request_outcome::recall(http, caller.as_ref(), id, &mut refused.problem);
            }
            Err(Box::new(refused.into_response()))
        }
    }
}

/// Adds what is known about the request to its problem.
fn with_outcome(
    http: &Http,
    caller: Option<&Caller>,
    request_id: Option<RequestId>,
    mut response: Response,
) -> Response {
    if let (Some(id), Some(pending)) = (request_id, response.extensions_mut().get_mut::<PendingProblem>()) {
        request_outcome::set_outcome(http, caller, id, pending);
    }
    response
}

fn authenticate_caller(
    http: &Http,
    operation: &Declared,
    uri: &Uri,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> Result<Option<Caller>> {
    let is_local_scrape = operation.path == routes::METRICS.path() && is_from_loopback(headers, extensions);
    if operation.access == Access::Open || is_local_scrape {
        return Ok(None);
    }

    let mut caller = match sessions::authenticated(&http.auth, extensions) {
        Some(session_caller) => session_caller?,
        None => authenticate(&http.core.state(), headers, http.core.now())?,
    };
    http.rate_limiter.take(caller.share_holder(&http.core.state()))?;

    match operation.access {
        Access::Open => {}
        Access::May(permission) => {
            caller.permission = permission;
            caller.exposure = operation.exposure;
            caller.check_may_call(&http.core.state(), operation, uri.path())?;
        }
        Access::Node => drop(caller.node()?),
    }
    Ok(Some(caller))
}

/// Whether the client runs on this machine, and is no proxy for another one.
fn is_from_loopback(headers: &HeaderMap, extensions: &Extensions) -> bool {
    let is_proxy =
        ["forwarded", "x-forwarded-for", "x-real-ip"].iter().any(|name| headers.contains_key(*name));
    !is_proxy && extensions.get::<Peer>().is_some_and(|peer| peer.0.to_canonical().is_loopback())
}

impl Caller {
    /// Whether its credential is still valid with the same role. Streams check this repeatedly.
    pub fn is_still_valid(&self, http: &ApiState) -> bool {
        let state = http.core.state();
        let now = http.core.now();
        if self.session.is_some_and(|key| !http.auth.sessions.lives(&key, http.core.steady())) {
            return false;
        }
        if state.granted(self.actor()).is_some_and(|granted| granted.reduced > self.judged) {
            return false;
        }

        match self.by {
            Credential::Token(id) => {
                let Some(token) = state.tokens.get(&id) else { return false };
                token.lives(now) && of_token(&state, token).is_ok_and(|principal| principal == self.who)
            }
            Credential::Session { person, proof } => {
                let Some(user) = sessions::user_of(&state, person, proof) else { return false };
                self.who == Principal::Person { role: user.role, org: user.org }
            }
        }
    }

    /// Fails if the caller's credential has ended or changed during a wait.
    pub fn check_still_valid(&self, http: &ApiState) -> Result<()> {
        if self.is_still_valid(http) {
            return Ok(());
        }
        let why = "the token or session has ended, or its role has changed";
        Err(refused(Code::Unauthenticated, why).with_hint(NEW_TOKEN))
    }
}
