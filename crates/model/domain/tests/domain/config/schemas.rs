//! Schemas and inheritance: every value that becomes visible in a namespace is validated by its schema.

use super::{Fixture, Outcome, path, refusal, schema, set, set_typed};
use holdfast_domain::{
    Actor, Command, Handled, Rejection,
    config::{ChangeStep, ConfigCommand, ConfigRefusal, Edit, Put, Settings},
};
use holdfast_types::{DurationMs, RequestId, ValueKind};
use std::sync::Arc;

const PORT: &str = r#"{"properties": {"port": {"type": "integer"}}}"#;

#[track_caller]
fn assert_port_forbidden(outcome: Outcome) {
    let refused = refusal(outcome);
    let ConfigRefusal::Violates { path: owner, violations } = &refused else { panic!("{refused:?}") };
    assert!(*owner == path("shop/prod") && violations.starts_with("port: "), "{refused:?}");
}

fn port(number: &str) -> Edit {
    set_typed("port", ValueKind::Number, number)
}

fn inherit() -> Edit {
    Edit { put: Put::Inherit, ..port("1") }
}

#[test]
fn schema_and_stage_updates_check_preconditions() {
    let mut fixture = Fixture::new();
    let ann = fixture.ann;
    let namespace = fixture.namespace("shop", Settings::default());
    let seen = vec![fixture.sim.state.config.namespaces[&namespace].changed];
    let stages = |text: &str, expect| {
        let stages = Some(text.parse().expect("stages"));
        ConfigCommand::SetStages { namespace, stages, expect }
    };
    fixture.send(ann, stages("10%:10m", Some(seen.clone()))).expect("set");
    let schema = Some(Arc::from(PORT));
    let schema = ConfigCommand::SetSchema { namespace, schema, expect: Some(seen.clone()), forced: None };
    for late in [stages("20%:10m", Some(seen)), schema] {
        assert_eq!(refusal(fixture.send(ann, late)).code(), "precondition_failed");
    }
    fixture.send(ann, stages("20%:10m", None)).expect("whatever is there");
}

#[test]
fn new_schema_validates_inherited_values() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    fixture.write(shop, &[set("port", "http")]).expect("written");
    let refused = refusal(schema(&mut fixture, prod, PORT));
    let ConfigRefusal::Breaks { violations } = refused else { panic!("{refused:?}") };
    assert!(violations.starts_with("shop/prod port: "), "{violations}");
    fixture.write(prod, &[port("80")]).expect("written");
    schema(&mut fixture, prod, PORT).expect("shadowed values are not validated");
}

#[test]
fn write_is_validated_against_descendant_schemas() {
    let (mut fixture, [shop, _, eu, prod]) =
        Fixture::with_namespaces(["shop", "shop/test", "shop/test/eu", "shop/prod"]);
    fixture.write(shop, &[port("80")]).expect("written");
    schema(&mut fixture, prod, PORT).expect("it is one");
    assert_port_forbidden(fixture.write(shop, &[set("name", "shop"), set("port", "http")]));
    assert_eq!(fixture.read(shop, "name"), None, "all of a write, or none");
    fixture.write(eu, &[set("port", "http")]).expect("no schema applies there");
    fixture.write(prod, &[port("81")]).expect("written");
    fixture.write(shop, &[set("port", "http")]).expect("it is masked in shop/prod");
    // A value that would be inherited again is validated too.
    assert_port_forbidden(fixture.write(prod, &[inherit()]));
    fixture.write(shop, &[port("82")]).expect("written");
    fixture.write(prod, &[inherit()]).expect("it fits");
}

#[test]
fn unmasked_value_is_validated_against_descendant_schemas() {
    let (mut fixture, [shop, middle, prod]) = Fixture::with_namespaces(["shop", "middle", "shop/prod"]);
    fixture.reparent(middle, shop).expect("moved");
    fixture.reparent(prod, middle).expect("moved");
    fixture.write(shop, &[set("port", "http")]).expect("written");
    fixture.write(middle, &[port("80")]).expect("written");
    schema(&mut fixture, prod, PORT).expect("it fits");
    assert_port_forbidden(fixture.write(middle, &[inherit()]));
    fixture.write(middle, &[Edit { put: Put::Delete, ..port("1") }]).expect("nothing shows");
}

#[test]
fn reparenting_is_validated_against_descendant_schemas() {
    let (mut fixture, [shop, other, middle, prod]) =
        Fixture::with_namespaces(["shop", "other", "middle", "shop/prod"]);
    fixture.write(other, &[set("port", "http")]).expect("written");
    schema(&mut fixture, prod, PORT).expect("nothing is there");
    assert_port_forbidden(fixture.reparent(prod, other));
    fixture.reparent(prod, middle).expect("it has no port");
    assert_port_forbidden(fixture.reparent(middle, other));
    fixture.write(shop, &[set("port", "http")]).expect("no longer inherited");
    fixture.write(other, &[port("80")]).expect("written");
    fixture.reparent(middle, other).expect("it fits now");
    assert_port_forbidden(fixture.write(other, &[set("port", "http")]));
}

#[test]
fn existing_schema_violation_does_not_block_writes() {
    let (mut fixture, [shop, other, prod]) = Fixture::with_namespaces(["shop", "other", "shop/prod"]);
    fixture.write(shop, &[set("port", "http")]).expect("written");
    fixture.force_schema(prod, PORT);
    for namespace in [shop, prod] {
        fixture.write(namespace, &[set("name", "shop")]).expect("it is about another key");
    }
    fixture.reparent(other, shop).expect("moved");
    fixture.reparent(prod, other).expect("it read the same port before");
    assert_eq!(refusal(fixture.write(shop, &[set("port", "https")])).code(), "schema_violated");
    fixture.write(shop, &[port("80")]).expect("fixed");
}

#[test]
fn descendant_schema_validation_is_bounded() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    for at in ["shop/a", "shop/b", "shop/c"] {
        let child = fixture.namespace(at, Settings::default());
        schema(&mut fixture, child, r#"{"properties": {"word": {"pattern": "^b*$|a[ab]{900}c"}}}"#)
            .expect("a schema");
    }
    let word = |letters| set_typed("word", ValueKind::Text, &"b".repeat(letters));
    fixture.write(shop, &[word(1000)]).expect("all of them read it");
    // Each schema alone could validate this value within the limit.
    let refused = fixture.write(shop, &[word(25_000)]).expect_err("too expensive");
    assert!(
        matches!(refused, Rejection::TooMany { limit: holdfast_domain::CONFIG_SCHEMA_TOTAL_STEPS, .. }),
        "{refused}"
    );
}

/// Gives `shop` children whose schemas together are too large to compile in one command.
fn add_large_schemas(fixture: &mut Fixture) {
    // A newly set schema is not compiled yet, as after a restart.
    let long = format!(r#"{{"description": "{}"}}"#, "x".repeat(holdfast_domain::CONFIG_SCHEMA_BYTES - 100));
    for letter in ['a', 'b'] {
        let child = fixture.namespace(&format!("shop/{letter}"), Settings::default());
        schema(fixture, child, &long).expect("a schema");
    }
}

#[test]
fn write_needing_schema_loads_eventually_succeeds() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    add_large_schemas(&mut fixture);
    let write = ConfigCommand::Write { namespace: shop, edits: vec![set("a", "1")], note: "".into() };
    let request = Some((RequestId::from_parts(fixture.sim.now, 1), [1; 32]));
    let mut submit =
        || fixture.sim.submit_as(Actor::Person(fixture.cid), &Command::Config(write.clone()), request, None);
    let first = submit();
    let Handled::Rejected(why) = &first else { panic!("they are too long for one command: {first:?}") };
    assert_eq!(why.code(), "unavailable");
    let again = submit();
    assert!(matches!(again, Handled::Decided { outcome: Ok(_), .. }), "{again:?}");
}

#[test]
fn scheduled_change_waits_for_descendant_schemas() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let cid = fixture.cid;
    let minute = DurationMs::from_secs(60);
    let change = fixture.propose(cid, shop, &[set("a", "1")]);
    let at = Some(fixture.sim.now.plus(minute));
    fixture.step(cid, change, ChangeStep::Schedule { at }).expect("scheduled");
    add_large_schemas(&mut fixture);
    fixture.sim.wait(minute);
    assert!(fixture.publish_due().is_empty(), "they are too long for one command");
    assert_eq!(fixture.publish_due(), ["change.published"]);
}

#[test]
fn schema_counts_toward_size_quota() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    let used = |fixture: &Fixture| fixture.sim.state.config.usage[&fixture.sim.org].bytes;
    for (namespace, text, bytes) in [(shop, "{}", 2), (prod, PORT, 2 + PORT.len()), (prod, "{ }", 5)] {
        schema(&mut fixture, namespace, text).expect("a schema");
        assert_eq!(used(&fixture), bytes as u64);
    }
    fixture.delete_namespace(prod, None).expect("deleted");
    assert_eq!(used(&fixture), 2);
    assert!(fixture.sim.state.config.schemas.is_empty(), "nothing is below any more");
}
