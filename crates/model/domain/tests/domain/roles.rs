//! Roles on scopes. Most of their rules are tested through the API.

use crate::sim_cluster::{SimCluster, name};
use holdfast_domain::{AccessCommand, Actor, Command, Event, NewToken, Role, TokenCommand};
use holdfast_types::{DurationMs, RoleScope, TokenId};

/// The events of roles.
pub fn events() -> Vec<Event> {
    let scopes = ["cluster", "org:main", "app:main/shop", "env:main/shop/prod", "namespace:main/shop/prod"];
    let roles = scopes.map(|scope| (scope.parse().expect("a scope"), Role::Viewer)).into();
    vec![Event::RolesSet { holder: Actor::Token(TokenId::from_u128(10)), roles }]
}

#[test]
fn admin_of_an_app_has_a_share_of_the_orgs_tokens() {
    let mut sim = SimCluster::new();
    let org = sim.org;
    let shop = RoleScope::App(sim.state.orgs[&org].name.clone(), name("shop"));
    let create = |nth: u16, role, expires| {
        let mut hash = [0xff; 32];
        hash[..2].copy_from_slice(&nth.to_be_bytes());
        let token = NewToken { name: name("ci"), hash, expires };
        let create = Box::new(Command::Token(TokenCommand::Create { org, role, token }));
        Command::Access(AccessCommand::Scoped { create, roles: [(shop.clone(), role)].into() })
    };
    let Event::RolesSet { holder: admin, .. } = sim.ok(create(0, Role::Admin, None))[1] else { panic!() };
    let soon = Some(sim.now.plus(DurationMs::from_secs(60)));
    let hour = DurationMs::from_secs(3600);
    for nth in 1..1000 {
        sim.submit_by(admin, create(nth, Role::Viewer, soon)).expect("within its share");
    }
    sim.wait(hour);
    assert_refused!(sim.submit_by(admin, create(1000, Role::Viewer, None)), "too many tokens");
    let of_org = Actor::Token(sim.create_token(9, Role::Admin, None));
    sim.submit_by(of_org, create(1000, Role::Viewer, None)).expect("an admin of the org");
    (0..24).for_each(|_| sim.wait(hour));
    sim.submit_by(admin, create(1001, Role::Viewer, None)).expect("the expired ones no longer count");
}
