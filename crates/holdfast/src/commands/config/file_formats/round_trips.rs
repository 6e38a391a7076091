//! Each awkward value through every pair of ways out of a namespace and into one: it means the same.

use super::*;
use crate::commands::config::import::map_variables;
use holdfast_api::{ValueRow, config_display::Side};
use holdfast_client::{Client, Platform, Settings, render};
use holdfast_formats::{Annotated, without_line_end};
use holdfast_types::EventId;
use serde_json::Value as Json;
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// The same ones that real parsers are given.
const VALUES: &str = include_str!("../../../../../model/formats/tests/values.json");

fn values() -> Values {
    let values: Vec<Json> = serde_json::from_str(VALUES).expect("JSON");
    let one = |(value, nth): (Json, usize)| {
        let kind = Some(holdfast_formats::kind(&value));
        let body = ValueBody { kind, value, description: Some(String::new()), tags: Some(Vec::new()) };
        (format!("group.{}/v{nth}", nth % 7).parse().expect("a key"), body)
    };
    values.into_iter().zip(0..).map(one).collect()
}

/// As clients and an import get them.
fn rows(values: &Values) -> Vec<ValueRow> {
    let row = |(key, body): (&ConfigKey, &ValueBody)| ValueRow {
        key: key.clone(),
        kind: kind(body),
        value: body.value.clone(),
        description: String::new(),
        tags: Vec::new(),
        from: "shop".parse().expect("a namespace"),
        version: 1,
        release: 1,
        event: EventId::ZERO,
        shadows: None,
    };
    values.iter().map(row).collect()
}

fn document(values: &Values) -> holdfast_client::Document {
    let values = rows(values).into_iter().map(|row| (row.key.clone(), Arc::new(row))).collect();
    holdfast_client::Document { values, ..holdfast_client::Document::default() }
}

type TypedValues = BTreeMap<String, (ValueKind, Json)>;

fn typed_values<'v>(values: impl IntoIterator<Item = (&'v ConfigKey, ValueKind, &'v Json)>) -> TypedValues {
    values.into_iter().map(|(key, kind, value)| (key.to_string(), (kind, value.clone()))).collect()
}

fn types_and_values(values: &Values) -> TypedValues {
    typed_values(values.iter().map(|(key, body)| (key, kind(body), &body.value)))
}

/// What a client has that begins with a file.
fn bootstrapped(path: &Path) -> TypedValues {
    let settings = Settings::new("main".parse().expect("a name"), "shop".parse().expect("a namespace"));
    let settings = Settings { bootstrap: Some(path.to_owned()), ..settings };
    let (_client, config) = Client::open(settings, Vec::new(), Platform::default()).expect("it is sound");
    let document = config.snapshot().document.clone();
    typed_values(document.values.values().map(|row| (&row.key, row.kind, &row.value)))
}

/// What `set` makes of what a program is given of each value.
fn after_exec_and_set(values: &Values) -> TypedValues {
    let typed = |(key, body): (&ConfigKey, &ValueBody)| {
        let bytes = Side::from(body).bytes();
        let set = parse_value::body(kind(body), without_line_end(&bytes)).expect("it is of its kind");
        (key.to_string(), (kind(&set), set.value))
    };
    values.iter().map(typed).collect()
}

#[track_caller]
fn assert_same_values(way: &str, found: &TypedValues, wanted: &TypedValues) {
    let differs = wanted.iter().find(|(key, value)| found.get(*key) != Some(value));
    assert_eq!(differs.map(|(key, value)| (key, value, found.get(key))), None, "{way}");
    assert_eq!(found.len(), wanted.len(), "{way}");
}

#[test]
fn values_round_trip_through_every_format() {
    let all = values();
    let dir = tempfile::tempdir().expect("a directory");
    assert!(all.len() >= 100);
    for (name, format, render_format) in [
        ("a.json", Format::Json, holdfast_formats::Format::Json),
        ("a.yaml", Format::Yaml, holdfast_formats::Format::Yaml),
        ("a.toml", Format::Toml, holdfast_formats::Format::Toml),
    ] {
        // TOML has no `null`, and no whole number above 63 bits.
        let mut values = all.clone();
        if format == Format::Toml {
            values.retain(|_, body| toml::Value::try_from(&body.value).is_ok());
        }

        let exported = write(&values, format).expect("it holds them").bytes;
        let rendered =
            render::write(&document(&values), render_format, Keys::Whole).expect("it holds them").text;
        for (command, text) in [("export", exported), ("render", rendered.into_bytes())] {
            let path = dir.path().join(name);
            std::fs::write(&path, text).expect("written");
            let source = read(&path, None, Keys::Whole).expect("a document");
            assert_eq!(
                (source.rejected, source.notes),
                (Vec::new(), Vec::<String>::new()),
                "{command} to {name}"
            );

            // `render` does not escape an object that looks like an annotated value, so it cannot be read back.
            let mut expected = values.clone();
            if command == "render" {
                expected.retain(|_, body| {
                    Annotated::read(body.value.clone()).is_ok_and(|annotated| annotated.value == body.value)
                });
            }

            let mut imported = types_and_values(&source.values);
            imported.retain(|key, _| expected.contains_key(key.as_str()));
            assert_same_values(
                &format!("{command}, {name}, import"),
                &imported,
                &types_and_values(&expected),
            );

            let mut from_bootstrap = bootstrapped(&path);
            from_bootstrap.retain(|key, _| expected.contains_key(key.as_str()));
            assert_same_values(
                &format!("{command}, {name}, bootstrap"),
                &from_bootstrap,
                &types_and_values(&expected),
            );
        }
    }
}

#[test]
fn exported_variables_map_back_to_original_values() {
    let mut all = values();
    let dir = tempfile::tempdir().expect("a directory");

    // `export` and `render` write the same file.
    let exported = write(&all, Format::Dotenv).expect("it holds them").bytes;
    let rendered =
        render::write(&document(&all), holdfast_formats::Format::Env, Keys::Whole).expect("it holds them");
    assert_eq!(exported, rendered.text.as_bytes());

    let path = dir.path().join("a.env");
    std::fs::write(&path, exported).expect("written");
    let source = map_variables(read(&path, None, Keys::Whole).expect("lines"), &rows(&all));

    // `exec` passes every value unchanged.
    let variables = render::variables(&document(&all)).expect("variables");
    for (key, body) in &all {
        let given = variables[&holdfast_api::env_var_names::variable(key.as_str())].as_bytes();
        assert_eq!(given, &*Side::from(body).bytes(), "exec: {key}");
    }

    // An import knows the keys that the file cannot hold, and restores the values of all other keys.
    let has_left_out_keys = !rendered.left_out.is_empty();
    let knows_every_key = all.keys().all(|key| source.has(key));
    assert!(has_left_out_keys && knows_every_key, "--delete would take it away");
    all.retain(|key, _| !rendered.left_out.contains(&holdfast_api::env_var_names::variable(key.as_str())));
    assert_same_values("dotenv, import", &types_and_values(&source.values), &types_and_values(&all));

    // `set` strips the line end from a single line, so such values are left out of the comparison.
    all.retain(|_, body| match &body.value {
        Json::String(text) => without_line_end(text.as_bytes()) == text.as_bytes(),
        _ => true,
    });
    assert_same_values("exec, set", &after_exec_and_set(&all), &types_and_values(&all));
}
