//! Logging in and out. The sessions themselves are in [`holdfast_server_http::sessions`].

use axum::{
    extract::{Request, State},
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use holdfast_api::{EnrolmentRequest, LoginRequest, routes};
use holdfast_server_http::{
    Caller, Http, RawRequest, Result, Versioned,
    layers::forwarding::{self, Dispatch},
    password_login,
    second_factor::recording,
    sessions::{NewSession, check_origin, close, is_browser},
};

/// `POST /v1/login`. Pages of other sites may not log a user in.
pub(crate) async fn login(State(http): State<Http>, request: RawRequest) -> Result<Response> {
    let headers = &request.parts.headers;
    if is_browser(headers) {
        check_origin(headers)?;
    }
    let body: LoginRequest = request.json()?;
    let NewSession { cookies, answer } = password_login::open(&http, &body, &request.parts).await?;
    let mut response = Versioned::new(http.core.state().head, answer).into_response();
    for cookie in cookies {
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// `POST /v1/login/enrolment`
pub(crate) async fn begin_enrolment(State(http): State<Http>, request: RawRequest) -> Result<Response> {
    if is_browser(&request.parts.headers) {
        check_origin(&request.parts.headers)?;
    }

    // Only the leader can create the cluster's key, from which secrets are derived. This server needs that key too,
    // for the code that confirms the enrolment.
    if http.core.state().secrets.own.is_none() {
        let copy = Request::from_parts(request.parts.clone(), request.body.clone().into());
        let dispatched =
            forwarding::to_leader_and_catch_up(&http, &routes::LOGIN_ENROL.declared(), copy).await?;
        if let Dispatch::Answered(answer) = dispatched {
            return Ok(*answer);
        }
    }

    let body: EnrolmentRequest = request.json()?;
    let enrolment = password_login::begin_enrolment(&http, &body, &request.parts).await?;

    let mut response = Versioned::new(http.core.state().head, enrolment).into_response();
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// `POST /v1/login/codes`
pub(crate) async fn record_code(State(http): State<Http>, request: RawRequest) -> Result<Response> {
    let event = recording::record_for_member(&http, &request).await?;
    Ok(Versioned::new(event, event).into_response())
}

/// `POST /v1/logout`
pub(crate) async fn logout(State(http): State<Http>, caller: Caller, request: RawRequest) -> Response {
    let cookie = close(&http.auth, &caller, &request.parts);
    let mut response = axum::http::StatusCode::NO_CONTENT.into_response();
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    response
}
