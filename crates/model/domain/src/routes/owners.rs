//! Owners of host names, and their grants to other environments.
//!
//! The first environment that routes a name owns it, for as long as it routes the name or has a grant for it. Another
//! environment needs a grant for a path of the name, a wildcard over it, or a name below its wildcard.
//!
//! Only new routes are checked. Withdrawing a grant
//! removes only the routes that needed one.

use crate::{
    decide::{Decision, Rejection, at_most, done, missing},
    environments::find_env,
    event::{Envelope, Event, Subject},
    state::{Route, State},
};
use holdfast_types::{
    EnvId, HostPattern, Name, OrgId, PathPrefix, limits, manifest::EnvLabel, plan::RouteMatch,
};
use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// Grants that one environment has given.
const ENV_GRANTS: usize = 1000;

/// The permission for another environment to route a host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The environment that gave it.
    pub owner: EnvId,
    /// The host, as the grantee's route has it.
    pub host: HostPattern,
    /// The grantee's app, in the owner's org. It need not exist yet.
    pub app: Name,
    /// The name of the environment that gets the grant.
    pub env: Name,
    /// The grantee's routes must be at or below this path.
    pub path: PathPrefix,
}

impl Grant {
    /// The environment that gets the grant.
    pub fn to(&self) -> EnvLabel {
        EnvLabel { app: self.app.clone(), env: self.env.clone() }
    }

    fn is_for(&self, host: &HostPattern, to: &EnvLabel) -> bool {
        self.host == *host && self.app == to.app && self.env == to.env
    }
}

/// Events of grants. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GrantEvent {
    Given(Grant),
    /// The grants for this host and grantee were withdrawn, for all paths.
    Withdrawn {
        owner: EnvId,
        host: HostPattern,
        app: Name,
        env: Name,
    },
}

impl GrantEvent {
    /// The stable name of the event, and its aggregate.
    pub(crate) const fn describe(&self) -> (&'static str, Subject) {
        match self {
            Self::Given(grant) => ("route.grant_given", Subject::Environment(grant.owner)),
            Self::Withdrawn { owner, .. } => ("route.grant_withdrawn", Subject::Environment(*owner)),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrantCommand {
    Give(Grant),
    /// Withdraws the grants for a host and a grantee, and removes the routes that needed them.
    Withdraw {
        owner: EnvId,
        host: HostPattern,
        to: EnvLabel,
    },
}

/// Why a host name or its certificate is not the caller's. The texts name no other environment or user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameRefusal {
    #[error(
        "{route} overlaps a host name that another environment owns; choose another host, or ask a user who may \
         deploy that environment to run there: holdfast routes grant {route} --to {to}"
    )]
    NotGranted { route: String, to: EnvLabel },
    #[error(
        "{host} is reserved for the generated names of other environments; leave out `host` to get {own}, or choose a \
         host outside of the domain (holdfast domain)"
    )]
    Reserved { host: HostPattern, own: HostPattern },
    #[error("{host} is below the domain of generated names (holdfast domain), so it cannot be granted")]
    NotGrantable { host: HostPattern },
    #[error(
        "{host} is reserved for generated names (holdfast domain): route it first, or ask an operator of the cluster to \
         upload the certificate"
    )]
    NotOperator { host: HostPattern },
    #[error("this environment does not own {host} or a name below it, so it cannot grant it")]
    NotOwned { host: HostPattern },
    #[error(
        "{host} is not owned by an environment that you may deploy: route it first, or ask an owner, admin or \
         operator"
    )]
    NotDeployer { host: HostPattern },
    #[error(
        "the certificate of {host} is from another user or token: only they, or an owner, admin or operator, may \
         replace it"
    )]
    NotUploader { host: HostPattern },
}

impl NameRefusal {
    /// The problem code on the wire.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotGranted { .. } | Self::Reserved { .. } => "route_taken",
            Self::NotOwned { .. } | Self::NotGrantable { .. } => "conflict",
            Self::NotDeployer { .. } | Self::NotUploader { .. } | Self::NotOperator { .. } => "forbidden",
        }
    }
}

/// The owners of host names, and their grants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostNames {
    /// Of every name that is routed, or that its owner has granted.
    owners: OrdMap<HostPattern, EnvId>,
    grants: OrdSet<Grant>,
}

impl HostNames {
    /// The owner of a name, or else of the wildcard over it.
    pub fn owner(&self, host: &HostPattern) -> Option<EnvId> {
        self.owners.get(host).or_else(|| self.owners.get(&host.wildcard()?)).copied()
    }

    /// The environments that have a say in a host: its owner, and for a wildcard the owners of the names below it.
    pub(crate) fn owners_of(&self, host: &HostPattern) -> BTreeSet<EnvId> {
        if host.wildcard_parent().is_none() {
            return self.owner(host).into_iter().collect();
        }
        self.owners.iter().filter(|(name, _)| host.covers(name.as_str())).map(|(_, env)| *env).collect()
    }

    /// The grants that an environment has given.
    pub fn grants_of(&self, owner: EnvId) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(move |grant| grant.owner == owner)
    }

    /// Those of them whose host is a name that the environment owns.
    pub(crate) fn grants_of_own_names(&self, owner: EnvId) -> Vec<Grant> {
        self.grants_of(owner).filter(|grant| self.owners.get(&grant.host) == Some(&owner)).cloned().collect()
    }
}

/// Decides a command about grants.
pub(crate) fn decide(state: &State, command: &GrantCommand) -> Result<Decision, Rejection> {
    match command {
        GrantCommand::Give(grant) => give(state, grant),
        GrantCommand::Withdraw { owner, host, to } => withdraw(state, *owner, host, to),
    }
}

fn give(state: &State, grant: &Grant) -> Result<Decision, Rejection> {
    let Grant { owner, host, path, .. } = grant;
    let names = &state.host_names;
    let app = find_env(state, *owner)?.app;
    if !names.owners_of(host).contains(owner) {
        return Err(NameRefusal::NotOwned { host: host.clone() }.into());
    }
    let summary = format!("{} may route {host}{path}", grant.to());
    if names.grants.contains(grant) {
        return Ok(done(Vec::new(), summary).with_env(app, *owner));
    }
    // The grantee would inherit the name when its owner is deleted.
    if state.reserved_label(host).is_some() {
        return Err(NameRefusal::NotGrantable { host: host.clone() }.into());
    }
    at_most("grants of an environment", names.grants_of(*owner).count() + 1, ENV_GRANTS)?;
    Ok(done(vec![Event::Grant(GrantEvent::Given(grant.clone()))], summary).with_env(app, *owner))
}

fn withdraw(state: &State, owner: EnvId, host: &HostPattern, to: &EnvLabel) -> Result<Decision, Rejection> {
    let app = find_env(state, owner)?.app;
    let names = &state.host_names;
    if !names.grants_of(owner).any(|grant| grant.is_for(host, to)) {
        return Err(missing(format!("a grant of {host} to {to}")));
    }

    // The grant for a wildcard is of no concern to an environment that no longer has a name below it.
    let mut events = Vec::new();
    if names.owners_of(host).contains(&owner)
        && let Some(org) = state.org_of(owner)
        && let Some(grantee) = state.env_of(org, to)
    {
        for (id, route) in state.routes_of(grantee) {
            if route.is_granted && has_host(route, host) {
                events.push(Event::RouteRemoved { route: id });
            }
        }
    }

    let summary = format!("withdrew the grant of {host} to {to}; routes removed: {}", events.len());
    let withdrawn =
        GrantEvent::Withdrawn { owner, host: host.clone(), app: to.app.clone(), env: to.env.clone() };
    events.push(Event::Grant(withdrawn));
    Ok(done(events, summary).with_env(app, owner))
}

/// Fails if a new route of an environment lacks a grant. `to` is the label of `env`, which may not exist yet.
pub(crate) fn check(
    state: &State,
    org: OrgId,
    env: EnvId,
    to: &EnvLabel,
    key: &RouteMatch,
) -> Result<(), Rejection> {
    let Some(host) = key.host().filter(|host| state.needs_grant(env, host)) else { return Ok(()) };
    let path = if let RouteMatch::Http { path, .. } = key { path.as_str() } else { "/" };
    for owner in state.host_names.owners_of(&host).into_iter().filter(|owner| *owner != env) {
        if state.org_of(owner) != Some(org) {
            return Err(Rejection::RouteTaken { route: key.to_string() });
        }
        let mut grants = state.host_names.grants_of(owner);
        if !grants.any(|grant| grant.is_for(&host, to) && grant.path.matches(path)) {
            return Err(NameRefusal::NotGranted { route: key.to_string(), to: to.clone() }.into());
        }
    }
    // Superseded deploys leave their routes behind, and a withdrawal has to remove all in one command.
    let count = state.routes_of(env).filter(|(_, route)| has_host(route, &host)).count();
    at_most(format!("routes of this environment for {host}"), count, limits::ROUTES)
}

fn has_host(route: &Route, host: &HostPattern) -> bool {
    route.matches.host().as_ref() == Some(host)
}

impl State {
    /// Whether a new route of an environment for this host needs a grant of another one.
    fn needs_grant(&self, env: EnvId, host: &HostPattern) -> bool {
        // The owner of a wildcard may add paths, whichever names others have got below it since.
        let is_own = self.host_names.owners.get(host) == Some(&env)
            && self.routes_of(env).any(|(_, route)| !route.is_granted && has_host(route, host));
        !is_own && self.host_names.owners_of(host).iter().any(|owner| *owner != env)
    }

    /// Notes a new route. Returns whether it exists by a grant.
    pub(crate) fn claim_host(&mut self, env: EnvId, host: HostPattern) -> bool {
        let is_granted = self.needs_grant(env, &host) && {
            let to = self.env_label(env);
            self.host_names.grants.iter().any(|grant| grant.host == host && grant.to().to_string() == to)
        };
        self.host_names.owners.entry(host).or_insert(env);
        is_granted
    }

    /// Frees a name that its owner neither routes nor grants any more, or passes it to the oldest route that has it.
    pub(crate) fn release_host(&mut self, envelope: &Envelope, host: &HostPattern) {
        let Some(owner) = self.host_names.owners.get(host).copied() else { return };
        if self.routes_of(owner).any(|(_, route)| has_host(route, host))
            || self.host_names.grants_of(owner).any(|grant| grant.host == *host)
        {
            return;
        }
        let next = self.routes.values().find(|route| has_host(route, host)).map(|route| route.env);
        match next {
            Some(env) => self.host_names.owners.insert(host.clone(), env),
            None => self.host_names.owners.remove(host),
        };
        self.drop_disowned_certificates(envelope);
    }

    /// Removes these grants of an environment.
    pub(crate) fn end_grants(&mut self, envelope: &Envelope, owner: EnvId, ends: impl Fn(&Grant) -> bool) {
        let ended: Vec<Grant> =
            self.host_names.grants_of(owner).filter(|grant| ends(grant)).cloned().collect();
        for grant in ended {
            self.host_names.grants.remove(&grant);
            self.release_host(envelope, &grant.host);
        }
    }

    /// Gives an undeleted environment its grants again, with their names. It takes a name back only from a grantee, which
    /// has inherited it at the deletion.
    pub(crate) fn restore_grants(&mut self, owner: EnvId, grants: &[Grant]) {
        let Some(org) = self.org_of(owner) else { return };
        let mut heirs: BTreeSet<EnvId> =
            grants.iter().filter_map(|grant| self.env_of(org, &grant.to())).collect();
        heirs.insert(owner);

        for grant in grants {
            if self.host_names.owners_of(&grant.host).is_subset(&heirs) {
                self.host_names.owners.insert(grant.host.clone(), owner);
                self.host_names.grants.insert(grant.clone());
            }
        }
    }

    /// The grantee of a wildcard owns it. Once its routes are gone, it keeps nothing of it by grants of its own.
    fn take_from_grantee(&mut self, envelope: &Envelope, host: &HostPattern, to: &EnvLabel) {
        let holder = self.host_names.owners.get(host).copied();
        let Some(grantee) = holder.filter(|env| self.env_label(*env) == to.to_string()) else { return };
        let routed: BTreeSet<_> = self.routes_of(grantee).filter_map(|(_, it)| it.matches.host()).collect();
        if !routed.contains(host) {
            self.end_grants(envelope, grantee, |it| {
                host.covers(it.host.as_str()) && !routed.contains(&it.host)
            });
        }
    }

    pub(crate) fn apply_grant(&mut self, envelope: &Envelope, event: &GrantEvent) {
        let owner = match event {
            GrantEvent::Given(grant) => {
                // A name below a wildcard stays with the wildcard's owner when the grantee routes it.
                if self.host_names.owner(&grant.host) == Some(grant.owner) {
                    self.host_names.owners.insert(grant.host.clone(), grant.owner);
                }
                self.host_names.grants.insert(grant.clone());
                grant.owner
            }
            GrantEvent::Withdrawn { owner, host, app, env } => {
                let to = EnvLabel { app: app.clone(), env: env.clone() };
                self.end_grants(envelope, *owner, |grant| grant.is_for(host, &to));
                self.take_from_grantee(envelope, host, &to);
                *owner
            }
        };
        if let Some(env) = self.envs.get_mut(&owner) {
            Arc::make_mut(env).sequence = envelope.sequence;
        }
    }
}
