//! Values: written directly, inherited, held against schemas and limits.

use super::{Desk, confirmed, key, refusal, reviewed, schema, set, value};
use holdfast_domain::{
    Command, Content, Event, Rejection,
    config::{
        ChangeStep, ConfigCommand, ConfigEvent, ConfigRefusal, Edit, Expect, Inherits, Mismatch,
        NamespaceChange, Put, Schema, Setting, Settings, Value,
    },
    secrets::Sealed,
    view::Became,
};
use holdfast_types::{EventId, ValueKind, limits};
use std::sync::Arc;

#[test]
fn write_creates_key_version_and_namespace_release() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    desk.write(shop, &[set("a", "1"), set("b", "1")]).expect("written");
    desk.write(shop, &[set("a", "2")]).expect("written");
    assert!(desk.write(shop, &[set("a", "2")]).expect("the same").is_empty(), "nothing changed");
    let delete = Edit { key: key("a"), put: Put::Delete, expect: Some(Expect::Version(2)) };
    desk.write(shop, std::slice::from_ref(&delete)).expect("deleted");
    assert_eq!((desk.version(shop, "a"), desk.version(shop, "b")), (3, 1), "a deletion is a version too");
    assert_eq!(desk.read(shop, "a"), None);
    desk.write(shop, &[Edit { expect: Some(Expect::Version(0)), ..set("a", "3") }])
        .expect("absent is absent");
    assert_eq!(desk.version(shop, "a"), 4, "no version is used twice");
    let view = desk.sim.views.config().namespaces[&shop].clone();
    assert_eq!(view.releases.len(), 4);
    assert_eq!(view.version_at(&key("a"), 2).map(|row| row.version), Some(2));
    assert_eq!(view.version_at(&key("a"), 3).map(|row| row.became), Some(Became::Deleted));
    assert_eq!(view.version_at(&key("b"), 4).map(|row| row.version), Some(1));
    assert_eq!(view.version_at(&key("b"), 0), None);
    let third = view.releases[2].published.event;
    assert_eq!((view.release_at(third), view.release_at(EventId::new(third.get() - 1))), (3, 2));
}

#[test]
fn multi_key_compare_and_set_is_atomic() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    desk.write(shop, &[set("a", "1"), set("b", "1")]).expect("written");
    let edits = [
        Edit { expect: Some(Expect::Version(1)), ..set("a", "2") },
        Edit { expect: Some(Expect::Version(7)), ..set("b", "2") },
    ];
    let found = refusal(desk.write(shop, &edits));
    let wanted = Mismatch { key: key("b"), wanted: 7, found: 1 };
    assert_eq!(found, ConfigRefusal::Versions(vec![wanted]));
    assert_eq!(found.to_string(), "b is version 1, not version 7");
    assert_eq!(desk.read(shop, "a").as_deref(), Some("1"));
    let twice = desk.write(shop, &[set("a", "2"), set("a", "3")]);
    assert!(matches!(twice, Err(Rejection::Invalid { .. })), "{twice:?}");
    let nowhere = desk.write(shop, &[Edit { put: Put::Delete, ..set("c", "") }]);
    assert!(matches!(nowhere, Err(Rejection::NotFound { .. })), "{nowhere:?}");
}

#[test]
fn a_write_can_depend_on_keys_that_it_does_not_write() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    desk.write(shop, &[set("a", "1")]).expect("written");
    let cid = desk.cid;
    let mut write_if = |text: &str, versions: &[(&str, u32)]| {
        let write = ConfigCommand::Write { namespace: shop, edits: vec![set("b", text)], note: "".into() };
        let versions = versions.iter().map(|(at, version)| (key(at), *version)).collect();
        desk.says(cid, ConfigCommand::OnlyIf { namespace: shop, versions, write: Box::new(write) })
    };
    let refused = refusal(write_if("1", &[("lock", 0), ("a", 2), ("c", 1)]));
    assert_eq!(refused.code(), "version_conflict");
    assert_eq!(refused.to_string(), "a is version 1, not version 2; c is absent, not version 1");
    write_if("1", &[("lock", 0), ("a", 1)]).expect("both are so");
    let many: Vec<(&str, u32)> = vec![("a", 1); limits::CONFIG_KEYS_PER_WRITE_MAX + 1];
    assert!(matches!(write_if("2", &many), Err(Rejection::TooMany { .. })));
    assert_eq!((desk.version(shop, "a"), desk.version(shop, "b")), (1, 1), "what is compared stays");
}

#[test]
fn nearest_value_wins_and_deletion_masks_inherited() {
    let mut desk = Desk::new();
    let [shop, prod, eu] =
        ["shop", "shop/prod", "shop/prod/eu"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(shop, &[set("a", "shop"), set("b", "shop")]).expect("written");
    desk.write(prod, &[set("a", "prod")]).expect("written");
    assert_eq!(desk.read(eu, "a").as_deref(), Some("prod"));
    assert_eq!(desk.read(eu, "b").as_deref(), Some("shop"));
    desk.write(eu, &[Edit { put: Put::Delete, ..set("b", "") }]).expect("hidden");
    assert_eq!((desk.read(eu, "b"), desk.read(prod, "b").as_deref()), (None, Some("shop")));
    desk.write(eu, &[Edit { put: Put::Inherit, ..set("b", "") }]).expect("shown again");
    assert_eq!(desk.read(eu, "b").as_deref(), Some("shop"));
    assert_eq!(desk.version(eu, "b"), 2);
}

#[test]
fn rejects_inheritance_cycle_and_removing_used_parent() {
    let mut desk = Desk::new();
    let [shop, prod] = ["shop", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    let base = desk.namespace_from("base", Inherits::From(prod), Settings::default()).expect("made");
    let inherits = |namespace, from| ConfigCommand::SetNamespace {
        namespace,
        change: NamespaceChange { inherits: Some(Inherits::From(from)), ..NamespaceChange::default() },
    };
    let ann = desk.ann;
    for (of, from, circle) in
        [(shop, base, "shop → base → shop/prod → shop"), (prod, prod, "shop/prod → shop/prod")]
    {
        let found = refusal(desk.says(ann, inherits(of, from)));
        assert_eq!(found, ConfigRefusal::Cycle(circle.into()));
    }
    let front = refusal(desk.namespace_from("other/prod", Inherits::From(prod), Settings::default()));
    assert_eq!(front.to_string(), "other/prod has no parent: create other first");
    let taken = refusal(desk.namespace_from("shop", Inherits::Front, Settings::default()));
    assert_eq!(taken.to_string(), "shop already exists");
    let delete = |desk: &Desk, namespace| ConfigCommand::DeleteNamespace {
        namespace,
        shown: Content::of_namespace(&desk.sim.state, namespace),
        confirmed: None,
    };
    for inherited in [shop, prod] {
        let command = delete(&desk, inherited);
        assert!(matches!(refusal(desk.says(ann, command)), ConfigRefusal::Inherited { .. }));
    }
    desk.says(ann, inherits(base, shop)).expect("prod is free");
    desk.write(prod, &[set("a", "1")]).expect("written");
    let command = delete(&desk, prod);
    let full = desk.says(ann, command.clone());
    assert!(matches!(full, Err(Rejection::Unconfirmed { .. })), "{full:?}");
    let ConfigCommand::DeleteNamespace { shown, .. } = command else { unreachable!() };
    desk.write(prod, &[set("a", "2")]).expect("written");
    let sure =
        |shown| ConfigCommand::DeleteNamespace { namespace: prod, shown, confirmed: Some(confirmed("")) };
    assert!(matches!(desk.says(ann, sure(shown)), Err(Rejection::Moved { .. })));
    let change = desk.draft(ann, prod, &[set("b", "1")]);
    let shown = Content::of_namespace(&desk.sim.state, prod);
    desk.says(ann, sure(shown)).expect("deleted");
    // What is inside of it stays reachable, from wherever it inherits, and whatever has a name between.
    let root = desk.namespace("root", Settings::default());
    desk.namespace("root-two", Settings::default());
    let inside = desk.namespace_from("root/in", Inherits::From(shop), Settings::default()).expect("made");
    let command = delete(&desk, root);
    let left = refusal(desk.says(ann, command)).to_string();
    assert!(left.starts_with("root/in would be left without root"), "{left}");
    for free in [inside, root] {
        let command = delete(&desk, free);
        desk.says(ann, command).expect("nothing rests on it");
    }
    let config = &desk.sim.state.config;
    assert!(config.changes.is_empty() && config.touched.is_empty() && config.open.is_empty());
    let usage = config.usage[&desk.sim.org];
    assert_eq!((usage.namespaces, usage.bytes), (3, 0));
    assert_eq!(desk.sim.views.config().changes[&change].stage.as_str(), "withdrawn");
    desk.namespace("shop/prod", Settings::default());
}

#[test]
fn a_chain_that_is_too_long_is_refused_from_either_end() {
    let mut desk = Desk::new();
    let mut below = desk.namespace("n0", Settings::default());
    let first = below;
    for nth in 1..limits::CONFIG_INHERITANCE_DEPTH_MAX {
        below = desk
            .namespace_from(&format!("n{nth}"), Inherits::From(below), Settings::default())
            .expect("made");
    }
    let longer = desk.namespace_from("more", Inherits::From(below), Settings::default());
    assert!(matches!(longer, Err(Rejection::TooMany { .. })), "{longer:?}");
    let top = desk.namespace("top", Settings::default());
    let ann = desk.ann;
    let change = NamespaceChange { inherits: Some(Inherits::From(top)), ..NamespaceChange::default() };
    let lift = ConfigCommand::SetNamespace { namespace: first, change };
    assert!(matches!(desk.says(ann, lift), Err(Rejection::TooMany { .. })));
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
        (ValueKind::Number, "twelve", "it is not a number"),
        (ValueKind::Number, "\"12\"", "it is JSON of another type"),
        (ValueKind::Number, "18446744073709551616", "would lose digits"),
        (ValueKind::Json, r#"{"a\"":["1",-9223372036854775809]}"#, "would lose digits"),
        (ValueKind::Number, "1e999", "number out of range"),
        (ValueKind::Boolean, "yes", "it is not a boolean"),
        (ValueKind::Json, "{", "EOF while parsing"),
        (ValueKind::Json, r#"{"a":1,"a":2}"#, "duplicate key \"a\""),
        (ValueKind::String, "a\nb", "character 1 is a control character"),
        (ValueKind::Secret, "a\0b", "encode binary data"),
        (ValueKind::Secret, &"x".repeat(limits::SECRET_VALUE_BYTES + 1), "more than 64 KiB"),
    ] {
        let found = kept(kind, text).expect_err(text);
        assert!(found.contains(why), "{found}");
    }
    let large = vec![b'x'; limits::CONFIG_VALUE_BYTES + 1];
    assert!(Value::new(ValueKind::Binary, &large, "", &[]).is_err());
    // What did not go through the rim is looked at again.
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let forged = Value {
        kind: ValueKind::Number,
        bytes: b"01".as_slice().into(),
        description: "".into(),
        tags: Arc::new([]),
    };
    let edit = Edit { key: key("a"), put: Put::Set(Arc::new(forged)), expect: None };
    assert!(matches!(refusal(desk.write(shop, &[edit])), ConfigRefusal::InvalidValue { .. }));
}

#[test]
fn secret_is_stored_sealed_and_reveal_is_audited() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let eu = desk.namespace("shop/eu", Settings::default());
    let open = Value::new(ValueKind::Secret, b"hunter2", "for the database", &[]).expect("a secret");
    let set = |value: &Value| [Edit { key: key("db"), put: Put::Set(Arc::new(value.clone())), expect: None }];
    assert_eq!(open.as_sealed(), None);
    let refused = refusal(desk.write(shop, &set(&open)));
    assert!(matches!(refused, ConfigRefusal::InvalidValue { .. }), "{refused}");
    assert!(!refused.to_string().contains("hunter2"), "{refused}");

    let bytes: Sealed = vec![7; 40].into();
    let sealed = open.sealed(&bytes);
    assert_eq!((sealed.as_sealed(), sealed.json()), (Some(bytes), None));
    desk.write(shop, &set(&sealed)).expect("written");
    let reveal = |name| ConfigCommand::Reveal { namespace: eu, key: key(name), from: shop, version: 1 };
    let ann = desk.ann;
    // Another one was written while it was opened: what is in the log is what was shown.
    desk.write(shop, &set(&open.sealed(&vec![8; 40].into()))).expect("written");
    let events = desk.says(ann, reveal("db")).expect("written down");
    let shown = |event: &Event| matches!(event, Event::Config(ConfigEvent::Revealed { namespace, version: 1, .. }) if *namespace == shop);
    assert!(events.iter().any(shown), "{events:?}");
    assert!(matches!(desk.says(ann, reveal("other")), Err(Rejection::NotFound { .. })));
    let later = ConfigCommand::Reveal { namespace: eu, key: key("db"), from: shop, version: 3 };
    assert!(matches!(desk.says(ann, later), Err(Rejection::NotFound { .. })), "there was none yet");
}

#[test]
fn schema_applies_to_descendants_until_overridden() {
    let mut desk = Desk::new();
    let [shop, prod] = ["shop", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    schema(&mut desk, shop, r#"{"properties": {"port": {"type": "integer"}}, "required": ["port"]}"#)
        .expect_err("no port");
    let port = |text| Edit { key: key("port"), put: value(ValueKind::Number, text), expect: None };
    desk.write(shop, &[port("80")]).expect("written");
    schema(&mut desk, shop, r#"{"properties": {"port": {"type": "integer"}}, "required": ["port"]}"#)
        .expect("a schema");
    for namespace in [shop, prod] {
        let found = refusal(desk.write(namespace, &[port("8.5")]));
        assert_eq!(found.code(), "schema_violated", "{found}");
        assert!(found.to_string().contains("the schema of shop forbids it: port: "), "{found}");
        let delete = Edit { put: Put::Delete, ..port("1") };
        assert!(refusal(desk.write(namespace, &[delete])).to_string().contains("port: it is required"));
    }
    schema(&mut desk, prod, r#"{"properties": {"port": {"type": "number"}}}"#).expect("a nearer one");
    desk.write(prod, &[port("8.5")]).expect("a number");
    desk.write(prod, &[Edit { put: Put::Inherit, ..port("1") }]).expect("what is inherited is there");
}

#[test]
fn rejects_removing_inherited_key_required_by_descendant() {
    let mut desk = Desk::new();
    let [shop, prod, eu] =
        ["shop", "shop/prod", "shop/prod/eu"].map(|at| desk.namespace(at, Settings::default()));
    let gone = |put| [Edit { put, ..set("host", "") }];
    for namespace in [shop, prod] {
        desk.write(namespace, &[set("host", "db")]).expect("written");
    }
    schema(&mut desk, eu, r#"{"required": ["host"]}"#).expect("it is inherited");
    desk.write(prod, &gone(Put::Inherit)).expect("the one of shop is inherited then");
    for put in [Put::Delete, Put::Inherit] {
        let refused = refusal(desk.write(shop, &gone(put))).to_string();
        let why = "the schema of shop/prod/eu forbids it: host: it is required and would be removed";
        assert_eq!(refused, why);
    }
    let hidden = refusal(desk.write(prod, &gone(Put::Delete)));
    assert_eq!(hidden.code(), "schema_violated", "{hidden}");
    let other = desk.namespace("other", Settings::default());
    let moved = NamespaceChange { inherits: Some(Inherits::From(other)), ..NamespaceChange::default() };
    let (ann, moved) = (desk.ann, ConfigCommand::SetNamespace { namespace: prod, change: moved });
    assert_eq!(refusal(desk.says(ann, moved.clone())).code(), "schema_violated");
    desk.write(other, &[set("host", "db")]).expect("written");
    desk.says(ann, moved).expect("it is inherited from there");
    desk.write(shop, &gone(Put::Delete)).expect("nobody inherits it from here any more");
    assert_eq!(refusal(desk.write(other, &gone(Put::Delete))).code(), "schema_violated");
    desk.write(eu, &[set("host", "own")]).expect("written");
    desk.write(other, &gone(Put::Delete)).expect("it has its own");
}

#[test]
fn descendant_required_key_check_is_bounded() {
    let mut desk = Desk::new();
    let [base, other] = ["base", "other"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(base, &[set("a0", "1"), set("free", "1")]).expect("written");
    let keys =
        |from: usize| (from..from + 17_000).map(|nth| format!("\"a{nth}\"")).collect::<Vec<_>>().join(",");
    for (nth, at) in ["base/a", "base/b", "base/c"].into_iter().enumerate() {
        let (namespace, ann) = (desk.namespace(at, Settings::default()), desk.ann);
        let text: Arc<str> = format!(r#"{{"required": [{}]}}"#, keys(nth * 17_000)).into();
        let parsed = Schema::parse(&text).expect("a schema");
        let forced = Some((Content::of_schema(&desk.sim.state, namespace, &parsed), confirmed("soon")));
        desk.says(ann, ConfigCommand::SetSchema { namespace, schema: Some(text), expect: None, forced })
            .expect("set");
    }
    let gone = |key| [Edit { put: Put::Delete, ..set(key, "") }];
    assert_eq!(refusal(desk.write(base, &gone("a0"))).code(), "schema_violated");
    desk.write(base, &gone("free")).expect("only what goes away is looked for");
    let moved = NamespaceChange { inherits: Some(Inherits::From(other)), ..NamespaceChange::default() };
    let moved = Command::Config(ConfigCommand::SetNamespace { namespace: base, change: moved });
    let refused = desk.sim.submit(moved).expect_err("everybody else would wait");
    assert!(
        matches!(refused, Rejection::TooMany { limit: holdfast_domain::CONFIG_REQUIRED_CHECKS_MAX, .. }),
        "{refused}"
    );
}

#[test]
fn schema_validation_time_is_bounded() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let list = |items| {
        let text = format!("[{}]", vec!["1"; items].join(","));
        Edit { key: key("list"), put: value(ValueKind::Json, &text), expect: None }
    };
    let parts = vec![r#"{"minimum": 0}"#; 5000].join(",");
    let options = (0..15_000).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for (nth, (keyword, many)) in [("allOf", parts), ("enum", options)].into_iter().enumerate() {
        let text = format!(r#"{{"properties": {{"list": {{"items": {{"{keyword}": [{many}]}}}}}}}}"#);
        schema(&mut desk, shop, &text).expect("a schema");
        desk.write(shop, &[list(100 + nth)]).expect("written");
        let refused = desk.write(shop, &[list(200_000)]).expect_err("everybody else would wait");
        assert!(matches!(refused, Rejection::TooMany { .. }), "{keyword}: {refused}");
    }
    let words = (0..25_000).map(|nth| format!("\"w{nth}\"")).collect::<Vec<_>>().join(",");
    let text = format!(r#"{{"properties": {{"word": {{"enum": [{words}]}}}}}}"#);
    schema(&mut desk, shop, &text).expect("texts are found at once");
}

#[test]
fn expensive_pattern_is_not_run_on_long_text() {
    let mut desk = Desk::new();
    let [shop, other] = ["shop", "other"].map(|at| desk.namespace(at, Settings::default()));
    let word = |text: &str| Edit { key: key("word"), put: value(ValueKind::Text, text), expect: None };
    let (short, long) = (format!("a{}c", "b".repeat(900)), "ab".repeat(500 << 10));
    let costly = r#"{"properties": {"word": {"pattern": "a[ab]{900}c"}}}"#;
    schema(&mut desk, shop, costly).expect("a schema");
    desk.write(shop, &[word(&short)]).expect("a short text is read");
    let refused = desk.write(shop, &[word(&long)]).expect_err("everybody else would wait");
    assert!(matches!(refused, Rejection::TooMany { .. }), "{refused}");
    desk.write(other, &[word(&long)]).expect("no schema holds there");
    let refused = refusal(schema(&mut desk, other, costly)).to_string();
    assert!(refused.contains("it would take too long"), "{refused}");
    schema(&mut desk, other, r#"{"properties": {"word": {"pattern": "^(ab)+$"}}}"#).expect("a light pattern");
}

#[test]
fn validation_errors_for_large_value_are_bounded() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let many = vec![r#"{"type": "string"}"#; 4990].join(",");
    schema(&mut desk, shop, &format!(r#"{{"properties": {{"list": {{"items": {{"anyOf": [{many}]}}}}}}}}"#))
        .expect("a schema");
    for (items, why) in [(5000, "too large to locate the error"), (2, "(at /0)")] {
        let text = format!("[{}]", vec!["1"; items].join(","));
        let list = Edit { key: key("list"), put: value(ValueKind::Json, &text), expect: None };
        let refused = refusal(desk.write(shop, &[list])).to_string();
        assert!(refused.contains(why), "{items}: {refused}");
    }
}

#[test]
fn breaking_schema_lists_violations_and_needs_confirming() {
    let mut desk = Desk::new();
    let [shop, prod] = ["shop", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(shop, &[set("port", "http")]).expect("written");
    desk.write(prod, &[set("port", "https")]).expect("written");
    let text = r#"{"properties": {"port": {"type": "integer"}}}"#;
    let found = schema(&mut desk, shop, text).map_err(|refused| refused.to_string()).expect_err("breaks");
    assert!(found.contains("shop port: ") && found.contains("shop/prod port: "), "{found}");
    let parsed = Schema::parse(&Arc::from(text)).expect("a schema");
    let shown = Content::of_schema(&desk.sim.state, shop, &parsed);
    desk.write(prod, &[Edit { put: Put::Inherit, ..set("port", "") }]).expect("written");
    let forced = |shown| ConfigCommand::SetSchema {
        namespace: shop,
        schema: Some(Arc::from(text)),
        expect: None,
        forced: Some((shown, confirmed("soon"))),
    };
    let ann = desk.ann;
    assert!(matches!(desk.says(ann, forced(shown)), Err(Rejection::Moved { .. })));
    let shown = Content::of_schema(&desk.sim.state, shop, &parsed);
    desk.says(ann, forced(shown)).expect("set");
    let bad = schema(&mut desk, shop, r#"{"type": 7}"#).map_err(|refused| refused.to_string());
    assert!(bad.expect_err("none").starts_with("the schema is not valid: at #/type: "));
}

#[test]
fn limits_return_errors_and_space_can_be_freed() {
    let mut desk = Desk::new();
    let settings = Settings {
        entries: Some(2),
        bytes: Some(holdfast_types::ByteSize::from_bytes(8)),
        ..Settings::default()
    };
    let shop = desk.namespace("shop", settings);
    desk.write(shop, &[set("a", "1234"), set("b", "1234")]).expect("written");
    let many = desk.write(shop, &[set("c", "")]);
    assert!(matches!(many, Err(Rejection::TooMany { limit: 2, .. })), "{many:?}");
    let long = desk.write(shop, &[set("a", "12345")]);
    assert!(matches!(long, Err(Rejection::TooMany { limit: 8, .. })), "{long:?}");
    let less = Settings {
        entries: Some(1),
        bytes: Some(holdfast_types::ByteSize::from_bytes(1)),
        ..Settings::default()
    };
    desk.set_namespace(shop, less);
    desk.write(shop, &[set("a", "123")]).expect("less than it was");
    let edits: Vec<Edit> =
        (0..=limits::CONFIG_KEYS_PER_WRITE_MAX).map(|nth| set(&format!("k{nth}"), "")).collect();
    assert!(matches!(desk.write(shop, &edits), Err(Rejection::TooMany { limit: 256, .. })));
    let change = desk.draft(desk.ann, shop, &[set("a", "1")]);
    let drop = vec![key("a"); limits::CONFIG_KEYS_PER_WRITE_MAX + 1];
    let dropped = ChangeStep::Edit { title: None, edits: vec![], drop, rebase: false };
    assert!(matches!(desk.step(desk.ann, change, dropped), Err(Rejection::TooMany { limit: 256, .. })));
}

#[test]
fn review_requirement_blocks_direct_writes_in_subtree() {
    let mut desk = Desk::new();
    desk.namespace("shop", reviewed());
    let prod = desk.namespace("shop/prod", Settings::default());
    let dev = desk.namespace("shop/dev", Settings { direct: Some(true), ..Settings::default() });
    let found = refusal(desk.write(prod, &[set("a", "1")]));
    assert_eq!(found.code(), "review_required");
    desk.write(dev, &[set("a", "1")]).expect("its own settings are nearer");
    let stranger = Settings {
        reviewers: Some(holdfast_domain::config::Reviewers {
            roles: [].into(),
            people: [holdfast_types::PersonId::from_u128(1)].into(),
        }),
        ..Settings::default()
    };
    let change = NamespaceChange { settings: Some(Arc::new(stranger)), ..NamespaceChange::default() };
    let command = ConfigCommand::SetNamespace { namespace: dev, change };
    assert!(matches!(desk.sim.submit(Command::Config(command)), Err(Rejection::NotFound { .. })));
}

#[test]
fn reparenting_lists_violations_of_inherited_schema() {
    let mut desk = Desk::new();
    let [shop, strict, prod] =
        ["shop", "strict", "shop/prod"].map(|at| desk.namespace(at, Settings::default()));
    desk.write(prod, &[set("port", "http")]).expect("written");
    let text = r#"{"properties": {"port": {"type": "integer"}}}"#;
    schema(&mut desk, strict, text).expect("nothing is there");
    let ann = desk.ann;
    let below = |parent| {
        let change = NamespaceChange { inherits: Some(Inherits::From(parent)), ..NamespaceChange::default() };
        ConfigCommand::SetNamespace { namespace: prod, change }
    };
    let refused = refusal(desk.says(ann, below(strict))).to_string();
    let why = "existing values violate the schema of strict, which would apply to them: shop/prod port: ";
    assert!(refused.starts_with(why), "{refused}");
    schema(&mut desk, prod, "{}").expect("it allows everything");
    desk.says(ann, below(strict)).expect("its own schema goes on to hold");
    let unset = |forced| ConfigCommand::SetSchema { namespace: prod, schema: None, expect: None, forced };
    let refused = refusal(desk.says(ann, unset(None))).to_string();
    assert!(refused.contains("shop/prod port: "), "{refused}");
    let parsed = Schema::parse(&Arc::from(text)).expect("a schema");
    let shown = Content::of_schema(&desk.sim.state, prod, &parsed);
    desk.says(ann, unset(Some((shown, confirmed("soon"))))).expect("taken away");
    assert_eq!(refusal(desk.write(prod, &[set("port", "https")])).code(), "schema_violated");
    desk.says(ann, below(shop)).expect("no schema holds there");
}

#[test]
fn concurrent_updates_to_different_settings_both_apply() {
    let mut desk = Desk::new();
    desk.namespace("shop", Settings { entries: Some(7), ..Settings::default() });
    let prod = desk.namespace("shop/prod", Settings { entries: Some(3), ..Settings::default() });
    let seen = desk.sim.state.config.namespaces[&prod].changed;
    desk.set_namespace(prod, Settings { approvals: Some(2), ..Settings::default() });
    desk.set_namespace(prod, Settings { four_eyes: Some(true), ..Settings::default() });
    let policy = |desk: &Desk| desk.sim.state.config.policy(prod);
    let found = policy(&desk);
    assert_eq!((found.approvals, found.four_eyes, found.entries), (2, true, 3));
    let change = |expect| NamespaceChange {
        inherit: [Setting::Entries, Setting::Approvals].into(),
        expect,
        ..NamespaceChange::default()
    };
    let ann = desk.ann;
    let mut say = |change| desk.says(ann, ConfigCommand::SetNamespace { namespace: prod, change });
    let late = refusal(say(change(Some(vec![seen]))));
    assert_eq!(late.code(), "precondition_failed", "{late}");
    say(change(None)).expect("inherited again");
    let found = policy(&desk);
    assert_eq!((found.approvals, found.four_eyes, found.entries), (0, true, 7));
    let settings = Some(Settings { entries: Some(5), ..Settings::default() }.into());
    let inherit = [Setting::Entries].into();
    desk.change_namespace(prod, NamespaceChange { settings, inherit, ..NamespaceChange::default() });
    assert_eq!(policy(&desk).entries, 5, "what is given is not passed over");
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
        let mut desk = Desk::new();
        desk.namespace("shop", above.clone());
        let prod = desk.namespace("shop/prod", own.clone());
        let written = desk.write(prod, &[set("a", "1")]);
        assert_eq!(written.is_ok(), is_direct, "{above:?} {own:?}");
    }
}

#[test]
fn preconditions_are_checked_when_write_is_decided() {
    let mut desk = Desk::new();
    let shop = desk.namespace("shop", Settings::default());
    let prod = desk.namespace("shop/prod", Settings::default());
    desk.write(shop, &[set("a", "1")]).expect("written");
    let seen = desk.sim.state.config.effective(prod, &key("a")).expect("inherited").1.event;
    let edit = |expect| [Edit { expect: Some(expect), ..set("a", "2") }];
    for (expect, fits) in [
        (Expect::Nothing, false),
        (Expect::Event(vec![EventId::new(1)]), false),
        (Expect::Event(vec![EventId::new(1), seen]), true),
        (Expect::Event(vec![seen]), false),
        (Expect::Something, true),
    ] {
        let written = desk.write(prod, &edit(expect.clone()));
        assert_eq!(written.is_ok(), fits, "{expect:?} {written:?}");
        assert!(fits || refusal(written).code() == "precondition_failed");
    }
    desk.write(prod, &[Edit { put: Put::Delete, ..set("a", "") }]).expect("deleted");
    assert!(refusal(desk.write(prod, &edit(Expect::Something))).to_string().ends_with("it has no value"));
    desk.write(prod, &edit(Expect::Nothing)).expect("there is none");
}
