//! Decides whether a request may go on to the app of its route: by the route's password, then by its login, and then by
//! the maintenance of its environment. A request that ends here wakes nothing.

use super::{
    basic_auth,
    behind_proxy::Scheme,
    body::Download,
    client_connection::Client,
    error_pages::{Form, Refusal},
    headers::Origin,
    https_redirect,
    login::{self, Login},
    login_round, maintenance,
    pass::Pass,
    siblings,
};
use crate::routing_table::{Paths, Route, Table};
use holdfast_types::{
    HostName,
    maintenance::LINK_PATH,
    visit::{LOGIN_PATH, LOGOUT_PATH},
};
use hyper::{Response, StatusCode, http::request::Parts};
use std::sync::atomic::Ordering::Relaxed;

/// What becomes of a request.
pub enum Entry {
    /// It goes on. A request that has nothing to do with a login or a maintenance gets no pass.
    Admitted(Option<Box<Pass>>),
    /// The edge has answered.
    Answered(Response<Download>),
}

/// Checks a request against its route.
///
/// # Errors
/// The client lacks the password, or the login. That counts as a response of the route.
pub fn check(
    client: &Client,
    table: &Table,
    routes: &Paths,
    route: &Route,
    origin: &Origin,
    head: &Parts,
) -> Result<Entry, Refusal> {
    if siblings::is_preflight(head)
        && needs_credentials(route, head)
        && siblings::has_caused(table, route.env, origin, &head.headers)
    {
        return Ok(Entry::Answered(siblings::permit(&head.headers)));
    }
    basic_auth::check(client, route, &head.headers)?;

    let bearer = login::bearer_token(&table.visitors, &head.headers);
    let mut pass = None;
    if route.rules.login {
        let login = Login { shared: &client.shared, table, origin, head };
        match login.check(route, bearer) {
            Ok(login::Outcome::Admitted(admitted)) => pass = Some(Box::new(admitted)),
            Ok(login::Outcome::Redirected(response)) => {
                // Also the page about a console that is away is no failure of the app.
                route.counters.count_response(StatusCode::SEE_OTHER.as_u16());
                return Ok(Entry::Answered(response));
            }
            Err(refusal) => {
                route.counters.count_response(refusal.status().as_u16());
                return Err(refusal);
            }
        }
    }

    if let Some(plan) = &route.maintenance {
        let Some(key) = maintenance::team_key(route, plan, origin, &head.headers) else {
            // These are counted apart, because the 503s of a route would open an incident.
            route.counters.maintenance_pages.fetch_add(1, Relaxed);
            let mut page = maintenance::page(&plan.notice, Form::of(head));
            if siblings::has_caused(table, route.env, origin, &head.headers) {
                siblings::let_page_read(&head.headers, page.headers_mut());
            }
            return Ok(Entry::Answered(page));
        };
        pass.get_or_insert_default().team_key = Some(key);
    }

    if bearer.is_some() {
        pass.get_or_insert_default().has_bearer_token = true;
    }
    if pass.as_ref().is_none_or(|pass| pass.visit.is_none()) && routes.iter().any(|route| route.rules.login) {
        pass.get_or_insert_default().is_beside_login = true;
    }
    Ok(Entry::Admitted(pass))
}

/// Whether a request without credentials would end at the edge.
fn needs_credentials(route: &Route, head: &Parts) -> bool {
    route.rules.basic_auth.is_some()
        || route.maintenance.is_some()
        || (route.rules.login && login::public_path(route, head.uri.path()).is_none())
}

/// Answers the paths that the edge has on every host, whatever the paths of its routes are. `None` for any other path.
pub fn own_path(
    client: &Client,
    table: &Table,
    routes: &Paths,
    origin: &Origin,
    host: &HostName,
    head: &Parts,
) -> Option<Result<Response<Download>, Refusal>> {
    let path = head.uri.path();
    if !matches!(path, LOGIN_PATH | LOGOUT_PATH | LINK_PATH) {
        return None;
    }
    if client.scheme == Scheme::Http && !host.is_local() {
        return Some(https_redirect::to_https(&client.shared, origin, host, head));
    }

    let login = Login { shared: &client.shared, table, origin, head };
    let mut result = match path {
        LOGIN_PATH if login_round::is_step(head) => login_round::step(login, routes),
        LOGIN_PATH => login.finish(routes),
        LOGOUT_PATH => Ok(login.log_out(routes)),
        _ => maintenance::open_link(routes, origin, head),
    };
    if let Ok(response) = &mut result
        && Form::of(head) == Form::Empty
    {
        *response.body_mut() = Download::Page(None);
    }
    Some(result)
}
