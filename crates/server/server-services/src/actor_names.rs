//! The names under which users and tokens are shown.

use holdfast_domain::{Actor, State, state::Holder};

/// The name of a user or token; its id if it was removed.
pub fn name_of(state: &State, actor: Actor) -> String {
    current_name(state, actor).unwrap_or_else(|| actor.to_string())
}

fn current_name(state: &State, actor: Actor) -> Option<String> {
    let person_id = match actor {
        Actor::Person(id) => id,
        Actor::Token(id) => {
            let token = state.tokens.get(&id)?;
            match token.holder {
                Some(Holder::Person(id)) => id,
                _ => return Some(token.name.to_string()),
            }
        }
        Actor::System | Actor::Node(_) => return None,
    };
    Some(state.people.get(&person_id)?.name.to_string())
}
