//! What the pushes of a connection may do beyond the role of its token.
//!
//! A grant lends one [`Privilege`] of the person who approved a push. Each rule that a privilege is about asks
//! [`State::lender`] whose roles count. So a grant allows only what it names, and only while that person could do it too.

use super::{GitChange, GitEvent, Grantor};
use crate::{
    decide::{Rejection, at_most},
    event::{Actor, Event, Role},
    routes::ports::Ports,
    state::State,
};
use holdfast_types::{
    EnvId, NamespacePath, Timestamp,
    git::{Privilege, PushKind},
    manifest::Manifest,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The grants of one connection.
pub(super) const GRANTS_MAX: usize = 100;

/// A privilege that the pushes of a connection may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushGrant {
    pub to: PushKind,
    pub privilege: Privilege,
    /// The credential that approved the push, or that made the connection.
    pub by: Grantor,
    pub at: Timestamp,
}

/// The rule that forbids an approval, or the deploy of a push.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GitRefusal {
    #[error(
        "this commit needs the right to {privilege}, and you cannot give a right that you lack; ask {who} to approve it"
    )]
    NotHeld { privilege: Privilege, who: &'static str },
    #[error(
        "this commit was built with a variable or a secret of someone who may not read the namespace {0}; give each such \
         value a new one yourself or remove it, and then build the commit again with: holdfast git deploy"
    )]
    BuiltWithForeignValue(NamespacePath),
    #[error("deploys from Git stay paused, because {0}")]
    RightsLost(&'static str),
}

/// The events with which an actor grants privileges to a connection.
///
/// # Errors
/// The actor lacks one of them, or the connection would have too many grants.
pub(super) fn grant(
    state: &State,
    env: EnvId,
    to: PushKind,
    privileges: &BTreeSet<Privilege>,
    actor: Actor,
) -> Result<Vec<Event>, Rejection> {
    let mut events = Vec::new();
    for privilege in privileges {
        if !state.may_grant(actor, env, to, privilege) {
            let who = match (privilege, to) {
                (Privilege::Namespace(_), _) => "a developer who has a role on that namespace",
                (_, PushKind::Branch) => "an owner, admin or operator of the cluster",
                (_, PushKind::PullRequest) => "a developer of the whole app",
            };
            return Err(GitRefusal::NotHeld { privilege: privilege.clone(), who }.into());
        }
        events.push(Event::Git(GitEvent {
            env,
            change: GitChange::Granted { to, privilege: privilege.clone() },
        }));
    }

    let grants = state.git[&env].grants.values();
    let staying = grants.filter(|grant| grant.to != to || !privileges.contains(&grant.privilege)).count();
    let what = "grants of one connection (end some with holdfast git revoke NUMBER)";
    at_most(what, staying + privileges.len(), GRANTS_MAX)?;
    Ok(events)
}

/// The events that grant a connection the namespaces which its environment and its previews read already, as far as its
/// maker may read them. An environment keeps its routes without a grant.
pub(super) fn grant_namespaces_in_use(state: &State, env: EnvId, now: Timestamp) -> Vec<Event> {
    let connection = &state.git[&env];
    if !state.is_standing(connection.maker, now) {
        return Vec::new();
    }

    let mut wanted = BTreeSet::new();
    let previews = connection.previews.values().map(|preview| (PushKind::PullRequest, *preview));
    for (to, target) in previews.chain([(PushKind::Branch, env)]) {
        let Some(actor) = state.push_actor(env, to) else { continue };
        for path in state.closed_namespaces(actor, target) {
            wanted.insert((to, Privilege::Namespace(path)));
        }
    }

    let mut events = Vec::new();
    for (to, privilege) in wanted {
        let has_room = connection.grants.len() + events.len() < GRANTS_MAX;
        if has_room && state.may_grant(connection.maker.actor, env, to, &privilege) {
            events.push(Event::Git(GitEvent { env, change: GitChange::Granted { to, privilege } }));
        }
    }
    events
}

impl State {
    /// Whose roles decide whether an actor has a privilege: those of its grantor if the actor is the token of a connection
    /// with such a grant in force, and otherwise its own.
    pub fn lender(&self, actor: Actor, privilege: &Privilege) -> Actor {
        let Some((env, kind)) = self.connection_of_token(actor) else { return actor };
        let mut grants = self.git[&env].grants.values();

        match grants.find(|grant| grant.to == kind && grant.privilege == *privilege) {
            Some(grant) if self.is_in_force(env, grant) => grant.by.actor,
            _ => actor,
        }
    }

    /// Whether an actor has a privilege by a grant.
    pub fn is_granted(&self, actor: Actor, privilege: &Privilege) -> bool {
        self.lender(actor, privilege) != actor
    }

    /// Whether the person who gave a grant of the connection of `env` could still give it, with the same credential, and
    /// the token that has got it is still valid.
    pub fn is_in_force(&self, env: EnvId, grant: &PushGrant) -> bool {
        let has_token = self.push_actor(env, grant.to).is_some_and(|actor| self.is_valid(actor, self.at));
        has_token
            && self.is_standing(grant.by, self.at)
            && self.may_grant(grant.by.actor, env, grant.to, &grant.privilege)
    }

    /// Whether an actor's own roles give it a privilege where pushes of this kind are deployed.
    fn may_grant(&self, actor: Actor, env: EnvId, to: PushKind, privilege: &Privilege) -> bool {
        let has_privilege = match privilege {
            Privilege::Namespace(path) => {
                let scope = self.org_of(env).and_then(|org| self.named_namespace_scope(org, path));
                self.has_role(actor, &Role::READERS, scope)
            }
            // The role on the whole app is all that it takes for a preview. What needs an operator is checked by the deploy.
            Privilege::Route(_) | Privilege::Image(_) | Privilege::Peer(_) => {
                to == PushKind::PullRequest || self.operates_cluster(actor)
            }
        };
        has_privilege && self.may_deploy_pushes(actor, env, to)
    }

    /// The namespaces that an environment reads or is about to read, and that an actor may not read.
    pub fn closed_namespaces(&self, actor: Actor, env: EnvId) -> BTreeSet<NamespacePath> {
        let mut closed = BTreeSet::new();
        let (Some(org), Some(record)) = (self.org_of(env), self.envs.get(&env)) else { return closed };

        for release in
            [record.serving, record.rolling].into_iter().filter_map(|deploy| self.release_of(deploy))
        {
            for path in &release.manifest.config.namespaces {
                if !self.may_read_namespace(actor, org, path) {
                    closed.insert(path.clone());
                }
            }
        }
        closed
    }

    /// Lists the privileges that `actor` would need, but does not have, to deploy `manifest` to `env`.
    ///
    /// Privileges for images are not included, because checking them takes a request to their registries.
    pub fn missing_privileges(
        &self,
        actor: Actor,
        env: EnvId,
        manifest: &Manifest,
        ports: &Ports,
    ) -> BTreeSet<Privilege> {
        // A namespace that the actor may not read is a missing privilege. That applies to the namespaces that the
        // environment already uses, and to those of the manifest.
        let mut missing: BTreeSet<Privilege> =
            self.closed_namespaces(actor, env).into_iter().map(Privilege::Namespace).collect();
        let Some(org) = self.org_of(env) else { return missing };

        for path in &manifest.config.namespaces {
            if !self.may_read_namespace(actor, org, path) {
                missing.insert(Privilege::Namespace(path.clone()));
            }
        }

        let is_preview = self.is_preview(env);
        for route in manifest.routes.iter().filter_map(|route| route.key()) {
            let is_existing_route = self.routes_of(env).any(|(_, existing)| existing.matches == route);
            if is_existing_route {
                continue;
            }

            let needs_operator = ports.needs_operator(&route);
            // A preview gets any route other than its generated ones only if a user has granted it.
            let needs_grant = is_preview && !self.is_generated_route(&route);
            let privilege = Privilege::Route(route);

            // If a user has granted this privilege to the actor, that user's roles count instead of the actor's.
            let effective_actor = self.lender(actor, &privilege);
            let has_grant = effective_actor != actor;
            let lacks_operator = needs_operator && !self.operates_cluster(effective_actor);
            let lacks_grant = needs_grant && !has_grant;
            if lacks_operator || lacks_grant {
                missing.insert(privilege);
            }
        }

        for peer in &manifest.network.allow_from {
            let privilege = Privilege::Peer(peer.clone());
            let is_new_peer = !self.allows(env).contains(&peer);
            if is_preview && is_new_peer && !self.is_granted(actor, &privilege) {
                missing.insert(privilege);
            }
        }
        missing
    }
}
