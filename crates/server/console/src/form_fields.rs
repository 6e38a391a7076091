//! The kinds of fields that forms have, and what a user has entered into them.

use serde_json::{Value, json};

/// A field that a user fills in.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) kind: Kind,
    pub(crate) initial: &'static str,
}

impl Field {
    pub(crate) const fn new(name: &'static str, label: &'static str, kind: Kind) -> Self {
        Self { name, label, kind, initial: "" }
    }

    pub(crate) const fn initial(self, initial: &'static str) -> Self {
        Self { initial, ..self }
    }

    /// The field's name and value in a request body. Optional ones are left out if they are empty.
    pub(crate) fn json(&self, form: &FormData) -> Option<(String, Value)> {
        let text = form.get(self.name);
        let value = match self.kind {
            Kind::Optional | Kind::OptionalPassword | Kind::Scope | Kind::Choice(_) | Kind::DateTime
                if text.is_empty() =>
            {
                return None;
            }
            Kind::Words => text.split_whitespace().collect(),
            Kind::Scope => json!([text]),
            Kind::Number => number(text),
            Kind::Lines | Kind::Secret | Kind::Password(_) => json!(form.exact(self.name)),
            Kind::Text | Kind::Optional | Kind::OptionalPassword | Kind::Choice(_) | Kind::DateTime => {
                json!(text)
            }
        };
        Some((self.name.to_owned(), value))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One line that must not be empty.
    Text,
    /// One line that can be empty.
    Optional,
    /// Any number of lines.
    Lines,
    /// Any number of lines that are never shown again.
    Secret,
    /// Words separated by spaces.
    Words,
    /// The scope of a role, which can be empty.
    Scope,
    Number,
    /// A date and a time in UTC, or none.
    DateTime,
    /// A password, with the value of `autocomplete` that tells browsers which.
    Password(&'static str),
    /// A token of another service, which can be empty.
    OptionalPassword,
    /// One of these values, each with its label, and of those that the page adds.
    Choice(&'static [(&'static str, &'static str)]),
}

/// The reason for an action.
pub(crate) const REASON: Field = Field::new("reason", "Reason", Kind::Text);

/// A number; other text stays text, which the API refuses with the name of the field.
pub(crate) fn number(text: &str) -> Value {
    text.parse::<u64>().map_or_else(|_| json!(text), |number| json!(number))
}

/// A time such as `2026-12-30 14:05:00` in UTC, as milliseconds since 1970; none if the text is no such time.
pub(crate) fn utc_ms(text: &str) -> Option<u64> {
    // Pages show times with the name of the zone, and users copy them from there.
    let time = humantime::parse_rfc3339_weak(text.trim_end_matches(" UTC")).ok()?;
    time.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

/// The fields of a submitted form.
#[derive(Clone, Debug, Default)]
pub(crate) struct FormData(pub(crate) Vec<(String, String)>);

impl FormData {
    /// The value of a field without surrounding blanks; empty if it was not sent.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.exact(name).trim()
    }

    /// The value of a field exactly as it was entered.
    pub(crate) fn exact(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(key, _)| key == name)
    }

    /// All values of a repeated field.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.trim()).collect()
    }

    /// Whether its value is or could be a secret.
    pub(crate) fn is_secret(&self) -> bool {
        self.get("kind") == "secret" || self.has(KIND_UNKNOWN)
    }

    /// The form without a secret value.
    pub(crate) fn without_secret(&self) -> Self {
        let hidden = if self.is_secret() { "value" } else { "" };
        Self(self.0.iter().filter(|(name, text)| name != hidden || text.is_empty()).cloned().collect())
    }
}

/// Set by [`super::submit`] on a value whose kind is not known: it could be a secret.
pub(crate) const KIND_UNKNOWN: &str = "kind_unknown";

/// The body of a form of the web page.
pub const FORM_BODY: usize = 64 << 10;

/// The same of a form into which a value is typed. Browsers send one byte as up to three, and a line break as six.
pub(crate) const VALUE_FORM_BODY_BYTES: usize = FORM_BODY + 6 * holdfast_types::limits::CONFIG_VALUE_BYTES;
