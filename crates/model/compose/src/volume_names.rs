//! The name of a named volume, which may differ from its key.

use crate::{name_of, project::Project, yaml::Node};

/// What identifies a named volume within its environment.
pub(crate) struct VolumeName {
    pub name: String,
    /// Whether Compose has the project's name before it, as in `shop_data`.
    pub has_prefix: bool,
}

/// Compose calls the volume `data` of the project `shop` `shop_data`, so that `name` stands for the same volume.
pub(crate) fn volume_name(project: &Project, key: &str, declared: Option<&Node>) -> VolumeName {
    let named = declared
        .and_then(|volume| volume.text_of("name").or_else(|| volume.get("external")?.text_of("name")));
    let Some(name) = named.filter(|name| !name.is_empty()) else {
        return VolumeName { name: key.to_owned(), has_prefix: true };
    };
    let mut ends = name.match_indices('_').map(|(index, _)| index);
    match ends.find(|end| (1..name.len() - 1).contains(end) && name_of(&name[..*end]) == project.app) {
        Some(end) => VolumeName { name: name[end + 1..].to_owned(), has_prefix: true },
        None => VolumeName { name: name.to_owned(), has_prefix: false },
    }
}
