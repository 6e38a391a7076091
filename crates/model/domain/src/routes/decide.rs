//! Which routes an environment gets, changes and gives back.
//!
//! A port belongs to one environment, and so does a host with its path. Environments of one org share a name
//! only by [grants](super::owners). Two orgs never share a name.

use super::{
    generated::Names,
    login, owners,
    ports::{Ports, is_privileged},
    server_names,
};
use crate::{
    decide::{Context, Rejection},
    event::{DeployKind, Event},
    state::{Route, State},
};
use holdfast_types::{
    EnvId, Name, OrgId, RouteId,
    git::Privilege,
    manifest::{EnvLabel, HttpOptions, Manifest, Route as Declared, RouteRules},
    plan::RouteMatch,
};
use std::collections::BTreeMap;

/// Where the random bits of new routes begin, after those of the other ids that an apply makes.
const FIRST_ROUTE_BITS: u64 = 16;

/// The routes that a deploy declares for an environment.
pub(crate) struct RouteRequest<'a> {
    pub(crate) org: OrgId,
    pub(crate) env: EnvId,
    pub(crate) env_name: &'a Name,
    pub(crate) manifest: &'a Manifest,
    pub(crate) ports: &'a Ports,
    pub(crate) kind: DeployKind,
}

/// Returns the events that create the manifest's new routes and update the access rules of its existing ones.
pub(crate) fn new_routes(
    state: &State,
    request: RouteRequest<'_>,
    context: &Context,
) -> Result<Vec<Event>, Rejection> {
    let RouteRequest { org, env, env_name, manifest, ports, kind } = request;
    let label = EnvLabel { app: manifest.app.clone(), env: env_name.clone() };
    let names = Names::of(state, org, &manifest.app, env_name);

    // A rollback or a restart goes on without a console. Its routes stay closed, and the verdict says why.
    if kind == DeployKind::Apply {
        login::check_console(state, manifest)?;
    }

    let mut events = Vec::new();
    for (index, declared) in manifest.routes.iter().enumerate() {
        let Some(key) = declared.key() else { continue };

        // If the environment already has this route, apply the manifest's ranges, password and login right away.
        // Otherwise a new instance could serve clients that its release excludes.
        if let Some(&route) = state.route_keys.get(&key)
            && let Some(existing) = state.routes.get(&route)
            && existing.env == env
        {
            let mut rules = RouteRules {
                allow_from: declared.allow_from.clone().or_else(|| existing.rules.allow_from.clone()),
                basic_auth: declared.basic_auth.clone().or_else(|| existing.rules.basic_auth.clone()),
                ..existing.rules.clone()
            };
            rules.add_login_of(&declared.rules());
            if rules != existing.rules {
                events.push(Event::RouteRulesSet { route, rules });
            }
            continue;
        }

        let mut check_result = names
            .check(env, manifest, declared)
            .map_err(Rejection::from)
            .and_then(|()| check_free(state, org, env, &key))
            .and_then(|()| owners::check(state, org, env, &label, &key));

        // Operators may roll back or restart a release even if its port or host name has become reserved.
        let may_use_reserved = kind != DeployKind::Apply && is_privileged(state, context.actor);
        if check_result.is_ok() && !may_use_reserved {
            check_result = check_reserved(state, ports, context, index, &key);
        }

        match check_result {
            Ok(()) => {}
            // A restart does not fail because a route is no longer available. It continues without that route.
            Err(_) if kind == DeployKind::Restart => continue,
            Err(rejection) => return Err(rejection),
        }

        let route = RouteId::from_parts(context.now, context.random_bits(FIRST_ROUTE_BITS + index as u64));
        events.extend(creation_events(route, env, key, declared));
    }
    Ok(events)
}

/// Rejects a name or a port that Holdfast or the host uses, or that the actor may not take.
fn check_reserved(
    state: &State,
    ports: &Ports,
    context: &Context,
    index: usize,
    key: &RouteMatch,
) -> Result<(), Rejection> {
    let actor = state.lender(context.actor, &Privilege::Route(key.clone()));
    server_names::check(&ports.server_names, state, actor, index, key)?;
    if key.listen().is_some() {
        ports.check(state, actor, index, key)?;
    }
    Ok(())
}

/// The events that create a route.
fn creation_events(route: RouteId, env: EnvId, matches: RouteMatch, declared: &Declared) -> Vec<Event> {
    let proxy_protocol = declared.proxy_protocol;
    let (process, port) = declared.process.clone().zip(declared.port.clone()).unzip();
    let requested = Event::RouteRequested { route, env, matches, process, port, proxy_protocol };
    let mut events = vec![requested, Event::RouteValidated { route }];
    if declared.http != HttpOptions::default() {
        events.push(Event::RouteHttpOptionsSet { route, http: declared.http });
    }
    if declared.rules() != RouteRules::default() {
        events.push(Event::RouteRulesSet { route, rules: declared.rules() });
    }
    events
}

/// Fails if a route of another environment is in the way.
fn check_free(state: &State, org: OrgId, env: EnvId, key: &RouteMatch) -> Result<(), Rejection> {
    let host = key.host();
    for other in state.routes.values().filter(|other| other.env != env) {
        let is_taken = other.matches == *key
            || host.as_ref().zip(other.matches.host()).is_some_and(|(host, theirs)| {
                let is_other_mode = *host == theirs && key.mode() != other.matches.mode();
                is_other_mode || (host.overlaps(&theirs) && state.org_of(other.env) != Some(org))
            });
        if is_taken {
            return Err(Rejection::RouteTaken { route: key.to_string() });
        }
    }
    Ok(())
}

/// What a release changes or drops of the routes of its environment.
pub(crate) fn changed_routes(state: &State, env: EnvId, manifest: &Manifest) -> Vec<Event> {
    let wanted: BTreeMap<RouteMatch, &Declared> =
        manifest.routes.iter().filter_map(|route| Some((route.key()?, route))).collect();
    let mut events = Vec::new();
    for (route, current) in state.routes_of(env) {
        let Some(declared) = wanted.get(&current.matches).copied() else {
            events.push(Event::RouteRemoved { route });
            continue;
        };
        let Declared { process, port, proxy_protocol, http, .. } = declared;
        if (process, port, proxy_protocol) != (&current.process, &current.port, &current.proxy_protocol)
            && let Some((process, port)) = process.clone().zip(port.clone())
        {
            events.push(Event::RouteTargetChanged { route, process, port, proxy_protocol: *proxy_protocol });
        }
        if *http != current.http {
            events.push(Event::RouteHttpOptionsSet { route, http: *http });
        }
        if declared.rules() != current.rules {
            events.push(Event::RouteRulesSet { route, rules: declared.rules() });
        }
    }
    events
}

/// What a restart of the `serving` release changes of the routes. It keeps the restrictions that it finds,
/// because a restart has no plan that could warn of their end.
pub(crate) fn restarted_routes(state: &State, env: EnvId, serving: &Manifest) -> Vec<Event> {
    let mut events = changed_routes(state, env, serving);
    events.retain(|event| match event {
        Event::RouteRulesSet { route, .. } | Event::RouteRemoved { route } => {
            !state.routes[route].rules.is_restricted()
        }
        _ => true,
    });
    events
}

impl State {
    /// The restricted routes whose rules a failed deploy or a rollback has left, and the serving release lacks.
    pub fn routes_kept_closed(&self, id: EnvId) -> Vec<&Route> {
        let at_rest = self.envs.get(&id).filter(|env| env.rolling.is_none());
        let Some(serving) = at_rest.and_then(|env| self.release_of(env.serving)) else { return Vec::new() };

        let mut routes: Vec<&Route> = self.routes_of(id).map(|(_, route)| route).collect();
        routes.retain(|route| route.rules.is_restricted() && !route.is_declared_in(&serving.manifest));
        routes
    }
}

impl Route {
    /// Whether a manifest has this route with these rules.
    pub fn is_declared_in(&self, manifest: &Manifest) -> bool {
        let mut declared = manifest.routes.iter();
        declared.any(|other| other.key().as_ref() == Some(&self.matches) && other.rules() == self.rules)
    }
}

/// Returns the events that revert an environment's routes to the `serving` manifest after a failed deploy.
pub(crate) fn reverted_routes(state: &State, env: EnvId, serving: &Manifest) -> Vec<Event> {
    let serving_routes: BTreeMap<RouteMatch, &Declared> =
        serving.routes.iter().filter_map(|route| Some((route.key()?, route))).collect();

    let mut events = Vec::new();
    for (route, current) in state.routes_of(env) {
        if let Some(declared) = serving_routes.get(&current.matches) {
            // Instances of both releases may still be running, so keep a restriction that either of them has. If both
            // have a password, go back to the serving release's.
            let mut rules = RouteRules {
                allow_from: current.rules.allow_from.clone().or_else(|| declared.allow_from.clone()),
                basic_auth: declared.basic_auth.clone().or_else(|| current.rules.basic_auth.clone()),
                ..current.rules.clone()
            };
            rules.add_login_of(&declared.rules());
            if rules != current.rules {
                events.push(Event::RouteRulesSet { route, rules });
            }
            continue;
        }

        // The failed deploy added this route, so remove it. But keep a restricted route if a wider route leads to the
        // same process. Its requests would otherwise take the wider route and bypass the restrictions.
        let has_wider_route = serving_routes
            .iter()
            .any(|(key, wider)| wider.process == current.process && key.covers(&current.matches));
        let must_keep = current.rules.is_restricted() && has_wider_route;
        if !must_keep {
            events.push(Event::RouteRemoved { route });
        }
    }
    events
}
