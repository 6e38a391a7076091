//! The size of a volume that states none: it starts with a default, and grows by itself.

use crate::{
    spans::Value,
    tree::{get, insert, insert_text},
};
use toml::de::DeValue;

/// The size at which a volume starts that names none.
pub const VOLUME_SIZE: &str = "1Gi";

/// Gives a volume without a `size` this one to start with. It grows unless the file says otherwise.
pub(super) fn expand(volume: &mut Value<'_>, starting_size: &str) {
    if get(volume, "size").is_some() {
        return;
    }
    insert_text(volume, "size", starting_size);
    if get(volume, "grows").is_none() {
        insert(volume, "grows", Value::new(volume.span(), DeValue::Boolean(true)));
    }
}
