//! What the image of a deployed app says about earlier builds, so that a new build keeps its command and its data.

use crate::{settings::Settings, syntax::start_instructions};
use serde_json::Value;

/// Marks each later image of an app that was first deployed without labels, by version 1.0.
pub(super) const FIRST_TEMPLATE_LABEL: &str = "holdfast.template";
/// Says which kind of database an app has been given.
pub(super) const DATABASE_LABEL: &str = "holdfast.database";

/// Whether the app was first deployed before templates gave apps secrets, volumes and databases. It gets none of them,
/// because a new key would end its sessions and a new database would hide its data.
pub(super) fn is_from_first_template(settings: &Settings) -> bool {
    let Some(image) = &settings.deployed else { return false };
    !image.labels.contains_key("holdfast.language") || image.labels.contains_key(FIRST_TEMPLATE_LABEL)
}

pub(super) fn deployed_label<'a>(settings: &'a Settings, name: &str) -> Option<&'a str> {
    settings.deployed.as_ref()?.labels.get(name).map(String::as_str)
}

/// Whether the deployed image starts this script.
pub(super) fn is_deployed_command(settings: &Settings, script: &str) -> bool {
    let Some(image) = &settings.deployed else { return false };
    let words: Vec<String> =
        image.command.iter().map(|word| Value::from(word.as_str()).to_string()).collect();
    start_instructions(script).contains(&format!("CMD [{}]\n", words.join(", ")))
}
