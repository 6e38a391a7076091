//! A `holdfast.toml` that is no whole manifest. It only names the app, or says how its Dockerfile is generated, and the
//! rest is translated from the project's other files.

use crate::{
    build::Build,
    error::{ManifestErrors, Report},
    spans::{Spans, Value},
    tree::take,
};
use holdfast_compose::{SettingKey, Settings};
use holdfast_types::Name;
use serde::{Deserialize, de::IntoDeserializer as _};
use toml::de::{DeTable, DeValue};

/// The keys of `image.build` that only a whole manifest has.
const MANIFEST_BUILD_KEYS: [&str; 7] =
    ["context", "dockerfile", "dockerfile_inline", "target", "args", "secrets", "labels"];

/// The content of a `holdfast.toml` that has nothing but `app` and the keys of [`SettingKey`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsFile {
    /// The name of the app, if the file has one.
    pub app: Option<Name>,
    /// Its keys of `image.build`.
    pub settings: Settings,
}

impl SettingsFile {
    /// Whether a text is meant as such a file. A misspelt key of `image.build` does not make it a whole manifest.
    pub fn is_meant(text: &str) -> bool {
        DeTable::parse(text).is_ok_and(|root| has_only_settings(root.get_ref()))
    }

    /// Parses a text for which [`Self::is_meant`] holds. `name` is the file name in errors.
    ///
    /// # Errors
    /// A key is unknown, or a value is invalid.
    pub fn parse(name: &str, text: &str) -> Result<Self, ManifestErrors> {
        let table = DeTable::parse(text).map_err(|error| ManifestErrors::syntax(name, text, &error))?;
        let mut root = Value::new(table.span(), DeValue::Table(table.into_inner()));
        let mut report = Report::new(name, text, Spans::of(&root));

        let app = take(&mut root, "app").and_then(|app| deserialize(app, &mut report));
        let build = take(&mut root, "image").and_then(|mut image| take(&mut image, "build"));
        let build: Build = build.and_then(|build| deserialize(build, &mut report)).unwrap_or_default();

        report.finish()?;
        Ok(Self { app, settings: build.settings() })
    }

    /// Adds a key at the end of such a file, and keeps its comments. Returns `None` if no added line sets the key, as
    /// in a whole manifest or in a file that has the key already.
    pub fn with_line(text: &str, key: SettingKey, value: &str) -> Option<String> {
        let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        let whole_line = key.line(value);

        // The last table of the file may be `[image]` or `[image.build]`.
        for heading in ["", "image.", "image.build."] {
            let longer = format!("{text}{separator}{}\n", whole_line.strip_prefix(heading)?);
            let is_set = Self::parse("", &longer).is_ok_and(|file| file.settings.get(key) == Some(value));
            if is_set && Self::is_meant(&longer) {
                return Some(longer);
            }
        }
        None
    }
}

fn has_only_settings(root: &DeTable<'_>) -> bool {
    if root.keys().any(|key| key.get_ref() != "app" && key.get_ref() != "image") {
        return false;
    }
    let Some(image) = root.get("image") else { return true };
    let Some(image) = image.get_ref().as_table() else { return false };
    let Some(build) = image.get("build").and_then(|build| build.get_ref().as_table()) else { return false };

    let has_manifest_key = MANIFEST_BUILD_KEYS.into_iter().any(|key| build.get(key).is_some());
    image.len() == 1 && !build.is_empty() && !has_manifest_key
}

fn deserialize<'a, T: Deserialize<'a>>(value: Value<'a>, report: &mut Report<'_>) -> Option<T> {
    let span = value.span();
    let result = T::deserialize(value.into_deserializer());
    result.map_err(|error| report.add_serde_error(&error.span().unwrap_or(span), error.message())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_app_and_build_settings_make_a_settings_file() {
        for text in ["", "app = 'shop'", "image.build.version = '22'", "[image.build]\nverison = '22'"] {
            assert!(SettingsFile::is_meant(text), "{text}");
        }
        for text in [
            "image = 'shop:1'",
            "image.build = '.'",
            "image.build = { context = '.', version = '22' }",
            "image.build.version = '22'\n[processes.web]",
            "image = { ref = 'shop:1', build.version = '22' }",
            "app = ",
        ] {
            assert!(!SettingsFile::is_meant(text), "{text}");
        }
    }

    #[test]
    fn misspelt_setting_is_refused_with_its_line() {
        let text = "app = 'shop'\nimage.build.start_comand = 'serve'\n";
        let error = SettingsFile::parse("holdfast.toml", text).expect_err("refused").to_string();
        assert!(error.starts_with("holdfast.toml:2:") && error.contains("start_command"), "{error}");
    }

    #[test]
    fn added_line_fits_the_last_table() {
        let add = |text| SettingsFile::with_line(text, SettingKey::OutputDir, "dist");
        assert_eq!(add("").as_deref(), Some("image.build.output_dir = \"dist\"\n"));
        assert_eq!(
            add("# ours\n[image.build]\nversion = '22'").as_deref(),
            Some("# ours\n[image.build]\nversion = '22'\noutput_dir = \"dist\"\n")
        );
        assert_eq!(add("image.build.output_dir = 'out'"), None);
        assert_eq!(add("[processes.web]\n[image.build]\n"), None);
    }
}
