//! Values: direct writes, inheritance, and validation against schemas and limits.

use super::{Fixture, assert_violates, key, path, people, refusal, reviewed, schema, set, set_typed};
use crate::sim_cluster::confirmed;
use holdfast_domain::{
    Command, Content, Event, Rejection,
    config::{
        ChangeStep, ConfigCommand, ConfigEvent, ConfigRefusal, Edit, Expect, Inherits, Mismatch,
        NamespaceChange, Put, Schema, Setting, Settings, Value,
    },
    secrets::Sealed,
    view::VersionEffect,
};
use holdfast_golden::assert_wording;
use holdfast_types::{ByteSize, EventId, PersonId, ValueKind, limits};
use std::sync::Arc;

#[test]
fn write_creates_key_version_and_namespace_release() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    fixture.write(shop, &[set("a", "1"), set("b", "1")]).expect("written");
    fixture.write(shop, &[set("a", "2")]).expect("written");
    assert!(fixture.write(shop, &[set("a", "2")]).expect("the same").is_empty(), "nothing changed");
    let delete = Edit { key: key("a"), put: Put::Delete, expect: Some(Expect::Version(2)) };
    fixture.write(shop, std::slice::from_ref(&delete)).expect("deleted");
    // A deletion is a version too.
    assert_eq!((fixture.version(shop, "a"), fixture.version(shop, "b")), (3, 1));
    assert_eq!(fixture.read(shop, "a"), None);
    fixture
        .write(shop, &[Edit { expect: Some(Expect::Version(0)), ..set("a", "3") }])
        .expect("absent is absent");
    assert_eq!(fixture.version(shop, "a"), 4, "no version is used twice");
    let view = fixture.sim.views.config().namespaces[&shop].clone();
    assert_eq!(view.releases.len(), 4);
    assert_eq!(view.version_at(&key("a"), 2).map(|row| row.version), Some(2));
    assert_eq!(view.version_at(&key("a"), 3).map(|row| row.became), Some(VersionEffect::Deleted));
    assert_eq!(view.version_at(&key("b"), 4).map(|row| row.version), Some(1));
    assert_eq!(view.version_at(&key("b"), 0), None);
    let third = view.releases[2].published.event;
    assert_eq!((view.release_at(third), view.release_at(EventId::new(third.get() - 1))), (3, 2));
}

#[test]
fn multi_key_compare_and_set_is_atomic() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    fixture.write(shop, &[set("a", "1"), set("b", "1")]).expect("written");
    let edits = [
        Edit { expect: Some(Expect::Version(1)), ..set("a", "2") },
        Edit { expect: Some(Expect::Version(7)), ..set("b", "2") },
    ];
    let found = refusal(fixture.write(shop, &edits));
    let wanted = Mismatch { key: key("b"), wanted: 7, found: 1 };
    assert_eq!(found, ConfigRefusal::Versions(vec![wanted]));
    assert_eq!(fixture.read(shop, "a").as_deref(), Some("1"));
    let twice = fixture.write(shop, &[set("a", "2"), set("a", "3")]);
    assert!(matches!(twice, Err(Rejection::Invalid { .. })), "{twice:?}");
    let nowhere = fixture.write(shop, &[Edit { put: Put::Delete, ..set("c", "") }]);
    assert!(matches!(nowhere, Err(Rejection::NotFound { .. })), "{nowhere:?}");
}

#[test]
fn a_write_can_depend_on_keys_that_it_does_not_write() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    fixture.write(shop, &[set("a", "1")]).expect("written");
    let cid = fixture.cid;
    let mut write_if = |text: &str, versions: &[(&str, u32)]| {
        let write = ConfigCommand::Write { namespace: shop, edits: vec![set("b", text)], note: "".into() };
        let versions = versions.iter().map(|(at, version)| (key(at), *version)).collect();
        fixture.send(cid, ConfigCommand::OnlyIf { namespace: shop, versions, write: Box::new(write) })
    };
    let refused = refusal(write_if("1", &[("lock", 0), ("a", 2), ("c", 1)]));
    let mismatch = |at, wanted, found| Mismatch { key: key(at), wanted, found };
    assert_eq!(refused, ConfigRefusal::Versions(vec![mismatch("a", 2, 1), mismatch("c", 1, 0)]));
    write_if("1", &[("lock", 0), ("a", 1)]).expect("both versions match");
    let many: Vec<(&str, u32)> = vec![("a", 1); limits::CONFIG_KEYS_PER_WRITE_MAX + 1];
    assert!(matches!(write_if("2", &many), Err(Rejection::TooMany { .. })));
    assert_eq!((fixture.version(shop, "a"), fixture.version(shop, "b")), (1, 1), "what is compared stays");
}

#[test]
fn nearest_value_wins_and_deletion_masks_inherited() {
    let (mut fixture, [shop, prod, eu]) = Fixture::with_namespaces(["shop", "shop/prod", "shop/prod/eu"]);
    fixture.write(shop, &[set("a", "shop"), set("b", "shop")]).expect("written");
    fixture.write(prod, &[set("a", "prod")]).expect("written");
    assert_eq!(fixture.read(eu, "a").as_deref(), Some("prod"));
    assert_eq!(fixture.read(eu, "b").as_deref(), Some("shop"));
    fixture.write(eu, &[Edit { put: Put::Delete, ..set("b", "") }]).expect("hidden");
    assert_eq!((fixture.read(eu, "b"), fixture.read(prod, "b").as_deref()), (None, Some("shop")));
    fixture.write(eu, &[Edit { put: Put::Inherit, ..set("b", "") }]).expect("shown again");
    assert_eq!(fixture.read(eu, "b").as_deref(), Some("shop"));
    assert_eq!(fixture.version(eu, "b"), 2);
}

#[test]
fn rejects_inheritance_cycle_and_removing_used_parent() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    let base = fixture.namespace_from("base", Inherits::From(prod), Settings::default()).expect("created");
    let ann = fixture.ann;
    for (of, from, circle) in
        [(shop, base, "shop → base → shop/prod → shop"), (prod, prod, "shop/prod → shop/prod")]
    {
        let found = refusal(fixture.reparent(of, from));
        assert_eq!(found, ConfigRefusal::Cycle(circle.into()));
    }
    let front = refusal(fixture.namespace_from("other/prod", Inherits::From(prod), Settings::default()));
    assert_eq!(front, ConfigRefusal::NoParent { path: path("other/prod"), front: path("other") });
    let taken = refusal(fixture.namespace_from("shop", Inherits::Front, Settings::default()));
    assert_eq!(taken, ConfigRefusal::PathTaken(path("shop")));
    for inherited in [shop, prod] {
        let refused = refusal(fixture.delete_namespace(inherited, None));
        assert!(matches!(refused, ConfigRefusal::Inherited { .. }));
    }
    fixture.reparent(base, shop).expect("prod is free");
    fixture.write(prod, &[set("a", "1")]).expect("written");
    let full = fixture.delete_namespace(prod, None);
    assert!(matches!(full, Err(Rejection::Unconfirmed { .. })), "{full:?}");
    let shown = Content::of_namespace(&fixture.sim.state, prod);
    fixture.write(prod, &[set("a", "2")]).expect("written");
    let sure =
        |shown| ConfigCommand::DeleteNamespace { namespace: prod, shown, confirmed: Some(confirmed("")) };
    assert!(matches!(fixture.send(ann, sure(shown)), Err(Rejection::Moved { .. })));
    let change = fixture.draft(ann, prod, &[set("b", "1")]);
    let shown = Content::of_namespace(&fixture.sim.state, prod);
    fixture.send(ann, sure(shown)).expect("deleted");
    // A nested namespace blocks deletion, even if it inherits from elsewhere or another name sorts between.
    let root = fixture.namespace("root", Settings::default());
    fixture.namespace("root-two", Settings::default());
    let inside =
        fixture.namespace_from("root/in", Inherits::From(shop), Settings::default()).expect("created");
    let left = refusal(fixture.delete_namespace(root, None));
    assert_eq!(left, ConfigRefusal::Inherited { path: path("root"), children: "root/in".into() });
    for free in [inside, root] {
        fixture.delete_namespace(free, None).expect("it has no dependents");
    }
    let config = &fixture.sim.state.config;
    assert!(config.changes.is_empty() && config.touched.is_empty() && config.open.is_empty());
    let usage = config.usage[&fixture.sim.org];
    assert_eq!((usage.namespaces, usage.bytes), (3, 0));
    assert_eq!(fixture.sim.views.config().changes[&change].stage.as_str(), "withdrawn");
    fixture.namespace("shop/prod", Settings::default());
}

#[test]
fn a_chain_that_is_too_long_is_refused_from_either_end() {
    let mut fixture = Fixture::new();
    let mut below = fixture.namespace("n0", Settings::default());
    let first = below;
    for nth in 1..limits::CONFIG_INHERITANCE_DEPTH_MAX {
        below = fixture
            .namespace_from(&format!("n{nth}"), Inherits::From(below), Settings::default())
            .expect("created");
    }
    let longer = fixture.namespace_from("more", Inherits::From(below), Settings::default());
    assert!(matches!(longer, Err(Rejection::TooMany { .. })), "{longer:?}");
    let top = fixture.namespace("top", Settings::default());
    assert!(matches!(fixture.reparent(first, top), Err(Rejection::TooMany { .. })));
}

#[test]
fn values_are_canonicalized_and_invalid_ones_rejected() {
    let kept = |kind, text: &str| {
        let value = Value::new(kind, text.as_bytes(), "", &[]).map_err(|why| why.to_string())?;
        Ok(String::from_utf8(value.bytes.as_bytes().to_vec()).expect("text"))
    };
    let good = |kind, text, form: &str| assert_eq!(kept(kind, text), Ok::<_, String>(form.to_owned()));
    good(ValueKind::Number, " 12 ", "12");
    good(ValueKind::Number, "1e2", "100.0");
    good(ValueKind::Boolean, "true", "true");
    good(
        ValueKind::Json,
        r#"{"b": [1, 2 ], "a":{"d":null,"c":"ü"}}"#,
        r#"{"a":{"c":"ü","d":null},"b":[1,2]}"#,
    );
    good(ValueKind::Text, "a\nb", "a\nb");
    good(ValueKind::Secret, "-----BEGIN KEY-----\n", "-----BEGIN KEY-----\n");
    for (kind, text, why) in [
        (ValueKind::Number, "twelve", "word as a number"),
        (ValueKind::Number, "\"12\"", "string as a number"),
        (ValueKind::Number, "18446744073709551616", "oversized number"),
        (ValueKind::Json, r#"{"a\"":["1",-9223372036854775809]}"#, "oversized number in JSON"),
        (ValueKind::Number, "1e999", "infinite number"),
        (ValueKind::Boolean, "yes", "word as a boolean"),
        (ValueKind::Json, "{", "unfinished JSON"),
        (ValueKind::Json, r#"{"a":1,"a":2}"#, "key twice in JSON"),
        (ValueKind::String, "a\nb", "line break in a string"),
        (ValueKind::Secret, "a\0b", "NUL in a secret"),
        (ValueKind::Secret, &"x".repeat(limits::SECRET_VALUE_BYTES + 1), "oversized secret"),
    ] {
        let found = kept(kind, text).expect_err(text);
        assert_wording!(why, found);
    }
    let long = kept(ValueKind::Secret, &"x".repeat(limits::SECRET_VALUE_BYTES + 1)).expect_err("too long");
    assert!(long.contains("64 KiB"), "{long}");
    let large = vec![b'x'; limits::CONFIG_VALUE_BYTES + 1];
    assert!(Value::new(ValueKind::Binary, &large, "", &[]).is_err());
    // A value that bypassed the API is validated again.
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let forged = Value {
        kind: ValueKind::Number,
        bytes: b"01".as_slice().into(),
        description: "".into(),
        tags: Arc::new([]),
    };
    let edit = Edit { key: key("a"), put: Put::Set(Arc::new(forged)), expect: None };
    assert!(matches!(refusal(fixture.write(shop, &[edit])), ConfigRefusal::InvalidValue { .. }));
}

#[test]
fn secret_is_stored_sealed_and_reveal_is_audited() {
    let (mut fixture, [shop, eu]) = Fixture::with_namespaces(["shop", "shop/eu"]);
    let open = Value::new(ValueKind::Secret, b"hunter2", "for the database", &[]).expect("a secret");
    let set = |value: &Value| [Edit { key: key("db"), put: Put::Set(Arc::new(value.clone())), expect: None }];
    assert_eq!(open.as_sealed(), None);
    let refused = refusal(fixture.write(shop, &set(&open)));
    assert!(matches!(refused, ConfigRefusal::InvalidValue { .. }), "{refused}");
    assert!(!refused.to_string().contains("hunter2"), "{refused}");

    let bytes: Sealed = vec![7; 40].into();
    let sealed = open.sealed(&bytes);
    assert_eq!((sealed.as_sealed(), sealed.json()), (Some(bytes), None));
    fixture.write(shop, &set(&sealed)).expect("written");
    let reveal = |name| ConfigCommand::Reveal { namespace: eu, key: key(name), from: shop, version: 1 };
    let ann = fixture.ann;
    // A new version is written during the reveal: the log records the version that was shown.
    fixture.write(shop, &set(&open.sealed(&vec![8; 40].into()))).expect("written");
    let events = fixture.send(ann, reveal("db")).expect("written down");
    let shown = |event: &Event| matches!(event, Event::Config(ConfigEvent::Revealed { namespace, version: 1, .. }) if *namespace == shop);
    assert!(events.iter().any(shown), "{events:?}");
    assert!(matches!(fixture.send(ann, reveal("other")), Err(Rejection::NotFound { .. })));
    let later = ConfigCommand::Reveal { namespace: eu, key: key("db"), from: shop, version: 3 };
    assert!(matches!(fixture.send(ann, later), Err(Rejection::NotFound { .. })), "there was none yet");
}

#[test]
fn schema_applies_to_descendants_until_overridden() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    let text = r#"{"properties": {"port": {"type": "integer"}}, "required": ["port"]}"#;
    schema(&mut fixture, shop, text).expect_err("no port");
    let port = |number| set_typed("port", ValueKind::Number, number);
    fixture.write(shop, &[port("80")]).expect("written");
    schema(&mut fixture, shop, text).expect("a schema");
    for namespace in [shop, prod] {
        let found = refusal(fixture.write(namespace, &[port("8.5")]));
        assert_violates(&found, "shop", "port");
        let delete = Edit { put: Put::Delete, ..port("1") };
        assert_violates(&refusal(fixture.write(namespace, &[delete])), "shop", "port");
    }
    schema(&mut fixture, prod, r#"{"properties": {"port": {"type": "number"}}}"#).expect("a nearer one");
    fixture.write(prod, &[port("8.5")]).expect("a number");
    fixture.write(prod, &[Edit { put: Put::Inherit, ..port("1") }]).expect("what is inherited is there");
}

#[test]
fn rejects_removing_inherited_key_required_by_descendant() {
    let (mut fixture, [shop, prod, eu]) = Fixture::with_namespaces(["shop", "shop/prod", "shop/prod/eu"]);
    let gone = |put| [Edit { put, ..set("host", "") }];
    for namespace in [shop, prod] {
        fixture.write(namespace, &[set("host", "db")]).expect("written");
    }
    schema(&mut fixture, eu, r#"{"required": ["host"]}"#).expect("it is inherited");
    fixture.write(prod, &gone(Put::Inherit)).expect("the one of shop is inherited then");
    for put in [Put::Delete, Put::Inherit] {
        assert_violates(&refusal(fixture.write(shop, &gone(put))), "shop/prod/eu", "host");
    }
    let hidden = refusal(fixture.write(prod, &gone(Put::Delete)));
    assert_eq!(hidden.code(), "schema_violated", "{hidden}");
    let other = fixture.namespace("other", Settings::default());
    assert_eq!(refusal(fixture.reparent(prod, other)).code(), "schema_violated");
    fixture.write(other, &[set("host", "db")]).expect("written");
    fixture.reparent(prod, other).expect("it is inherited from there");
    fixture.write(shop, &gone(Put::Delete)).expect("no longer inherited");
    assert_eq!(refusal(fixture.write(other, &gone(Put::Delete))).code(), "schema_violated");
    fixture.write(eu, &[set("host", "own")]).expect("written");
    fixture.write(other, &gone(Put::Delete)).expect("it has its own");
}

#[test]
fn descendant_required_key_check_is_bounded() {
    let (mut fixture, [base, other]) = Fixture::with_namespaces(["base", "other"]);
    fixture.write(base, &[set("a0", "1"), set("free", "1")]).expect("written");
    let keys =
        |from: usize| (from..from + 17_000).map(|nth| format!("\"a{nth}\"")).collect::<Vec<_>>().join(",");
    for (nth, at) in ["base/a", "base/b", "base/c"].into_iter().enumerate() {
        let namespace = fixture.namespace(at, Settings::default());
        fixture.force_schema(namespace, &format!(r#"{{"required": [{}]}}"#, keys(nth * 17_000)));
    }
    let gone = |key| [Edit { put: Put::Delete, ..set(key, "") }];
    assert_eq!(refusal(fixture.write(base, &gone("a0"))).code(), "schema_violated");
    fixture.write(base, &gone("free")).expect("only what goes away is looked for");
    let refused = fixture.reparent(base, other).expect_err("too expensive");
    assert!(
        matches!(refused, Rejection::TooMany { limit: holdfast_domain::CONFIG_REQUIRED_CHECKS_MAX, .. }),
        "{refused}"
    );
}

#[test]
fn schema_validation_time_is_bounded() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let list = |items| {
        let text = format!("[{}]", vec!["1"; items].join(","));
        set_typed("list", ValueKind::Json, &text)
    };
    let parts = vec![r#"{"minimum": 0}"#; 5000].join(",");
    let options = (0..15_000).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for (nth, (keyword, many)) in [("allOf", parts), ("enum", options)].into_iter().enumerate() {
        let text = format!(r#"{{"properties": {{"list": {{"items": {{"{keyword}": [{many}]}}}}}}}}"#);
        schema(&mut fixture, shop, &text).expect("a schema");
        fixture.write(shop, &[list(100 + nth)]).expect("written");
        let refused = fixture.write(shop, &[list(200_000)]).expect_err("too expensive");
        assert!(matches!(refused, Rejection::TooMany { .. }), "{keyword}: {refused}");
    }
    let words = (0..25_000).map(|nth| format!("\"w{nth}\"")).collect::<Vec<_>>().join(",");
    let text = format!(r#"{{"properties": {{"word": {{"enum": [{words}]}}}}}}"#);
    schema(&mut fixture, shop, &text).expect("texts are found at once");
}

#[test]
fn expensive_pattern_is_not_run_on_long_text() {
    let (mut fixture, [shop, other]) = Fixture::with_namespaces(["shop", "other"]);
    let word = |text: &str| set_typed("word", ValueKind::Text, text);
    let short = format!("a{}c", "b".repeat(900));
    let long = "ab".repeat(500 << 10);
    let costly = r#"{"properties": {"word": {"pattern": "a[ab]{900}c"}}}"#;
    schema(&mut fixture, shop, costly).expect("a schema");
    fixture.write(shop, &[word(&short)]).expect("a short text is read");
    let refused = fixture.write(shop, &[word(&long)]).expect_err("too expensive");
    assert!(matches!(refused, Rejection::TooMany { .. }), "{refused}");
    fixture.write(other, &[word(&long)]).expect("no schema applies there");
    let refused = refusal(schema(&mut fixture, other, costly)).to_string();
    assert_wording!("costly schema", refused);
    schema(&mut fixture, other, r#"{"properties": {"word": {"pattern": "^(ab)+$"}}}"#)
        .expect("a light pattern");
}

#[test]
fn validation_errors_for_large_value_are_bounded() {
    let (mut fixture, shop) = Fixture::with_shop(Settings::default());
    let many = vec![r#"{"type": "string"}"#; 4990].join(",");
    let text = format!(r#"{{"properties": {{"list": {{"items": {{"anyOf": [{many}]}}}}}}}}"#);
    schema(&mut fixture, shop, &text).expect("a schema");
    for (items, label) in [(5000, "violation in a large value"), (2, "violation in a small value")] {
        let text = format!("[{}]", vec!["1"; items].join(","));
        let list = set_typed("list", ValueKind::Json, &text);
        let refused = refusal(fixture.write(shop, &[list])).to_string();
        assert_wording!(label, refused);
        assert_eq!(refused.contains("(at /0)"), items == 2, "{refused}");
    }
}

#[test]
fn breaking_schema_lists_violations_and_needs_confirming() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    fixture.write(shop, &[set("port", "http")]).expect("written");
    fixture.write(prod, &[set("port", "https")]).expect("written");
    let text = r#"{"properties": {"port": {"type": "integer"}}}"#;
    let refused = refusal(schema(&mut fixture, shop, text));
    let ConfigRefusal::Breaks { violations } = refused else { panic!("{refused:?}") };
    assert!(violations.contains("shop port: ") && violations.contains("shop/prod port: "), "{violations}");
    let parsed = Schema::parse(&Arc::from(text)).expect("a schema");
    let shown = Content::of_schema(&fixture.sim.state, shop, &parsed);
    fixture.write(prod, &[Edit { put: Put::Inherit, ..set("port", "") }]).expect("written");
    let forced = |shown| ConfigCommand::SetSchema {
        namespace: shop,
        schema: Some(Arc::from(text)),
        expect: None,
        forced: Some((shown, confirmed("soon"))),
    };
    let ann = fixture.ann;
    assert!(matches!(fixture.send(ann, forced(shown)), Err(Rejection::Moved { .. })));
    let shown = Content::of_schema(&fixture.sim.state, shop, &parsed);
    fixture.send(ann, forced(shown)).expect("set");
    let refused = refusal(schema(&mut fixture, shop, r#"{"type": 7}"#));
    let ConfigRefusal::InvalidSchema(error) = refused else { panic!("{refused:?}") };
    assert_eq!(error.location, "#/type");
}

#[test]
fn limits_return_errors_and_space_can_be_freed() {
    let limited = |entries, bytes| Settings {
        entries: Some(entries),
        bytes: Some(ByteSize::from_bytes(bytes)),
        ..Settings::default()
    };
    let (mut fixture, shop) = Fixture::with_shop(limited(2, 8));
    fixture.write(shop, &[set("a", "1234"), set("b", "1234")]).expect("written");
    let many = fixture.write(shop, &[set("c", "")]);
    assert!(matches!(many, Err(Rejection::TooMany { limit: 2, .. })), "{many:?}");
    let long = fixture.write(shop, &[set("a", "12345")]);
    assert!(matches!(long, Err(Rejection::TooMany { limit: 8, .. })), "{long:?}");
    fixture.set_namespace(shop, limited(1, 1));
    fixture.write(shop, &[set("a", "123")]).expect("less than it was");
    let edits: Vec<Edit> =
        (0..=limits::CONFIG_KEYS_PER_WRITE_MAX).map(|nth| set(&format!("k{nth}"), "")).collect();
    assert!(matches!(fixture.write(shop, &edits), Err(Rejection::TooMany { limit: 256, .. })));
    let change = fixture.draft(fixture.ann, shop, &[set("a", "1")]);
    let drop = vec![key("a"); limits::CONFIG_KEYS_PER_WRITE_MAX + 1];
    let dropped = ChangeStep::Edit { title: None, edits: vec![], drop, rebase: false };
    assert!(matches!(fixture.step(fixture.ann, change, dropped), Err(Rejection::TooMany { limit: 256, .. })));
}

#[test]
fn review_requirement_blocks_direct_writes_in_subtree() {
    let mut fixture = Fixture::new();
    fixture.namespace("shop", reviewed());
    let prod = fixture.namespace("shop/prod", Settings::default());
    let dev = fixture.namespace("shop/dev", Settings { direct: Some(true), ..Settings::default() });
    let found = refusal(fixture.write(prod, &[set("a", "1")]));
    assert_eq!(found.code(), "review_required");
    fixture.write(dev, &[set("a", "1")]).expect("its own settings are nearer");
    let stranger = Settings { reviewers: Some(people(&[PersonId::from_u128(1)])), ..Settings::default() };
    let change = NamespaceChange { settings: Some(Arc::new(stranger)), ..NamespaceChange::default() };
    let command = ConfigCommand::SetNamespace { namespace: dev, change };
    assert!(matches!(fixture.sim.submit(Command::Config(command)), Err(Rejection::NotFound { .. })));
}

#[test]
fn reparenting_lists_violations_of_inherited_schema() {
    let (mut fixture, [shop, strict, prod]) = Fixture::with_namespaces(["shop", "strict", "shop/prod"]);
    fixture.write(prod, &[set("port", "http")]).expect("written");
    let text = r#"{"properties": {"port": {"type": "integer"}}}"#;
    schema(&mut fixture, strict, text).expect("nothing is there");
    let ann = fixture.ann;
    let refused = refusal(fixture.reparent(prod, strict));
    let ConfigRefusal::BreaksBelow { path: owner, violations } = &refused else { panic!("{refused:?}") };
    assert!(*owner == path("strict") && violations.starts_with("shop/prod port: "), "{refused:?}");
    schema(&mut fixture, prod, "{}").expect("it allows everything");
    fixture.reparent(prod, strict).expect("its own schema still applies");
    let unset = |forced| ConfigCommand::SetSchema { namespace: prod, schema: None, expect: None, forced };
    let refused = refusal(fixture.send(ann, unset(None))).to_string();
    assert!(refused.contains("shop/prod port: "), "{refused}");
    let parsed = Schema::parse(&Arc::from(text)).expect("a schema");
    let shown = Content::of_schema(&fixture.sim.state, prod, &parsed);
    fixture.send(ann, unset(Some((shown, confirmed("soon"))))).expect("taken away");
    assert_eq!(refusal(fixture.write(prod, &[set("port", "https")])).code(), "schema_violated");
    fixture.reparent(prod, shop).expect("no schema applies there");
}

#[test]
fn concurrent_updates_to_different_settings_both_apply() {
    let mut fixture = Fixture::new();
    fixture.namespace("shop", Settings { entries: Some(7), ..Settings::default() });
    let prod = fixture.namespace("shop/prod", Settings { entries: Some(3), ..Settings::default() });
    let seen = fixture.sim.state.config.namespaces[&prod].changed;
    fixture.set_namespace(prod, Settings { approvals: Some(2), ..Settings::default() });
    fixture.set_namespace(prod, Settings { four_eyes: Some(true), ..Settings::default() });
    let policy = |fixture: &Fixture| fixture.sim.state.config.policy(prod);
    let found = policy(&fixture);
    assert_eq!((found.approvals, found.four_eyes, found.entries), (2, true, 3));
    let change = |expect| NamespaceChange {
        inherit: [Setting::Entries, Setting::Approvals].into(),
        expect,
        ..NamespaceChange::default()
    };
    let ann = fixture.ann;
    let mut update = |change| fixture.send(ann, ConfigCommand::SetNamespace { namespace: prod, change });
    let late = refusal(update(change(Some(vec![seen]))));
    assert_eq!(late.code(), "precondition_failed", "{late}");
    update(change(None)).expect("inherited again");
    let found = policy(&fixture);
    assert_eq!((found.approvals, found.four_eyes, found.entries), (0, true, 7));
    let settings = Some(Settings { entries: Some(5), ..Settings::default() }.into());
    let inherit = [Setting::Entries].into();
    fixture.change_namespace(prod, NamespaceChange { settings, inherit, ..NamespaceChange::default() });
    assert_eq!(policy(&fixture).entries, 5, "what is given is not passed over");
}

#[test]
fn requiring_reviews_disables_direct_writes_by_default() {
    let open = Settings { direct: Some(true), ..Settings::default() };
    let two = Settings { approvals: Some(2), ..Settings::default() };
    let eyes = Settings { four_eyes: Some(true), ..Settings::default() };
    let none = Settings { approvals: Some(0), ..Settings::default() };
    let both = Settings { direct: Some(true), ..two.clone() };
    for (above, own, is_direct) in [
        (Settings::default(), Settings::default(), true),
        (Settings::default(), two.clone(), false),
        (Settings::default(), eyes.clone(), false),
        (open, two.clone(), false),
        (eyes, Settings::default(), false),
        (two.clone(), none, true),
        (two, both, true),
    ] {
        let mut fixture = Fixture::new();
        fixture.namespace("shop", above.clone());
        let prod = fixture.namespace("shop/prod", own.clone());
        let written = fixture.write(prod, &[set("a", "1")]);
        assert_eq!(written.is_ok(), is_direct, "{above:?} {own:?}");
    }
}

#[test]
fn preconditions_are_checked_when_write_is_decided() {
    let (mut fixture, [shop, prod]) = Fixture::with_namespaces(["shop", "shop/prod"]);
    fixture.write(shop, &[set("a", "1")]).expect("written");
    let seen = fixture.sim.state.config.effective(prod, &key("a")).expect("inherited").1.event;
    let edit = |expect| [Edit { expect: Some(expect), ..set("a", "2") }];
    for (expect, fits) in [
        (Expect::Nothing, false),
        (Expect::Event(vec![EventId::new(1)]), false),
        (Expect::Event(vec![EventId::new(1), seen]), true),
        (Expect::Event(vec![seen]), false),
        (Expect::Something, true),
    ] {
        let written = fixture.write(prod, &edit(expect.clone()));
        assert_eq!(written.is_ok(), fits, "{expect:?} {written:?}");
        assert!(fits || refusal(written).code() == "precondition_failed");
    }
    fixture.write(prod, &[Edit { put: Put::Delete, ..set("a", "") }]).expect("deleted");
    let absent = refusal(fixture.write(prod, &edit(Expect::Something)));
    assert!(matches!(absent, ConfigRefusal::OtherState { event: None, .. }), "{absent:?}");
    fixture.write(prod, &edit(Expect::Nothing)).expect("there is none");
}

#[test]
fn namespaces_under_one_name_leave_room_for_others() {
    let (mut fixture, _) = Fixture::with_namespaces(["shop", "blog"]);
    for nth in 0..20 {
        fixture.namespace(&format!("shop/n{nth}"), Settings::default());
    }
    let org = fixture.sim.org;
    fixture.sim.state.config.usage.get_mut(&org).expect("it has some").namespaces = 9_998;
    let refused = fixture.namespace_from("shop/test", Inherits::Front, Settings::default());
    assert_wording!("too many namespaces below one", refused.expect_err("over its share"));
    fixture.namespace("blog/test", Settings::default());
}
