//! What a framework adds to the image and to the manifest.

use crate::generated::Needs;
use std::collections::BTreeMap;

/// The directory of the volume that holds an SQLite database.
pub(super) const DATA_DIR: &str = "/data";

#[derive(Default)]
pub(super) struct Setup {
    /// The variables of the image, which the build sees too. Their values need no escapes inside double quotes.
    pub image_env: BTreeMap<&'static str, String>,
    /// The rules that keep the files of a developer's machine out of the image.
    pub ignore_rules: Vec<String>,
    /// The extensions that the configuration needs and that Composer does not know of.
    pub extensions: Vec<&'static str>,
    /// The commands that create files and directories before the scripts of Composer start the app.
    pub first_steps: Vec<String>,
    /// The commands that end the build.
    pub last_steps: Vec<String>,
    /// Whether the build downloads the packages of Symfony's `importmap.php`.
    pub has_import_map: bool,
    /// The folder in the document root whose files come from visitors, and must never run.
    pub uploads_folder: Option<&'static str>,
    /// The file from which the database and other services were recognised.
    pub evidence: Option<&'static str>,
    pub needs: Needs,
    pub notes: Vec<String>,
}
