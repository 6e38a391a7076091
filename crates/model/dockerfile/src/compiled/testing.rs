//! What the tests of Go, Rust and Hugo share.

use crate::{
    DeployedImage, Needs, SettingKey, Settings, generate_dockerfile,
    tests::{Files, Project},
};

/// The Dockerfile and the notes of a project, or its error.
pub(crate) fn output_with(files: Project<'_>, settings: &Settings) -> String {
    match generate_dockerfile(&Files(files), "", settings) {
        Ok(generated) => generated.dockerfile + &generated.notes.join("\n"),
        Err(error) => format!("error: {error}"),
    }
}

pub(crate) fn needs(files: Project<'_>) -> Needs {
    generate_dockerfile(&Files(files), "", &Settings::default()).unwrap().needs
}

pub(crate) fn settings(values: &[(SettingKey, &str)]) -> Settings {
    let mut settings = Settings::default();
    for (key, value) in values {
        settings.set(*key, (*value).to_owned());
    }
    settings
}

/// The settings of an app whose image has these labels.
pub(crate) fn deployed(labels: &[(&str, &str)]) -> Settings {
    let mut image = DeployedImage::default();
    for (name, value) in labels {
        image.labels.insert(format!("holdfast.{name}"), (*value).to_owned());
    }
    Settings { deployed: Some(image), ..Settings::default() }
}

pub(crate) fn assert_golden(name: &str, text: &str) {
    holdfast_golden::assert_file(format!("{}/src/golden/{name}.txt", env!("CARGO_MANIFEST_DIR")), text);
}
