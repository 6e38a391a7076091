//! Which clients a route serves, and where it redirects them.

use super::{
    BasicAuth, Manifest, Route, Scheme, ValidationError,
    check::{Errors, invalid},
    is_default,
};
use crate::{
    HostName, ParseError, PathPrefix,
    network::IpPrefix,
    text_values::{as_text, plain_schema},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, net::IpAddr, num::NonZeroU16, str::FromStr};

/// Ranges of one route. Every edge gets those of all routes.
const RANGES_MAX: usize = 64;
/// Entries in `public_paths`, and in `while_asleep`, of one route.
const PATHS_MAX: usize = 32;

/// What edges do with the clients of a route before they look for a backend.
///
/// Unknown fields are refused. So an edge of an older version reads no plan with a rule that it could not enforce.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RouteRules {
    /// The clients that are served; `None` for all.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_from: Option<BTreeSet<ClientRange>>,
    /// The user name and password that they must give; `None` for none.
    #[serde(skip_serializing_if = "is_default")]
    pub basic_auth: Option<BasicAuth>,
    /// Where they are sent, if the route has no process.
    #[serde(skip_serializing_if = "is_default")]
    pub redirect_to: Option<RedirectTarget>,
    /// Whether they must [log in](crate::visit).
    #[serde(skip_serializing_if = "is_default")]
    pub login: bool,
    /// The paths that need no login.
    #[serde(skip_serializing_if = "is_default")]
    pub public_paths: BTreeSet<PathPrefix>,
    /// The paths that do not wake the app.
    #[serde(skip_serializing_if = "is_default")]
    pub while_asleep: Vec<SleepAnswer>,
}

/// A path that neither wakes a sleeping app nor keeps it awake. An app that is awake answers it as usual.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SleepAnswer {
    /// The path, with all paths below it.
    pub path: PathPrefix,
    /// The status that the edge answers with while the app sleeps: 200 to 299, or 400 to 599.
    pub status: u16,
}

/// What an edge knows about the sender behind a client's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// A client that is no instance, or an instance of the route's own environment.
    Ordinary,
    /// A host of the cluster. The instances of all its environments have this address when they leave it.
    SharedHost,
    /// An instance of another environment.
    ForeignInstance,
}

impl RouteRules {
    /// Whether it refuses some clients, by their address or for lack of a password or a login.
    pub const fn is_restricted(&self) -> bool {
        self.allow_from.is_some() || self.basic_auth.is_some() || self.login
    }

    /// Whether it has a rule that version 1.0 does not know.
    pub fn is_new_in_1_1(&self) -> bool {
        self.login || !self.public_paths.is_empty() || !self.while_asleep.is_empty()
    }

    /// Takes on the login of `other`, if that has one. If both have one, a path stays public only if it is public in
    /// both. This is for the time in which instances of two releases serve.
    pub fn add_login_of(&mut self, other: &Self) {
        if !other.login {
            return;
        }
        if !self.login {
            self.login = true;
            self.public_paths.clone_from(&other.public_paths);
            return;
        }

        let mut common = BTreeSet::new();
        for path in self.public_paths.iter().chain(&other.public_paths) {
            if is_below_any(path, &self.public_paths) && is_below_any(path, &other.public_paths) {
                common.insert(path.clone());
            }
        }
        self.public_paths = common;
    }

    /// Takes on the ranges, the password and the login of `kept`, as far as that has them.
    pub fn keep_restrictions_of(&mut self, kept: &Self) {
        if kept.allow_from.is_some() {
            self.allow_from.clone_from(&kept.allow_from);
        }
        if kept.basic_auth.is_some() {
            self.basic_auth.clone_from(&kept.basic_auth);
        }
        self.add_login_of(kept);
    }

    /// Whether a client with this address is served. `kind` is called only if the address is in a range.
    ///
    /// A range admits no instance of another environment, unless it is the whole internet (`0.0.0.0/0`, `::/0`). A host
    /// that masks such instances is admitted only if its address is listed singly.
    pub fn admits(&self, client: IpAddr, kind: impl FnOnce() -> ClientKind) -> bool {
        let Some(ranges) = &self.allow_from else { return true };
        let client = client.to_canonical();
        let mut matching = ranges.iter().map(|range| range.0).filter(|range| range.contains(client));
        match matching.clone().map(IpPrefix::length).min() {
            None => false,
            Some(0) => true,
            Some(_) => match kind() {
                ClientKind::Ordinary => true,
                ClientKind::SharedHost => matching.any(|range| range == IpPrefix::from(client)),
                ClientKind::ForeignInstance => false,
            },
        }
    }
}

/// Whether one of `prefixes` matches all that `path` does.
pub fn is_below_any(path: &PathPrefix, prefixes: &BTreeSet<PathPrefix>) -> bool {
    prefixes.iter().any(|prefix| prefix.matches(path.as_str()))
}

/// A network of clients, or one address: `192.0.2.0/24`, `2001:db8::7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientRange(IpPrefix);

impl ClientRange {
    /// Whether every address of `other` is in this range.
    pub fn covers(self, other: Self) -> bool {
        self.0.length() <= other.0.length() && self.0.contains(other.0.address())
    }
}

impl FromStr for ClientRange {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        match text.parse::<IpAddr>().map(|address| address.to_canonical()) {
            Ok(IpAddr::V4(address)) => Ok(Self(IpPrefix::v4(address, 32))),
            Ok(IpAddr::V6(address)) => Ok(Self(IpPrefix::v6(address, 128))),
            Err(_) => text.parse::<IpPrefix>().map(Self).map_err(|_| {
                ParseError::new("range", text, "expected an address or a network, as in 192.0.2.0/24")
            }),
        }
    }
}

impl fmt::Display for ClientRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

as_text!(ClientRange, "an address or a network, as in \"192.0.2.0/24\"");
plain_schema!(ClientRange, "range", "string");

/// The beginning of the URLs that a redirect leads to: `shop.example`, `https://shop.example:8443/docs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedirectTarget {
    /// `None` for a host that edges serve: they know its scheme and port.
    pub scheme: Option<Scheme>,
    /// The host that clients are redirected to.
    pub host: HostName,
    /// The port, if it is named.
    pub port: Option<NonZeroU16>,
    /// The prefix that replaces the path of the route.
    pub path: PathPrefix,
}

impl FromStr for RedirectTarget {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let why = "expected a host or a URL without a query, as in shop.example or https://shop.example/docs";
        parse_redirect_target(text).ok_or_else(|| ParseError::new("target", text, why))
    }
}

fn parse_redirect_target(text: &str) -> Option<RedirectTarget> {
    let (scheme, rest) = match text.split_once("://") {
        None => (None, text),
        Some(("http", rest)) => (Some(Scheme::Http), rest),
        Some(("https", rest)) => (Some(Scheme::Https), rest),
        Some(_) => return None,
    };

    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.split_once(':') {
        Some((host, port)) => (host, Some(port.parse::<NonZeroU16>().ok()?)),
        None => (authority, None),
    };

    let path = format!("/{}", path.trim_matches('/')).parse::<PathPrefix>().ok()?;
    Some(RedirectTarget { scheme, host: HostName::from_input(host).ok()?, port, path })
}

impl fmt::Display for RedirectTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            None => "",
            Some(Scheme::Http) => "http://",
            Some(Scheme::Https) => "https://",
        };
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        write!(f, "{scheme}{}{port}{}", self.host, self.path.base())
    }
}

as_text!(RedirectTarget, "a host or a URL, as in \"shop.example\"");
plain_schema!(RedirectTarget, "host or URL", "string");

impl Route {
    /// Checks the keys of a route that become its [`RouteRules`], and `strip_path`. `path` is `routes[N]`.
    pub(super) fn check_rules(&self, path: &str) -> Result<(), ValidationError> {
        if self.allow_from.as_ref().is_some_and(|ranges| !(1..=RANGES_MAX).contains(&ranges.len())) {
            let problem = format!("expected 1 to {RANGES_MAX} ranges; leave it out to serve all clients");
            return invalid(format!("{path}.allow_from"), problem);
        }
        if let Some(basic_auth) = &self.basic_auth {
            basic_auth.check(&format!("{path}.basic_auth"))?;
            if self.redirect_to.is_some() {
                return invalid(
                    format!("{path}.basic_auth"),
                    "a redirect has no password; put it on the route of the target",
                );
            }
        }
        self.check_login(path)?;
        self.check_sleep_answers(path)?;
        if self.http.strip_path && self.path.is_root() {
            return invalid(
                format!("{path}.http.strip_path"),
                "there is nothing to strip: set `path`, as in \"/api\"",
            );
        }

        match (&self.redirect_to, &self.process) {
            (None, None) => invalid(format!("{path}.process"), "a route needs `process` or `redirect_to`"),
            (Some(_), Some(_)) => {
                invalid(format!("{path}.process"), "a redirect has no process; remove one of the two")
            }
            (Some(_), None) if self.port.is_some() => {
                invalid(format!("{path}.port"), "a redirect has no port; remove it")
            }
            (Some(_), None) if self.host.is_none() => {
                invalid(format!("{path}.host"), "a redirect needs the host that clients ask for")
            }
            _ => Ok(()),
        }
    }

    fn check_login(&self, path: &str) -> Result<(), ValidationError> {
        if self.login && self.redirect_to.is_some() {
            return invalid(
                format!("{path}.login"),
                "a redirect has no login; put it on the route of the target",
            );
        }

        // Public paths are allowed without a login, because an environment may turn the login of all its routes on.
        self.check_paths(&format!("{path}.public_paths"), self.public_paths.iter().collect())
    }

    fn check_sleep_answers(&self, path: &str) -> Result<(), ValidationError> {
        for (index, answer) in self.while_asleep.iter().enumerate() {
            if !matches!(answer.status, 200..=299 | 400..=599) {
                let problem = "expected 200 to 299, or 400 to 599";
                return invalid(format!("{path}.while_asleep[{index}].status"), problem);
            }
            if self.while_asleep[..index].iter().any(|earlier| earlier.path == answer.path) {
                let problem = format!("{} is listed twice; remove one of them", answer.path);
                return invalid(format!("{path}.while_asleep[{index}].path"), problem);
            }
        }

        let paths = self.while_asleep.iter().map(|answer| &answer.path).collect();
        self.check_paths(&format!("{path}.while_asleep"), paths)
    }

    /// Checks a list of paths that are exceptions within this route. `key` is the list's place in the manifest.
    fn check_paths(&self, key: &str, paths: Vec<&PathPrefix>) -> Result<(), ValidationError> {
        if paths.len() > PATHS_MAX {
            return invalid(key, format!("expected at most {PATHS_MAX} paths"));
        }

        let base = self.path.base();
        for path in paths {
            if *path == self.path {
                return invalid(
                    key,
                    format!("{path} is the whole route; name a path below it, as in {base}/health"),
                );
            }
            if !self.path.matches(path.as_str()) {
                return invalid(
                    key,
                    format!("{path} is outside this route; write the whole path, as in {base}{path}"),
                );
            }
        }
        Ok(())
    }
}

impl Manifest {
    /// Finds redirects that never leave the redirects of this manifest. Browsers would remember them.
    pub(super) fn check_redirect_loops(&self, errors: &mut Errors) {
        for (index, route) in self.routes.iter().enumerate() {
            let mut hops = std::iter::successors(Some(route), |from| self.redirected_to(from));
            if hops.nth(self.routes.len()).is_some() {
                errors.add(format!("routes[{index}].redirect_to"), "leads into a loop of redirects");
            }
        }
    }

    /// The route that serves the target of a redirect.
    fn redirected_to(&self, from: &Route) -> Option<&Route> {
        let target = from.redirect_to.as_ref().filter(|target| target.port.is_none())?;
        self.routes
            .iter()
            .filter(|route| route.host.as_ref().is_some_and(|host| host.as_str() == target.host.as_str()))
            .filter(|route| route.path.matches(target.path.as_str()))
            .max_by_key(|route| route.path.as_str().len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The place of the first error of an app with these routes; empty if there is none.
    fn error_at(routes: &Value) -> String {
        let manifest = json!({
            "app": "shop", "image": { "ref": "shop:1" }, "processes": { "web": {} }, "routes": routes,
        });
        let manifest: Manifest = serde_json::from_value(manifest).expect("a manifest");
        manifest.check().err().map(|error| error.path).unwrap_or_default()
    }

    #[test]
    fn rejects_contradicting_route_keys() {
        let to = |host: &str, target: &str| json!({ "host": host, "redirect_to": target });
        let on = |mode: &str| json!({ "mode": mode, "listen": 27015, "process": "web", "port": 80 });
        let app = json!({ "host": "a.test", "path": "/app", "process": "web" });
        let auth = |user: &str| json!({ "user": user, "secret": "PASSWORD" });
        for (routes, path) in [
            (json!([{ "process": "web", "basic_auth": auth("team") }]), ""),
            (json!([{ "process": "web", "basic_auth": auth("a:b") }]), "routes[0].basic_auth.user"),
            (
                json!([{ "host": "a.test", "redirect_to": "b.test", "basic_auth": auth("a") }]),
                "routes[0].basic_auth",
            ),
            (
                json!([{ "listen": 27015, "process": "web", "port": 80, "basic_auth": auth("a") }]),
                "routes[0].basic_auth",
            ),
            (json!([to("www.a.test", "a.test"), to("a.test", "a.test/app"), app]), ""),
            (json!([on("tcp"), on("udp")]), ""),
            (json!([on("udp"), on("udp")]), "routes[1]"),
            (json!([to("a.test", "a.test/app")]), "routes[0].redirect_to"),
            (json!([to("a.test", "b.test"), to("b.test", "https://a.test/")]), "routes[0].redirect_to"),
            (json!([{ "host": "a.test" }]), "routes[0].process"),
            (json!([{ "host": "a.test", "process": "web", "redirect_to": "b.test" }]), "routes[0].process"),
            (json!([{ "redirect_to": "b.test" }]), "routes[0].host"),
            (json!([{ "host": "a.test", "mode": "tls", "redirect_to": "b.test" }]), "routes[0].redirect_to"),
            (json!([{ "process": "web", "login": true, "public_paths": ["/hooks"] }]), ""),
            (json!([{ "host": "a.test", "redirect_to": "b.test", "login": true }]), "routes[0].login"),
            (json!([{ "listen": 27015, "process": "web", "port": 80, "login": true }]), "routes[0].login"),
            (json!([{ "process": "web", "login": true, "public_paths": ["/"] }]), "routes[0].public_paths"),
            (
                json!([{ "process": "web", "path": "/app", "public_paths": ["/hooks"] }]),
                "routes[0].public_paths",
            ),
            (json!([{ "process": "web", "while_asleep": [{ "path": "/up", "status": 204 }] }]), ""),
            (
                json!([{ "process": "web", "while_asleep": [{ "path": "/", "status": 200 }] }]),
                "routes[0].while_asleep",
            ),
            (
                json!([{ "process": "web", "while_asleep": [{ "path": "/up", "status": 302 }] }]),
                "routes[0].while_asleep[0].status",
            ),
            (json!([{ "process": "web", "allow_from": [] }]), "routes[0].allow_from"),
            (json!([{ "process": "web", "http": { "strip_path": true } }]), "routes[0].http.strip_path"),
            (json!([{ "mode": "udp", "process": "web", "port": 80 }]), "routes[0].listen"),
            (json!([{ "mode": "udp", "process": "web", "listen": 27015 }]), "routes[0].port"),
        ] {
            assert_eq!(error_at(&routes), path, "{routes}");
        }
    }

    #[test]
    fn two_logins_leave_public_only_what_both_do() {
        let rules = |value: Value| serde_json::from_value::<RouteRules>(value).expect("valid");
        let mut merged = rules(json!({ "public_paths": ["/old"] }));

        merged.add_login_of(&rules(json!({ "login": true, "public_paths": ["/api", "/up"] })));
        assert_eq!(merged, rules(json!({ "login": true, "public_paths": ["/api", "/up"] })));

        merged.add_login_of(&rules(json!({ "login": true, "public_paths": ["/api/hooks", "/new"] })));
        merged.add_login_of(&rules(json!({})));
        assert_eq!(merged, rules(json!({ "login": true, "public_paths": ["/api/hooks"] })));
    }

    #[test]
    fn ranges_admit_only_their_clients() {
        let ranges = json!({ "allow_from": ["192.0.2.0/24", "2001:db8::7"] });
        let rules: RouteRules = serde_json::from_value(ranges).expect("valid");
        let clients = ["192.0.2.9", "::ffff:192.0.2.9", "2001:db8::7", "192.0.3.9", "2001:db8::8"];
        let admitted =
            clients.map(|client| rules.admits(client.parse().expect("an address"), || ClientKind::Ordinary));
        assert_eq!(admitted, [true, true, true, false, false]);
    }

    #[test]
    fn ranges_admit_no_foreign_instance_and_only_named_hosts() {
        let kinds = [ClientKind::Ordinary, ClientKind::SharedHost, ClientKind::ForeignInstance];
        for (range, client, expected) in [
            ("10.0.0.0/8", "10.0.0.2", [true, false, false]),
            ("fc00::/7", "fd00::2", [true, false, false]),
            ("10.0.0.2", "::ffff:10.0.0.2", [true, true, false]),
            ("0.0.0.0/0", "10.0.0.2", [true, true, true]),
            ("::/0", "10.0.0.2", [false, false, false]),
        ] {
            let rules: RouteRules = serde_json::from_value(json!({ "allow_from": [range] })).expect("valid");
            let client: IpAddr = client.parse().expect("an address");
            assert_eq!(kinds.map(|kind| rules.admits(client, || kind)), expected, "{range}");
        }
    }

    #[test]
    fn redirect_target_is_a_host_or_a_plain_url() {
        let target: RedirectTarget = "https://Bücher.test:8443/docs/".parse().expect("valid");
        assert_eq!(target.to_string(), "https://xn--bcher-kva.test:8443/docs");
        for bad in
            ["", "/docs", "ftp://a.test", "a.test?b", "a.test/b?c", "ann@a.test", "a.test:0", "*.a.test"]
        {
            assert!(bad.parse::<RedirectTarget>().is_err(), "{bad}");
        }
    }
}
