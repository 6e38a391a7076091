//! The API keeps all that a release has described (docs/reference/releases.md).

use holdfast_tidy::root;
use serde_json::{Value, json};
use std::{fs, process::Command};

/// Keys whose texts may change.
const PROSE: [&str; 4] = ["description", "summary", "title", "version"];

/// The paths of all that `old` has and `new` lacks, and of the requests that need more fields than before.
fn breaks(old: &Value, new: &Value, path: &str) -> Vec<String> {
    match (old, new) {
        (Value::Object(fields), Value::Object(_)) => {
            let binding =
                fields.iter().filter(|(key, value)| !(value.is_string() && PROSE.contains(&key.as_str())));
            let mut found: Vec<String> =
                binding.flat_map(|(key, value)| breaks(value, &new[key], &format!("{path}/{key}"))).collect();
            // Requests are the objects that refuse unknown fields.
            let required = |schema: &Value| schema["required"].as_array().map_or(0, Vec::len);
            if old["additionalProperties"] == false && required(new) > required(old) {
                found.push(format!("{path}/required"));
            }
            found
        }
        (Value::Array(old), Value::Array(new)) => {
            let lost = old
                .iter()
                .enumerate()
                .filter(|(_, old)| !new.iter().any(|new| breaks(old, new, "").is_empty()));
            lost.map(|(index, _)| format!("{path}/{index}")).collect()
        }
        _ if old == new => Vec::new(),
        _ => vec![path.to_owned()],
    }
}

#[test]
fn api_keeps_what_each_release_has_described() {
    let current = serde_json::from_slice(&fs::read(root().join("docs/openapi.json")).unwrap()).unwrap();
    for release in fs::read_dir(root().join("compat")).unwrap() {
        let file = release.unwrap().path().join("openapi.json.gz");
        let frozen = Command::new("gzip").arg("-dc").arg(&file).output().unwrap().stdout;
        assert_eq!(
            breaks(&serde_json::from_slice(&frozen).unwrap(), &current, ""),
            [""; 0],
            "{}",
            file.display()
        );
    }
}

#[test]
fn additions_are_compatible_and_removals_are_not() {
    let old = json!({ "additionalProperties": false, "title": "Old", "properties": { "version": { "enum": ["a", "b"] } } });
    let mut new = json!({ "additionalProperties": false, "properties": { "version": { "enum": ["c", "b", "a"] }, "more": {} } });
    assert_eq!(breaks(&old, &new, ""), [""; 0]);
    new["properties"]["version"]["enum"] = json!(["a"]);
    new["required"] = json!(["more"]);
    assert_eq!(breaks(&old, &new, ""), ["/properties/version/enum/1", "/required"]);
}
