//! Orgs, and the roles that users and tokens hold on scopes.
//!
//! A new user or token has its role on its org and, in the first org, on the cluster: that is what a role meant before
//! there were scopes. [`Event::RolesSet`] replaces these.
//!
//! `an_org_keeps_an_owner`: an owner of an org or of the cluster is a user with that role there, or a valid token that
//! belongs to no user (a user's tokens end with the user). Nothing takes the last of them away. A token that expires
//! counts until it has expired.

use crate::{
    credential_origins::{check_token_grant, revoke_unsafe_credentials},
    decide::{Command, Context, Decision, Rejection, applied, at_most, check_user_unchanged, done, missing},
    event::{Actor, Event, Role, Roles, Subject},
    short_list::listed,
    state::{Holder, Person, State, WRITERS},
};
use holdfast_types::{
    DurationMs, EnvId, EventId, Name, NamespaceId, NamespacePath, OrgId, PersonId, RoleScope, Timestamp,
    git::Privilege,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Orgs of a cluster.
const ORGS_MAX: usize = 500;
/// Scopes on which one user or token has a role: enough for every org.
const ROLES_MAX: usize = 512;
/// Users and tokens in the scopes of an admin of less than an org: a tenth of the users that an org can have.
const HOLDERS_IN_PART_MAX: usize = 1000;
const TOKEN_COUNTS_FOR: DurationMs = DurationMs::from_secs(24 * 3600);

/// The roles of a user or a token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Granted {
    /// What it holds. A user's token holds none of its own.
    pub roles: Roles,
    /// The last event that took a permission away. What was authorized before it ends.
    pub reduced: EventId,
    /// The orgs, and the cluster, in which it has lost a role that it could have used.
    pub former: BTreeSet<RoleScope>,
    /// The event that created the user or token.
    created: EventId,
}

impl Granted {
    pub(crate) const fn new(roles: Roles, created: EventId) -> Self {
        Self { roles, reduced: EventId::ZERO, former: BTreeSet::new(), created }
    }

    /// Replaces the roles, and returns the highest.
    pub(crate) fn set(&mut self, roles: Roles, event: EventId) -> Option<Role> {
        // The default roles were never in force if the next event replaces them.
        let were_in_force = event != self.created.next();

        for (scope, old) in &self.roles {
            if roles.get(scope).is_some_and(|new| new.covers(*old)) {
                continue;
            }
            self.reduced = event;

            let was_usable = *scope != RoleScope::Cluster || Role::OPERATORS.contains(old);
            if were_in_force && was_usable {
                self.former.insert(scope.org().cloned().map_or(RoleScope::Cluster, RoleScope::Org));
            }
        }

        self.roles = roles;
        Role::PEOPLE.into_iter().find(|role| self.roles.values().any(|held| held == role))
    }
}

/// Commands about orgs and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessCommand {
    /// Creates an org, on which the caller gets the role that it has on the cluster.
    CreateOrg { name: Name },
    /// Decides `create`, which creates a user or a token, and gives that these roles in place of the default ones.
    Scoped { create: Box<Command>, roles: Roles },
    /// Gives a user or a token a role on these scopes or, without a role, takes away what it has there.
    Grant { holder: Actor, role: Option<Role>, on: Vec<RoleScope> },
}

/// Decides a command about orgs and roles.
pub(crate) fn decide(
    state: &State,
    command: &AccessCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    match command {
        AccessCommand::CreateOrg { name } => create_org(state, name, context),
        AccessCommand::Scoped { create, roles } => {
            check_roles(state, roles)?;
            check_share(state, roles, context)?;
            let mut decision = crate::decide(state, create, context)?;
            let holder = match decision.events.first().map(Event::subject) {
                Some(Subject::Token(id)) => Actor::Token(id),
                Some(Subject::Person(id)) => Actor::Person(id),
                _ => return Err(missing("the user or token")),
            };
            decision.events.push(Event::RolesSet { holder, roles: roles.clone() });
            name_rights(state, &mut decision, context);
            Ok(decision)
        }
        AccessCommand::Grant { holder, role, on } => grant(state, *holder, *role, on, context),
    }
}

/// Lets the summary of a decision that creates a token say what that token may do.
pub(crate) fn name_rights(state: &State, decision: &mut Decision, context: &Context) {
    let Some(id) = decision.done.token else { return };
    let after = applied(state, &decision.events, context);
    let Some(token) = after.tokens.get(&id) else { return };
    let roles = after.roles_of(Actor::Token(id)).map(|(scope, role)| format!("{role} on {scope}"));
    let Some(roles) = listed(roles) else { return };

    decision.done.summary = format!("created token {id} ({}): {roles}", token.name);
    if let Some(Holder::Service(scopes)) = &token.holder
        && let Some(scopes) = listed(scopes.iter().map(ToString::to_string))
    {
        decision.done.summary += &format!("; with the scopes {scopes}");
    }
}

/// Creates an org. The caller's new role ends no credential, because an admin of the cluster can grant it to itself anyway.
fn create_org(state: &State, name: &Name, context: &Context) -> Result<Decision, Rejection> {
    if state.org_names.contains_key(name) {
        return Err(Rejection::NameTaken { what: "org", name: name.clone() });
    }
    at_most("orgs", state.orgs.len() + 1, ORGS_MAX)?;

    let org = OrgId::from_parts(context.now, context.random_bits(0));
    let mut events = vec![Event::OrgCreated { org, name: name.clone() }];

    let holder = state.holder_of(context.actor);
    let role = state.roles_on(context.actor, &RoleScope::Cluster).next();
    if let Some(granted) = state.granted(holder)
        && let Some(role) = role
    {
        let mut roles = granted.roles.clone();
        roles.insert(RoleScope::Org(name.clone()), role);
        events.push(Event::RolesSet { holder, roles });
    }
    Ok(done(events, format!("created org {name}")))
}

/// Gives a user or a token a role on each of `scopes`. If `role` is `None`, removes its roles on those scopes instead.
fn grant(
    state: &State,
    holder: Actor,
    role: Option<Role>,
    scopes: &[RoleScope],
    context: &Context,
) -> Result<Decision, Rejection> {
    at_most("scopes in one request", scopes.len(), ROLES_MAX)?;
    let (holder_text, old_roles) = match holder {
        Actor::Person(id) => {
            let person = find_user(state, id)?;
            check_user_unchanged(person, context)?;
            (format!("user {}", person.name), &person.granted.roles)
        }
        Actor::Token(id) if let Some(roles) = roles_of_valid_token(state, id, context.now) => {
            (format!("token {id}"), roles)
        }
        _ => return Err(missing(format!("valid token {holder} with roles of its own"))),
    };

    let mut roles = old_roles.clone();
    for scope in scopes {
        if let Some(role) = role {
            roles.insert(scope.clone(), role);
        } else {
            let removed_role = roles.remove(scope);
            if removed_role.is_none() {
                return Err(missing(format!("a role of {holder_text} on {scope}")));
            }
        }
    }
    check_roles(state, &roles)?;
    check_keeps_an_owner(state, holder, &roles, context.now)?;

    let mut events = Vec::new();
    if roles != *old_roles {
        events.push(Event::RolesSet { holder, roles: roles.clone() });
    }

    // The actor who set a password or created a token can log in with it. That must not give the actor roles which it
    // could not have granted. So such credentials of a user are revoked, and such a grant to a token is rejected.
    match holder {
        Actor::Person(id) => {
            let person = find_user(state, id)?;
            events.extend(revoke_unsafe_credentials(state, id, person, &roles, context)?);
        }
        Actor::Token(id) => check_token_grant(state, id, &roles, context.now)?,
        Actor::System | Actor::Node(_) => {}
    }

    let scope_list = scopes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let summary = match role {
        Some(role) => format!("{holder_text} has the role {role} on {scope_list}"),
        None => format!("{holder_text} has no role on {scope_list}"),
    };
    Ok(done(events, summary))
}

/// Returns the roles of a token, unless it is no longer valid or has no roles of its own.
fn roles_of_valid_token(state: &State, id: holdfast_types::TokenId, now: Timestamp) -> Option<&Roles> {
    let token = state.tokens.get(&id)?;
    let roles = &token.granted.roles;
    if token.lives(now) && !roles.is_empty() { Some(roles) } else { None }
}

fn check_roles(state: &State, roles: &Roles) -> Result<(), Rejection> {
    if roles.is_empty() {
        let why = "would have no role left; delete the user or revoke the token instead";
        return Err(Rejection::Invalid { what: "the user or token".to_owned(), why });
    }
    at_most("roles of one user or token", roles.len(), ROLES_MAX)?;
    if let Some(scope) = roles.keys().find(|scope| matches!(scope, RoleScope::Preview(..))) {
        let why = "must be previews:ORG/APP for all previews, or env:ORG/APP/ENV for one name";
        return Err(Rejection::Invalid { what: format!("the scope {scope}"), why });
    }

    for (scope, role) in roles {
        if let Some(org) = scope.org()
            && !state.org_names.contains_key(org)
        {
            return Err(missing(format!("org {org}")));
        }
        check_role(*role)?;
    }
    Ok(())
}

/// Keeps an admin of a part of an org from using up the org's users and tokens. A token counts for at least a day, since
/// the state never forgets one.
fn check_share(state: &State, roles: &Roles, context: &Context) -> Result<(), Rejection> {
    let actor = context.actor;
    if actor == Actor::System || governs(state, actor, RoleScope::Cluster) {
        return Ok(());
    }
    let governs_all_orgs = roles
        .keys()
        .all(|scope| scope.org().is_some_and(|org| governs(state, actor, RoleScope::Org(org.clone()))));
    if governs_all_orgs {
        return Ok(());
    }

    let mut holders: Vec<&Granted> =
        state.people.values().filter(|person| person.is_present()).map(|person| &person.granted).collect();
    for (id, token) in &state.tokens {
        let is_recent = context.now.since(id.time()) < TOKEN_COUNTS_FOR;
        if token.lives(context.now) || is_recent {
            holders.push(&token.granted);
        }
    }

    let own_scopes: Vec<&RoleScope> = state.roles_of(actor).map(|(scope, _)| scope).collect();
    let count = holders.iter().filter(|granted| has_role_within(granted, &own_scopes)).count();
    at_most("users and recent tokens in your scopes", count + 1, HOLDERS_IN_PART_MAX)
}

/// Whether an actor is an owner or an admin of a scope.
fn governs(state: &State, actor: Actor, scope: RoleScope) -> bool {
    state.has_role(actor, &[Role::Owner, Role::Admin], Some(scope))
}

/// Whether a user or a token has a role inside one of these scopes. A role on the cluster does not count.
fn has_role_within(granted: &Granted, scopes: &[&RoleScope]) -> bool {
    granted
        .roles
        .keys()
        .any(|held| *held != RoleScope::Cluster && scopes.iter().any(|scope| scope.contains(held)))
}

/// Rejects leaving a user or a token with these roles, if an org or the cluster would lose its last owner.
pub(crate) fn check_keeps_an_owner(
    state: &State,
    holder: Actor,
    after: &Roles,
    now: Timestamp,
) -> Result<(), Rejection> {
    let Some(before) = state.granted(holder) else { return Ok(()) };
    for (scope, role) in &before.roles {
        let needs_owner = matches!(scope, RoleScope::Cluster | RoleScope::Org(_));
        let loses_ownership = *role == Role::Owner && after.get(scope) != Some(&Role::Owner);
        if needs_owner && loses_ownership && count_owners(state, scope, now) < 2 {
            return Err(Rejection::LastOwner);
        }
    }
    Ok(())
}

fn count_owners(state: &State, scope: &RoleScope, now: Timestamp) -> usize {
    let people = state.people.values().filter(|person| person.is_present()).map(|person| &person.granted);
    let tokens = state.tokens.values().filter(|token| token.lives(now)).map(|token| &token.granted);
    people.chain(tokens).filter(|granted| granted.roles.get(scope) == Some(&Role::Owner)).count()
}

impl State {
    /// What a new user or token of an org holds, unless it is given other roles.
    pub fn default_roles(&self, org: OrgId, role: Role) -> Roles {
        let mut roles = Roles::new();
        if let Some(scope) = self.org_scope(org) {
            roles.insert(scope, role);
        }
        if self.first_org == Some(org) {
            roles.insert(RoleScope::Cluster, role);
        }
        roles
    }

    /// The user of a token that has one; otherwise the actor itself.
    pub fn holder_of(&self, actor: Actor) -> Actor {
        let Actor::Token(id) = actor else { return actor };
        match self.tokens.get(&id).and_then(|token| token.holder.as_ref()) {
            Some(Holder::Person(person)) => Actor::Person(*person),
            _ => actor,
        }
    }

    /// What was granted to an actor, or to the user whose token it is.
    pub fn granted(&self, actor: Actor) -> Option<&Granted> {
        match self.holder_of(actor) {
            Actor::Person(id) => Some(&self.people.get(&id)?.granted),
            Actor::Token(id) => Some(&self.tokens.get(&id)?.granted),
            Actor::System | Actor::Node(_) => None,
        }
    }

    /// The roles of an actor. A user's token has those of its user; if it was issued with a lower role than the user's
    /// highest, none above that.
    pub fn roles_of(&self, actor: Actor) -> impl Iterator<Item = (&RoleScope, Role)> {
        let cap = self.role_of(actor).filter(|role| Some(*role) != self.role_of(self.holder_of(actor)));
        let roles = self.granted(actor).into_iter().flat_map(|granted| &granted.roles);
        roles.filter_map(move |(scope, role)| match cap {
            Some(cap) if !cap.covers(*role) => role.covers(cap).then_some((scope, cap)),
            _ => Some((scope, *role)),
        })
    }

    /// The roles of an actor that apply to a scope.
    pub fn roles_on(&self, actor: Actor, scope: &RoleScope) -> impl Iterator<Item = Role> {
        self.roles_of(actor).filter(move |(held, _)| held.contains(scope)).map(|(_, role)| role)
    }

    /// Whether an actor has one of these roles on a scope. What no longer exists has no scope.
    pub fn has_role(&self, actor: Actor, roles: &[Role], scope: Option<RoleScope>) -> bool {
        scope.is_some_and(|scope| self.roles_on(actor, &scope).any(|role| roles.contains(&role)))
    }

    /// Whether an actor is an operator, admin or owner of the cluster.
    pub fn operates_cluster(&self, actor: Actor) -> bool {
        self.has_role(actor, &Role::OPERATORS, Some(RoleScope::Cluster))
    }

    /// Whether an actor is an operator, admin or owner of a whole org.
    pub fn operates_org(&self, actor: Actor, org: OrgId) -> bool {
        self.has_role(actor, &Role::OPERATORS, self.org_scope(org))
    }

    /// Whether an actor may deploy to an environment.
    pub fn may_deploy(&self, actor: Actor, env: EnvId) -> bool {
        self.has_role(actor, &WRITERS, self.env_scope(env))
    }

    /// Whether an actor may read a namespace of configuration, by a role or by a grant to its connection.
    pub fn may_read_namespace(&self, actor: Actor, org: OrgId, path: &NamespacePath) -> bool {
        let reader = self.lender(actor, &Privilege::Namespace(path.clone()));
        actor == Actor::System || self.has_role(reader, &Role::READERS, self.named_namespace_scope(org, path))
    }

    /// Whether an actor may deploy every environment of an org, also those that do not exist yet.
    pub fn may_deploy_org(&self, actor: Actor, org: OrgId) -> bool {
        self.has_role(actor, &WRITERS, self.org_scope(org))
    }

    pub fn org_scope(&self, org: OrgId) -> Option<RoleScope> {
        Some(RoleScope::Org(self.orgs.get(&org)?.name.clone()))
    }

    /// The scope of an environment.
    pub fn env_scope(&self, id: EnvId) -> Option<RoleScope> {
        let env = self.envs.get(&id)?;
        let app = self.apps.get(&env.app)?;
        let scope = self.named_env_scope(app.org, &app.name, &env.name)?;
        Some(if self.is_preview(id) { scope.into_preview() } else { scope })
    }

    /// The scope of an environment that need not exist. No role on previews contains it.
    pub fn named_env_scope(&self, org: OrgId, app: &Name, env: &Name) -> Option<RoleScope> {
        Some(RoleScope::Env(self.orgs.get(&org)?.name.clone(), app.clone(), env.clone()))
    }

    pub fn namespace_scope(&self, namespace: NamespaceId) -> Option<RoleScope> {
        let (org, path) = self.config.org_and_path(namespace)?;
        self.named_namespace_scope(org, &path)
    }

    /// The scope of a namespace that need not exist.
    pub fn named_namespace_scope(&self, org: OrgId, path: &NamespacePath) -> Option<RoleScope> {
        Some(RoleScope::Namespace(self.orgs.get(&org)?.name.clone(), path.clone()))
    }
}

/// Rejects the roles that only nodes and joining machines hold.
pub(crate) fn check_role(role: Role) -> Result<(), Rejection> {
    if matches!(role, Role::Join | Role::Node | Role::MemberJoin) {
        return Err(Rejection::Invalid { what: "the role".to_owned(), why: "is not a role of users" });
    }
    Ok(())
}

pub(crate) fn find_user(state: &State, id: PersonId) -> Result<&Person, Rejection> {
    let person = state.people.get(&id).filter(|person| person.is_present());
    person.ok_or_else(|| missing(format!("user {id}")))
}
