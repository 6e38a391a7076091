//! The bootstrap file: values for the very first start, when no server answers and there is no copy yet.
//!
//! A JSON, YAML or TOML document whose keys are those of the configuration:
//!
//! ```toml
//! "db/host" = "10.0.0.7"
//! "db/pool" = 8
//! features = { search = true }
//! ```
//! It is older than any copy: once a server has answered it is not used again.

use crate::document::Document;
use holdfast_api::{ValueRow, exact_json};
use holdfast_formats::{Annotated, Format};
use holdfast_os::{Disk, DiskError};
use holdfast_types::{ConfigKey, EventId, NamespacePath, ValueKind};
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The largest bootstrap file.
const CONFIG_BOOTSTRAP_BYTES: u64 = 8 << 20;

/// The bootstrap file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// The file cannot be read.
    #[error("the bootstrap file: {0}")]
    Disk(#[from] DiskError),
    /// The file is not a document of values.
    #[error("the bootstrap file {}: {why}", path.display())]
    Invalid {
        /// The path of the invalid file.
        path: PathBuf,
        /// A description of the mistake, with its position in the file.
        why: String,
    },
}

/// Reads a bootstrap file for a namespace.
///
/// # Errors
/// The file cannot be read, is too large, or is not a document of values.
pub(crate) fn read(
    disk: &dyn Disk,
    path: &Path,
    namespace: &NamespacePath,
) -> Result<Document, BootstrapError> {
    let size = disk.open_read(path)?.size()?;
    if size > CONFIG_BOOTSTRAP_BYTES {
        return Err(invalid(path, format!("too large: {size} bytes (maximum {})", CONFIG_BOOTSTRAP_BYTES)));
    }

    let bytes = disk.read(path)?;
    let text = std::str::from_utf8(&bytes).map_err(|error| invalid(path, error))?;
    let fields = holdfast_formats::read(format_of(path), text).map_err(|fault| invalid(path, fault))?.fields;

    let mut document = Document::default();
    for (key, value) in fields {
        let key = key.parse::<ConfigKey>().map_err(|error| invalid(path, error))?;
        if exact_json::is_lost(&value) {
            return Err(invalid(path, format!("{key}: {}", exact_json::LOST)));
        }
        let annotated = Annotated::read(value).map_err(|why| invalid(path, format!("{key}: {why}")))?;
        document.values.insert(key.clone(), Arc::new(row(key, annotated, namespace)));
    }
    Ok(document)
}

fn format_of(path: &Path) -> Format {
    let ending = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
    match ending.as_str() {
        "toml" => Format::Toml,
        "yaml" | "yml" => Format::Yaml,
        _ => Format::Json,
    }
}

fn invalid(path: &Path, why: impl ToString) -> BootstrapError {
    BootstrapError::Invalid { path: path.to_owned(), why: why.to_string() }
}

/// A value as servers send it: for a secret, only that it exists.
fn row(key: ConfigKey, annotated: Annotated, namespace: &NamespacePath) -> ValueRow {
    let kind = annotated.kind.unwrap_or_else(|| holdfast_formats::kind(&annotated.value));
    ValueRow {
        key,
        kind,
        value: if kind == ValueKind::Secret { Value::Null } else { annotated.value },
        description: annotated.description.unwrap_or_default(),
        tags: annotated.tags.unwrap_or_default(),
        from: namespace.clone(),
        version: 0,
        release: 0,
        event: EventId::ZERO,
        shadows: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_os::RealDisk;
    use serde_json::json;

    fn load(name: &str, text: &str) -> Result<Document, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("written");
        let namespace = "shop/prod".parse().expect("a namespace");
        read(&RealDisk, &path, &namespace).map_err(|error| error.to_string())
    }

    #[test]
    fn all_formats_parse_to_same_values() {
        let json = load("b.json", r#"{"db/host": "h", "db/pool": 8, "on": true, "f": {"a": ["3.10"]}}"#);
        let toml = load("b.toml", "\"db/host\" = \"h\"\n\"db/pool\" = 8\non = true\nf = { a = [3.10] }\n");
        let yaml = load("b.yaml", "db/host: h\ndb/pool: 8\non: true\nf: {a: [3.10]}\n");
        assert_eq!((&json, &json), (&toml, &yaml));
        let document = json.expect("a document");
        assert_eq!(document.values["db/pool"].value, json!(8));
        assert_eq!((document.event, document.values["f"].kind), (EventId::ZERO, ValueKind::Json));
    }

    #[test]
    fn rejects_invalid_file_with_error_location() {
        for (name, text, why) in [
            ("b.json", "{\n\"a\": }", "line 2"),
            ("b.toml", "a = 1\nb = \n", "line 2"),
            ("b.json", r#"{"a b": 1}"#, "a b"),
            ("b.json", "[1]", "not an object"),
            ("b.json", r#"{"a": 1, "b": [123456789012345678901]}"#, "b: it contains an integer longer"),
        ] {
            let error = load(name, text).expect_err(text);
            assert!(error.contains(why) && error.contains(name), "{text}: {error}");
        }
    }
}
