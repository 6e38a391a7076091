//! The room for visitors in the plan of edges.

use holdfast_domain::internals::{Claim, Claims};
use holdfast_types::{
    EventId, RoleScope, Timestamp, TokenId,
    visit::{Visitor, VisitorId},
};

#[test]
fn flood_of_one_app_or_org_displaces_no_other() {
    let demands =
        [("app:evil/many", 900), ("app:main/many", 900), ("app:main/wiki", 20), ("app:tiny/blog", 10)];
    let scopes = demands.map(|(scope, _)| scope.parse::<RoleScope>().expect("a scope"));

    let room = 100 * Claim { visitor: VisitorId::Token(TokenId::from_u128(0)), scope: &scopes[0] }.bytes();

    let mut claims = Claims::default();
    for (scope, (_, count)) in scopes.iter().zip(demands) {
        for number in 0..count {
            claims.add(Claim { visitor: VisitorId::Token(TokenId::from_u128(number)), scope }, room);
        }
    }

    let granted = claims.within(room);
    let counts = scopes.each_ref().map(|scope| granted.iter().filter(|claim| claim.scope == scope).count());
    assert_eq!(counts, [45, 25, 20, 10]);
}

#[test]
fn claim_counts_at_least_the_bytes_of_its_visitor() {
    let id = VisitorId::Token(TokenId::from_u128(1));
    let scope: RoleScope = "previews:main/shop".parse().expect("a scope");
    let late = EventId::new(u64::from(u32::MAX));
    let visitor = Visitor {
        id,
        identity: id,
        name: format!("token:{}", "a".repeat(63)),
        scopes: [scope.clone()].into(),
        proofs: [late, late.next()].into(),
        reduced: late,
        expires: Some(Timestamp::from_ms(1_800_000_000_000)),
        token_hash: Some("0".repeat(64)),
    };

    let bytes = serde_json::to_vec(&visitor).expect("plain data").len();
    assert!(bytes < Claim { visitor: id, scope: &scope }.bytes(), "{bytes}");
}
