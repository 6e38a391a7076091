//! The stored form of roles on scopes. Their rules are tested through the API.

use crate::codec::decode_golden;
use holdfast_domain::{Actor, Event, Role};
use holdfast_types::TokenId;

/// The events of roles.
pub fn events() -> Vec<Event> {
    let scopes = ["cluster", "org:main", "app:main/shop", "env:main/shop/prod", "namespace:main/shop/prod"];
    let roles = scopes.map(|scope| (scope.parse().expect("a scope"), Role::Viewer)).into();
    vec![Event::RolesSet { holder: Actor::Token(TokenId::from_u128(10)), roles }]
}

/// The golden file dates from the start of format 6.
#[test]
fn decodes_initial_role_events() {
    decode_golden("events-v6-roles", &events());
}
