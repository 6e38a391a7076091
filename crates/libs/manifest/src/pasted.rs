//! Manifests in a form of the console. A server parses them, so they get none of its files and little of its time.

use crate::{
    build::LOCAL,
    error::{ManifestErrors, Report},
    expand::SourceError,
    parse::{Target, parse},
    spans::{Spans, Value},
};
use holdfast_types::{
    limits::MANIFEST_BYTES,
    manifest::{Manifest, ValidationError},
};
use toml::de::{DeTable, DeValue};

/// The name of the text in errors.
const NAME: &str = "manifest";
/// The values of a text, times the copies that `like` and `[environments]` can make of them.
const EXPANDED_VALUES_MAX: usize = 128 << 10;
/// So many bytes of a string, or of its path, count as one more value.
const VALUE_BYTES: usize = 64;
/// The longest path of a key. Positions are kept by their paths.
const PATH_BYTES_MAX: usize = 512;
const USE_APPLY: &str = "run `holdfast apply` in the project's folder";

/// Parses a manifest that has no folder. Of the OCI layouts on the server it may name only those in `layouts`.
///
/// # Errors
/// As [`parse`]. Also refused: `source`, images that are built or on a disk, and a text that expands too much.
pub fn parse_pasted(text: &str, env: Target<'_>, layouts: &[&str]) -> Result<Manifest, ManifestErrors> {
    if text.len() > MANIFEST_BYTES {
        let what = format!("too large: {} bytes (maximum {MANIFEST_BYTES})", text.len());
        return Err(ManifestErrors::of_file(NAME, what, "put large files into the image"));
    }

    let table = DeTable::parse(text).map_err(|error| ManifestErrors::syntax(NAME, text, &error))?;
    let root = Value::new(table.span(), DeValue::Table(table.into_inner()));
    if !stays_small(&root) {
        let what = "too large once `like` and `[environments]` are expanded, or a key is too long";
        return Err(ManifestErrors::of_file(NAME, what.to_owned(), USE_APPLY));
    }

    let (manifest, _) = parse(NAME, text, env, &refuse_file)?;

    let spans = Spans::of(&root);
    let mut report = Report::new(NAME, text, Spans::of(&root));
    for (name, image) in manifest.images() {
        let is_on_disk = image.starts_with(LOCAL) || (image.starts_with("oci:") && !layouts.contains(&image));
        if is_on_disk || image.starts_with("build:") {
            let problem = format!("the console builds no image and reads none from a disk; {USE_APPLY}");
            let error = ValidationError { path: manifest.image_path(name), problem };
            report.add_broken_rule(spans.nearest_span(&error.path), &error);
        }
    }
    report.finish().map(|()| manifest)
}

fn refuse_file(_path: &str) -> Result<String, SourceError> {
    Err(SourceError::Pasted { advice: USE_APPLY })
}

/// Whether a tree is within the limits even if each `like` and each environment copies all of it.
fn stays_small(root: &Value<'_>) -> bool {
    let Some(Weight { values, likes }) = weigh(root, 0) else { return false };
    let overlays = root.get_ref().get("environments").and_then(|section| section.get_ref().as_table());
    let environments = 1 + overlays.map_or(0, DeTable::len);
    values * (1 + likes) * environments <= EXPANDED_VALUES_MAX
}

/// The values in a tree and its keys named `like`. Those with long paths or texts count as several.
struct Weight {
    values: usize,
    likes: usize,
}

/// Weighs the tree at a path of this length; none if a path is too long.
fn weigh(value: &Value<'_>, path_bytes: usize) -> Option<Weight> {
    if path_bytes > PATH_BYTES_MAX {
        return None;
    }

    let own_weight = 1 + path_bytes / VALUE_BYTES;
    let children: Vec<(&str, &Value<'_>)> = match value.get_ref() {
        DeValue::Table(table) => table.iter().map(|(key, child)| (&**key.get_ref(), child)).collect(),
        DeValue::Array(array) => array.iter().map(|child| ("[]", child)).collect(),
        _ => return Some(Weight { values: own_weight + value.span().len() / VALUE_BYTES, likes: 0 }),
    };

    let mut total = Weight { values: own_weight, likes: 0 };
    for (key, child) in children {
        let below = weigh(child, path_bytes + 1 + key.len())?;
        total.values += below.values;
        total.likes += below.likes;
        if key == "like" {
            total.likes += own_weight;
        }
    }
    Some(total)
}

/// A text that is parsed as this manifest.
pub fn to_text(manifest: &Manifest) -> String {
    // What TOML cannot hold is in no valid manifest.
    let whole = toml::Table::try_from(manifest).unwrap_or_default();
    let mut short = whole.clone();
    remove_empty(&mut short);
    let is_same = short.clone().try_into::<Manifest>().is_ok_and(|read| read == *manifest);
    let table = if is_same { short } else { whole };
    table.to_string()
}

fn remove_empty(table: &mut toml::Table) {
    table.retain(|_, value| match value {
        toml::Value::Table(inner) => {
            remove_empty(inner);
            !inner.is_empty()
        }
        toml::Value::Array(all) => !all.is_empty(),
        _ => true,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    fn pasted(keys: &str) -> Result<Manifest, ManifestErrors> {
        let text = format!("app = 'shop'\nimage = 'shop:1'\n[processes.web]\n{keys}");
        parse_pasted(&text, Target::Env("prod"), &["oci:/srv/running"])
    }

    #[test]
    fn pasted_manifest_gets_no_files_and_no_builds() {
        for keys in [
            "files = [{ path = '/a', source = 'Cargo.toml' }]",
            "image.build = '.'",
            "image = 'local:shop'",
            "image = 'oci:/srv/other'",
            "image = 'oci:images/shop'",
        ] {
            let error = pasted(keys).expect_err(keys).0.remove(0);
            assert!(error.what.contains("holdfast apply"), "{error}");
            assert_eq!(error.at.map(|at| at.line), Some(4), "{keys}");
        }
        assert!(pasted("image = 'oci:/srv/running'").is_ok());
    }

    #[test]
    fn expansion_is_bounded_before_it_happens() {
        let heirs: String = (0..100).map(|index| format!("[processes.p{index}]\nlike = 'web'\n")).collect();
        for keys in [
            format!("args = [{}]\n{heirs}", "'a',".repeat(2000)),
            format!("env.{} = 1", "A".repeat(600)),
            format!("env.{} = [{}]", "A".repeat(400), "1,".repeat(20_000)),
        ] {
            let errors = pasted(&keys).expect_err("too large").to_string();
            assert_wording!("too large when expanded", errors.lines().next().expect("a line"));
        }
    }

    #[test]
    fn text_of_a_manifest_is_parsed_as_the_same() {
        let keys = "ports = [80]\ncpu = 0.25\nfiles = [{ path = '/a', content = \"x\\r\\ny\" }]\n\
                    [tasks.report]\nschedule = '0 2 * * *'\n[[routes]]\nprocess = 'web'\n";
        let manifest = pasted(keys).expect("valid");
        let text = to_text(&manifest);
        assert!(!text.contains("= []") && !text.contains('\r'), "{text}");
        assert_eq!(parse_pasted(&text, Target::Env("prod"), &[]), Ok(manifest), "{text}");
    }
}
