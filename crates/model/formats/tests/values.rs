//! Awkward values round-trip in each format, and common parsers read them the same way.
//!
//! They are in `values.json`; the CLI tests send the same values through every input and output format.

use holdfast_formats::{Fields, Format, dotenv, read, without_line_end, write};
use holdfast_golden::assert_wording;
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, path::Path, process::Command};

const VALUES: &str = include_str!("values.json");

/// Each value under its own key. The strings are also used as keys, under `names`.
fn values() -> Fields {
    let values: Vec<Value> = serde_json::from_str(VALUES).expect("JSON");
    let names = values.iter().filter_map(Value::as_str).zip(0..);
    let names: Fields = names.map(|(name, nth)| (name.to_owned(), nth.into())).collect();
    let mut fields: Fields =
        values.into_iter().zip(0..).map(|(value, nth)| (format!("v{nth:03}"), value)).collect();
    fields.insert("names".to_owned(), names.into());
    fields
}

fn has_null(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.iter().any(has_null),
        Value::Object(fields) => fields.values().any(has_null),
        _ => false,
    }
}

/// The values that TOML can represent: it has no `null`, and no integer above 63 bits.
fn for_toml() -> Fields {
    values().into_iter().filter(|(_, value)| !has_null(value) && *value != json!(u64::MAX)).collect()
}

#[test]
fn documents_round_trip() {
    for (format, fields) in [(Format::Json, values()), (Format::Yaml, values()), (Format::Toml, for_toml())] {
        let text = write(format, &fields).expect("it holds them").text;
        let read = read(format, &text).unwrap_or_else(|fault| panic!("{format:?}: {fault}\n{text}"));
        for (key, value) in &fields {
            assert_eq!(read.fields.get(key), Some(value), "{format:?} {key}\n{text}");
        }
        assert_eq!((read.fields.len(), read.respelled.len()), (fields.len(), 0), "{format:?}");
    }
    let written = write(Format::Env, &values()).expect("it holds them");
    let found = dotenv::read(&written.text).expect("lines");
    let found: BTreeMap<String, String> = found.into_iter().map(|found| (found.name, found.text)).collect();
    let mut wanted = dotenv::variables(&values()).expect("variables");
    wanted.retain(|name, _| !written.left_out.contains(name));
    assert_eq!(found, wanted);
}

/// Equality with numbers compared as floats: JavaScript rounds integers above 53 bits.
fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64() == other.as_f64(),
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same(one, other))
        }
        (Value::Object(one), Value::Object(other)) => {
            let has = |(name, value)| other.get(name).is_some_and(|other| is_same(value, other));
            one.len() == other.len() && one.iter().all(has)
        }
        (one, other) => one == other,
    }
}

fn output(command: &mut Command) -> Vec<u8> {
    let output = command.output().expect("it is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[test]
fn fm_cfg11_third_party_parsers_agree_on_output() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let scripts = root.join("tests/readers");
    let modules = root.join("../../../target/tools/readers");
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let variables = dotenv::variables(&values()).expect("variables");
    let written = write(Format::Env, &values()).expect("it holds them");
    fs::write(dir.join("values.env"), &written.text).expect("written");
    fs::write(dir.join("values.yaml"), write(Format::Yaml, &values()).expect("written").text)
        .expect("written");
    fs::write(dir.join("values.toml"), write(Format::Toml, &for_toml()).expect("written").text)
        .expect("written");

    let mut read: BTreeMap<String, Fields> = BTreeMap::new();
    let python = output(Command::new("/usr/bin/python3").arg(scripts.join("read.py")).arg(dir));
    read.extend(serde_json::from_slice::<BTreeMap<_, _>>(&python).expect("JSON"));
    let node = output(Command::new("node").arg(scripts.join("read.js")).arg(dir).arg(&modules));
    read.extend(serde_json::from_slice::<BTreeMap<_, _>>(&node).expect("JSON"));
    let mut shell = Command::new("sh");
    shell.args(["-c", "set -a; . ./values.env; exec env -0"]).current_dir(dir);
    let shell = String::from_utf8(output(&mut shell)).expect("text");
    let shell = shell.split('\0').filter_map(|line| line.split_once('='));
    let shell: Fields = shell.map(|(name, text)| (name.to_owned(), text.into())).collect();
    read.insert("sh".to_owned(), shell);

    let texts = variables.into_iter().filter(|(name, _)| !written.left_out.contains(name));
    let texts: Fields = texts.map(|(name, text)| (name, text.into())).collect();
    let mut wrong = Vec::new();
    for (reader, found) in &read {
        let wanted = match reader.as_str() {
            "PyYAML" | "yaml" | "js-yaml" | "js-yaml 4" => values(),
            "tomllib" => for_toml(),
            _ => texts.clone(),
        };
        let is_shell = reader == "sh";
        for (key, value) in wanted.iter().filter(|(key, _)| is_shell || !written.shell_only.contains(key)) {
            if !found.get(key).is_some_and(|found| is_same(found, value)) {
                wrong.push(format!("{reader}: {key} is {value}, and was read as {:?}", found.get(key)));
            }
        }
        // A shell has its own environment as well.
        let more = found.keys().filter(|key| !is_shell && !wanted.contains_key(*key));
        wrong.extend(more.map(|key| format!("{reader}: {key} was never written")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(read.len() >= 8, "every reader ran: {:?}", read.keys());
    let lost = written.shell_only.len() + written.left_out.len();
    assert!((5..25).contains(&lost), "most values have a writing for all: {:?}", written.lost());
}

#[test]
fn unquoted_yaml_scalars_keep_their_spelling() {
    let spelled = [
        "0644",
        "0301234",
        "3.10",
        "81111e1",
        "1_000",
        "0x1F",
        "0o17",
        "NO",
        "yes",
        "on",
        "12:30:45",
        "2026-12-24",
        "1.5.0",
        ".inf",
        "1e5",
        "-0",
        "+5",
        ".5",
        "123456789012345678901",
    ];
    for text in spelled {
        let found = read(Format::Yaml, &format!("a: {text}\nb: [{text}]\n")).expect("YAML").fields;
        assert_eq!((&found["a"], &found["b"]), (&json!(text), &json!([text])), "{text}");
    }
    for (text, value) in [("20", json!(20)), ("-1.5", json!(-1.5)), ("True", json!(true)), ("~", json!(null))]
    {
        assert_eq!(read(Format::Yaml, &format!("a: {text}\n")).expect("YAML").fields["a"], value, "{text}");
    }
    for (text, value) in [
        ("2026-12-24", json!("2026-12-24")),
        ("2026-12-24 18:00:00+01:00", json!("2026-12-24 18:00:00+01:00")),
        ("18:00:00", json!("18:00:00")),
        ("3.10", json!("3.10")),
        ("1.5", json!(1.5)),
        ("1_000", json!(1000)),
        ("0x1F", json!(31)),
        ("inf", json!("inf")),
    ] {
        assert_eq!(read(Format::Toml, &format!("a = {text}\n")).expect("TOML").fields["a"], value, "{text}");
    }
}

#[test]
fn reports_normalized_numbers_with_line_and_key() {
    let list = |format, text| {
        let all = read(format, text).expect("a document").respelled.into_iter();
        let one = |each: holdfast_formats::Respelled| {
            format!("{} {} {} {}", each.line, each.key, each.spelled, each.value)
        };
        all.map(one).collect::<Vec<_>>()
    };
    assert_eq!(list(Format::Json, "{\n\"a\": 1.5, \"b\": [1,\n3.10], \"c\": \"3.10\"}"), ["3 b 3.10 3.1"]);
    assert_eq!(list(Format::Yaml, "a:\n  b: 3.10\n  c: '3.10'\n"), ["2 a/b 3.10 3.1"]);
    assert_eq!(list(Format::Toml, "[a]\nb = 3.10\nc = 1.5\n"), ["2 a/b 3.10 3.1"]);
}

#[test]
fn parses_handwritten_yaml_within_limits() {
    let text = "base: &base {a: 1, b: 2}\nown:\n  <<: *base\n  b: 3\nlist: [*base]\nfolded: >-\n  a\n  b\n!!str 5: x\n";
    let found = read(Format::Yaml, text).expect("YAML").fields;
    assert_eq!((&found["own"], &found["list"]), (&json!({"a": 1, "b": 3}), &json!([{"a": 1, "b": 2}])));
    assert_eq!((&found["folded"], &found["5"]), (&json!("a b"), &json!("x")));
    let levels = (1..30).map(|nth| format!("a{nth}: &a{nth} [*a{0}, *a{0}, *a{0}, *a{0}]\n", nth - 1));
    let laughs = format!("a0: &a0 [x]\n{}", levels.collect::<String>());
    for (text, position, why) in [
        (laughs.as_str(), None, "endless aliases"),
        ("a: 1\nb: 2\na: 3\n", Some((3, 1)), "key twice"),
        ("a: {b: 1, b: 2}\n", Some((1, 11)), "key twice in a flow mapping"),
        ("a: 1\n---\nb: 2\n", Some((2, 1)), "two documents"),
        ("a: !vault x\n", Some((1, 11)), "tag"),
        ("[a]: 1\n", Some((1, 1)), "list as a key"),
        ("a: &a [*a]\n", None, ""),
        ("- a\n", None, "list as the document"),
        ("", None, "empty document"),
        ("a: [1,\nb: 2\n", None, ""),
    ] {
        let fault = read(Format::Yaml, text).expect_err(text);
        assert!(position.is_none() || fault.position == position, "{text}: {fault:?}");
        if !why.is_empty() {
            assert_wording!(why, fault.what);
        }
    }
}

#[test]
fn parses_handwritten_dotenv() {
    let text = "# a comment\n\nexport PORT=8080 # the port\nNAME = two words \nKEY='a\nb' \nQ=\"a\\nb \\\"c\\\"\"\nNONE=\n\
                W='it'\\''s'\"x\"\nNO= # one\nHASH=a#b\n";
    let found = dotenv::read(text).expect("lines");
    let found: Vec<_> =
        found.iter().map(|found| (found.name.as_str(), found.text.as_str(), found.line)).collect();
    let wanted = [
        ("HASH", "a#b", 11),
        ("KEY", "a\nb", 5),
        ("NAME", "two words", 4),
        ("NO", "", 10),
        ("NONE", "", 8),
        ("PORT", "8080", 3),
        ("Q", "a\nb \"c\"", 7),
        ("W", "it'sx", 9),
    ];
    assert_eq!(found, wanted);
    for (text, line, why) in [
        ("A=1\n\nhunter2\n", 3, "line without a value"),
        ("A='x\ny'\nB='hunter2\n", 3, "open quote"),
        ("A=1\nB=x$hunter2", 2, "variable that is not set"),
        ("A='x' hunter2", 1, "text after a quote"),
    ] {
        let fault = dotenv::read(text).expect_err(text);
        assert_eq!(fault.position, Some((line, 1)), "{text:?}");
        assert_wording!(why, fault.what);
        assert!(!fault.what.contains("hunter2"), "{fault:?}");
    }
}

#[test]
fn strips_trailing_newline_only_from_single_line() {
    for (file, value) in [
        ("a\n", "a"),
        ("a\r\n", "a"),
        ("a", "a"),
        ("\n", ""),
        ("", ""),
        ("a\nb\n", "a\nb\n"),
        ("a\n\n", "a\n\n"),
        ("a\0\n", "a\0\n"),
    ] {
        assert_eq!(without_line_end(file.as_bytes()), value.as_bytes(), "{file:?}");
    }
    assert_eq!(without_line_end(&[255, b'\n']), [255, b'\n']);
}
