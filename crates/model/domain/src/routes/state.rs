//! Routes: `requested → validated → active ⇄ updating → removed (gone)`.

use crate::{
    event::{Actor, Envelope, Event},
    state::State,
};
use holdfast_types::{
    EnvId, Generation, Name, RouteId,
    manifest::{HttpOptions, ProxyProtocol, RouteRules},
    plan::RouteMatch,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteState {
    Requested,
    /// The name of the route is free, and edges are being updated.
    Validated,
    /// Every edge has it.
    Active,
    /// Edges are being updated.
    Updating,
}

use RouteState::{Active, Requested, Updating, Validated};

/// The legal changes; nothing else ever happens to a route but its removal.
pub(crate) const TRANSITIONS: &[(RouteState, RouteState)] = &[
    (Requested, Validated),
    (Validated, Active),
    (Active, Updating),
    (Updating, Active),
    (Validated, Updating),
];

/// A route to a process, or a redirect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub env: EnvId,
    /// The host name or port that edges listen for.
    pub matches: RouteMatch,
    /// The process it leads to; `None` for a redirect.
    pub process: Option<Name>,
    pub port: Option<Name>,
    /// Whether backends get a PROXY protocol header.
    pub proxy_protocol: ProxyProtocol,
    /// The limits and options of an HTTP route.
    #[serde(with = "crate::codec::as_text")]
    pub http: HttpOptions,
    /// Which clients it serves, and where it redirects them.
    #[serde(with = "crate::codec::as_text")]
    pub rules: RouteRules,
    /// The user or token that added it.
    pub by: Actor,
    /// Whether it exists by a grant of another environment: see [`super::owners`].
    pub is_granted: bool,
    pub state: RouteState,
    /// What an edge must have taken over to know its newest form.
    pub routed: Generation,
    /// The number of events about this route so far.
    pub sequence: u64,
}

impl Route {
    /// Whether this process answers.
    pub fn leads_to(&self, process: &Name) -> bool {
        self.process.as_ref() == Some(process)
    }

    pub(crate) fn transition_to(&mut self, to: RouteState) {
        if TRANSITIONS.contains(&(self.state, to)) {
            self.state = to;
        }
    }
}

impl State {
    /// Applies an event that creates, changes or removes the route `id`.
    pub(crate) fn apply_route(&mut self, envelope: &Envelope, id: RouteId) {
        match envelope.event.clone() {
            Event::RouteRequested { env, matches, process, port, proxy_protocol, .. } => {
                let target = match (process, port) {
                    (Some(process), Some(port)) => Some((process, port, proxy_protocol)),
                    _ => None,
                };
                self.add_route(envelope, id, env, matches, target);
            }
            Event::RouteValidated { .. } => self.step_route(envelope, id, Validated),
            Event::RouteActivated { .. } => self.step_route(envelope, id, Active),
            Event::RouteTargetChanged { process, port, proxy_protocol, .. } => {
                if let Some(route) = self.routes.get_mut(&id) {
                    route.process = Some(process);
                    route.port = Some(port);
                    route.proxy_protocol = proxy_protocol;
                    let env = route.env;
                    self.touch_routed_ports(envelope, env);
                }
                self.step_route(envelope, id, Updating);
            }
            Event::RouteHttpOptionsSet { http, .. } => {
                if let Some(route) = self.routes.get_mut(&id) {
                    route.http = http;
                }
                self.step_route(envelope, id, Updating);
            }
            Event::RouteRulesSet { rules, .. } => {
                if let Some(route) = self.routes.get_mut(&id) {
                    route.rules = rules;
                    // A redirect leads to no process.
                    if route.rules.redirect_to.is_some() {
                        route.process = None;
                        route.port = None;
                        let env = route.env;
                        self.touch_routed_ports(envelope, env);
                    }
                }
                self.step_route(envelope, id, Updating);
            }
            Event::RouteRemoved { .. } => self.remove_route(envelope, id),
            _ => {}
        }
    }

    fn remove_route(&mut self, envelope: &Envelope, id: RouteId) {
        let Some(route) = self.routes.remove(&id) else { return };
        self.route_keys.remove(&route.matches);
        self.env_routes.remove(&(route.env, id));

        self.edge_generation = self.generation_of(envelope.id);
        self.touch_routed_ports(envelope, route.env);
        self.touch_edge_ports(envelope, &route.matches);
        self.touch_env(route.env, envelope);
        if let Some(host) = route.matches.host() {
            self.release_host(envelope, &host);
        }
    }

    /// Adds a route. `target`: its process, its port, and whether that gets a PROXY header.
    fn add_route(
        &mut self,
        envelope: &Envelope,
        id: RouteId,
        env: EnvId,
        matches: RouteMatch,
        target: Option<(Name, Name, ProxyProtocol)>,
    ) {
        let is_granted = matches.host().is_some_and(|host| self.claim_host(env, host));
        self.route_keys.insert(matches.clone(), id);
        self.env_routes.insert((env, id));
        self.touch_routed_ports(envelope, env);
        self.touch_edge_ports(envelope, &matches);
        let (process, port, proxy_protocol) = match target {
            Some((process, port, proxy_protocol)) => (Some(process), Some(port), proxy_protocol),
            None => (None, None, ProxyProtocol::Off),
        };
        let requester = self.lender(envelope.actor, &holdfast_types::git::Privilege::Route(matches.clone()));
        let made = Route {
            env,
            matches,
            process,
            port,
            proxy_protocol,
            http: HttpOptions::default(),
            rules: RouteRules::default(),
            by: self.holder_of(requester),
            is_granted,
            state: Requested,
            routed: self.generation_of(envelope.id),
            sequence: envelope.sequence,
        };
        self.routes.insert(id, made);
    }

    fn step_route(&mut self, envelope: &Envelope, id: RouteId, to: RouteState) {
        let generation = self.generation_of(envelope.id);
        if to != Active {
            self.edge_generation = generation;
        }
        let Some(route) = self.routes.get_mut(&id) else { return };
        route.transition_to(to);
        route.sequence = envelope.sequence;
        if to != Active {
            route.routed = generation;
        }
        let env = route.env;
        self.touch_env(env, envelope);
    }
}
