//! From text to a checked manifest. It reads no files, so that the fuzz target can include it.

use super::{error::ManifestError, spans::Spans};
use holdfast_types::manifest::{Manifest, ValidationError};
use std::path::Path;

/// Parses and checks a manifest; `name` is the file name in errors.
pub fn parse(name: &str, text: &str) -> Result<Manifest, ManifestError> {
    let spans = Spans::of(text).map_err(|error| ManifestError::syntax(name, text, &error))?;
    let manifest: Manifest =
        toml::from_str(text).map_err(|error| ManifestError::shape(name, text, &spans, &error))?;
    let refused = |error: ValidationError| ManifestError::invalid(name, text, &spans, &error);
    manifest.check().map_err(refused)?;
    // The path of an OCI layout is made absolute only later.
    for (name, reference) in manifest.images() {
        if let Err(error) = absolute_reference(reference, Path::new("/")).parse::<holdfast_oci::Reference>() {
            return Err(refused(ValidationError {
                path: manifest.image_path(name),
                problem: error.why.to_owned(),
            }));
        }
    }
    Ok(manifest)
}

/// Makes the path of `oci:PATH[:tag]` absolute, so that it is valid on the server.
pub fn absolute_reference(reference: &str, home: &Path) -> String {
    let path = reference.strip_prefix("oci:").and_then(|path| std::path::absolute(home.join(path)).ok());
    path.map_or_else(|| reference.to_owned(), |path| format!("oci:{}", path.display()))
}
