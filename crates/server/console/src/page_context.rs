//! The context of a page: its URL, the user, and calls to the API in the user's name.

use crate::{
    Console,
    actions::{Action, FormResult},
    assets::{self, Asset},
    form_fields::FormData,
};
use axum::{
    body::{Body, to_bytes},
    http::{self, Extensions, HeaderMap, Request},
    response::Response,
};
use bytes::Bytes;
use holdfast_api::{
    Code, Page, Problem, Whoami,
    operation::{List, Operation},
    routes,
};
use holdfast_domain::Actor;
use holdfast_server_http::browser::{UNATTENDED, connection_of};
use holdfast_types::{EventId, Name, RequestId, Timestamp, limits};
use maud::Html;
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeSet,
    fmt::Display,
    sync::{Mutex, PoisonError},
};
use tower::ServiceExt;

/// An answer of the API, or the problem that it reports.
pub(crate) type ApiResult<T> = Result<T, Box<Problem>>;

/// Rows that a list shows at once.
const ROWS: usize = 100;
/// Pages of a list that is read whole.
const PAGES_MAX: usize = 200;

/// Everything that a page needs to know of its request.
pub(crate) struct PageContext {
    pub(crate) console: Console,
    /// Headers of every call to the API: the session's cookie and its CSRF token.
    pub(crate) headers: HeaderMap,
    pub(crate) connection: Extensions,
    /// The CSRF token, which every request of this session must have.
    pub(crate) csrf: String,
    /// The user, as the audit log names it.
    pub(crate) actor: Actor,
    /// Whether the user has just logged in again, and may create tokens, users and roles.
    pub(crate) is_reauthenticated: bool,
    pub(crate) user: Whoami,
    pub(crate) now: Timestamp,
    pub(crate) url: PageUrl,
    /// The answer to the form that this page is rendered again for.
    pub(crate) form_result: Option<FormResult>,
    /// The elements that load its own scripts and styles.
    pub(crate) included: Mutex<Html>,
    pub(crate) freshness: Mutex<Freshness>,
}

/// How old the data of a page is: the oldest of all answers that it is made of.
#[derive(Clone, Debug, Default)]
pub(crate) struct Freshness {
    pub(crate) event: Option<EventId>,
    /// Milliseconds since this server last heard the leader; not a number if it never did.
    pub(crate) age: Option<String>,
}

/// The path and query of a page.
#[derive(Clone, Debug)]
pub(crate) struct PageUrl {
    pub(crate) path: String,
    pub(crate) query: String,
}

impl PageUrl {
    pub(crate) fn new(url: &str) -> Self {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        Self { path: path.to_owned(), query: query.to_owned() }
    }

    fn params(&self) -> Vec<(String, String)> {
        let uri = http::Uri::builder().path_and_query(format!("/?{}", self.query)).build();
        let pairs = uri.ok().and_then(|uri| axum::extract::Query::try_from_uri(&uri).ok());
        pairs.map(|axum::extract::Query(pairs)| pairs).unwrap_or_default()
    }

    /// The decoded value of a query parameter; empty if it is missing.
    pub(crate) fn param(&self, name: &str) -> String {
        let pair = self.params().into_iter().find(|(key, _)| key == name);
        pair.map(|(_, value)| value).unwrap_or_default()
    }

    /// This URL with another value of one query parameter.
    pub(crate) fn with(&self, name: &str, value: &str) -> String {
        let params = self.params();
        let others = params.iter().filter(|(key, _)| key != name);
        let mut pairs: Vec<(&str, &(dyn Display + Sync))> = vec![(name, &value)];
        pairs.extend(others.map(|(name, value)| (name.as_str(), value as _)));
        Self { path: self.path.clone(), query: query(&pairs) }.to_string()
    }

    /// This URL without some parameters.
    pub(crate) fn without(&self, names: &[&str]) -> Self {
        let params = self.params();
        let mut pairs: Vec<(&str, &(dyn Display + Sync))> = Vec::new();
        for (name, value) in params.iter() {
            if !names.contains(&name.as_str()) {
                pairs.push((name, value));
            }
        }
        Self { path: self.path.clone(), query: query(&pairs) }
    }

    /// A parameter that is a time, in milliseconds since 1970.
    pub(crate) fn time(&self, name: &str) -> Option<holdfast_types::Timestamp> {
        self.param(name).parse().ok().map(holdfast_types::Timestamp::from_ms)
    }
}

impl Display for PageUrl {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let separator = if self.query.is_empty() { "" } else { "?" };
        write!(to, "{}{separator}{}", self.path, self.query)
    }
}

/// A value as a part of a URL.
pub(crate) fn encoded(value: &str) -> String {
    routes::fill("/{value}", &[value]).split_off(1)
}

/// Pairs of a query, without those whose value is empty.
pub(crate) fn query(pairs: &[(&str, &(dyn Display + Sync))]) -> String {
    let mut parts = Vec::new();
    for (name, value) in pairs {
        let value = value.to_string();
        if !value.is_empty() {
            parts.push(format!("{name}={}", encoded(&value)));
        }
    }
    parts.join("&")
}

impl Console {
    /// Sends a request to the API of this server, over the browser's own connection.
    pub(crate) async fn send(&self, mut request: Request<Body>, connection: &Extensions) -> Response {
        *request.extensions_mut() = connection_of(connection);
        self.api.clone().oneshot(request).await.unwrap_or_else(|never| match never {})
    }
}

/// The body of an API response, or its problem.
pub(crate) async fn body_of(response: Response) -> ApiResult<Bytes> {
    let (parts, body) = response.into_parts();
    let bytes = to_bytes(body, limits::CLIENT_RESPONSE_BYTES).await.map_err(|error| unreadable(&error))?;
    if parts.status.is_success() {
        return Ok(bytes);
    }
    let problem: Box<Problem> = parse(&bytes)?;
    Err(problem)
}

pub(crate) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> ApiResult<T> {
    serde_json::from_slice(bytes).map_err(|error| unreadable(&error))
}

fn unreadable(error: &dyn Display) -> Box<Problem> {
    Problem::new(Code::Internal, format!("cannot read the response of the API: {error}")).into()
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

impl PageContext {
    /// Reads from the API. The org of the user is filled in by itself.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        operation: &Operation<(), T>,
        path_params: &[&str],
        query: &str,
    ) -> ApiResult<T> {
        parse(&self.read(operation.path(), path_params, query).await?)
    }

    /// One page of a list, from the cursor in this page's URL.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        operation: &List<T>,
        path_params: &[&str],
    ) -> ApiResult<Page<T>> {
        let query = query(&[("limit", &ROWS), ("cursor", &self.url.param("cursor"))]);
        self.get(operation, path_params, &query).await
    }

    /// All rows of a list. `filter` is a query.
    pub(crate) async fn all<T: DeserializeOwned>(
        &self,
        operation: &List<T>,
        path_params: &[&str],
        filter: &str,
    ) -> ApiResult<Vec<T>> {
        let mut rows = Vec::new();
        let mut cursor = String::new();
        for _ in 0..PAGES_MAX {
            let params = format!("{filter}&{}", query(&[("cursor", &cursor)]));
            let page = self.get(operation, path_params, params.trim_matches('&')).await?;
            rows.extend(page.rows);
            let Some(next) = page.next else { return Ok(rows) };
            cursor = next;
        }
        Err(Problem::new(Code::Unavailable, format!("list too long: more than {} rows", rows.len())).into())
    }

    /// Reads the body of a `GET`.
    pub(crate) async fn read(&self, path: &str, path_params: &[&str], query: &str) -> ApiResult<Bytes> {
        let is_stale = self.url.query.split('&').any(|pair| pair == "consistency=stale");
        let stale = if is_stale { "&consistency=stale" } else { "" };
        let path = format!("{}?{query}{stale}", self.path(path, path_params));
        body_of(self.send(Request::get(path).body(Body::empty())).await?).await
    }

    /// An API path with its places filled; `{org}` is the user's.
    pub(crate) fn path(&self, path: &str, path_params: &[&str]) -> String {
        let mut values = Vec::new();
        if path.contains("/{org}") {
            values.push(self.org());
        }
        values.extend(path_params);
        routes::fill(path, &values)
    }

    /// Sends one request in the user's name.
    pub(crate) async fn send(&self, request: http::Result<Request<Body>>) -> ApiResult<Response> {
        let mut request = request.map_err(|error| {
            Problem::new(Code::InvalidRequest, format!("this cannot be sent to the API: {error}"))
        })?;
        request.headers_mut().extend(self.headers.clone());
        let response = self.console.send(request, &self.connection).await;
        self.note_freshness(response.headers());
        Ok(response)
    }

    fn note_freshness(&self, headers: &HeaderMap) {
        let mut freshness = self.freshness.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(text) = header_text(headers, routes::HOLDFAST_EVENT)
            && let Ok(event) = text.parse::<EventId>()
        {
            let oldest = freshness.event.map_or(event, |earlier| earlier.min(event));
            freshness.event = Some(oldest);
        }
        if let Some(age) = header_text(headers, routes::HOLDFAST_AGE) {
            freshness.age = Some(age.to_owned());
        }
    }

    pub(crate) fn freshness(&self) -> Freshness {
        self.freshness.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Loads scripts and styles with this page.
    ///
    /// # Errors
    /// A notice to show instead of what needs them, if a library is missing.
    pub(crate) fn include(&self, assets: &[Asset]) -> Result<(), Html> {
        let tags = assets::tags(assets)?;
        let mut included = self.included.lock().unwrap_or_else(PoisonError::into_inner);
        if !included.clone().into_string().contains(&tags.clone().into_string()) {
            *included = maud::html! { (*included) (tags) };
        }
        Ok(())
    }

    pub(crate) fn included(&self) -> Html {
        self.included.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Renders the page of a form again, with the answer. None if the page no longer exists.
    pub(crate) async fn render_again(&self, page: &str, form_result: FormResult) -> Option<Response> {
        let mut request = Request::get(page).body(Body::empty()).ok()?;
        request.headers_mut().clone_from(&self.headers);
        *request.extensions_mut() = connection_of(&self.connection);
        request.extensions_mut().insert(form_result);
        let pages = self.console.pages.clone();
        let response = pages.oneshot(request).await.unwrap_or_else(|never| match never {});
        response.status().is_success().then_some(response)
    }

    /// What the user entered into the form of an action that was refused.
    pub(crate) fn entered(&self, action: &Action) -> Option<&FormData> {
        match &self.form_result {
            Some(FormResult::Rejected(rejected)) if rejected.action.key == action.key => Some(&rejected.form),
            _ => None,
        }
    }

    /// Whether the script of an open page sent the request by itself.
    pub(crate) fn is_unattended(&self) -> bool {
        self.headers.contains_key(UNATTENDED)
    }

    pub(crate) fn org(&self) -> &str {
        self.user.org.as_ref().map_or("main", Name::as_str)
    }

    /// The orgs in which the user has a role.
    pub(crate) fn orgs(&self) -> BTreeSet<&Name> {
        self.user.roles.iter().filter_map(|row| row.on.org()).collect()
    }

    /// Whether the user's role has access. The API decides; this only hides what it would refuse.
    pub(crate) fn may<I, O>(&self, operation: &Operation<I, O>) -> bool {
        holdfast_server_http::browser::may(&self.user.roles, &operation.declared())
    }

    /// The roles that the user can grant, the one with the fewest permissions first.
    pub(crate) fn grantable_roles(&self) -> impl Iterator<Item = (String, String)> {
        let roles = holdfast_server_http::browser::given_by(self.user.role).into_iter().rev();
        roles.map(|role| (role.to_string(), role.to_string()))
    }

    /// A new request id.
    pub(crate) fn request_id(&self) -> RequestId {
        RequestId::from_parts(self.now, self.console.http.core().random().u128())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_parameter_is_decoded_and_replaced() {
        let url = PageUrl::new("/config?search=x%20y&tag=db");
        assert_eq!((url.param("search"), url.param("cursor")), ("x y".to_owned(), String::new()));
        assert_eq!(url.with("cursor", "a/b"), "/config?cursor=a%2Fb&search=x%20y&tag=db");
        assert_eq!(url.with("tag", ""), "/config?search=x%20y");
        assert_eq!(url.to_string(), "/config?search=x%20y&tag=db");
    }
}
