//! The time that old instances take to finish their requests. It has a bound of its own, the timeout of their routes, so
//! it does not count against the deadline of a deploy, which may be waiting for their memory.

use crate::{
    event::Envelope,
    state::{Instance, InstanceState, State},
};
use holdfast_types::{DurationMs, EnvId, InstanceId, Timestamp, manifest::RouteMode};
use std::sync::Arc;

impl State {
    /// The longest timeout of the HTTP routes to an instance's process, as they are and as its release declared them;
    /// `None` if there is no such route.
    pub(crate) fn request_timeout(&self, instance: &Instance) -> Option<DurationMs> {
        let current = self.routes_of(instance.env).map(|(_, route)| route);
        let current = current
            .filter(|route| route.leads_to(&instance.process) && route.matches.mode() == RouteMode::Http);
        let declared = self.releases.get(&instance.release).into_iter().flat_map(|it| &it.manifest.routes);
        let declared =
            declared.filter(|route| route.leads_to(&instance.process) && route.mode == Some(RouteMode::Http));
        current.map(|route| route.http.timeout).chain(declared.map(|route| route.http.timeout)).max()
    }

    /// Whether the deploy of an environment may be waiting for the requests of an old instance.
    pub fn is_draining_requests(&self, env: EnvId) -> bool {
        self.request_drains(env).next().is_some()
    }

    /// The old instances that may still have requests, each with the time from which it counts for the deploy.
    fn request_drains(&self, env: EnvId) -> impl Iterator<Item = (InstanceId, Timestamp)> {
        let rolling = self.envs.get(&env).and_then(|env| env.rolling);
        let deploy = rolling.and_then(|id| Some((id, self.deploys.get(&id)?.started)));
        deploy.into_iter().flat_map(move |(deploy, started)| {
            self.replicas_of(env)
                .filter(move |(_, it)| {
                    it.state == InstanceState::Draining && !it.released && it.deploy != deploy
                })
                .filter(move |(_, it)| it.was_ready && self.request_timeout(it).is_some())
                .map(move |(id, it)| (id, it.since.max(started)))
        })
    }

    /// Gives a deploy back the time of a drain that ends now, but for the part that it has in common with other drains:
    /// that follows when they end.
    pub(crate) fn extend_deadline(&mut self, envelope: &Envelope, id: InstanceId) {
        let Some(env) = self.instances.get(&id).map(|instance| instance.env) else { return };
        let (own, others): (Vec<_>, Vec<_>) = self.request_drains(env).partition(|(other, _)| *other == id);
        let end = others.iter().map(|(_, since)| *since).min().unwrap_or(envelope.at);
        if let Some((_, since)) = own.first()
            && let Some(deploy) = self.envs.get(&env).and_then(|env| self.deploys.get_mut(&env.rolling?))
        {
            let deploy = Arc::make_mut(deploy);
            deploy.deadline = deploy.deadline.plus(end.since(*since));
        }
    }
}
