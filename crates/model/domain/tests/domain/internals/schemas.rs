//! How a schema is read, and how it checks one value.

use holdfast_domain::{
    config::{Schema, SchemaError, Value},
    internals::pattern_size,
};
use holdfast_types::{ConfigKey, ValueKind};
use std::{collections::BTreeSet, sync::Arc};

fn parse(text: &str) -> Result<Schema, SchemaError> {
    Schema::parse(&Arc::from(text))
}

fn value(kind: ValueKind, text: &str) -> Value {
    Value::new(kind, text.as_bytes(), "", &[]).expect("a value")
}

#[test]
fn validates_each_key_independently() {
    let schema = parse(
        r##"{"properties": {"port": {"$ref": "#/$defs/port"}, "host": {"type": "string", "pattern": "^[a-z]+$"}},
            "required": ["host"], "additionalProperties": false,
            "$defs": {"port": {"type": "integer", "maximum": 65535}}}"##,
    )
    .expect("a schema");
    let key = |text: &str| text.parse::<ConfigKey>().expect("a key");
    assert_eq!(schema.find_violation(&key("port"), &value(ValueKind::Number, "80")), None);
    assert_eq!(schema.find_violation(&key("host"), &value(ValueKind::Text, "abc")), None);
    assert_eq!(schema.find_violation(&key("other"), &value(ValueKind::Secret, "abc")), None);
    for (bad, kind, text) in [
        ("port", ValueKind::Number, "80000"),
        ("port", ValueKind::String, "80"),
        ("host", ValueKind::String, "A"),
        ("other", ValueKind::String, "a"),
    ] {
        assert!(schema.find_violation(&key(bad), &value(kind, text)).is_some(), "{bad}");
    }
    assert_eq!(schema.required(), &BTreeSet::from([key("host")]));
}

#[test]
fn root_ref_resolves_to_its_definition() {
    let schema = parse(
        r##"{"$ref": "#/$defs/Outer", "title": "as generators write it", "$defs": {
            "Outer": {"$ref": "#/$defs/Config"},
            "Config": {"type": "object", "properties": {"a": {"$ref": "#/$defs/port"}, "b": {}},
                       "required": ["a", "b"], "additionalProperties": false},
            "port": {"type": "integer"}}}"##,
    )
    .expect("a schema");
    let key = |text: &str| text.parse::<ConfigKey>().expect("a key");
    assert_eq!(schema.required(), &BTreeSet::from([key("a"), key("b")]));
    assert_eq!(schema.find_violation(&key("a"), &value(ValueKind::Number, "80")), None);
    for bad in ["a", "other"] {
        assert!(schema.find_violation(&key(bad), &value(ValueKind::String, "x")).is_some(), "{bad}");
    }
}

#[test]
fn pattern_size_counts_repetitions() {
    for (pattern, wanted) in [
        ("a[ab]{900}c", Some(902)),
        ("^[a-z]{1,63}$", Some(65)),
        ("(ab|c{2}){3}", Some(15)),
        ("((a{ 10 }){10,}){10}", Some(1000)),
        ("(?i:ab){4}", Some(8)),
        (r"\p{L}{9}\{[\]{5}]", Some(11)),
        ("(){7}", Some(7)),
        ("a{99999}{99999}{99999}{99999}", Some(usize::MAX)),
        ("(?i-x)a", None),
    ] {
        assert_eq!(pattern_size(pattern), wanted, "{pattern}");
    }
}

#[test]
fn rejects_invalid_schema_with_error_path() {
    let doubling: String = (0..30)
        .map(|n| {
            format!(
                r##""d{n}": {{"allOf": [{{"$ref": "#/$defs/d{m}"}}, {{"$ref": "#/$defs/d{m}"}}]}},"##,
                m = n + 1
            )
        })
        .collect();
    let heavy = (0..1000).map(|n| format!(r#"{{"pattern": "a{{4000}}{n}"}}"#)).collect::<Vec<_>>().join(",");
    let heavy = format!(r#"{{"properties": {{"a": {{"allOf": [{heavy}]}}}}}}"#);
    let doubling = format!(
        r##"{{"$defs": {{{doubling} "d30": {{}}}}, "properties": {{"a": {{"$ref": "#/$defs/d0"}}}}}}"##
    );
    for (text, location) in [
        ("{\n", "line 2 column 0"),
        ("[]", "#"),
        (r#"{"properties": {"a": {"type": "strange"}}}"#, "#/properties/a/type"),
        (r#"{"properties": {"a": {"pattern": "("}}}"#, "#/properties/a/pattern"),
        (r#"{"patternProperties": {"(?x)a # b": {}}}"#, "#/patternProperties/(?x)a # b"),
        (r#"{"properties": {"a": {"$ref": "https://elsewhere.example/x"}}}"#, "#/properties/a/$ref"),
        (r#"{"properties": {"a": {"$ref": "file:///etc/passwd"}}}"#, "#/properties/a/$ref"),
        (r##"{"properties": {"a": {"$ref": "#/$defs/b"}}}"##, "#/properties/a/$ref"),
        (r##"{"properties": {"a": {"$ref": "#"}}}"##, "#"),
        (
            r##"{"properties": {"default": {"items": {"$ref": "#/properties/default"}}}}"##,
            "#/properties/default",
        ),
        (r##"{"$defs": {"%61": {}, "a": {"items": {"$ref": "#/$defs/%61"}}}}"##, "#/$defs/a/items/$ref"),
        (r#"{"minProperties": 1}"#, "#/minProperties"),
        (r#"{"allOf": [{}, {"required": ["a"]}]}"#, "#/allOf/1/required"),
        (r#"{"if": {"required": ["a"]}, "then": {"properties": {"b": {}}}}"#, "#/if/required"),
        (
            r##"{"$ref": "#/$defs/a", "properties": {}, "$defs": {"a": {"required": ["b"]}}}"##,
            "#/$defs/a/required",
        ),
        (
            r##"{"$ref": "#/$defs/a", "$defs": {"a": {"$ref": "#/$defs/b"}, "b": {"$ref": "#/$defs/a"}}}"##,
            "#/$defs/a",
        ),
        (r#"{"required": 1}"#, "#/required"),
        (r#"{"$schema": "http://json-schema.org/draft-07/schema#"}"#, "#/$schema"),
        (&doubling, "#"),
        (&heavy, "#/properties/a/allOf/0/pattern"),
    ] {
        let refused = parse(text).expect_err(text);
        assert_eq!(refused.location, location, "{refused}");
    }
}
