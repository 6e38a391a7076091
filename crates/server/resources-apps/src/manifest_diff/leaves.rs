//! A manifest as a flat list of paths and values. It is made from the serialized manifest, so it has every field.

use holdfast_types::{hex, manifest::Manifest};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use toml::{Table, Value};

/// A longer text is shown by its size and hash.
const SHOWN_BYTES_MAX: usize = 512;
/// What stands between that size and the hash.
const BEFORE_HASH: &str = ", sha256:";
/// The keys that identify an element of a list. Of the first row whose first key it has, all count.
const IDENTITIES: [&[&str]; 5] = [&["name"], &["listen"], &["host", "path"], &["process", "path"], &["path"]];

/// Paths with their values, in the order of the manifest's type.
pub type Flat = Vec<(String, String)>;

/// All values of a manifest but the name of its app and its schema.
pub fn of(manifest: &Manifest) -> Flat {
    let mut leaves = Flat::new();
    // Unlike JSON's, a table of TOML keeps its order. What it cannot hold is in no valid manifest.
    for (key, value) in Table::try_from(manifest).unwrap_or_default() {
        if !["schema", "app"].contains(&key.as_str()) {
            add(key, value, &mut leaves);
        }
    }
    // A task shares its type with processes, but has no replicas.
    leaves.retain(|(path, _)| !manifest.tasks.keys().any(|name| *path == format!("tasks.{name}.replicas")));
    leaves
}

/// Whether a path is that of the content of a mounted file.
pub(super) fn is_file_content(path: &str) -> bool {
    path.ends_with(".content")
}

/// The size alone of a value that is shown by its size and hash.
pub(super) fn without_hash(value: &str) -> String {
    value.split_once(BEFORE_HASH).map_or(value, |(size, _)| size).to_owned()
}

fn add(path: String, value: Value, leaves: &mut Flat) {
    match value {
        Value::Table(table) => {
            for (key, field) in table {
                add(format!("{path}.{key}"), field, leaves);
            }
        }
        // An empty list of capabilities differs from none.
        Value::Array(_) if path.ends_with(".sandbox.capabilities") => leaves.push((path, shown(value))),
        Value::Array(elements) if elements.iter().all(Value::is_table) => add_tables(&path, elements, leaves),
        Value::String(text)
            if is_file_content(&path) || text.contains('\n') || text.len() > SHOWN_BYTES_MAX =>
        {
            let hash = hex::encode(&Sha256::digest(&text)[..8]);
            leaves.push((path, format!("{} bytes{BEFORE_HASH}{hash}", text.len())));
        }
        other => leaves.push((path, shown(other))),
    }
}

/// Adds a list of tables, each under its identity. A table without a unique identity also gets its index.
fn add_tables(list_path: &str, elements: Vec<Value>, leaves: &mut Flat) {
    let mut taken_ids = BTreeSet::new();
    for (index, mut element) in elements.into_iter().enumerate() {
        let mut id = element.as_table_mut().map(take_identity).unwrap_or_default();
        let is_unique = !id.is_empty() && taken_ids.insert(id.clone());
        if !is_unique {
            id = format!("{id}[{index}]");
        }

        // A table with nothing but its identity still needs a leaf, so that its arrival is a difference.
        let path = format!("{list_path}.{id}");
        let count_before = leaves.len();
        add(path.clone(), element, leaves);
        if leaves.len() == count_before {
            leaves.push((path, "declared".to_owned()));
        }
    }
}

/// Removes the keys that identify an element, and returns their values.
fn take_identity(element: &mut Table) -> String {
    let keys = IDENTITIES.into_iter().find(|keys| element.contains_key(keys[0])).unwrap_or_default();
    keys.iter().filter_map(|key| element.remove(*key)).map(shown).collect()
}

fn shown(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}
