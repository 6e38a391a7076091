//! The roles of users and tokens: what a new one gets, what is shown of them, and how they change.

use holdfast_api::{Code, GrantRequest, RoleRow};
use holdfast_domain::{AccessCommand, Actor, Command, Role, Roles, State};
use holdfast_server_http::{Caller, Permission, Result, Write, missing, permissions, refused};
use holdfast_types::{OrgId, RoleScope};

/// The command that creates a user or a token with a role on these scopes. Without any, it gets the default ones of the
/// caller's org. `create` is given the org that it belongs to: that of the first scope.
pub(crate) fn scoped(
    state: &State,
    caller: &Caller,
    role: Role,
    on: &[RoleScope],
    create: impl FnOnce(OrgId) -> Command,
) -> Result<Command> {
    let mut roles: Roles = on.iter().map(|scope| (scope.clone(), role)).collect();
    if on.is_empty() {
        roles = state.default_roles(caller.own_org()?, role);
        roles
            .retain(|scope, _| *scope != RoleScope::Cluster || caller.must_cover(state, role, scope).is_ok());
    }
    roles.keys().try_for_each(|scope| caller.must_cover(state, role, scope))?;
    let org = match on.iter().find_map(RoleScope::org) {
        Some(name) => *state.org_names.get(name).ok_or_else(|| missing(format_args!("org {name}")))?,
        None => caller.own_org()?,
    };
    let create = create(org);
    if roles == state.default_roles(org, role) {
        return Ok(create);
    }
    Ok(Command::Access(AccessCommand::Scoped { create: Box::new(create), roles }))
}

/// Changes the roles of a user or a token that belongs to `org`.
pub(crate) fn change(write: &Write<GrantRequest>, holder: Actor, org: OrgId) -> Result<Command> {
    let state = &write.state;
    let caller = &write.caller;
    let GrantRequest { role, on } = &write.body;
    if on.is_empty() {
        return Err(refused(Code::InvalidRequest, "name at least one scope").with_path("on"));
    }
    let role = role.map(permissions::from_api);
    // A change ends the holder's requests everywhere, and a high role hides it from lower admins.
    if role.is_some() && !caller.oversees(state, Permission::Govern, holder) {
        caller.must(state, Permission::Govern, &state.org_scope(org).unwrap_or(RoleScope::Cluster))?;
    }
    for scope in on {
        let old = state.granted(holder).and_then(|granted| granted.roles.get(scope).copied());
        caller.must(state, Permission::Govern, scope)?;
        old.into_iter().chain(role).try_for_each(|role| caller.must_cover(state, role, scope))?;
        // With a role in another org, the admins of its own could no longer manage it.
        if old.is_none() && scope.org() != state.orgs.get(&org).map(|org| &org.name) {
            caller.must(state, Permission::Govern, &RoleScope::Cluster)?;
        }
    }
    Ok(Command::Access(AccessCommand::Grant { holder, role, on: on.clone() }))
}

/// Whether a user or a token of `org` exists for a caller who manages roles: those of an org where it has one do.
pub(crate) fn is_known(state: &State, caller: &Caller, holder: Actor, org: OrgId) -> bool {
    state.org_scope(org).is_some_and(|org| caller.reaches_into(state, &org))
        || !visible(state, caller, holder).is_empty()
}

/// The roles of a user or a token that the caller may read: its own, and those on scopes where it reads access.
pub(crate) fn visible(state: &State, caller: &Caller, holder: Actor) -> Vec<RoleRow> {
    let is_own = state.holder_of(holder) == state.holder_of(caller.actor());
    let roles = state
        .roles_of(holder)
        .filter(|(scope, _)| is_own || caller.may(state, Permission::ReadAccess, scope));
    roles
        .filter_map(|(scope, role)| Some(RoleRow { role: permissions::to_api(role)?, on: scope.clone() }))
        .collect()
}
