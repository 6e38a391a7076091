//! Values of configuration as requests give them.

use holdfast_api::ValueBody;
use holdfast_domain::{
    config::{Expect, InvalidValue, Put, Value},
    state::{Entry, EntryContent},
};
use holdfast_resources_config::from_api::{self, expect_unchanged};
use holdfast_types::{EventId, ValueKind};
use serde_json::{Value as Json, json};
use std::sync::Arc;

fn made(kind: Option<ValueKind>, value: Json) -> Result<(ValueKind, Vec<u8>), InvalidValue> {
    let body = ValueBody { kind, value, description: None, tags: None };
    from_api::value(&body, None, false).map(|value| (value.kind, value.bytes.as_bytes().to_vec()))
}

#[test]
fn infers_value_kind_from_json() {
    for (given, kind, previous) in [
        (json!("a"), ValueKind::String, "a"),
        (json!("a\nb"), ValueKind::Text, "a\nb"),
        (json!("a\tb"), ValueKind::Text, "a\tb"),
        (json!(1.5), ValueKind::Number, "1.5"),
        (json!(true), ValueKind::Boolean, "true"),
        (json!({ "b": 1, "a": [] }), ValueKind::Json, r#"{"a":[],"b":1}"#),
    ] {
        assert_eq!(made(None, given), Ok((kind, previous.as_bytes().to_vec())));
    }
}

#[test]
fn unchanged_secret_does_not_overwrite_newer_version() {
    let secret = Value::new(ValueKind::Secret, b"a", "", &[]).expect("a secret");
    let sealed = Arc::new(secret.sealed(&vec![1].into()));
    let held = EntryContent::Value(sealed.clone());
    let entry = Entry { version: 7, release: 1, event: EventId::new(1), held };
    assert_eq!(expect_unchanged(Some(&entry), &Put::Set(sealed)), Some(Expect::Version(7)));
    assert_eq!(expect_unchanged(Some(&entry), &Put::Set(secret.into())), None, "a new value");
}

#[test]
fn rejects_value_that_does_not_match_kind() {
    assert_eq!(made(Some(ValueKind::Binary), json!("AAEC")), Ok((ValueKind::Binary, vec![0, 1, 2])));
    assert_eq!(made(Some(ValueKind::Number), json!("12")), Ok((ValueKind::Number, b"12".to_vec())));
    for (kind, value) in [
        (ValueKind::Binary, json!("no base64!")),
        (ValueKind::Binary, json!(1)),
        (ValueKind::String, json!(["a"])),
        (ValueKind::Number, json!("a")),
        (ValueKind::Boolean, json!(1)),
    ] {
        assert!(made(Some(kind), value.clone()).is_err(), "{kind} {value}");
    }
}
