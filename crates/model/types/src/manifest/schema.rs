//! The JSON Schema of a manifest, derived from its type, and the keys that it describes.

use super::Manifest;
use schemars::generate::SchemaSettings;
use serde_json::Value;
use std::sync::LazyLock;

/// The keys that a task has and a process has not.
pub static TASK_KEYS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let schema = json_schema();
    let process_keys = &schema["properties"]["processes"]["additionalProperties"]["properties"];
    let task_keys = &schema["properties"]["tasks"]["additionalProperties"]["properties"];

    let names = task_keys.as_object().into_iter().flat_map(|keys| keys.keys());
    names.filter(|key| process_keys.get(key).is_none()).cloned().collect()
});

/// Whether a key is one of [`TASK_KEYS`].
pub fn is_task_key(key: &str) -> bool {
    TASK_KEYS.iter().any(|own| own == key)
}

/// The schema of a manifest in the API. It has no references, so it can be part of another document.
pub fn json_schema() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    settings.into_generator().into_root_schema_for::<Manifest>().to_value()
}

/// Every key below a schema, with its own. `*` stands for a name or an index: `processes.*.ports.*.name`.
pub fn keys(schema: &Value) -> Vec<(String, &Value)> {
    let mut all = Vec::new();
    for form in forms(schema) {
        let named =
            form["properties"].as_object().into_iter().flatten().map(|(key, own)| (key.as_str(), own));
        let any = [&form["additionalProperties"], &form["items"]].into_iter().filter(|own| own.is_object());
        for (key, own) in named.chain(any.map(|own| ("*", own))) {
            all.push((key.to_owned(), own));
            all.extend(keys(own).into_iter().map(|(below, own)| (format!("{key}.{below}"), own)));
        }
    }
    all
}

/// The alternatives of a schema; the schema itself if it has none.
pub fn forms(schema: &Value) -> Vec<&Value> {
    match schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        Some(all) => all.iter().flat_map(forms).collect(),
        None => vec![schema],
    }
}

/// The values of an enum; none for other types.
pub fn values(schema: &Value) -> Vec<&str> {
    let forms = forms(schema).into_iter();
    let all = forms.flat_map(|form| form["enum"].as_array().into_iter().flatten().chain([&form["const"]]));
    all.filter_map(Value::as_str).collect()
}
