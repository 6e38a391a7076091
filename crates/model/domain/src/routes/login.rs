//! Who may visit the routes that have `login` (docs/internals/front-door.md).
//!
//! [`State::login_plan`] is the one answer. Edges get it with their plan, and servers consult it before they sign a ticket.
//! It depends on no clock, so that all servers make the same plan.

use super::visitor_shares::{Claim, Claims};
use crate::{
    decide::Rejection,
    event::{Actor, Envelope, Event, Role},
    secret_versions::SecretEvent,
    state::{Holder, Person, State, Token},
    users::second_factor::SecondFactorEvent,
};
use holdfast_types::{
    EnvId, EventId, HostName, HostPattern, PersonId, RoleScope, TokenId, hex,
    manifest::{Manifest, ValidationError},
    visit::{LoginPlan, Visitor, VisitorId},
};
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

/// The bytes of all visitors in a plan, which is an eighth of the longest plan that an edge reads. It fits 5,000 roles.
const VISITOR_BYTES_MAX: usize = 2 << 20;

/// Why the visitors of a route cannot reach the console to log in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoConsole {
    #[error("visitors log in at the console, which has no host name. {REMEDY}")]
    Unnamed,
    #[error("visitors log in at the console, and only this machine reaches its name {0}. {REMEDY}")]
    Local(HostName),
}

const REMEDY: &str = "An operator gives it a public one: point a name at the server, add console-host = \"NAME\" to \
                      /etc/holdfast/up.toml, and run systemctl restart holdfast. Or remove the login";

/// Rejects a manifest with a login that no visitor could pass.
pub(crate) fn check_console(state: &State, manifest: &Manifest) -> Result<(), Rejection> {
    for (index, route) in manifest.routes.iter().enumerate() {
        if let Some(host) = &route.host
            && route.login
            && let Err(error) = state.console_for(host)
        {
            let error =
                ValidationError { path: format!("routes[{index}].login"), problem: error.to_string() };
            return Err(error.into());
        }
    }
    Ok(())
}

impl State {
    /// The host name at which the visitors of a host log in.
    ///
    /// # Errors
    /// The console has none that they can reach.
    pub fn console_for(&self, host: &HostPattern) -> Result<HostName, NoConsole> {
        let console = self.console_host().ok_or(NoConsole::Unnamed)?;
        if console.is_local() && !host.is_local() {
            return Err(NoConsole::Local(console));
        }
        Ok(console)
    }

    fn console_host(&self) -> Option<HostName> {
        self.certificates.console.as_ref()?.exact()
    }

    /// Whether any route has a login.
    pub fn has_logins(&self) -> bool {
        self.routes.values().any(|route| route.rules.login)
    }

    /// The environments that have a route with a login, and who may visit them; `None` if there is no such route.
    pub fn login_plan(&self) -> Option<LoginPlan> {
        let mut envs = BTreeMap::<EnvId, RoleScope>::new();
        for route in self.routes.values().filter(|route| route.rules.login) {
            envs.extend(self.env_scope(route.env).map(|scope| (route.env, scope)));
        }
        if envs.is_empty() {
            return None;
        }

        let wanted: BTreeSet<RoleScope> = envs.values().flat_map(containing_scopes).collect();
        let mut visitors = BTreeMap::<VisitorId, Visitor>::new();
        for claim in self.claims_on(&wanted).within(VISITOR_BYTES_MAX) {
            let visitor = match visitors.entry(claim.visitor) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.visitor(claim.visitor)),
            };
            visitor.scopes.insert(claim.scope.clone());
        }

        let visitors = visitors.into_values().collect();
        Some(LoginPlan { console: self.console_host(), public_key: None, envs, visitors })
    }

    /// The roles on `wanted` scopes. Users come first, then the tokens of scripts, and then other tokens, each oldest first.
    fn claims_on<'a>(&'a self, wanted: &BTreeSet<RoleScope>) -> Claims<'a> {
        let mut holders = Vec::new();
        for (id, _) in self.people.iter().filter(|(_, person)| person.is_present()) {
            holders.push((VisitorId::User(*id), Actor::Person(*id)));
        }

        // No person knows the secret of a Git connection's token.
        let mut tokens: Vec<_> = self.tokens.iter().collect();
        tokens
            .retain(|(_, token)| !token.dead && token.connection.is_none() && !self.exceeds_its_user(token));
        tokens.sort_by_key(|(id, token)| (token.role != Role::Visitor, **id));
        holders.extend(tokens.into_iter().map(|(id, _)| (VisitorId::Token(*id), Actor::Token(*id))));

        let mut claims = Claims::default();
        for (visitor, actor) in holders {
            for (scope, _) in self.roles_of(actor).filter(|(scope, _)| wanted.contains(scope)) {
                claims.add(Claim { visitor, scope }, VISITOR_BYTES_MAX);
            }
        }
        claims
    }

    /// An existing user or token as edges get it, still without scopes.
    fn visitor(&self, id: VisitorId) -> Visitor {
        match id {
            VisitorId::User(user) => self.visiting_user(user, &self.people[&user]),
            VisitorId::Token(token) => self.visiting_token(token, &self.tokens[&token]),
        }
    }

    fn visiting_user(&self, id: PersonId, person: &Person) -> Visitor {
        let link_event = person.link.as_ref().map(|link| link.event);
        let mut proofs: BTreeSet<EventId> = link_event.into_iter().chain([person.password]).collect();
        proofs.retain(|proof| self.accepts_login(person, *proof));

        Visitor {
            id: VisitorId::User(id),
            identity: VisitorId::User(id),
            name: person.name.to_string(),
            scopes: BTreeSet::new(),
            proofs,
            reduced: person.granted.reduced,
            expires: None,
            token_hash: None,
        }
    }

    fn visiting_token(&self, id: TokenId, token: &Token) -> Visitor {
        let (identity, name, reduced) = match &token.holder {
            Some(Holder::Person(user)) if let Some(person) = self.people.get(user) => {
                (VisitorId::User(*user), person.name.to_string(), person.granted.reduced)
            }
            _ => (VisitorId::Token(id), format!("token:{}", token.name), token.granted.reduced),
        };

        Visitor {
            id: VisitorId::Token(id),
            identity,
            name,
            scopes: BTreeSet::new(),
            proofs: BTreeSet::from([EventId::ZERO]),
            reduced,
            expires: token.expires,
            token_hash: if token.role == Role::Visitor { Some(hex::encode(token.hash)) } else { None },
        }
    }

    /// Gives edges a new plan after an event that may have changed who may visit, or the keys of tickets and links.
    pub(crate) fn follow_visitors(&mut self, envelope: &Envelope) {
        let is_plan_changed = match &envelope.event {
            Event::Secrets(SecretEvent::KeyMade { env: None, .. }) => {
                self.has_logins() || self.envs.values().any(|env| env.maintenance.is_some())
            }
            event => may_change_visitors(event) && self.has_logins(),
        };
        if is_plan_changed {
            self.edge_generation = self.generation_of(envelope.id);
        }
    }
}

fn may_change_visitors(event: &Event) -> bool {
    match event {
        Event::SecondFactor(event) => !matches!(
            event,
            SecondFactorEvent::CodeUsed { .. }
                | SecondFactorEvent::RecoveryCodeUsed { .. }
                | SecondFactorEvent::RecoveryCodesRenewed { .. }
        ),
        Event::TokenCreated { .. }
        | Event::TokenRevoked { .. }
        | Event::RolesSet { .. }
        | Event::Rights(_)
        | Event::UserAdded { .. }
        | Event::UserRoleChanged { .. }
        | Event::UserPasswordChanged { .. }
        | Event::UserLinked { .. }
        | Event::UserUnlinked { .. }
        | Event::UserRemoved { .. } => true,
        _ => false,
    }
}

/// The scopes on which a role can be held that contains this environment.
fn containing_scopes(env_scope: &RoleScope) -> Vec<RoleScope> {
    let (RoleScope::Env(org, app, env) | RoleScope::Preview(org, app, env)) = env_scope else {
        return Vec::new();
    };
    let mut scopes = vec![
        RoleScope::Org(org.clone()),
        RoleScope::App(org.clone(), app.clone()),
        RoleScope::Previews(org.clone(), app.clone()),
        RoleScope::Env(org.clone(), app.clone(), env.clone()),
    ];
    scopes.retain(|scope| scope.contains(env_scope));
    scopes
}
