//! Where a caller may do what.
//!
//! `answers_stay_in_scope`: the authorization layer checks each request against the scope that its operation declares
//! ([`Caller::check_may_call`]). Only
//! handlers of operations with [`Reach::Filtered`] check further, with [`Caller::reaches`].

use crate::{
    caller::{Caller, Principal},
    permissions::{self, Permission, PermissionRoles as _},
    response::{ApiError, Result, missing, refused},
};
use holdfast_api::{
    Code,
    operation::{Declared, Reach},
};
use holdfast_domain::{Actor, Role, State};
use holdfast_types::{EventId, Name, RoleScope};
use std::str::FromStr;

/// The narrowest scope that a URL path names; the cluster if it names no org.
pub fn of_path(path: &str) -> RoleScope {
    let without_query = path.split('?').next().unwrap_or_default();
    let segments: Vec<&str> = without_query.splitn(9, '/').collect();

    // The paths of the registry name an org and an app.
    if let ["", "v2", org, app, ..] = segments[..]
        && let (Ok(org), Ok(app)) = (org.parse(), app.parse())
    {
        return RoleScope::App(org, app);
    }

    let Some(org) = parameter_after::<Name>(&segments, 2, "orgs") else { return RoleScope::Cluster };
    let app = parameter_after(&segments, 4, "apps");
    let env = parameter_after(&segments, 6, "envs");
    let namespace = parameter_after(&segments, 4, "config");
    match (app, env, namespace) {
        (Some(app), Some(env), _) => RoleScope::Env(org, app, env),
        (Some(app), None, _) => RoleScope::App(org, app),
        (None, _, Some(namespace)) => RoleScope::Namespace(org, namespace),
        (None, _, None) => RoleScope::Org(org),
    }
}

/// Parses the segment after the one at `index`, if that one is the name of this collection.
fn parameter_after<T: FromStr>(segments: &[&str], index: usize, collection: &str) -> Option<T> {
    let value = segments.get(index + 1)?;
    if segments[index] != collection {
        return None;
    }
    percent_encoding::percent_decode_str(value).decode_utf8().ok()?.parse().ok()
}

/// The roles of an actor that matter to those who oversee it. Reading the status of the cluster does not.
pub fn significant(state: &State, actor: Actor) -> impl Iterator<Item = (&RoleScope, Role)> {
    let roles = state.granted(actor).into_iter().flat_map(|granted| &granted.roles);
    let has_one_role = roles.clone().count() == 1;
    roles.map(|(scope, role)| (scope, *role)).filter(move |(scope, role)| {
        has_one_role || **scope != RoleScope::Cluster || Permission::ReadServer.is_of(*role)
    })
}

impl Caller {
    /// The caller's roles with a permission on a scope. Users, tokens and the audit log of every org are managed and read with
    /// a role on the cluster too.
    fn roles_with(
        &self,
        state: &State,
        permission: Permission,
        scope: &RoleScope,
    ) -> impl Iterator<Item = Role> {
        let is_of_access = matches!(permission, Permission::Govern | Permission::ReadAccess);
        state
            .roles_of(self.actor())
            .filter(move |(held, role)| {
                let applies = held.contains(scope) || (is_of_access && **held == RoleScope::Cluster);
                applies && permission.is_of(*role)
            })
            .map(|(_, role)| role)
    }

    /// Whether it has a permission on a scope.
    pub fn may(&self, state: &State, permission: Permission, scope: &RoleScope) -> bool {
        if self.who == Principal::Platform {
            return matches!(permission, Permission::Read | Permission::ReadServer);
        }
        self.roles_with(state, permission, scope).next().is_some()
    }

    /// Fails if it lacks a permission on a scope.
    pub fn must(&self, state: &State, permission: Permission, scope: &RoleScope) -> Result<()> {
        if self.may(state, permission, scope) { Ok(()) } else { Err(self.refusal(state, permission, scope)) }
    }

    /// Whether it has the permission of the called operation on a scope. What no longer exists has no scope.
    pub fn reaches(&self, state: &State, scope: Option<RoleScope>) -> bool {
        scope.is_some_and(|scope| self.may(state, self.permission, &scope))
    }

    /// Fails unless it has the permission of the called operation on a scope.
    pub fn must_reach(&self, state: &State, scope: Option<RoleScope>) -> Result<()> {
        self.must(state, self.permission, &scope.ok_or_else(|| missing("the org"))?)
    }

    /// Whether it has the permission of the called operation on a scope or on a part of it.
    pub fn reaches_into(&self, state: &State, scope: &RoleScope) -> bool {
        state.roles_of(self.actor()).any(|(held, role)| held.overlaps(scope) && self.permission.is_of(role))
    }

    /// Whether it has a permission wherever an actor has a role.
    pub fn oversees(&self, state: &State, permission: Permission, actor: Actor) -> bool {
        let mut scopes = significant(state, actor).peekable();
        scopes.peek().is_some() && scopes.all(|(scope, _)| self.may(state, permission, scope))
    }

    /// Whether the caller oversees what an actor did at an event, when the actor may have had roles that it has lost since.
    pub fn oversaw(&self, state: &State, permission: Permission, actor: Actor, at: EventId) -> bool {
        if !self.oversees(state, permission, actor) {
            return false;
        }
        match state.granted(actor) {
            Some(granted) if at <= granted.reduced => {
                granted.former.iter().all(|scope| self.may(state, permission, scope))
            }
            _ => true,
        }
    }

    /// Fails if it may not grant or revoke this role on a scope.
    pub fn must_cover(&self, state: &State, given: Role, scope: &RoleScope) -> Result<()> {
        self.must(state, Permission::Govern, scope)?;
        if self.roles_with(state, Permission::Govern, scope).any(|role| role.covers(given)) {
            return Ok(());
        }
        Err(refused(Code::Forbidden, format!("the role admin may not grant or revoke the role {given}")))
    }

    /// Fails unless it could grant every role of a user or token. Setting a password gives the caller all of them.
    pub fn must_manage(&self, state: &State, holder: Actor) -> Result<()> {
        significant(state, holder).try_for_each(|(scope, role)| self.must_cover(state, role, scope))
    }

    /// Fails if it may not call an operation with this URL path. An org in which it has no role does not exist for it.
    pub(crate) fn check_may_call(&self, state: &State, operation: &Declared, path: &str) -> Result<()> {
        let path_scope = of_path(path);
        let permission = self.permission;
        let scope = if operation.reach == Reach::Cluster { &RoleScope::Cluster } else { &path_scope };

        let is_allowed = match (operation.reach, scope) {
            (Reach::Filtered, RoleScope::Cluster) => self.reaches_anywhere(state),
            (Reach::Filtered, scope) => self.reaches_into(state, scope),
            (Reach::Path | Reach::Cluster, scope) => {
                self.may(state, permission, scope) || self.reaches(state, state.as_preview(scope))
            }
        };
        if is_allowed {
            return Ok(());
        }

        if let Some(org) = path_scope.org()
            && self.reaches_anywhere(state)
            && !self.orgs(state).any(|own_org| own_org == org)
        {
            let own = self.orgs(state).next().map_or("NAME", Name::as_str);
            let hint = format!("add --org {own}, or set HOLDFAST_ORG={own}; holdfast orgs lists yours");
            return Err(missing(format_args!("org {org}")).with_hint(hint));
        }
        Err(self.refusal(state, permission, scope))
    }

    /// Whether it has the permission of the called operation on any scope.
    fn reaches_anywhere(&self, state: &State) -> bool {
        state.roles_of(self.actor()).any(|(_, role)| self.permission.is_of(role))
    }

    /// The org of each of its roles.
    fn orgs<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Name> {
        state.roles_of(self.actor()).filter_map(|(scope, _)| scope.org())
    }

    /// Says which role is missing, and how to get it.
    fn refusal(&self, state: &State, permission: Permission, scope: &RoleScope) -> ApiError {
        if let Principal::Node(_) = self.who {
            return refused(Code::Forbidden, "a node credential is valid only for that node's own paths");
        }

        let held = state.roles_on(self.actor(), scope).next();
        let needed = permission.holders("or");
        let detail = match held {
            Some(role) => format!("the role {role} may not do this; it requires {needed}"),
            None => format!("this requires the role {needed} on {scope}; holdfast whoami lists yours"),
        };

        let given = permissions::least(permission, held);
        // On its org and on the cluster, a user of the first org has one role by default.
        let (verb, flags) = match scope {
            RoleScope::Cluster | RoleScope::Org(_) if held.is_some() => ("set", String::new()),
            _ => ("grant", format!(" {}", scope.flags())),
        };
        refused(Code::Forbidden, detail).with_hint(format!(
            "ask an owner or admin for the role: holdfast users {verb} NAME --role {given}{flags}; then log in again \
             (or for a token: holdfast tokens create NAME --role {given}{flags})"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{operation::Access, routes};

    #[test]
    fn every_path_names_its_narrowest_scope() {
        for operation in routes::ALL.iter().filter(|each| matches!(each.access, Access::May(_))) {
            let scopes = [
                ("{env}", "env:o/a/e"),
                ("{app}", "app:o/a"),
                ("{namespace}", "namespace:o/n/m"),
                ("{org}", "org:o"),
            ];
            let expected = scopes.iter().find(|(name, _)| operation.path.contains(name));
            let path = operation.path.replace("{org}", "o").replace("{app}", "a").replace("{env}", "%65");
            let found = of_path(&path.replace("{namespace}", "n%2Fm")).to_string();
            assert_eq!(found, expected.map_or("cluster", |(_, scope)| scope), "{}", operation.path);
        }
    }
}
