//! What the image of a deployed app says about earlier builds, so that a new build keeps its command and its data.

use crate::{settings::Settings, syntax::start_instructions};
use serde_json::Value;

/// Marks each later image of an app that was first deployed without labels, by version 1.0.
const FIRST_TEMPLATE_LABEL: &str = "holdfast.template";
/// Says which kind of database an app has been given.
const DATABASE_LABEL: &str = "holdfast.database";

/// A database that a template has given to an app.
#[derive(Clone, Copy)]
pub(super) enum DatabaseKind {
    Postgres,
    Sqlite,
}

impl DatabaseKind {
    fn name(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Sqlite => "sqlite",
        }
    }

    pub fn is_deployed(self, settings: &Settings) -> bool {
        let Some(image) = &settings.deployed else { return false };
        image.labels.get(DATABASE_LABEL).is_some_and(|name| name == self.name())
    }
}

/// The instruction that records what the next build has to keep.
pub(super) fn label_instruction(
    settings: &Settings,
    version: &str,
    database: Option<DatabaseKind>,
) -> String {
    let mut labels = format!("LABEL holdfast.language=python holdfast.version={version}");
    if is_from_first_template(settings) {
        labels += &format!(" {FIRST_TEMPLATE_LABEL}=1.0");
    }
    if let Some(database) = database {
        labels += &format!(" {DATABASE_LABEL}={}", database.name());
    }
    labels + "\n"
}

/// Whether the app was first deployed before templates gave apps secrets, volumes and databases. It gets none of them,
/// because a new key would end its sessions and a new database would hide its data.
pub(super) fn is_from_first_template(settings: &Settings) -> bool {
    let Some(image) = &settings.deployed else { return false };
    !image.labels.contains_key("holdfast.language") || image.labels.contains_key(FIRST_TEMPLATE_LABEL)
}

/// Whether the deployed image starts this script.
pub(super) fn is_deployed_command(settings: &Settings, script: &str) -> bool {
    let Some(image) = &settings.deployed else { return false };
    let words: Vec<String> =
        image.command.iter().map(|word| Value::from(word.as_str()).to_string()).collect();
    start_instructions(script).contains(&format!("CMD [{}]\n", words.join(", ")))
}
