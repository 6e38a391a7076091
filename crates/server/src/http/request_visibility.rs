//! Which callers may see the verdict of a request.

use super::{Caller, Principal};
use holdfast_domain::{Actor, State, state::Decided};
use holdfast_types::OrgId;

/// Whether a caller may see the verdict of a request. Without a caller, for example at the enrolment of a node, requests
/// without an org are visible.
pub(crate) fn is_visible(state: &State, caller: Option<&Caller>, decided: &Decided) -> bool {
    match caller.map(|caller| caller.who) {
        Some(Principal::Person { org, .. }) => {
            principal_org(state, decided.principal) == Some(org)
                || belongs_to_server(state, decided.principal)
        }
        Some(Principal::Node(_)) => false,
        None => belongs_to_server(state, decided.principal),
    }
}

/// The org of the principal.
pub(crate) fn principal_org(state: &State, principal: Actor) -> Option<OrgId> {
    match principal {
        Actor::Token(token) => state.tokens.get(&token)?.org,
        Actor::Person(person) => Some(state.people.get(&person)?.org),
        Actor::System | Actor::Node(_) => None,
    }
}

/// Requests of nodes and join tokens have no org. All users may see them.
fn belongs_to_server(state: &State, principal: Actor) -> bool {
    match principal {
        Actor::System | Actor::Node(_) => true,
        Actor::Person(_) => false,
        Actor::Token(token) => state.tokens.get(&token).is_some_and(|token| token.org.is_none()),
    }
}
