//! The scope that each event is stored with.
//!
//! The state forgets what is deleted, but its events stay in the log, and only those with a role there may read them.
//! So an event gets its scope when it is written, and nothing has to stay in memory for the readers of old events.

use crate::{
    event::{Actor, Envelope, Event, Subject},
    requests::Verdict,
    runs::RunEvent,
    state::State,
};
use holdfast_types::{Name, RoleScope, TokenId, VolumeId};

impl State {
    /// Applies the events of one command, and returns them with their scopes. `seal` makes the envelope of an event
    /// from the state just before it; the scope that it sets is ignored.
    ///
    /// What the command deletes has a scope only before it, and what it creates only after it.
    pub fn record(&mut self, events: Vec<Event>, seal: impl Fn(&Self, Event) -> Envelope) -> Vec<Envelope> {
        let scopes: Vec<Option<RoleScope>> = events.iter().map(|event| self.event_scope(event)).collect();
        let mut envelopes = Vec::with_capacity(events.len());
        for (event, scope) in events.into_iter().zip(scopes) {
            let envelope = Envelope { scope, ..seal(self, event) };
            self.apply(&envelope);
            envelopes.push(envelope);
        }
        for envelope in envelopes.iter_mut().filter(|envelope| envelope.scope.is_none()) {
            envelope.scope = self.event_scope(&envelope.event);
        }
        envelopes
    }

    /// The scope of a subject that the state has. Users, tokens, webhooks, requests and the cluster with its machines
    /// have none.
    pub fn subject_scope(&self, subject: Subject) -> Option<RoleScope> {
        match subject {
            Subject::Org(id) => self.org_scope(id),
            Subject::App(id) => {
                let app = self.apps.get(&id)?;
                Some(RoleScope::App(self.orgs.get(&app.org)?.name.clone(), app.name.clone()))
            }
            Subject::Environment(id) | Subject::Secrets(id) => self.env_scope(id),
            Subject::Release(id) => self.env_scope(self.releases.get(&id)?.env),
            Subject::Deploy(id) => self.env_scope(self.deploys.get(&id)?.env),
            Subject::Route(id) => self.env_scope(self.routes.get(&id)?.env),
            Subject::Instance(id) => match self.runs.get(id) {
                Some(run) => self.env_scope(run.of.env),
                None => self.env_scope(self.instances.get(&id)?.env),
            },
            Subject::Volume(id) => self.volume_scope(id),
            Subject::Namespace(id) => self.namespace_scope(id),
            Subject::Change(id) => self.namespace_scope(self.config.changes.get(&id)?.namespace),
            Subject::Cluster
            | Subject::Node(_)
            | Subject::Member(_)
            | Subject::Token(_)
            | Subject::Person(_)
            | Subject::Webhook(_)
            | Subject::Request(_) => None,
        }
    }

    fn event_scope(&self, event: &Event) -> Option<RoleScope> {
        match event {
            Event::Config(event) => self.namespace_scope(event.namespace()),
            Event::Image(event) => Some(event.repository(self)?.scope()),
            Event::RequestDecided { verdict: Verdict::Executed(done), .. }
                if done.env.is_some() || done.app.is_some() =>
            {
                self.subject_scope(done.env.map(Subject::Environment).or(done.app.map(Subject::App))?)
            }
            Event::RequestDecided { principal: Actor::Token(token), .. }
            | Event::TokenCreated { token, .. }
            | Event::TokenRevoked { token } => self.token_scope(*token),
            Event::RolesSet { holder: Actor::Token(token), roles } => {
                self.token_scope(*token).filter(|org| roles.keys().all(|scope| org.contains(scope)))
            }
            // The state may forget these subjects within the command that creates them.
            Event::Run(RunEvent::Created { new, .. } | RunEvent::Missed { new, .. }) => {
                self.env_scope(new.env)
            }
            Event::DeployStarted { env, .. } | Event::ReleaseCreated { env, .. } => self.env_scope(*env),
            event => self.subject_scope(event.subject()),
        }
    }

    /// The org of a token, unless the token has a role outside it. It decides who reads the token's events when the
    /// state has forgotten the token.
    fn token_scope(&self, id: TokenId) -> Option<RoleScope> {
        let org = self.org_scope(self.tokens.get(&id)?.org?)?;
        let is_inside = self.roles_of(Actor::Token(id)).all(|(scope, _)| org.contains(scope));
        is_inside.then_some(org)
    }

    /// A volume outlives its environment, whose names are then only in the volume's label.
    fn volume_scope(&self, id: VolumeId) -> Option<RoleScope> {
        let volume = self.volumes.get(id)?;
        if let Some(scope) = self.env_scope(volume.env) {
            return Some(scope);
        }
        let mut names = volume.label.split('/');
        let app: Name = names.next()?.parse().ok()?;
        let env: Name = names.next()?.parse().ok()?;
        let scope = self.named_env_scope(volume.org, &app, &env)?;
        Some(if volume.is_of_preview { scope.into_preview() } else { scope })
    }
}
