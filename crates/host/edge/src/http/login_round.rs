//! Takes a browser that has just logged in to the other host names of its environment, so that one login opens a page and its
//! API. Each host sets only its own cookie.
//!
//! ```text
//!   shop: tries the others ─▶ api?via=shop ─▶ console ─▶ api, with a ticket ─▶ api?via=shop ─▶ shop: the page
//! ```

use super::{
    body::Download,
    error_pages::{self, Refusal},
    https_redirect::see_other,
    login::{self, Login},
    request_validation::query_parameter,
    siblings,
};
use crate::routing_table::Paths;
use holdfast_types::{EnvId, HostName, visit::LOGIN_PATH};
use hyper::{Response, http::request::Parts};

/// The other hosts that one login visits.
const HOSTS_MAX: usize = 4;

/// A name may not lead here yet, or not from this browser's network. So only the hosts that answer are visited.
const SCRIPT: &str = r#"
const { hosts, to } = document.currentScript.dataset;
const at = (host, query) => `${location.protocol}//${host}${location.port && ":" + location.port}${location.pathname}?${query}`;
const answers = (host) =>
  fetch(at(host, "via="), { signal: AbortSignal.timeout(3000) }).then(({ status }) => (status === 204 ? [host] : []), () => []);
Promise.all(hosts.split(",").map(answers)).then((found) => {
  const [first, ...rest] = [...found.flat(), location.hostname];
  location.replace((rest.length ? at(first, `via=${rest}&to=${to}`) : document.querySelector("a").href) + location.hash);
});
"#;

/// The page that begins a round and ends at `path`; `None` if there is no other host to visit.
pub fn begin(login: Login<'_>, env: EnvId, path: &str) -> Option<Response<Download>> {
    let own = login.origin.host.as_ref()?;
    let is_browser = login.head.headers.contains_key("sec-fetch-mode");
    if !is_browser || path.starts_with(LOGIN_PATH) || !login.table.is_host_of(own, env) {
        return None;
    }

    // Browsers send a session only with the requests of pages below the same domain.
    let hosts = login.table.login_hosts_of(env);
    let others = hosts.iter().filter(|host| *host != own && last_labels(host).eq(last_labels(own)));
    let others: Vec<&str> = others.take(HOSTS_MAX).map(HostName::as_str).collect();
    if others.is_empty() {
        return None;
    }

    let script = format!(
        r#"<script data-hosts="{}" data-to="{}">{SCRIPT}</script>"#,
        others.join(","),
        login::encode_path(path)
    );
    let url = format!("{}{path}", login.origin.url());
    Some(error_pages::html_with_script("You are logged in", ("Continue", &url), &script))
}

fn last_labels(host: &HostName) -> impl Iterator<Item = &str> {
    host.as_str().rsplit('.').take(2)
}

/// Whether a request for the path of logins belongs to a round.
pub fn is_step(head: &Parts) -> bool {
    query_parameter(&head.uri, "via").is_some()
}

/// Logs the browser in at this host, and sends it to the next one.
///
/// # Errors
/// This host or the next one does not belong to the round, or no login is possible.
pub fn step(login: Login<'_>, routes: &Paths) -> Result<Response<Download>, Refusal> {
    let Login { table, origin, head, .. } = login;
    let route = routes.iter().find(|route| route.rules.login).ok_or(Refusal::NoRoute)?;
    let via = query_parameter(&head.uri, "via").unwrap_or_default();
    if via.is_empty() && siblings::has_caused(table, route.env, origin, &head.headers) {
        return Ok(siblings::permit(&head.headers));
    }

    let (next, later) = via.split_once(',').unwrap_or((&via, ""));
    let is_own = |host: &str| host.parse().is_ok_and(|host| table.is_host_of(&host, route.env));
    if !via.split(',').all(is_own) {
        return Err(Refusal::NoRoute);
    }
    if !login.has_session(route.env) {
        return login
            .redirect_to_console(route, head.uri.path_and_query().map_or("/", |target| target.as_str()));
    }

    let path = login::return_path(&head.uri);
    let site = origin.url_at(next);
    if later.is_empty() {
        see_other(&format!("{site}{path}"))
    } else {
        see_other(&format!("{site}{LOGIN_PATH}?via={later}&to={}", login::encode_path(&path)))
    }
}
