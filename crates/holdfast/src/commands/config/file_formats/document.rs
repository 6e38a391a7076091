//! Values as a JSON, YAML or TOML document, with types and descriptions where they are needed ([`Annotated`]).

use super::{EntryError, Source, Values, kind};
use crate::commands::config::parse_value;
use holdfast_api::{ValueBody, config_display, exact_json};
use holdfast_client::render::Keys;
use holdfast_formats::{Annotated, Fault, Fields, Format, Respelled, is_annotated};
use holdfast_types::{ConfigKey, ValueKind};
use serde_json::Value as Json;
use std::iter::successors;

/// The values for a document.
pub fn fields(values: &Values) -> Fields {
    let mut fields = Fields::new();
    for (key, body) in values {
        let ValueBody { value, description, tags, .. } = body.clone();
        let annotated = Annotated { kind: Some(kind(body)), value, description, tags };
        fields.insert(key.to_string(), annotated.write());
    }
    fields
}

/// Parses a document. With [`Keys::Levels`] its levels become slashes in keys; annotated values and empty objects are
/// values.
///
/// # Errors
/// It is invalid, or has a duplicate key.
pub fn read(format: Format, text: &str, keys: Keys) -> Result<Source, Fault> {
    let document = holdfast_formats::read(format, text)?;
    let mut source = Source::default();

    let mut pending = Vec::from_iter(document.fields);
    while let Some((name, value)) = pending.pop() {
        match value {
            Json::Object(level) if keys == Keys::Levels && !level.is_empty() && !is_annotated(&level) => {
                pending.extend(level.into_iter().map(|(field, value)| (format!("{name}/{field}"), value)));
            }
            value => {
                let key = name.parse::<ConfigKey>().map_err(EntryError::Key);
                if key.as_ref().is_ok_and(|key| source.has(key)) {
                    return Err(Fault { position: None, what: format!("duplicate key {name}") });
                }
                source.add(&name, key, body(value));
            }
        }
    }

    for respelled in document.respelled {
        add_respelled(&mut source, format, respelled);
    }
    Ok(source)
}

/// Reports a new spelling if the value stays a number. If its type is still open, keeps it for the import to decide.
fn add_respelled(source: &mut Source, format: Format, respelled: Respelled) {
    // A respelled value can be inside of the value of a key.
    let mut names = successors(Some(&*respelled.key), |name| name.rsplit_once('/').map(|(parent, _)| parent));
    let owner = names.find_map(|name| source.values.get_key_value(name));
    let owner_kind = owner.map(|(_, body)| kind(body));

    // JSON has no unquoted text.
    if format == Format::Json || owner_kind == Some(ValueKind::Number) {
        source.notes.push(super::respelled_note(&respelled.key, &respelled));
    } else if let Some((key, _)) = owner
        && (owner_kind == Some(ValueKind::Json) || source.keys_with_guessed_type.contains(key))
    {
        source.respelled.entry(key.clone()).or_default().push(respelled);
    }
}

fn body(value: Json) -> Result<ValueBody, EntryError> {
    if exact_json::is_lost(&value) {
        return Err(EntryError::LongNumber);
    }
    let Annotated { kind: given, value, description, tags } =
        Annotated::read(value).map_err(EntryError::Annotations)?;
    let kind = given.unwrap_or_else(|| holdfast_formats::kind(&value));
    let bytes = match (kind, &value) {
        (ValueKind::Binary, value) => config_display::decoded(value).ok_or(EntryError::NotBase64)?,
        (ValueKind::Json, value) => value.to_string().into_bytes(),
        (_, Json::String(text)) => text.clone().into_bytes(),
        (ValueKind::Number | ValueKind::Boolean, value) => value.to_string().into_bytes(),
        (kind, _) => return Err(EntryError::NotString { kind }),
    };
    let body = parse_value::body(kind, &bytes)?;
    Ok(ValueBody { kind: given, description, tags, ..body })
}

#[cfg(test)]
mod tests {
    use super::{super::samples, *};
    use holdfast_golden::assert_wording;

    /// All values of a source; invalid ones fail the test.
    fn all(format: Format, text: &str, keys: Keys) -> Result<Values, Fault> {
        let source = read(format, text, keys)?;
        match source.rejected.first() {
            Some(left) => Err(Fault { position: None, what: format!("{}: {}", left.at, left.why) }),
            None => Ok(source.values),
        }
    }

    fn json(text: &str) -> Result<Values, Fault> {
        all(Format::Json, text, Keys::Whole)
    }

    #[test]
    fn skips_invalid_entries_and_reads_the_rest() {
        let text = r#"{"good": 1, "a b": 2, "n": {"kind": "number", "value": "x"}}"#;
        for (format, keys) in [
            (Format::Json, Keys::Whole),
            (Format::Json, Keys::Levels),
            (Format::Yaml, Keys::Whole),
            (Format::Yaml, Keys::Levels),
        ] {
            let source = read(format, text, keys).expect("a document");
            assert_eq!(source.values.keys().map(ConfigKey::as_str).collect::<Vec<_>>(), ["good"]);
            let mut left: Vec<&str> = source.rejected.iter().map(|left| left.at.as_str()).collect();
            left.sort_unstable();
            assert_eq!(left, ["a b", "n"]);
            assert!(source.has(&"n".parse().expect("a key")), "it says something of it");
        }
    }

    #[test]
    fn document_round_trips() {
        for values in [samples::values(), Values::new()] {
            for format in [Format::Json, Format::Yaml, Format::Toml] {
                let mut values = values.clone();
                // TOML has no `null`.
                values.retain(|_, body| format != Format::Toml || !body.value.to_string().contains("null,"));
                let text = holdfast_formats::write(format, &fields(&values)).expect("it holds them").text;
                let read = all(format, &text, Keys::Whole).expect("its own document");
                assert_eq!(samples::complete(&read), samples::complete(&values), "{text}");
            }
        }
        let text = holdfast_formats::write(Format::Yaml, &fields(&samples::values())).expect("YAML").text;
        assert!(text.contains("\nb.d: -1.5\n"), "what is plain stands as itself: {text}");
    }

    #[test]
    fn big_integer_is_rejected_in_json_and_else_kept_as_text() {
        let number = "9".repeat(39);
        let text = format!("{{\"a\": 1, \"b\": [-{number}]}}");
        let fault = json(&text).expect_err("it would be rounded");
        assert_wording!("long integer", fault.what);
        let read = all(Format::Yaml, &text, Keys::Whole).expect("YAML");
        assert_eq!(read["b"].value, serde_json::json!([format!("-{number}")]));
        assert_eq!(
            json(&format!("{{\"b\": \"{number}\"}}")).expect("a string")["b"].value,
            Json::from(number)
        );
    }

    #[test]
    fn nesting_optionally_maps_to_key_slashes() {
        let yaml =
            "db:\n  pool: {size: 5}\n  password: {kind: secret, value: hunter2}\n  hosts: [a, b]\non: {}\n";
        let values = all(Format::Yaml, yaml, Keys::Levels).expect("values");
        let found: Vec<_> = values.iter().map(|(key, body)| (key.as_str(), kind(body))).collect();
        let wanted = [
            ("db/hosts", ValueKind::Json),
            ("db/password", ValueKind::Secret),
            ("db/pool/size", ValueKind::Number),
            ("on", ValueKind::Json),
        ];
        assert_eq!(found, wanted);
        for (text, label, key) in [
            (r#"{"a/b": 1, "a": {"b": 2}}"#, "key both flat and nested", "a/b"),
            (r#"{"a": {"b c": 2}}"#, "key with a space", "b c"),
            (r#"{"a": {"b": 1, "b": 2}}"#, "key twice", "b"),
        ] {
            let fault = all(Format::Json, text, Keys::Levels).expect_err(text);
            assert_wording!(label, fault.what);
            assert!(fault.what.contains(key), "{text}: {fault:?}");
        }
    }

    #[test]
    fn reports_normalized_numbers() {
        let respelled = |format, text| {
            let source = read(format, text, Keys::Whole).expect("a document");
            (source.notes, source.respelled.into_keys().map(|key| key.to_string()).collect::<Vec<_>>())
        };
        let note = |line, key| {
            let what = "3.10 is a number and becomes 3.1; quote it to keep its spelling";
            vec![format!("line {line}: {key}: {what}")]
        };
        assert_eq!(respelled(Format::Json, "{\n\"python\": 3.10}"), (note(2, "python"), vec![]));
        assert_eq!(respelled(Format::Yaml, "python: 3.10\n"), (vec![], vec!["python".to_owned()]));
        let found = "python:\n  kind: number\n  value: 3.10\n";
        assert_eq!(respelled(Format::Yaml, found), (note(3, "python/value"), vec![]));
    }

    #[test]
    fn parse_error_includes_location() {
        let twice = json("{\n  \"a\": 1,\n  \"a\": 2\n}").expect_err("twice");
        assert_eq!((twice.position.map(|at| at.0), &*twice.what), (Some(3), "duplicate key a"));
        let key = json("{\n  \"a//b\": 1}").expect_err("no key");
        assert_wording!("invalid key", key.what);
        assert!(key.what.contains("\"a//b\""), "{}", key.what);
        let kind = json(r#"{"a": {"kind": "number", "value": "x"}}"#).expect_err("no number");
        assert_wording!("value of another kind", kind.what);
        let base64 = json(r#"{"a": {"kind": "binary", "value": "!"}}"#).expect_err("no base64");
        assert_eq!(base64.what, "a: it is not base64");
    }
}
