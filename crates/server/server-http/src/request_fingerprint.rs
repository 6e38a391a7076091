//! Hashes of requests: two requests with the same intent have the same hash, whatever their spaces and order of keys.

use crate::{
    extract::{self, RawRequest},
    response::Result,
};
use axum::extract::Query;
use holdfast_api::ValueWriteQuery;
use holdfast_types::ValueKind;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Fields that are not hashed: the hash goes into the log, and a reader of the log could test passwords against a fast
/// hash.
const NOT_HASHED: [&str; 3] = ["password", "current", "code"];

/// The objects whose values are not hashed for the same reason. The names of their fields are.
const NAMES_HASHED: [&str; 2] = ["secrets", "credentials"];

/// SHA-256 over method, path, query and the canonical body.
pub(crate) fn fingerprint(request: &RawRequest) -> Result<[u8; 32]> {
    let mut hash = Sha256::new();
    hash.update(request.parts.method.as_str());
    hash.update(b"\n");
    hash.update(request.parts.uri.path());
    if let Some(query) = request.parts.uri.query().filter(|query| !query.is_empty()) {
        hash.update(b"?");
        hash.update(query);
    }
    hash.update(b"\n");
    if request.is_raw() {
        // An invalid query is refused later.
        let query = Query::<ValueWriteQuery>::try_from_uri(&request.parts.uri);
        if query.is_ok_and(|Query(query)| query.kind != Some(ValueKind::Secret)) {
            hash.update(&request.body);
        }
        return Ok(hash.finalize().into());
    }
    let mut value: Value = extract::json(&request.body)?;
    strip_passwords(&mut value);
    // The act that replaces a backup store has the store's fields in an object.
    value.get_mut("store").into_iter().for_each(strip_passwords);
    strip_secrets(&mut value);
    let mut canonical = Vec::with_capacity(request.body.len());
    canonicalise(&value, &mut canonical);
    hash.update(&canonical);
    Ok(hash.finalize().into())
}

fn strip_passwords(body: &mut Value) {
    let Some(fields) = body.as_object_mut() else { return };
    NOT_HASHED.iter().for_each(|secret| drop(fields.remove(*secret)));
    for name in NAMES_HASHED {
        let named = fields.get_mut(name).and_then(Value::as_object_mut);
        named.into_iter().flat_map(serde_json::Map::values_mut).for_each(|value| drop(value.take()));
    }
}

/// Removes the text of every configuration value that is a secret.
fn strip_secrets(body: &mut Value) {
    match body {
        Value::Object(fields) => {
            if fields.get("kind").and_then(Value::as_str) == Some(ValueKind::Secret.as_str()) {
                fields.remove("value");
            }
            fields.values_mut().for_each(strip_secrets);
        }
        Value::Array(items) => items.iter_mut().for_each(strip_secrets),
        _ => {}
    }
}

/// JSON with sorted keys and no spaces.
pub(crate) fn canonicalise(value: &Value, to: &mut Vec<u8>) {
    match value {
        Value::Object(map) => {
            let sorted: BTreeMap<_, _> = map.iter().collect();
            to.push(b'{');
            for (key, value) in sorted {
                to.extend(Value::String(key.clone()).to_string().bytes());
                to.push(b':');
                canonicalise(value, to);
                to.push(b',');
            }
            to.push(b'}');
        }
        Value::Array(values) => {
            to.push(b'[');
            for value in values {
                canonicalise(value, to);
                to.push(b',');
            }
            to.push(b']');
        }
        leaf => to.extend(leaf.to_string().bytes()),
    }
}
