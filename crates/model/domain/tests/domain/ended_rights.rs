//! Tokens end with the user who has made them, and roles with their app.

use crate::{
    previews::developer_on,
    sim_cluster::{SimCluster, manifest, new_token},
};
use holdfast_domain::{
    Actor, Command, Event, Role, TokenCommand, UserCommand, ended_rights::HandOver, undelete::KeptId,
};
use holdfast_types::TokenId;

fn create_token(sim: &mut SimCluster, by: Actor, number: u8) -> TokenId {
    let create = TokenCommand::Create { org: sim.org, role: Role::Admin, token: new_token(number) };
    let events = sim.submit_by(by, Command::Token(create)).expect("created");
    let Event::TokenCreated { token, .. } = events[0] else { panic!("{events:?}") };
    token
}

#[test]
fn deleted_user_takes_along_all_tokens_that_are_not_handed_over() {
    let mut sim = SimCluster::new();
    let [ann, bea] = ["ann", "bea"].map(|user| sim.add_user(user, Role::Owner));
    let own = create_token(&mut sim, Actor::Person(ann), 5);
    let grandchild = create_token(&mut sim, Actor::Token(own), 6);
    let handed = create_token(&mut sim, Actor::Person(ann), 7);
    let valid =
        |sim: &SimCluster| [own, grandchild, handed].map(|it| sim.state.is_valid(Actor::Token(it), sim.now));

    let hand_over = HandOver { tokens: [handed].into(), to: Some(bea) };
    sim.ok(Command::User(UserCommand::Remove { person: ann, hand_over }));
    assert_eq!(valid(&sim), [false, false, true]);

    sim.ok(Command::User(UserCommand::Remove { person: bea, hand_over: HandOver::default() }));
    assert_eq!(valid(&sim), [false; 3]);
}

#[test]
fn role_waits_for_an_undelete_and_ends_with_a_purge_or_a_new_app() {
    for is_purged in [true, false] {
        let shop = || manifest("shop", "1", &[("web", 1, 64)], None);
        let mut sim = SimCluster::new();
        sim.apply(shop()).expect("applied");
        let env = sim.env("shop", "prod");
        let developer = developer_on(&mut sim, 5, "app:acme/shop");

        sim.keep_app_of(env).expect("deleted");
        assert!(sim.state.is_valid(developer, sim.now));

        if is_purged {
            sim.purge(KeptId::Env(env));
        } else {
            sim.apply(shop()).expect("applied");
        }
        assert!(!sim.state.is_valid(developer, sim.now), "purged: {is_purged}");
    }
}
