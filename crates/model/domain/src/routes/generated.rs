//! Generated host names, and the operator's domain that they are below.
//!
//! ```text
//!   APP[--ENV][---PORT].DOMAIN                   the short name, of the first public process; `prod` is left out
//!   APP--ENV--PROCESS[--ORG][---PORT].DOMAIN     the long name; the first org is left out, and only it has short names
//!   WORDS----HASH.DOMAIN                         if either would be ambiguous or no valid label
//! ```
//!
//! No name begins or ends with a hyphen, so the length of a run of hyphens says what follows, and no two processes get
//! one label. Labels must never change: users have bookmarked them. So a process keeps the form of name that it has
//! (docs/internals/certificates.md).
//!
//! All that is below the domain is reserved for the environments that its labels stand for. As with
//! [owners](super::owners), only what is new is checked. The reasons are in docs/internals/certificates.md.

use super::{owners::NameRefusal, ports::EdgePorts};
use crate::{
    decide::{Decision, Rejection, conflict, done},
    event::Event,
    state::State,
};
use holdfast_types::{
    EnvId, HostName, HostPattern, Name, OrgId, PathPrefix, hex,
    image::Pins,
    manifest::{Manifest, Route, RouteMode, RouteUrls},
    plan::RouteMatch,
};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};

/// The longest label of a host name (RFC 1035, 2.3.4).
const LABEL_BYTES: usize = 63;
/// A host name has 253 bytes, of which a label and its dot may take 64.
const DOMAIN_BYTES: usize = 189;
/// Bytes of SHA-256 in a label: too many for a tenant to find names with the hash of another.
const HASH_BYTES: usize = 10;
/// Names in the warning about those that are taken.
const LISTED_NAMES: usize = 8;
/// The process that gets the short name if several become public at once.
const MAIN_PROCESS: &str = "web";
/// The environment whose name is left out.
const MAIN_ENV: &str = "prod";

/// The names of one environment, which need not exist.
pub(crate) struct Names<'a> {
    state: &'a State,
    /// `None` for the first org.
    org: Option<&'a Name>,
    app: &'a Name,
    env: &'a Name,
    /// `None` before the first deploy.
    id: Option<EnvId>,
}

/// A route that an environment has or had.
struct KnownRoute<'a> {
    host: HostPattern,
    path: PathPrefix,
    process: &'a Name,
}

impl<'a> KnownRoute<'a> {
    fn new(key: RouteMatch, process: Option<&'a Name>) -> Option<Self> {
        let RouteMatch::Http { host, path } = key else { return None };
        Some(Self { host, path, process: process? })
    }

    /// Whether a manifest names its host and path. Such a host, as shop.example.com, may only look like a generated
    /// one.
    fn is_written_in(&self, manifest: &Manifest) -> bool {
        manifest.routes.iter().any(|route| route.host.as_ref() == Some(&self.host) && route.path == self.path)
    }

    /// The domain is not compared, because a process keeps its label when the domain changes.
    fn has_label(&self, label: &str) -> bool {
        self.host.as_str().split('.').next() == Some(label)
    }
}

impl<'a> Names<'a> {
    pub(crate) fn of(state: &'a State, org: OrgId, app: &'a Name, env: &'a Name) -> Self {
        let app_id = state.app_names.get(&(org, app.clone()));
        let id = app_id.and_then(|id| state.env_names.get(&(*id, env.clone()))).copied();
        let is_first_org = state.first_org == Some(org);
        let org = if is_first_org { None } else { state.orgs.get(&org).map(|org| &org.name) };
        Self { state, org, app, env, id }
    }

    /// The label of a process, or of a further port of it. Without a process it is the short label.
    fn label(&self, process: Option<&str>, port: Option<u16>) -> String {
        let mut parts = vec![self.app.as_str(), self.env.as_str(), process.unwrap_or(MAIN_PROCESS)];
        match self.org {
            Some(org) => parts.push(org.as_str()),
            None if process.is_none() => parts.truncate(if parts[1] == MAIN_ENV { 1 } else { 2 }),
            None => {}
        }
        let port = port.map(|port| format!("---{port}")).unwrap_or_default();
        let plain = parts.join("--") + &port;

        // Hyphens as the third and fourth character are reserved (RFC 5890, 2.3.1), and CAs refuse them.
        let is_valid = plain.len() <= LABEL_BYTES && plain.get(2..4) != Some("--");
        if is_valid && !parts.iter().any(|part| part.contains("--")) {
            return plain;
        }

        let hash = Sha256::digest(format!("{}:{port}", parts.join("/")));
        let end = format!("----{}", hex::encode(&hash[..HASH_BYTES]));
        let mut words = plain.split('-').filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
        words.truncate(LABEL_BYTES - end.len());
        format!("{}{end}", words.trim_end_matches('-'))
    }

    fn host(&self, label: &str) -> HostPattern {
        format!("{label}.{}", self.state.domain()).parse().expect("a label fits before every domain")
    }

    /// The host of a route. `first` is the process that has the short name.
    fn host_of(&self, route: &Route, first: Option<&str>, port: Option<u16>) -> HostPattern {
        let process = Some(process_name(route)).filter(|process| Some(*process) != first);
        self.host(&self.label(process, port))
    }

    /// The HTTP routes that the environment has now.
    fn current_routes(&self) -> Vec<KnownRoute<'a>> {
        let state = self.state;
        let routes = self.id.into_iter().flat_map(|env| state.routes_of(env));
        routes
            .filter_map(|(_, route)| KnownRoute::new(route.matches.clone(), route.process.as_ref()))
            .collect()
    }

    /// The HTTP routes of the kept releases that have served, the newest release first.
    fn earlier_routes(&self) -> Vec<KnownRoute<'a>> {
        let state = self.state;
        let Some(env) = self.id.and_then(|env| state.envs.get(&env)) else { return Vec::new() };
        let releases = env.promoted.iter().rev().filter_map(|release| state.releases.get(release));
        let routes = releases.flat_map(|release| &release.declared().routes);
        routes.filter_map(|route| KnownRoute::new(route.key()?, route.process.as_ref())).collect()
    }

    /// Chooses the process that gets the app's short host name, which does not include a process name.
    ///
    /// The process that had the short name before keeps it. Otherwise it goes to `web`, or else to the first process
    /// that needs a host name. A process that already has a long host name is never chosen.
    fn short_name_holder(&self, manifest: &Manifest) -> Option<String> {
        // `org` is set if host names must include the org's name. Such orgs have no short names.
        if self.org.is_some() {
            return None;
        }

        let short_label = self.label(None, None);
        let short_host = self.host(&short_label);
        let is_taken_by_manifest = manifest
            .routes
            .iter()
            .any(|route| route.host.as_ref() == Some(&short_host) && route.path.is_root());
        if is_taken_by_manifest {
            return None;
        }

        // Collect the environment's current routes, and those of releases that have served earlier. Leave out those
        // that the manifest names explicitly.
        let mut current = self.current_routes();
        let mut earlier = self.earlier_routes();
        current.retain(|route| !route.is_written_in(manifest));
        earlier.retain(|route| !route.is_written_in(manifest));

        // A site is a route for a whole host. Routes for paths such as `/api` are eligible only if there is no site.
        let has_site = hostless_routes(manifest).any(|route| route.path.is_root());
        let is_eligible_path = |is_root: bool| is_root || !has_site;

        // Look for the previous holder. Prefer a route under the current domain, and then a route for a whole host.
        let previous_holder = current
            .iter()
            .chain(&earlier)
            .filter(|route| route.has_label(&short_label) && is_eligible_path(route.path.is_root()))
            .filter(|route| manifest.processes.contains_key(route.process))
            .filter(|route| !self.has_long_name(route.process.as_str(), &current))
            .min_by_key(|route| {
                let has_other_domain = route.host != short_host;
                let has_path = !route.path.is_root();
                (has_other_domain, has_path)
            });
        if let Some(holder) = previous_holder {
            return Some(holder.process.to_string());
        }

        // There is no previous holder, so take the main process if it qualifies, or else the first one that does.
        let candidates: Vec<&str> = hostless_routes(manifest)
            .filter(|route| is_eligible_path(route.path.is_root()))
            .map(process_name)
            .filter(|process| !self.has_long_name(process, &current))
            .collect();
        if candidates.contains(&MAIN_PROCESS) {
            return Some(MAIN_PROCESS.to_owned());
        }
        candidates.first().map(|process| (*process).to_owned())
    }

    /// Whether one of these routes leads to a process under its long name.
    fn has_long_name(&self, process: &str, routes: &[KnownRoute<'_>]) -> bool {
        let long_label = self.label(Some(process), None);
        routes.iter().any(|route| route.process.as_str() == process && route.has_label(&long_label))
    }

    /// Warns if a generated address leads to another process now than it will after the deploy.
    fn handover_warning(&self, route: &Route) -> Option<String> {
        let id = self.state.route_keys.get(&route.key()?)?;
        let current = self.state.routes.get(id)?;
        let old = current.process.as_ref()?;
        let new = route.process.as_ref()?;
        if Some(current.env) != self.id || new == old {
            return None;
        }

        let path = if route.path.is_root() { "" } else { route.path.as_str() };
        Some(format!("{}{path} will lead to the process {new} instead of {old}", route.host.as_ref()?))
    }

    /// Gives each HTTP route of a valid manifest a host, and fills in the references to routes. Returns warnings.
    pub(crate) fn fill(
        &self,
        manifest: &mut Manifest,
        images: &Pins,
        ports: EdgePorts,
    ) -> Result<Vec<String>, Rejection> {
        let mut warnings = Vec::new();
        let unknown_reference =
            manifest.route_references().find(|(_, name)| !manifest.processes.contains_key(name));
        if let Some((path, name)) = unknown_reference {
            warnings
                .push(format!("{path}: there is no process {name}, so ${{routes.{name}.…}} stays as it is"));
        }

        let has_references =
            manifest.route_references().any(|(_, name)| manifest.processes.contains_key(&name));
        if has_references || manifest.routes.iter().any(Route::needs_host) {
            let completed = manifest.with_image_defaults(images)?;
            warnings.extend(self.fill_hosts(manifest, &completed));
            manifest.fill_route_references(|host| ports.url(host));
            manifest.check()?;
        }
        Ok(warnings)
    }

    /// The URLs that [`Self::fill`] will give the processes of a valid manifest.
    pub(crate) fn urls(&self, manifest: &Manifest, ports: EdgePorts) -> RouteUrls {
        // The ports that images supply are not known yet. They tell only further routes of a process from its first.
        let mut with_hosts = manifest.clone();
        self.fill_hosts(&mut with_hosts, manifest);
        with_hosts.route_urls(|host| ports.url(host))
    }

    /// Generates a host name for each route that has none. `completed` is a copy of the manifest with the same routes,
    /// in which the ports are filled in.
    ///
    /// Returns a warning for each address that will lead to a different process than before.
    fn fill_hosts(&self, manifest: &mut Manifest, completed: &Manifest) -> Vec<String> {
        let short_name_holder = self.short_name_holder(completed);
        let short_name_holder = short_name_holder.as_deref();

        // A site is a route for a whole host. Collect the paths that are already taken on each site's host.
        let sites: Vec<&Route> = hostless_routes(completed).filter(|route| route.path.is_root()).collect();
        let mut site_paths = BTreeSet::new();
        for route in hostless_routes(completed).filter(|route| has_site(route, &sites)) {
            site_paths.insert((&route.process, &route.path));
        }

        let mut warnings = Vec::new();
        let mut first_ports = BTreeMap::new();
        let mut keys = BTreeSet::new();
        let declared_routes = std::mem::take(&mut manifest.routes);
        for (mut route, completed_route) in declared_routes.into_iter().zip(&completed.routes) {
            if !route.needs_host() {
                manifest.routes.push(route);
                continue;
            }

            // Routes with the same process and path need different hosts if they lead to different ports. All ports
            // but the first are therefore included in the host name.
            let port = port_number(completed, completed_route);
            let first_port =
                *first_ports.entry((&completed_route.process, &completed_route.path)).or_insert(port);
            let port_in_name = if port == first_port { None } else { port };
            route.host = Some(self.host_of(&route, short_name_holder, port_in_name));

            // If the process only has paths such as `/api`, serve them on the first site's host where possible.
            if !has_site(&route, &sites)
                && let Some(site) = sites.first()
            {
                let is_path_free = site_paths.insert((&site.process, &completed_route.path));
                if is_path_free {
                    let no_port_in_name = None;
                    route.host = Some(self.host_of(site, short_name_holder, no_port_in_name));
                }
            }

            let key = route.key();
            let is_new_key = keys.insert(key.clone());
            if is_new_key {
                warnings.extend(self.handover_warning(&route));
                manifest.routes.push(route);
            } else if let Some(first) = manifest.routes.iter_mut().find(|first| first.key() == key) {
                // Drop the duplicate route, but keep its password and login so that the merged route stays protected.
                let mut rules = first.rules();
                rules.add_login_of(&route.rules());
                first.login = rules.login;
                first.public_paths = rules.public_paths;
                if first.basic_auth.is_none() {
                    first.basic_auth = route.basic_auth;
                }
            }
        }
        warnings
    }

    /// Fails if a new route of a completed manifest has a host that is reserved for another environment than `env`.
    pub(crate) fn check(&self, env: EnvId, manifest: &Manifest, route: &Route) -> Result<(), NameRefusal> {
        let Some(host) = &route.host else { return Ok(()) };
        let Some(label) = self.state.reserved_label(host) else { return Ok(()) };

        let port = port_number(manifest, route);
        let is_own =
            manifest.processes.keys().any(|process| self.label(Some(process.as_str()), None) == label)
                || self.label(None, None) == label
                || self.label(Some(process_name(route)), port) == label
                || self.label(None, port) == label;

        // A name may have been routed or granted before it was reserved.
        let names = &self.state.host_names;
        let is_older = names
            .owner(host)
            .is_some_and(|owner| owner == env || names.grants_of(owner).any(|grant| grant.host == *host));
        if is_own || is_older {
            return Ok(());
        }
        Err(NameRefusal::Reserved { host: host.clone(), own: self.suggested_host(manifest, route) })
    }

    /// The host that a route would get if the user left its host out.
    fn suggested_host(&self, manifest: &Manifest, route: &Route) -> HostPattern {
        let mut manifest = manifest.clone();
        manifest.routes.retain(|other| other.key() != route.key());
        manifest.routes.push(Route { host: None, mode: Some(RouteMode::Http), ..route.clone() });
        self.host_of(route, self.short_name_holder(&manifest).as_deref(), None)
    }
}

fn hostless_routes(manifest: &Manifest) -> impl Iterator<Item = &Route> {
    manifest.routes.iter().filter(|route| route.needs_host())
}

/// Whether the process of a route is that of one of the sites, which are the routes for a whole host.
fn has_site(route: &Route, sites: &[&Route]) -> bool {
    sites.iter().any(|site| site.process == route.process)
}

/// A redirect has no name of its own.
fn process_name(route: &Route) -> &str {
    route.process.as_ref().map_or(MAIN_PROCESS, Name::as_str)
}

fn port_number(manifest: &Manifest, route: &Route) -> Option<u16> {
    manifest.process_of(route)?.port_number(route.port.as_ref()?)
}

/// The wildcard over the generated names; `None` for a domain of one label.
pub fn wildcard(domain: &HostName) -> Option<HostPattern> {
    format!("*.{domain}").parse().ok()
}

/// Decides a change of the domain. Routes keep their names: releases have them.
pub(crate) fn decide(state: &State, domain: &HostName) -> Result<Decision, Rejection> {
    let summary = format!("generated host names are below {domain}");
    if state.domain() == *domain {
        return Ok(done(Vec::new(), summary));
    }
    let wildcard = wildcard(domain);
    if domain.as_str().len() > DOMAIN_BYTES || (wildcard.is_none() && !domain.is_local()) {
        let why = "needs two or more labels, as in apps.example.com, and at most 189 characters";
        return Err(Rejection::Invalid { what: format!("the domain {domain}"), why });
    }
    // The wildcard's owner would get the requests for all apps that do not exist, and could grant their names.
    if let Some(owner) = wildcard.and_then(|wildcard| state.host_names.owner(&wildcard)) {
        let cannot = "have generated names: remove that route and its grants, or choose another domain";
        return Err(conflict(format!("*.{domain}"), format!("owned by {}", state.env_label(owner)), cannot));
    }
    Ok(done(vec![Event::DomainSet { domain: domain.clone() }], summary))
}

/// Warns of the names below the domain that are routed. For a domain that was just set, these were there before.
pub fn taken_warning(state: &State) -> Option<String> {
    let routes = state.routes.values().filter_map(|route| Some((route.matches.host()?, route.env)));
    let taken: BTreeMap<_, _> = routes.filter(|(host, _)| state.reserved_label(host).is_some()).collect();
    if taken.is_empty() {
        return None;
    }

    let names: Vec<String> = taken
        .iter()
        .take(LISTED_NAMES)
        .map(|(host, env)| format!("{host} ({})", state.env_label(*env)))
        .collect();
    let listed = names.join(", ");
    let more = if taken.len() > LISTED_NAMES { ", …" } else { "" };
    Some(format!("these names below the domain stay with their environments: {listed}{more}"))
}

impl State {
    /// The domain of generated host names.
    pub fn domain(&self) -> HostName {
        self.app_domain.clone().unwrap_or_else(HostName::localhost)
    }

    /// The label before the domain, if a host is below that; `*` for its wildcard.
    pub(crate) fn reserved_label<'a>(&self, host: &'a HostPattern) -> Option<&'a str> {
        let below = host.as_str().strip_suffix(self.domain().as_str())?.strip_suffix('.')?;
        below.rsplit('.').next()
    }
}
