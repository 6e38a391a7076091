//! What the builds of a Compose file get from the user: the settings of `holdfast.toml`, and the label that remembers
//! the named files.

use crate::{
    FILES_LABEL, SettingKey, Translator,
    found_files::Listing,
    toml_tree::Toml,
    yaml::{At, Node},
};

impl Translator<'_> {
    /// The entries that are added to the table `image.build` of a service.
    pub(crate) fn chosen_build_keys(&mut self, build: &Node, context: &str) -> Vec<(String, Toml)> {
        let input = self.input;
        let mut keys = Vec::new();

        let names_dockerfile = build.get("dockerfile").is_some() || build.get("dockerfile_inline").is_some();
        if context == "." && !names_dockerfile {
            self.has_used_settings = true;
            for key in SettingKey::ALL {
                if let Some(value) = input.settings.get(key) {
                    keys.push((key.name().to_owned(), Toml::text(value)));
                }
            }
        }

        // The default files need no label. Without one, an override file that is added later counts too.
        let paths = &input.named_paths;
        if !paths.is_empty() && *paths != Listing::of(input.folder, "").default_compose_files() {
            keys.push(("labels".to_owned(), Toml::table([(FILES_LABEL, Toml::Text(paths.join(",")))])));
        }
        keys
    }

    /// Says so if no build has taken the user's settings.
    pub(crate) fn note_unused_settings(&mut self) {
        if !self.has_used_settings && self.has_settings() {
            let text =
                "`image.build` is not used, because no service builds this folder without a Dockerfile";
            self.note(&At::new("holdfast.toml", ""), text);
        }
    }

    /// Whether the user has set a key of `image.build`.
    pub(crate) fn has_settings(&self) -> bool {
        SettingKey::ALL.into_iter().any(|key| self.input.settings.get(key).is_some())
    }
}
