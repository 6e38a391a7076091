//! Which callers may see the verdict of a request.

use crate::{caller::Caller, permissions::Permission};
use holdfast_domain::{Actor, State, Verdict, state::Decided};
use holdfast_types::RoleScope;

/// Whether a caller may see the verdict of a request: of its own, of one that changed an environment that it reads, and of
/// one by a principal whose scopes it all reads. Without a caller, for example at the enrolment of a node, requests without
/// an org are visible.
pub fn is_visible(state: &State, caller: Option<&Caller>, decided: &Decided) -> bool {
    let principal = decided.principal;
    let Some(caller) = caller else { return belongs_to_server(state, principal) };
    if belongs_to_server(state, principal) {
        return caller.may(state, Permission::Read, &RoleScope::Cluster);
    }

    let is_own = state.holder_of(principal) == state.holder_of(caller.actor());
    if is_own || caller.oversaw(state, Permission::Read, principal, decided.event) {
        return true;
    }

    let Verdict::Executed(done) = &decided.verdict else { return false };
    let Some(env_scope) = done.env.and_then(|env| state.env_scope(env)) else { return false };
    caller.may(state, Permission::Read, &env_scope)
}

/// The org of the principal.
pub fn principal_org(state: &State, principal: Actor) -> Option<RoleScope> {
    state.org_scope(match principal {
        Actor::Token(token) => state.tokens.get(&token)?.org?,
        Actor::Person(person) => state.people.get(&person)?.org,
        Actor::System | Actor::Node(_) => return None,
    })
}

/// Requests of nodes and join tokens have no org.
fn belongs_to_server(state: &State, principal: Actor) -> bool {
    match principal {
        Actor::System | Actor::Node(_) => true,
        Actor::Person(_) => false,
        Actor::Token(token) => state.tokens.get(&token).is_some_and(|token| token.org.is_none()),
    }
}
