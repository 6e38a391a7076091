//! The names under which users and tokens are shown.

use holdfast_domain::{Actor, State as Decided, state::Holder};

/// The name of a user or token; its id if it was removed.
pub fn name_of(state: &Decided, actor: Actor) -> String {
    let person = |id| state.people.get(&id).map(|person| person.name.to_string());
    let name = match actor {
        Actor::Person(id) => person(id),
        Actor::Token(id) => state.tokens.get(&id).and_then(|token| match token.holder {
            Some(Holder::Person(id)) => person(id),
            _ => Some(token.name.to_string()),
        }),
        Actor::System | Actor::Node(_) => None,
    };
    name.unwrap_or_else(|| actor.to_string())
}
