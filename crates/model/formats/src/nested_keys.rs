//! Keys with slashes as levels of a document.

use crate::{Fields, Unwritable};
use serde_json::Value as Json;

/// Nests values: `db/pool` becomes `pool` inside of `db`.
///
/// # Errors
/// A key has a value, and there are keys inside of it.
pub fn levels(fields: Fields) -> Result<Fields, Unwritable> {
    for key in fields.keys() {
        let mut levels_above = key.match_indices('/').map(|(index, _)| &key[..index]);
        if let Some(outer) = levels_above.find(|level| fields.contains_key(*level)) {
            return Err(Unwritable::Inside { outer: outer.to_owned(), inner: key.clone() });
        }
    }

    let mut root = Fields::new();
    for (key, value) in fields {
        let mut parent = &mut root;
        let mut names = key.split('/').peekable();
        while let Some(name) = names.next() {
            if names.peek().is_none() {
                parent.insert(name.to_owned(), value);
                break;
            }
            let next = parent.entry(name).or_insert_with(|| Json::Object(Fields::new()));
            parent = next.as_object_mut().expect("no value is above another");
        }
    }
    Ok(root)
}
