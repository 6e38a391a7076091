//! Logins at image registries: each org has its own, for all of its apps.
//!
//! A password is stored [`Sealed`] for its org and registry, as the secrets of environments are.

use crate::{
    decide::{Decision, Rejection, at_most, done, missing},
    event::{Actor, Envelope, Event},
    sealed::Sealed,
    state::State,
};
use holdfast_types::{OrgId, Timestamp};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Registries at which one org is logged in.
const REGISTRY_LOGINS: usize = 100;
/// The name of a registry, and that of its user.
const REGISTRY_NAME_BYTES: usize = 255;

/// Events of registry logins. Stored: see [`crate::Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegistryEvent {
    /// Images of this registry are pulled as this user from now on.
    LoggedIn { org: OrgId, registry: Arc<str>, username: Arc<str>, sealed: Sealed },
    /// The org has no login at this registry any more.
    LoggedOut { org: OrgId, registry: Arc<str> },
}

impl RegistryEvent {
    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::LoggedIn { .. } => "registry.logged_in",
            Self::LoggedOut { .. } => "registry.logged_out",
        }
    }

    /// The org that the login belongs to.
    pub const fn org(&self) -> OrgId {
        match self {
            Self::LoggedIn { org, .. } | Self::LoggedOut { org, .. } => *org,
        }
    }
}

/// Commands about registry logins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryCommand {
    /// Sets the login of an org at a registry.
    LogIn {
        org: OrgId,
        registry: Arc<str>,
        username: Arc<str>,
        sealed: Sealed,
    },
    LogOut {
        org: OrgId,
        registry: Arc<str>,
    },
}

/// Decides a command about logins.
pub(crate) fn decide(state: &State, command: &RegistryCommand) -> Result<Decision, Rejection> {
    let (event, summary) = match command {
        RegistryCommand::LogIn { org, registry, username, sealed } => {
            state.check_org_exists(*org)?;
            let others = state.logins.of(*org).filter(|(known, _)| *known != registry).count();
            at_most("logins of an org at registries", others + 1, REGISTRY_LOGINS)?;
            let longest = registry.len().max(username.len());
            at_most("bytes of a registry name or username", longest, REGISTRY_NAME_BYTES)?;
            let org = *org;
            let registry = registry.clone();
            let username = username.clone();
            let summary = format!("logged in at {registry} as {username}");
            (RegistryEvent::LoggedIn { org, registry, username, sealed: sealed.clone() }, summary)
        }
        RegistryCommand::LogOut { org, registry } => {
            if state.logins.get(*org, registry).is_none() {
                return Err(missing(format!("login at {registry}")));
            }
            let summary = format!("logged out at {registry}");
            (RegistryEvent::LoggedOut { org: *org, registry: registry.clone() }, summary)
        }
    };
    Ok(done(vec![Event::Registry(event)], summary))
}

/// The user that an org is at a registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogin {
    /// The user's name at the registry.
    pub username: Arc<str>,
    /// The password, sealed for the org and the registry.
    pub sealed: Sealed,
    pub by: Actor,
    pub at: Timestamp,
}

/// All logins, by org and registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryLogins(OrdMap<(OrgId, Arc<str>), RegistryLogin>);

impl RegistryLogins {
    /// Those of an org, in order of the registries' names.
    pub fn of(&self, org: OrgId) -> impl Iterator<Item = (&Arc<str>, &RegistryLogin)> {
        let of_org = self.0.range((org, Arc::from(""))..).take_while(move |((of, _), _)| *of == org);
        of_org.map(|((_, registry), login)| (registry, login))
    }

    /// The login of an org at a registry.
    pub fn get(&self, org: OrgId, registry: &str) -> Option<&RegistryLogin> {
        self.0.get(&(org, Arc::from(registry)))
    }
}

impl State {
    pub(crate) fn apply_registry(&mut self, envelope: &Envelope, event: &RegistryEvent) {
        if let Some(org) = self.orgs.get_mut(&event.org()) {
            org.sequence = envelope.sequence;
        }
        match event {
            RegistryEvent::LoggedIn { org, registry, username, sealed } => {
                let username = username.clone();
                let sealed = sealed.clone();
                let login = RegistryLogin { username, sealed, by: envelope.actor, at: envelope.at };
                self.logins.0.insert((*org, registry.clone()), login);
            }
            RegistryEvent::LoggedOut { org, registry } => {
                self.logins.0.remove(&(*org, registry.clone()));
            }
        }
    }
}
