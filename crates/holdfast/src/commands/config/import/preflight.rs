//! Checks an import as the server would, before anything is sent: a large import needs several writes, and a later one must
//! not be refused.

use super::Step;
use crate::{
    commands::config::{
        file_formats::{InvalidEntry, kind},
        set_unset_rollback::raise_limits,
    },
    context::Context,
    failure::Failure,
};
use holdfast_api::{
    Code, NamespaceSettings, PutBody, SchemaAnswer, ValueBody, ValueRow, config_display::Side, routes,
};
use holdfast_domain::config::{Schema, Value};
use holdfast_types::{ConfigKey, NamespacePath};
use std::sync::Arc;

/// The schema of a namespace.
pub struct Rules {
    of: NamespacePath,
    schema: Schema,
}

impl Rules {
    /// Gets the schema; none if there is none, or if only the server can read it.
    pub async fn fetch(context: &Context, namespace: &NamespacePath) -> Result<Option<Self>, Failure> {
        context.read(routes::NAMESPACE_SCHEMA, &[&context.org, namespace]).await.map(Self::read)
    }

    fn read(answer: SchemaAnswer) -> Option<Self> {
        let schema = Schema::parse(&Arc::from(answer.schema.to_string())).ok()?;
        Some(Self { of: answer.of?, schema })
    }

    /// Why a value is invalid, if it is.
    pub fn violation(&self, key: &ConfigKey, body: &ValueBody) -> Option<String> {
        let value = Value::new(kind(body), &Side::from(body).bytes(), "", &[]).ok()?;
        let violation = self.schema.find_violation(key, &value)?;
        Some(format!("it violates the schema of {}: {}", self.of, violation.why))
    }

    /// Removes and returns invalid edits.
    pub fn remove_invalid(&self, steps: &mut Vec<Step>) -> Vec<InvalidEntry> {
        let mut invalid = Vec::new();
        steps.retain(|step| {
            let PutBody::Set(body) = &step.edit.put else { return true };
            let Some(why) = self.violation(&step.edit.key, body) else { return true };
            invalid.push(InvalidEntry { at: step.edit.key.to_string(), why });
            false
        });
        invalid
    }
}

/// Removes and returns edits that are larger than one write can be.
pub fn remove_oversized(steps: &mut Vec<Step>, max_bytes: usize) -> Vec<InvalidEntry> {
    let mut left = Vec::new();
    steps.retain(|step| {
        let sent = step.sent_bytes();
        if sent > max_bytes {
            let why = format!(
                "it has {sent} bytes as JSON, more than one write can have; use the HTTP API to upload it"
            );
            left.push(InvalidEntry { at: step.edit.key.to_string(), why });
        }
        sent <= max_bytes
    });
    left
}

/// Checks that the namespace stays within its limits after each of the `batches` is written.
///
/// `own_sizes` has the size of each value that the namespace does not inherit, sorted by key.
///
/// # Errors
/// A batch would exceed the limit on the number of values or on their total size.
pub fn check_limits(
    namespace: &NamespacePath,
    settings: &NamespaceSettings,
    own_sizes: &[(ConfigKey, u64)],
    batches: &[&[Step]],
) -> Result<(), Failure> {
    let mut values = own_sizes.len();
    let mut bytes: u64 = own_sizes.iter().map(|(_, size)| size).sum();
    for batch in batches {
        let values_before = values;
        let bytes_before = bytes;
        for step in *batch {
            // An edit removes the old value of its key, and may add a new value.
            if let Ok(index) = own_sizes.binary_search_by(|(key, _)| key.cmp(&step.edit.key)) {
                let (_, old_size) = own_sizes[index];
                values -= 1;
                bytes -= old_size;
            }
            if let PutBody::Set(body) = &step.edit.put {
                values += 1;
                bytes += Side::from(body).bytes().len() as u64;
            }
        }

        // Only growth is refused, so that a namespace which is already above a limit can still shrink.
        let excess = if let Some(limit) = settings.entries
            && values > limit as usize
            && values > values_before
        {
            format!("{values} values, and the limit is {limit}")
        } else if let Some(limit) = settings.bytes
            && bytes > limit.bytes()
            && bytes > bytes_before
        {
            format!("{bytes} bytes of values, and the limit is {limit}")
        } else {
            continue;
        };
        let what = format!("{namespace} would have {excess}; nothing was sent");
        return Err(Failure::new(Code::TooMany, what, raise_limits(namespace)));
    }
    Ok(())
}

/// The sizes of the namespace's own values.
pub fn own_sizes(namespace: &NamespacePath, rows: &[ValueRow]) -> Vec<(ConfigKey, u64)> {
    let own = rows.iter().filter(|row| row.from == *namespace);
    let mut own: Vec<_> = own.map(|row| (row.key.clone(), Side::from(row).bytes().len() as u64)).collect();
    own.sort();
    own
}

/// Checks that several releases in a row are possible.
///
/// # Errors
/// The namespace has stages, and allows one rollout at a time.
pub async fn require_no_stages(context: &Context, namespace: &NamespacePath) -> Result<(), Failure> {
    let answer = context.read(routes::CONFIG_ROLLOUT, &[&context.org, namespace]).await?;
    if answer.stages.is_empty() {
        return Ok(());
    }
    let what = format!(
        "this needs several releases, and {namespace} rolls them out in stages, one at a time; nothing was sent"
    );
    let hint = format!("holdfast config rollout stages {namespace} '' rolls them out to all clients at once");
    Err(Failure::new(Code::Conflict, what, hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::config::parse_value::{body, detect_kind};
    use holdfast_api::EditBody;
    use holdfast_golden::assert_wording;

    fn step(key: &str, put: PutBody) -> Step {
        Step::new(EditBody { key: key.parse().expect("a key"), put, expect: None }, Vec::new())
    }

    fn set(key: &str, text: &str) -> Step {
        let bytes = text.as_bytes();
        step(key, PutBody::Set(body(detect_kind(bytes), bytes).expect("a value")))
    }

    #[test]
    fn drops_schema_violations_with_reason() {
        let schema = serde_json::json!({ "properties": { "pool": { "type": "number", "maximum": 10 } } });
        let answer = SchemaAnswer { of: Some("shop".parse().expect("a path")), schema };
        let mut steps = vec![set("pool", "20"), set("host", "h"), step("pool", PutBody::Inherit)];
        let left = Rules::read(answer).expect("it can be read").remove_invalid(&mut steps);
        assert_eq!((steps.len(), left.len()), (2, 1));
        assert_wording!("value against the schema", left[0].why);
        assert_eq!(left[0].at, "pool");
        let none = SchemaAnswer { of: None, schema: serde_json::Value::Null };
        assert!(Rules::read(none).is_none());
    }

    #[test]
    fn checks_limits_at_each_step() {
        let namespace: NamespacePath = "shop".parse().expect("a path");
        let own = [("a", 1), ("b", 1)].map(|(key, size)| (key.parse().expect("a key"), size));
        let first = [set("a", "22"), set("c", "3")];
        let second = [step("b", PutBody::Inherit)];
        let may = |entries, bytes: u64| {
            let bytes = Some(holdfast_types::ByteSize::from_bytes(bytes));
            let settings =
                NamespaceSettings { entries: Some(entries), bytes, ..NamespaceSettings::default() };
            check_limits(&namespace, &settings, &own, &[&first, &second]).map_err(|failure| failure.exit)
        };
        assert_eq!(may(3, 4), Ok(()));
        assert_eq!((may(2, 4), may(3, 3)), (Err(5), Err(5)), "three values of four bytes for a moment");
    }
}
