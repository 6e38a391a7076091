//! Says in one message which variables and files of variables a Compose project lacks.

use crate::{Entry, Message, Topic, Translator, add_message, project::Project, yaml::At};
use holdfast_dockerfile::resolve;
use std::collections::BTreeSet;

/// The endings that a project gives the template of a file of variables.
const EXAMPLE_ENDINGS: [&str; 3] = [".example", ".sample", ".template"];

impl Translator<'_> {
    /// Refuses each required `env_file` that is missing. A commit may lack such a file.
    pub(crate) fn refuse_missing_env_files(&mut self, project: &Project) {
        if self.is_pasted || self.input.folder.is_commit() {
            return;
        }

        for item in project.services.iter().flat_map(|(_, service)| service.items_of("env_file")) {
            let is_optional = item.get("required").is_some_and(|required| !required.is_true());
            let Some(name) = item.get("path").unwrap_or(item).text() else { continue };
            let path = resolve(&item.at.directory, name);
            if !is_optional && matches!(self.read(&path), Ok(Entry::Missing)) {
                self.refuse_env_file(&item.at, &path);
            }
        }
    }

    fn refuse_env_file(&mut self, at: &At, path: &str) {
        let mut examples = EXAMPLE_ENDINGS.into_iter().map(|ending| format!("{path}{ending}"));
        let advice = match examples.find(|example| matches!(self.read(example), Ok(Entry::File { .. }))) {
            Some(example) => format!("copy {example} to that name, and fill it in"),
            None => "create it, or remove this line".to_owned(),
        };
        let message = at.message(&format!("there is no file {path}; {advice}"));
        add_message(&mut self.errors, Message { topic: Topic::MissingEnvFile, ..message });
    }
}

/// The errors of a translation, in which all that are about missing variables and their files have become one.
pub fn join_missing_values(errors: &[Message]) -> Vec<Message> {
    let (missing, others): (Vec<Message>, Vec<Message>) = errors.iter().cloned().partition(is_about_value);
    let [first, _, ..] = missing.as_slice() else { return errors.to_vec() };

    let mut names = BTreeSet::new();
    let mut parts = Vec::new();
    let mut lines = BTreeSet::new();
    for error in &missing {
        match error.missing_variable() {
            Some(name) => names.extend([name]),
            None => parts.push(error.text.clone()),
        }
        if error.file == first.file {
            lines.extend(&error.lines);
        }
    }

    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        let advice = "add a line NAME=VALUE to .env for each, or NAME= to leave one empty";
        parts.insert(0, format!("these variables are not set: {names}; {advice}"));
    }
    let joined = Message {
        lines: lines.into_iter().collect(),
        text: parts.join(". Also, "),
        topic: Topic::MissingValues,
        ..first.clone()
    };
    std::iter::once(joined).chain(others).collect()
}

fn is_about_value(error: &Message) -> bool {
    matches!(error.topic, Topic::MissingVariable(_) | Topic::MissingEnvFile)
}
