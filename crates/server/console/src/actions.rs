//! Actions: what a user can do from a page. Each is a form, the API operation that it calls, and the equivalent
//! command. They are declared in `ACTIONS` of their pages.

use crate::form_fields::{Field, FormData, Kind};
use holdfast_api::{
    Problem,
    operation::{Declared, Operation},
    routes, shell,
};
use maud::Html;
use serde_json::{Value, json};

pub(crate) struct Action {
    /// The action's name in URLs and in ids of elements.
    pub(crate) key: &'static str,
    pub(crate) title: &'static str,
    /// The action's effect, in a sentence.
    pub(crate) note: &'static str,
    pub(crate) operation: Declared,
    pub(crate) fields: &'static [Field],
    body: Option<fn(&FormData) -> Value>,
    check: fn(&FormData) -> Option<String>,
    confirm: &'static str,
    pub(crate) command: &'static str,
    arguments: fn(&FormData) -> Vec<String>,
}

/// The field with the event that last changed what the form shows: newer changes are not overwritten.
pub(crate) const IF_MATCH: &str = "seen";
/// The fields that acknowledge overrides of a guarded action.
pub(crate) const ACKNOWLEDGE: &str = "acknowledge";

impl Action {
    pub(crate) const fn new<I, O>(
        key: &'static str,
        title: &'static str,
        operation: &Operation<I, O>,
    ) -> Self {
        Self {
            key,
            title,
            note: "",
            operation: operation.declared(),
            fields: &[],
            body: None,
            check: |_| None,
            confirm: "",
            command: "",
            arguments: |_| Vec::new(),
        }
    }

    pub(crate) const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    /// What the user enters. Fields that are not in the path of the operation are its request body.
    pub(crate) const fn fields(self, fields: &'static [Field]) -> Self {
        Self { fields, ..self }
    }

    /// The equivalent command, as a template: `nodes drain {node}`.
    pub(crate) const fn command(self, command: &'static str) -> Self {
        Self { command, ..self }
    }

    /// Builds the request body, where it is not just the fields.
    pub(crate) const fn body(self, build: fn(&FormData) -> Value) -> Self {
        Self { body: Some(build), ..self }
    }

    /// Finds input that cannot be sent, and says why.
    pub(crate) const fn check(self, check: fn(&FormData) -> Option<String>) -> Self {
        Self { check, ..self }
    }

    /// What has to be typed to confirm it, as a template: the name of what is deleted or restored.
    pub(crate) const fn confirm(self, name: &'static str) -> Self {
        Self { confirm: name, ..self }
    }

    /// More arguments of the command. An option whose value is empty is left out.
    pub(crate) const fn arguments(self, arguments: fn(&FormData) -> Vec<String>) -> Self {
        Self { arguments, ..self }
    }

    /// Whether it is explained and confirmed before it runs.
    pub(crate) fn is_guarded(&self) -> bool {
        self.operation.query.contains(&routes::EXPLAIN_FLAG)
    }

    pub(crate) fn fault(&self, form: &FormData) -> Option<String> {
        (self.check)(form)
    }

    pub(crate) fn name_to_confirm(&self, form: &FormData) -> String {
        filled(self.confirm, form).unwrap_or_default()
    }

    /// The path of the API call.
    pub(crate) fn path(&self, form: &FormData, org: &str) -> String {
        let placeholders =
            self.operation.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let values = placeholders.map(|name| if name == "org" { org } else { form.get(name) });
        routes::fill(self.operation.path, &values.collect::<Vec<_>>())
    }

    /// The body of the API call; `null` if it has none.
    pub(crate) fn request_body(&self, form: &FormData) -> Value {
        if self.operation.body.is_none() {
            return Value::Null;
        }

        let mut body = match self.body {
            Some(build) => build(form),
            None => {
                let body_fields = self.fields.iter().filter(|field| !self.is_in_path(field));
                body_fields.filter_map(|field| field.json(form)).collect()
            }
        };

        let acknowledged = form.all(ACKNOWLEDGE);
        if self.is_guarded() && acknowledged.iter().any(|text| !text.is_empty()) {
            body[ACKNOWLEDGE] = json!(acknowledged);
        }
        body
    }

    fn is_in_path(&self, field: &Field) -> bool {
        self.operation.path.contains(&format!("{{{}}}", field.name))
    }

    /// Whether its form has a configuration value or a schema, which can be large.
    pub(crate) fn takes_value(&self) -> bool {
        self.fields.iter().any(|field| matches!(field.kind, Kind::Lines | Kind::Secret))
    }

    /// Whether the form has input that is never shown again.
    pub(crate) fn has_secret(&self, form: &FormData) -> bool {
        form.is_secret()
            || self
                .fields
                .iter()
                .any(|field| matches!(field.kind, Kind::Password(_) | Kind::OptionalPassword | Kind::Secret))
    }

    /// The equivalent command for this input.
    pub(crate) fn command_line(&self, form: &FormData) -> String {
        let words = self.command.split(' ').map(|word| filled(word, form).unwrap_or_default());
        let mut line = vec!["holdfast".to_owned()];
        for word in words.chain((self.arguments)(form)) {
            if word.is_empty() {
                // An option without its value is left out.
                line.pop_if(|option| option.starts_with("--"));
            } else {
                line.push(shell::quoted(&word));
            }
        }
        line.join(" ")
    }
}

/// A template with each `{name}` replaced by that field; none if one of them is empty.
pub(crate) fn filled(template: &str, form: &FormData) -> Option<String> {
    let mut parts = template.split('{');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        let value = form.get(name);
        if value.is_empty() {
            return None;
        }
        text.extend([value, rest]);
    }
    Some(text)
}

/// `--option word` for each word of a field.
pub(crate) fn repeated(option: &str, words: &str) -> Vec<String> {
    words.split_whitespace().flat_map(|word| [option.to_owned(), word.to_owned()]).collect()
}

/// What a form's page shows when it is rendered again.
#[derive(Clone)]
pub(crate) enum FormResult {
    /// The notice that it was executed.
    Done(Html),
    Rejected(Box<RejectedForm>),
}

/// A refused form that goes back to its page.
#[derive(Clone)]
pub(crate) struct RejectedForm {
    pub(crate) action: &'static Action,
    pub(crate) form: FormData,
    pub(crate) problem: Problem,
}
