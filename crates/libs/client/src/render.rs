//! Values as texts that programs read: one document of a namespace, or variables of an environment.
//!
//! The text of a secret is not sent to clients. A document shows that there is one, as `null`; among variables and in
//! TOML, which has no `null`, it is left out.
//!
//! A document keeps each key unchanged, so every namespace has one, and templates, imports and bootstrap files can read
//! it back. With [`Keys::Levels`] it is the nested document of the API instead.

use crate::document::Document;
use holdfast_api::{ValueRow, config_display::Side};
use holdfast_formats::{Fields, dotenv};
pub use holdfast_formats::{Format, Unwritable, Written};
use holdfast_types::ValueKind;
use std::collections::BTreeMap;

/// How a document represents slashes in keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Keys {
    /// Keys stay whole: `db/pool` is a field of the document.
    #[default]
    Whole,
    /// Keys are the document's levels: `pool` is inside of `db`. Secrets are left out.
    Levels,
}

/// A document in a format. Variables have no levels: their names are the same however keys are written.
///
/// # Errors
/// It cannot be written so.
pub fn write(document: &Document, format: Format, keys: Keys) -> Result<Written, Unwritable> {
    let fields = match (format, keys) {
        (Format::Env, _) => for_variables(document),
        (_, Keys::Levels) => holdfast_formats::levels(public_fields(document))?,
        (Format::Toml, Keys::Whole) => public_fields(document),
        (Format::Json | Format::Yaml, Keys::Whole) => json(document),
    };
    holdfast_formats::write(format, &fields)
}

/// All values as one JSON object.
pub fn json(document: &Document) -> Fields {
    document.values.iter().map(|(key, row)| (key.to_string(), row.value.clone())).collect()
}

/// The values that clients receive: all but secrets.
fn public_fields(document: &Document) -> Fields {
    let public = document.values.iter().filter(|(_, row)| row.kind != ValueKind::Secret);
    public.map(|(key, row)| (key.to_string(), row.value.clone())).collect()
}

fn for_variables(document: &Document) -> Fields {
    let public = document.values.iter().filter(|(_, row)| row.kind != ValueKind::Secret);
    public.map(|(key, row)| (key.to_string(), dotenv::value(row.kind, &row.value))).collect()
}

/// The raw bytes of a value, as in its own file.
pub fn bytes(row: &ValueRow) -> Vec<u8> {
    Side::from(row).bytes().into_owned()
}

/// The values as variables.
///
/// # Errors
/// Two keys are one variable, or a value cannot be in one.
pub fn variables(document: &Document) -> Result<BTreeMap<String, String>, Unwritable> {
    dotenv::variables(&for_variables(document))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::document::tests::whole;
    use holdfast_golden::assert_wording;
    use serde_json::{Value, json};
    use std::sync::Arc;

    #[test]
    fn secret_is_null_in_document_and_omitted_in_other_formats() {
        let mut found = Document::default();
        found.apply(whole(1, &[("db", json!(null)), ("db/pool", json!(5))])).expect("taken");
        let written = |found: &Document, format, keys| write(found, format, keys).map(|written| written.text);
        let error =
            written(&found, Format::Json, Keys::Levels).expect_err("two things in one place").to_string();
        assert_wording!("value with keys below it", error);
        assert!(error.contains("db/pool"), "{error}");
        let row = found.values.get_mut("db").expect("a row");
        *row = Arc::new(ValueRow { kind: ValueKind::Secret, value: Value::Null, ..(**row).clone() });
        for (format, keys, text) in [
            (Format::Yaml, Keys::Whole, "db: null\ndb/pool: 5\n"),
            (Format::Yaml, Keys::Levels, "db:\n  pool: 5\n"),
            (Format::Toml, Keys::Whole, "\"db/pool\" = 5\n"),
            (Format::Env, Keys::Levels, "DB_POOL=5\n"),
        ] {
            assert_eq!(written(&found, format, keys).as_deref(), Ok(text));
        }
        assert_eq!(variables(&found), Ok([("DB_POOL".to_owned(), "5".to_owned())].into()));
    }
}
