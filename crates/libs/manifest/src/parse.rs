//! From text to a checked manifest.
//!
//! Serde stops at its first error. To find all, what it refused is removed from the tree and the rest is read again;
//! errors that may only follow from such a removal are not reported.

use crate::{
    build::{Builds, LOCAL},
    error::{ManifestErrors, Report},
    expand::{self, ReadFile},
    spans::{Spans, Value, child},
    tree::{insert_text, retain},
};
use holdfast_types::manifest::{Manifest, Process, ValidationError, schema};
use serde::{Deserialize as _, de::IntoDeserializer as _};
use std::{ops::Range, path::Path};
use toml::de::{DeArray, DeTable, DeValue};

/// The environment that a manifest is read for, by its name.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// One that does not expire.
    Env(&'a str),
    /// A preview.
    Preview(&'a str),
}

impl<'a> From<&'a str> for Target<'a> {
    fn from(env: &'a str) -> Self {
        Self::Env(env)
    }
}

/// Parses and checks a manifest for the environment `env`; `name` is the file name in errors.
///
/// The other environments are checked too, but the files that only they name are not read.
pub fn parse<'a>(
    name: &str,
    text: &str,
    env: impl Into<Target<'a>>,
    read: ReadFile<'_>,
) -> Result<(Manifest, Builds), ManifestErrors> {
    let table = DeTable::parse(text).map_err(|error| ManifestErrors::syntax(name, text, &error))?;
    let mut base = Value::new(table.span(), DeValue::Table(table.into_inner()));
    let mut report = Report::new(name, text, Spans::of(&base));
    let mut overlays = expand::take_environments(&mut base, &mut report);

    let (root, overlay) = match env.into() {
        Target::Env(env) => (base.clone(), overlays.remove(env)),
        Target::Preview(env) => (expand::preview(base.clone(), &mut overlays, env), None),
    };
    let (tree, builds) = expand::expand(root, overlay, read, &mut report);
    let manifest = check(tree, &mut report);

    for (other, overlay) in overlays {
        report.env = Some(other);
        let (tree, _) = expand::expand(base.clone(), Some(overlay), &|_| Ok(String::new()), &mut report);
        check(tree, &mut report);
    }

    report.finish()?;
    Ok((manifest.expect("a tree is a manifest, or has an error"), builds))
}

/// Makes the path of `oci:PATH[:tag]` absolute, so that it is valid on the server.
pub fn absolute_reference(reference: &str, home: &Path) -> String {
    let path = reference.strip_prefix("oci:").and_then(|path| std::path::absolute(home.join(path)).ok());
    path.map_or_else(|| reference.to_owned(), |path| format!("oci:{}", path.display()))
}

/// Deserializes and validates an expanded manifest, and adds all errors to `report`.
///
/// Returns the manifest without its invalid values, or `None` if no usable manifest remains.
fn check(mut tree: Value<'_>, report: &mut Report<'_>) -> Option<Manifest> {
    let spans = Spans::of(&tree);
    let mut removed = Removed::default();

    // Serde stops at its first error. To find the next one, the refused value is removed and the tree is read again.
    let manifest = loop {
        let error = match deserialize(&tree) {
            Ok(manifest) => break manifest,
            Err(error) => error,
        };

        let span = error.span().unwrap_or(tree.span());

        // A key may be missing only because an earlier round of this loop removed it. That error is not reported.
        let follows_from_removal =
            error.message().starts_with("missing field") && removed.tables_that_lost_keys.contains(&span);
        if !follows_from_removal {
            report.add_serde_error(&span, error.message());
        }

        if error.message() == "missing field `app`" {
            // Insert a placeholder for the app's name, so that the other keys can still be checked.
            insert_text(&mut tree, "app", "app");
            continue;
        }

        let concerns_whole_manifest = span == tree.span();
        if report.is_full() || concerns_whole_manifest {
            return None;
        }
        let root_path = "";
        let has_removed = removed.remove(&mut tree, root_path, &span);
        if !has_removed {
            return None;
        }
    };

    for error in manifest.errors().into_iter().chain(reference_errors(&manifest)) {
        // Removing list elements has shifted the indexes, so translate the path back to the text as it was written.
        let mut path = removed.original_path(error.path);
        let may_be_caused_by_removal = removed.may_cause(&spans, &path);
        if may_be_caused_by_removal {
            continue;
        }

        // A table in `[databases]` was expanded into a process. Report the error at the table that the user wrote.
        let span = spans.nearest_span(&path);
        if let Some(span) = &span
            && let Some(written_path) = report.path_at(span)
            && written_path.contains("databases.")
        {
            path = written_path;
        }
        report.add_broken_rule(span, &ValidationError { path, problem: error.problem });
    }
    Some(manifest)
}

fn deserialize(tree: &Value<'_>) -> Result<Manifest, toml::de::Error> {
    // `flatten` loses positions, so what a task shares with processes is read as a process first.
    let tasks = tree.get_ref().get("tasks").and_then(|tasks| tasks.get_ref().as_table());
    for mut task in tasks.into_iter().flat_map(DeTable::values).cloned() {
        retain(&mut task, |key, _| !schema::is_task_key(key.get_ref()));
        Process::deserialize(task.into_deserializer())?;
    }
    serde::Deserialize::deserialize(tree.clone().into_deserializer())
}

fn reference_errors(manifest: &Manifest) -> Vec<ValidationError> {
    let mut errors = Vec::new();
    for (name, reference) in manifest.images() {
        if reference.is_empty() {
            continue;
        }

        // The path of an OCI layout is made absolute only later, so any directory will do here.
        let without_prefix = reference.strip_prefix(LOCAL).unwrap_or(reference);
        let absolute = absolute_reference(without_prefix, Path::new("/"));
        if let Err(error) = absolute.parse::<holdfast_oci::Reference>() {
            errors.push(ValidationError { path: manifest.image_path(name), problem: error.why.to_owned() });
        }
    }
    errors
}

/// What was removed from a tree.
#[derive(Default)]
struct Removed {
    /// The positions of the tables that lost a key.
    tables_that_lost_keys: Vec<Range<usize>>,
    /// The positions of the values of those keys.
    values: Vec<Range<usize>>,
    /// The paths of the lists that lost an element, with its index at that time.
    elements: Vec<(String, usize)>,
    /// Whether a process, a task or a port may be among it.
    has_names: bool,
}

impl Removed {
    /// Removes the innermost keys, values and elements at a position; `like` may have copied them. Returns whether
    /// there were any.
    fn remove(&mut self, value: &mut Value<'_>, path: &str, span: &Range<usize>) -> bool {
        match value.get_mut() {
            DeValue::Table(_) => self.remove_from_table(value, path, span),
            DeValue::Array(array) => self.remove_from_array(array, path, span),
            _ => false,
        }
    }

    fn remove_from_table(&mut self, table: &mut Value<'_>, table_path: &str, span: &Range<usize>) -> bool {
        let table_span = table.span();
        let mut has_removed = false;
        retain(table, |key, value| {
            let path = child(table_path, key.get_ref());
            if self.remove(value, &path, span) {
                has_removed = true;
                return true;
            }
            let is_key_refused = key.span() == *span;
            if !is_key_refused && value.span() != *span {
                return true;
            }

            self.tables_that_lost_keys.push(table_span.clone());
            self.values.push(value.span());
            // An unknown key may be a misspelled `ports` or `processes`.
            let is_collection = value.get_ref().is_array() || value.get_ref().is_table();
            self.has_names |= declares_names(&path) || (is_key_refused && is_collection);
            has_removed = true;
            false
        });
        has_removed
    }

    fn remove_from_array(&mut self, array: &mut DeArray<'_>, path: &str, span: &Range<usize>) -> bool {
        let mut has_removed_below = false;
        for (index, element) in array.iter_mut().enumerate() {
            has_removed_below |= self.remove(element, &format!("{path}[{index}]"), span);
        }
        if has_removed_below {
            return true;
        }

        let Some(index) = array.iter().position(|element| element.span() == *span) else { return false };
        *array = array[..index].iter().chain(&array[index + 1..]).cloned().collect();
        self.elements.push((format!("{path}["), index));
        self.has_names |= declares_names(path);
        true
    }

    /// A path with the indexes that it had before elements were removed.
    fn original_path(&self, mut path: String) -> String {
        for (list, removed_index) in self.elements.iter().rev() {
            if let Some(after_bracket) = path.strip_prefix(list.as_str())
                && let Some((index, rest)) = after_bracket.split_once(']')
                && let Ok(index) = index.parse::<usize>()
                && index >= *removed_index
            {
                path = format!("{list}{}]{rest}", index + 1);
            }
        }
        path
    }

    /// Whether a rule at this path may be broken only because something was removed.
    fn may_cause(&self, spans: &Spans, path: &str) -> bool {
        let is_reference = [".process", ".port", ".depends_on"].iter().any(|key| path.ends_with(key));
        let is_damaged = spans.enclosing(path).any(|table| self.tables_that_lost_keys.contains(&table));
        let is_removed = spans.nearest_span(path).is_some_and(|span| self.values.contains(&span));
        let has_lost_element = self.elements.iter().any(|(list, _)| list.strip_suffix('[') == Some(path));
        is_removed
            || has_lost_element
            || (is_reference && self.has_names)
            || (is_damaged && !spans.is_plain_value(path))
    }
}

/// Whether the value at this path declares processes, tasks or ports, which other keys refer to by name.
fn declares_names(path: &str) -> bool {
    let keys: Vec<&str> = path.split(['.', '[']).collect();
    matches!(keys[..], ["processes" | "tasks"] | ["processes" | "tasks", _] | ["processes", _, "ports", ..])
}
