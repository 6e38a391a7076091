//! Signs the tickets of visitors ([`holdfast_types::visit`]).
//!
//! Invariants:
//! - `tickets_go_home`: a ticket is sent only to the host name that it is for, at a port of the edges, and only if the
//!   visitor has a role for the environment that answers there.
//! - A refusal does not tell whether a route exists.

use axum::{Json, extract};
use holdfast_api::{Code, Problem, Visit, VisitQuery, VisitTicket};
use holdfast_domain::{
    State,
    routes::ports::EdgePorts,
    state::{NodeState, Route},
};
use holdfast_os::visit_tickets;
use holdfast_server_http::{
    ApiError, Caller, Credential, Http, RawRequest, Read, Result, node_roles::check_role, refused,
};
use holdfast_types::{
    EventId, HostName, Timestamp, hex,
    plan::{NodeRole, RouteMatch},
    visit::{LOGIN_PATH, LoginEvents, Session, TICKET_TTL, VisitorId},
};

/// `GET /v1/visit`: makes the ticket of the caller for one host name and one browser.
pub(crate) async fn log_in(read: Read<VisitQuery>, (): ()) -> Result<Visit> {
    let Read { http, caller, state, query, .. } = read;
    if hex::decode::<32>(&query.state).is_none() {
        return Err(
            refused(Code::InvalidRequest, "the address is incomplete").with_hint("open the site again")
        );
    }

    let (visitor, proof) = match caller.by {
        Credential::Session { person, proof } => (VisitorId::User(person), proof),
        Credential::Token(token) => (VisitorId::Token(token), EventId::ZERO),
    };
    let route = state.routes.get(&query.route).filter(|route| asks_for_login_at(&state, route, &query.host));
    let route = route.ok_or_else(|| no_role(&query.host))?;

    let now = http.core.now();
    let session = Session {
        visitor,
        login: LoginEvents { proof, judged: state.head },
        env: route.env,
        host: query.host.clone(),
        nonce_hash: query.state,
        logged_in: now,
        expires: now.plus(TICKET_TTL),
    };
    if !is_admitted(&state, &session, now) {
        return Err(no_role(&query.host));
    }

    let site = site_url(EdgePorts::known(&state, &http.core.observed().0), &query.host, query.port)?;
    http.core.ensure_cluster_key().await.map_err(Problem::from)?;
    let key = ticket_key(&http)?;
    Ok(Visit { url: format!("{site}{LOGIN_PATH}?ticket={}", key.sign(&session)) })
}

/// `POST /v1/node/visits/renew`: extends a valid session for an edge, up to the greatest age of a session.
pub(crate) async fn renew(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<Json<VisitTicket>> {
    let node = caller.node()?;
    let state = http.core.state();
    check_role(&state, node, NodeRole::Edge)?;
    if state.nodes.get(&node).is_none_or(|record| record.state == NodeState::Disabled) {
        return Err(refused(Code::Forbidden, "a disabled node serves no visitors"));
    }

    let VisitTicket { ticket } = request.json()?;
    let key = ticket_key(&http)?;
    let now = http.core.now();
    let Some(session) = visit_tickets::verify(&key.public_key(), &ticket) else {
        return Err(refused(Code::InvalidRequest, "this is no ticket of this cluster"));
    };
    if now >= session.expires || !is_admitted(&state, &session, now) {
        return Err(refused(Code::InvalidRequest, "the session of this ticket has ended"));
    }
    Ok(Json(VisitTicket { ticket: key.sign(&session.renewed(now)) }))
}

fn ticket_key(http: &Http) -> Result<visit_tickets::TicketKey> {
    let keyring = http.core.keyring().map_err(Problem::from)?;
    Ok(keyring.ticket_key(&http.core.state()).map_err(Problem::from)?)
}

/// Whether a route has a login and answers at this host name. A wildcard does not answer for a name with routes of its own.
fn asks_for_login_at(state: &State, route: &Route, host: &HostName) -> bool {
    let RouteMatch::Http { host: pattern, .. } = &route.matches else { return false };
    if !route.rules.login || !pattern.covers(host.as_str()) {
        return false;
    }
    if pattern.wildcard_parent().is_none() {
        return true;
    }
    !state.route_keys.keys().any(|key| key.host().is_some_and(|other| other.as_str() == host.as_str()))
}

/// Whether edges would admit the visitor of a session.
fn is_admitted(state: &State, session: &Session, now: Timestamp) -> bool {
    let Some(plan) = state.login_plan() else { return false };
    let Some(scope) = plan.envs.get(&session.env) else { return false };
    let visitor = plan.visitors.iter().find(|visitor| visitor.id == session.visitor);
    visitor.is_some_and(|visitor| visitor.may_visit(scope, session.login, now))
}

/// The URL of a host without a path. Another port than that of the edges may be the TCP route of another tenant.
fn site_url(ports: EdgePorts, host: &HostName, port: Option<u16>) -> Result<String> {
    let (usual_port, edge_port) = if host.is_local() { (80, ports.plain) } else { (443, ports.tls) };
    if port.is_none() || port == Some(usual_port) {
        return Ok(EdgePorts::default().url(host));
    }
    if port == edge_port {
        return Ok(ports.url(host));
    }

    let detail = format!("{host} is not served at that port");
    Err(refused(Code::InvalidRequest, detail).with_hint(format!("open {}", ports.url(host))))
}

fn no_role(host: &HostName) -> ApiError {
    let hint =
        "ask an admin of that app for the role visitor: holdfast users grant NAME --role visitor --app APP";
    refused(Code::Forbidden, format!("you have no role that lets you visit {host}")).with_hint(hint)
}
