//! Schemas and what is inherited: whatever newly shows in a namespace is held against the schema there.

use super::{Desk, confirmed, key, refusal, schema, set, value};
use holdfast_domain::{
    Actor, Command, Content, Handled, Rejection,
    config::{ChangeStep, ConfigCommand, Edit, Inherits, NamespaceChange, Put, Schema, Settings},
    plan::publishing,
};
use holdfast_types::{DurationMs, NamespaceId, RequestId, ValueKind};
use std::sync::Arc;

const PORT: &str = r#"{"properties": {"port": {"type": "integer"}}}"#;

/// What is said first where `shop/prod` has that schema and the port is something else.
const FORBIDDEN: &str = "the schema of shop/prod forbids it: port: ";

fn port(number: &str) -> Edit {
    Edit { key: key("port"), put: value(ValueKind::Number, number), expect: None }
}

fn inherit() -> Edit {
    Edit { put: Put::Inherit, ..port("1") }
}

fn force(desk: &mut Desk, namespace: NamespaceId, text: &str) {
    let parsed = Schema::parse(&Arc::from(text)).expect("a schema");
    let shown = Content::of_schema(&desk.sim.state, namespace, &parsed);
    let (ann, forced) = (desk.ann, Some((shown, confirmed("soon"))));
    let command = ConfigCommand::SetSchema { namespace, schema: Some(Arc::from(text)), expect: None, forced };
    desk.says(ann, command).expect("set");
}

fn move_below(desk: &mut Desk, namespace: NamespaceId, parent: NamespaceId) -> Result<(), Rejection> {
    let change = NamespaceChange { inherits: Some(Inherits::From(parent)), ..NamespaceChange::default() };
    let ann = desk.ann;
    desk.says(ann, ConfigCommand::SetNamespace { namespace, change }).map(drop)
}

#[test]
fn schema_and_stage_updates_check_preconditions() {
    let mut desk = Desk::new();
    let (ann, namespace) = (desk.ann, desk.namespace("shop", Settings::default()));
    let seen = vec![desk.sim.state.config.namespaces[&namespace].changed];
    let stages = |text: &str, expect| {
        let stages = Some(text.parse().expect("stages"));
        ConfigCommand::SetStages { namespace, stages, expect }
    };
    desk.says(ann, stages("10%:10m", Some(seen.clone()))).expect("set");
    let schema = Some(Arc::from(PORT));
    let schema = ConfigCommand::SetSchema { namespace, schema, expect: Some(seen.clone()), forced: None };
    for late in [stages("20%:10m", Some(seen)), schema] {
        assert_eq!(refusal(desk.says(ann, late)).code(), "precondition_failed");
    }
    desk.says(ann, stages("20%:10m", None)).expect("whatever is there");
}

#[test]
fn new_schema_validates_inherited_values() {
    let mut desk = Desk::new();
    let [shop, prod] = ["shop", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(shop, &[set("port", "http")]).expect("written");
    let refused = refusal(schema(&mut desk, prod, PORT)).to_string();
    assert!(refused.starts_with("existing values violate the schema: shop/prod port: "), "{refused}");
    desk.write(prod, &[port("80")]).expect("written");
    schema(&mut desk, prod, PORT).expect("what is hidden is not read there");
}

#[test]
fn write_is_validated_against_descendant_schemas() {
    let mut desk = Desk::new();
    let [shop, _, eu, prod] =
        ["shop", "shop/test", "shop/test/eu", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(shop, &[port("80")]).expect("written");
    schema(&mut desk, prod, PORT).expect("it is one");
    let refused = refusal(desk.write(shop, &[set("name", "shop"), set("port", "http")])).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
    assert_eq!(desk.read(shop, "name"), None, "all of a write, or none");
    desk.write(eu, &[set("port", "http")]).expect("no schema holds there");
    desk.write(prod, &[port("81")]).expect("written");
    desk.write(shop, &[set("port", "http")]).expect("nobody reads it in shop/prod");
    // What would show again is held against it as well.
    let refused = refusal(desk.write(prod, &[inherit()])).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
    desk.write(shop, &[port("82")]).expect("written");
    desk.write(prod, &[inherit()]).expect("it fits");
}

#[test]
fn unmasked_value_is_validated_against_descendant_schemas() {
    let mut desk = Desk::new();
    let [shop, middle, prod] =
        ["shop", "middle", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    move_below(&mut desk, middle, shop).expect("moved");
    move_below(&mut desk, prod, middle).expect("moved");
    desk.write(shop, &[set("port", "http")]).expect("written");
    desk.write(middle, &[port("80")]).expect("written");
    schema(&mut desk, prod, PORT).expect("it fits");
    let refused = refusal(desk.write(middle, &[inherit()])).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
    desk.write(middle, &[Edit { put: Put::Delete, ..port("1") }]).expect("nothing shows");
}

#[test]
fn reparenting_is_validated_against_descendant_schemas() {
    let mut desk = Desk::new();
    let [shop, other, middle, prod] =
        ["shop", "other", "middle", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(other, &[set("port", "http")]).expect("written");
    schema(&mut desk, prod, PORT).expect("nothing is there");
    let refused = refusal(move_below(&mut desk, prod, other)).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
    move_below(&mut desk, prod, middle).expect("it has no port");
    let refused = refusal(move_below(&mut desk, middle, other)).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
    desk.write(shop, &[set("port", "http")]).expect("nobody inherits it from here any more");
    desk.write(other, &[port("80")]).expect("written");
    move_below(&mut desk, middle, other).expect("it fits now");
    let refused = refusal(desk.write(other, &[set("port", "http")])).to_string();
    assert!(refused.starts_with(FORBIDDEN), "{refused}");
}

#[test]
fn existing_schema_violation_does_not_block_writes() {
    let mut desk = Desk::new();
    let [shop, other, prod] =
        ["shop", "other", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(shop, &[set("port", "http")]).expect("written");
    force(&mut desk, prod, PORT);
    for namespace in [shop, prod] {
        desk.write(namespace, &[set("name", "shop")]).expect("it is about another key");
    }
    move_below(&mut desk, other, shop).expect("moved");
    move_below(&mut desk, prod, other).expect("it read the same port before");
    assert_eq!(refusal(desk.write(shop, &[set("port", "https")])).code(), "schema_violated");
    desk.write(shop, &[port("80")]).expect("mended");
}

#[test]
fn descendant_schema_validation_is_bounded() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    for at in ["shop/a", "shop/b", "shop/c"] {
        let child = desk.namespace(at, Settings::default());
        schema(&mut desk, child, r#"{"properties": {"word": {"pattern": "^b*$|a[ab]{900}c"}}}"#)
            .expect("a schema");
    }
    let word =
        |letters| Edit { key: key("word"), put: value(ValueKind::Text, &"b".repeat(letters)), expect: None };
    desk.write(shop, &[word(1000)]).expect("all of them read it");
    // Any of them alone would read this.
    let refused = desk.write(shop, &[word(25_000)]).expect_err("everybody else would wait");
    assert!(
        matches!(refused, Rejection::TooMany { limit: holdfast_domain::CONFIG_SCHEMA_TOTAL_STEPS, .. }),
        "{refused}"
    );
}

/// Gives `shop` children with schemas that are too long to be read for one command.
fn have_much_to_read(desk: &mut Desk) {
    // A schema that was just set is as one after a start: nothing of it is ready.
    let long = format!(r#"{{"description": "{}"}}"#, "x".repeat(holdfast_domain::CONFIG_SCHEMA_BYTES - 100));
    for letter in ['a', 'b'] {
        let child = desk.namespace(&format!("shop/{letter}"), Settings::default());
        schema(desk, child, &long).expect("a schema");
    }
}

#[test]
fn write_needing_schema_loads_eventually_succeeds() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    have_much_to_read(&mut desk);
    let write = ConfigCommand::Write { namespace: shop, edits: vec![set("a", "1")], note: "".into() };
    let request = Some((RequestId::from_parts(desk.sim.now, 1), [1; 32]));
    let mut ask =
        || desk.sim.submit_as(Actor::Person(desk.cid), &Command::Config(write.clone()), request, None);
    let first = ask();
    let Handled::Rejected(why) = &first else { panic!("they are too long for one command: {first:?}") };
    assert_eq!(why.code(), "unavailable");
    let again = ask();
    assert!(matches!(again, Handled::Decided { outcome: Ok(_), .. }), "{again:?}");
}

#[test]
fn scheduled_change_waits_for_descendant_schemas() {
    let mut desk = Desk::new();
    let (shop, cid, minute) =
        (desk.namespace("shop", Settings::default()), desk.cid, DurationMs::from_secs(60));
    let change = desk.draft(cid, shop, &[set("a", "1")]);
    desk.step(cid, change, ChangeStep::Submit).expect("submitted");
    let at = Some(desk.sim.now.plus(minute));
    desk.step(cid, change, ChangeStep::Schedule { at }).expect("scheduled");
    have_much_to_read(&mut desk);
    desk.sim.wait(minute);
    let mut publish = || {
        let steps = publishing(&desk.sim.state, desk.sim.now);
        let events = steps.into_iter().flat_map(|step| desk.sim.ok(step.command));
        events.map(|event| event.kind()).collect::<Vec<_>>()
    };
    assert!(publish().is_empty(), "they are too long for one command");
    assert_eq!(publish(), ["change.published"]);
}

#[test]
fn schema_counts_toward_size_quota() {
    let mut desk = Desk::new();
    let [shop, prod] = ["shop", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    let used = |desk: &Desk| desk.sim.state.config.usage[&desk.sim.org].bytes;
    for (namespace, text, bytes) in [(shop, "{}", 2), (prod, PORT, 2 + PORT.len()), (prod, "{ }", 5)] {
        schema(&mut desk, namespace, text).expect("a schema");
        assert_eq!(used(&desk), bytes as u64);
    }
    let shown = Content::of_namespace(&desk.sim.state, prod);
    let ann = desk.ann;
    desk.says(ann, ConfigCommand::DeleteNamespace { namespace: prod, shown, confirmed: None }).expect("gone");
    assert_eq!(used(&desk), 2);
    assert!(desk.sim.state.config.schemas.is_empty(), "nothing is below any more");
}
