use super::*;
use crate::commands::config::{file_formats::EntryError, parse_value};
use holdfast_api::{ValueBody, WriteRequest};
use holdfast_golden::assert_wording;
use holdfast_types::{EventId, limits};
use serde_json::json;

fn body(text: &str) -> ValueBody {
    parse_value::body(parse_value::detect_kind(text.as_bytes()), text.as_bytes()).expect("a value")
}

fn row(key: &str, text: &str, from: &str) -> ValueRow {
    let body = body(text);
    ValueRow {
        key: key.parse().expect("a key"),
        kind: body.kind.expect("it has a type"),
        value: body.value,
        description: "why".into(),
        tags: Vec::new(),
        from: from.parse().expect("a namespace"),
        version: 3,
        release: 5,
        event: EventId::ZERO,
        shadows: None,
    }
}

#[test]
fn writes_only_changes_and_prunes_only_own_values() {
    let namespace: NamespacePath = "shop/prod".parse().expect("a namespace");
    let mut source = Source::default();
    for (key, text) in [("same", "1"), ("other", "2"), ("new", "3"), ("inherited", "4"), ("shared", "5")] {
        source.values.insert(key.parse().expect("a key"), body(text));
    }
    let rows = vec![
        row("same", "1", "shop/prod"),
        row("other", "1", "shop/prod"),
        row("inherited", "1", "shop"),
        row("shared", "5", "shop"),
        row("gone", "1", "shop/prod"),
        row("above", "1", "shop"),
    ];
    let steps = compare(&namespace, &source, rows.clone(), true);
    let found: Vec<_> = steps.iter().map(|step| (step.edit.key.as_str(), step.edit.expect)).collect();
    assert_eq!(found, [("inherited", None), ("new", Some(0)), ("other", Some(3)), ("gone", Some(3))]);
    assert_eq!(steps[3].edit.put, PutBody::Inherit);
    assert_eq!(compare(&namespace, &source, rows, false).len(), 3);
}

#[test]
fn sends_type_only_when_not_guessed() {
    let mut source = Source::default();
    let key = |text: &str| text.parse().map_err(EntryError::Key);
    source.add("typed", key("typed"), Ok(body("x")));
    source.add_untyped("guessed", key("guessed"), b"x");
    source.add_untyped("kept", key("kept"), b"x");
    let secret =
        ValueRow { kind: ValueKind::Secret, value: serde_json::Value::Null, ..row("kept", "1", "shop") };
    keep_secrets(&mut source, std::slice::from_ref(&secret));
    let steps = compare(&"shop".parse().expect("a namespace"), &source, vec![secret], false);
    let found = |step: &Step| match step.request().put {
        PutBody::Set(body) => body.kind,
        PutBody::Delete | PutBody::Inherit => panic!("it has a value"),
    };
    let kinds: Vec<_> = steps.iter().map(found).collect();
    assert_eq!(kinds, [None, Some(ValueKind::Secret), Some(ValueKind::String)]);
    assert_eq!(steps[0].shown, ["  + guessed = x"]);
    let printed = |step: &Step| serde_json::to_value(step).expect("JSON")["put"]["set"].clone();
    assert_eq!(printed(&steps[0])["kind"], "string");
    assert_eq!(printed(&steps[1]), json!({"kind": "secret", "value": null}), "logs keep this output");
}

#[test]
fn maps_variable_name_to_key_when_unambiguous() {
    let rows = [
        row("db/pool", "8", "shop"),
        row("db/hosts", "[1]", "shop"),
        row("a.b", "1", "shop"),
        row("a/b", "1", "shop"),
        row("c.d", "1", "shop"),
        row("C_D", "1", "shop"),
    ];
    let mut source = Source::default();
    let text = |text: &str| parse_value::body(ValueKind::String, text.as_bytes()).expect("text");
    let given = [("DB_POOL", "20"), ("DB_HOSTS", "[1, 2]"), ("A_B", "2"), ("C_D", "2"), ("NEW", "3")];
    for (name, given) in given {
        source.values.insert(name.parse().expect("a key"), text(given));
    }
    let known = map_variables(source, &rows);
    let found: Vec<_> = known
        .values
        .iter()
        .map(|(key, body)| (key.as_str(), file_formats::kind(body), body.value.to_string()))
        .collect();
    let row = |key, kind, given: &str| (key, kind, given.to_owned());
    assert_eq!(
        found,
        [
            row("C_D", ValueKind::Number, "2"),
            row("NEW", ValueKind::String, "\"3\""),
            row("db/hosts", ValueKind::Json, "[1,2]"),
            row("db/pool", ValueKind::Number, "20"),
        ]
    );
    let left = known.rejected.iter().map(|left| format!("{}: {}", left.at, left.why)).collect::<Vec<_>>();
    assert_eq!(left, ["A_B: a.b and a/b both have this variable"]);
    let steps = compare(&"shop".parse().expect("a namespace"), &known, rows.to_vec(), true);
    assert!(steps.iter().all(|step| is_set(&step.edit)), "keys with the same variable are not deleted");
}

#[test]
fn existing_numbers_and_booleans_keep_type_in_any_spelling() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut yaml = String::new();
    let mut rows = Vec::new();
    let given = [
        (".5", "0.5", "0.5"),
        ("0x1F", "31", "31"),
        ("yes", "true", "true"),
        (
            "{a: 0.50, b: '0.50', c: no}",
            r#"{"a":0.5,"b":"0.50","c":"no"}"#,
            r#"{"a":0.5,"b":"0.50","c":"no"}"#,
        ),
        ("[0.50]", "[0.5]", "[0.5]"),
        ("[0.50, 0.25]", "new", "[0.5,0.25]"),
        ("NO", "new", "\"NO\""),
        ("0644", "420", "\"0644\""),
        ("{kind: string, value: 1.50}", "1.5", "\"1.50\""),
    ];
    for (nth, (given, before, _)) in given.iter().enumerate() {
        yaml += &format!("k{nth}: {given}\n");
        rows.push(row(&format!("k{nth}"), before, "shop"));
    }
    let path = dir.path().join("a.yaml");
    std::fs::write(&path, yaml).expect("written");
    let source = file_formats::read(&path, None, Keys::Whole);
    let mut source = source.unwrap_or_else(|failure| panic!("{}", failure.text()));
    keep_types(&mut source, &rows, None);
    let found: Vec<String> = source.values.values().map(|body| body.value.to_string()).collect();
    assert_eq!(found, given.map(|(_, _, after)| after));
    assert_eq!(source.notes.len(), 6, "each is reported: {:?}", source.notes);
    assert_eq!(compare(&"shop".parse().expect("a namespace"), &source, rows, false).len(), 4);
}

#[test]
fn untyped_source_does_not_expose_existing_secret() {
    let mut source = Source::default();
    let bytes = parse_value::body(ValueKind::Binary, &[0, 255]).expect("bytes");
    let null = parse_value::body(ValueKind::Json, b"null").expect("JSON");
    for (key, body) in [("password", body("12345")), ("pool", body("8")), ("key", bytes), ("null", null)] {
        source.values.insert(key.parse().expect("a key"), body);
    }
    let secret =
        |key| ValueRow { kind: ValueKind::Secret, value: serde_json::Value::Null, ..row(key, "1", "shop") };
    keep_secrets(
        &mut source,
        &[secret("password"), row("pool", "1", "shop"), secret("key"), secret("other"), secret("null")],
    );
    let found =
        |key: &str| source.values.get(key).map(|body| (file_formats::kind(body), body.value.to_string()));
    assert_eq!(found("password"), Some((ValueKind::Secret, "\"12345\"".into())));
    assert_eq!(found("pool"), Some((ValueKind::Number, "8".into())));
    assert_eq!((found("key"), source.rejected.len()), (None, 1));
    assert_eq!(found("null"), None, "a document of a client does not know it");
    assert_wording!("secret without a value", source.rejected[0].why);
    assert_eq!(source.rejected[0].at, "key");
}

#[test]
fn batches_steps_up_to_write_limit() {
    let step = |nth: usize, text: String| {
        let given = ValueBody { description: Some(String::new()), tags: Some(Vec::new()), ..body("x") };
        let value = serde_json::Value::String(text);
        let put = PutBody::Set(ValueBody { kind: Some(ValueKind::String), value, ..given });
        let edit = EditBody { key: format!("k{nth}").parse().expect("a key"), put, expect: None };
        Step::new(edit, Vec::new())
    };
    let note = "\"a\"\n".repeat(100);
    let cut = |steps: &[Step]| {
        let batches = batches(steps, max_edit_bytes(&note));
        for batch in &batches {
            let edits = batch.iter().map(|step| step.edit.clone()).collect();
            let request = WriteRequest { edits, note: format!("{note} (999 of 999)"), only_if: Vec::new() };
            assert!(json_len(&request) as u64 <= limits::REQUEST_BODY.bytes());
        }
        batches.iter().map(|batch| batch.len()).collect::<Vec<_>>()
    };
    let many: Vec<Step> = (0..600).map(|nth| step(nth, "x".into())).collect();
    assert_eq!(cut(&many), [256, 256, 88]);
    let large: Vec<Step> = (0..3).map(|nth| step(nth, "x".repeat(limits::CONFIG_VALUE_BYTES))).collect();
    assert_eq!(cut(&large), [1, 1, 1], "two of them have no room for anything else");
    // Each of these letters is two as it is sent.
    let lines: Vec<Step> = (0..5).map(|nth| step(nth, "\n".repeat(500_000))).collect();
    assert_eq!(cut(&lines), [2, 2, 1]);
    let mut longest = vec![step(0, "x".into()), step(1, "\n".repeat(limits::CONFIG_VALUE_BYTES))];
    let left = preflight::remove_oversized(&mut longest, max_edit_bytes(&note));
    assert_eq!((longest.len(), left.len(), left[0].at.as_str()), (1, 1, "k1"));
}
