//! Setting schemas, and validating values against them.

use super::{
    CONFIG_REQUIRED_CHECKS_MAX, CONFIG_SCHEMA_COMPILE_BYTES, CONFIG_SCHEMA_TOTAL_STEPS, find_namespace,
    one_event, release::check_org_room,
};
use crate::{
    config::{ConfigEvent, ConfigRefusal, Put, Schema, Value, VersionedEdit},
    confirmation::{Confirmed, Content},
    decide::{Decision, Rejection, at_most, done},
    state::{Config, Entry, EntryContent, State},
};
use holdfast_types::{ConfigKey, EventId, NamespaceId, NamespacePath};
use std::sync::Arc;

/// Values that are validated against a new schema before it is set.
const CONFIG_SCHEMA_VALUES: usize = 20_000;
/// Violations of a schema that one answer lists; the rest is counted.
const CONFIG_VIOLATIONS: usize = 20;
/// The approximate steps for checking whether a descendant inherits a value.
const INHERITANCE_CHECK_STEPS: u64 = 100;

/// Something that a schema would break.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SchemaViolation {
    /// `namespace key`, for people.
    pub(crate) location: String,
    /// The message of the schema's validator.
    pub(crate) why: String,
}

impl SchemaViolation {
    fn new(path: &NamespacePath, key: &ConfigKey, why: String) -> Self {
        Self { location: format!("{path} {key}"), why }
    }
}

impl Content {
    /// Lists the values that a schema would reject.
    pub fn of_schema(state: &State, id: NamespaceId, schema: &Schema) -> Self {
        let mut content = Self::default();
        for violation in find_violations(&state.config, id, schema) {
            content.add(violation.location, violation.why);
        }
        content
    }
}

/// Sets a namespace's schema, or removes it so that the inherited one applies.
///
/// The current values must satisfy the schema that will apply. `forced` overrides that check: it holds the violations
/// that the user was shown, and the user's confirmation.
pub(super) fn set(
    state: &State,
    namespace: NamespaceId,
    text: Option<&Arc<str>>,
    forced: Option<&(Content, Confirmed)>,
) -> Result<Decision, Rejection> {
    let record = find_namespace(state, namespace)?;
    let current_text = record.schema.as_ref().map(|(schema, _)| schema.text());
    if current_text == text {
        return Ok(done(Vec::new(), "nothing to change"));
    }

    let own_schema = match text {
        Some(text) => Some(Schema::parse(text).map_err(ConfigRefusal::InvalidSchema)?),
        None => None,
    };
    let new_bytes = text.map_or(0, |text| text.len() as u64);
    if new_bytes > record.schema_bytes() {
        check_org_room(state, record, new_bytes - record.schema_bytes())?;
    }

    let inherited_schema =
        record.parent.and_then(|parent| state.config.schema(parent)).map(|(_, schema)| schema);
    let effective_schema = own_schema.as_ref().or(inherited_schema);

    let mut confirmed = None;
    if let Some(schema) = effective_schema {
        if let Some((shown, confirmation)) = forced {
            confirmation.check()?;
            Content::of_schema(state, namespace, schema).unchanged_since(shown)?;
            confirmed = Some(confirmation.clone());
        } else {
            let violations = find_violations(&state.config, namespace, schema);
            if !violations.is_empty() {
                return Err(ConfigRefusal::Breaks { violations: describe_violations(&violations) }.into());
            }
        }
    }

    let summary = match text {
        Some(_) => format!("set the schema of {}", record.path),
        None => format!("removed the schema of {}", record.path),
    };
    Ok(one_event(ConfigEvent::SchemaSet { namespace, schema: text.cloned(), confirmed }, summary))
}

fn describe_violations(violations: &[SchemaViolation]) -> String {
    let texts: Vec<String> =
        violations.iter().map(|each| format!("{}: {}", each.location, each.why)).collect();
    texts.join("; ")
}

/// Finds the values that would violate a schema in a namespace and in its descendants.
///
/// The search gives up if there are too many values or violations. It then adds a last entry that says so.
fn find_violations(config: &Config, namespace: NamespaceId, schema: &Schema) -> Vec<SchemaViolation> {
    let mut violations = Vec::new();
    let mut values_checked = 0;
    let mut required_checked = 0;
    let mut steps_taken = 0;

    let mut pending = vec![namespace];
    while let Some(id) = pending.pop() {
        let Some(record) = config.namespaces.get(&id) else { continue };

        // Inherited values are checked for the topmost namespace only, because its descendants inherit the same ones.
        let inherited = if id == namespace { Some(config.inherited(id)) } else { None };
        let inherited_values = inherited.into_iter().flatten().map(|(_ancestor, key, value)| (key, value));
        for (key, value) in record.readable_values().chain(inherited_values) {
            steps_taken += schema.validation_steps(key, value);
            if steps_taken > CONFIG_SCHEMA_TOTAL_STEPS {
                return cut_short(violations, " because it would take too long");
            }
            if values_checked == CONFIG_SCHEMA_VALUES || violations.len() >= CONFIG_VIOLATIONS {
                return cut_short(violations, "");
            }

            values_checked += 1;
            if let Some(violation) = schema.find_violation(key, value) {
                violations.push(SchemaViolation::new(&record.path, key, violation.why));
            }
        }

        required_checked += schema.required().len() as u64;
        if required_checked > CONFIG_REQUIRED_CHECKS_MAX {
            return cut_short(violations, "");
        }
        for key in schema.required() {
            if !config.exists_for_all_readers(id, key) {
                let why = "it is required and has no value".to_owned();
                violations.push(SchemaViolation::new(&record.path, key, why));
            }
        }

        // A child with a schema of its own is not subject to this one.
        for child in config.children_of(id) {
            let has_own_schema = config.namespaces.get(&child).is_some_and(|record| record.schema.is_some());
            if !has_own_schema {
                pending.push(child);
            }
        }
    }

    violations.truncate(CONFIG_VIOLATIONS);
    violations
}

/// Ends a list of violations with an entry that says that the search gave up.
fn cut_short(mut violations: Vec<SchemaViolation>, why: &str) -> Vec<SchemaViolation> {
    violations.truncate(CONFIG_VIOLATIONS);
    violations.push(SchemaViolation {
        location: "and maybe more".into(),
        why: format!("not all values were checked{why}"),
    });
    violations
}

/// The effective schema of a namespace and the own schemas of its descendants, each with where it applies and the path
/// of its owner.
fn affected_schemas(
    config: &Config,
    namespace: NamespaceId,
) -> impl Iterator<Item = (NamespaceId, &NamespacePath, &Schema)> {
    let here = config.schema(namespace).map(|(owner, schema)| (namespace, owner, schema));
    let below = config.schemas_below(namespace).map(|(id, schema)| (id, id, schema));
    here.into_iter().chain(below).filter_map(|(id, owner, schema)| {
        let path = &config.namespaces.get(&owner)?.path;
        Some((id, path, schema))
    })
}

/// Checks a change of inheritance that results in `after`: no required value is lost, and newly visible values are
/// valid, there and in descendants.
pub(super) fn allows_move(state: &State, after: &Config, namespace: NamespaceId) -> Result<(), Rejection> {
    if affected_schemas(after, namespace).next().is_none() {
        return Ok(());
    }
    check_required(state, after, namespace, None)?;
    check_new_schema(state, after, namespace)?;

    let views_before = state.config.views_of_all_readers(namespace);
    let mut newly_visible = Vec::new();
    for (from, key, value) in after.inherited(namespace) {
        if !views_before.iter().any(|view| view.reads(from, key)) {
            newly_visible.push((key, value));
        }
    }
    check_values(after, namespace, &newly_visible)
}

/// Rejects a change that would put a namespace under another schema that its values violate.
fn check_new_schema(state: &State, after: &Config, namespace: NamespaceId) -> Result<(), Rejection> {
    let Some((owner, schema)) = after.schema(namespace) else { return Ok(()) };
    let current = state.config.schema(namespace);
    if current.is_some_and(|(_, current)| current == schema) {
        return Ok(());
    }
    let violations = find_violations(after, namespace, schema);
    if violations.is_empty() {
        return Ok(());
    }
    let path = find_namespace(state, owner)?.path.clone();
    Err(ConfigRefusal::BreaksBelow { path, violations: describe_violations(&violations) }.into())
}

/// Checks edits against the schemas of a namespace and of its descendants.
///
/// Only the values that the edits make visible are validated. No required key may lose its value.
pub(super) fn check(
    state: &State,
    namespace: NamespaceId,
    edits: &[&VersionedEdit],
) -> Result<(), Rejection> {
    // Most writes affect no schema, and return here without looking at the namespaces that inherit them.
    if affected_schemas(&state.config, namespace).next().is_none() {
        return Ok(());
    }

    let newly_visible: Vec<_> =
        edits.iter().flat_map(|edit| values_made_visible(&state.config, namespace, edit)).collect();
    check_values(&state.config, namespace, &newly_visible)?;

    let removals = edits.iter().filter(|edit| matches!(edit.put, Put::Delete | Put::Inherit));
    let removed_keys: Vec<&ConfigKey> = removals.map(|edit| &edit.key).collect();
    if removed_keys.is_empty() {
        return Ok(());
    }

    // Apply the removals to a copy of the configuration, to see whether a required key would lose its value.
    let mut after = state.config.clone();
    if let Some(record) = after.namespaces.get_mut(&namespace).map(Arc::make_mut) {
        for VersionedEdit { key, base, put } in edits {
            let held = match put {
                Put::Set(_) => continue,
                Put::Delete => EntryContent::Deleted,
                Put::Inherit => EntryContent::Inherited,
            };
            let entry = Entry { version: base + 1, release: record.release + 1, event: EventId::ZERO, held };
            record.entries.insert(key.clone(), entry);
        }
    }
    check_required(state, &after, namespace, Some(&removed_keys))
}

/// The values that an edit makes visible: its own, or the inherited one. There are two during a rollout.
fn values_made_visible<'c>(
    config: &'c Config,
    namespace: NamespaceId,
    edit: &'c VersionedEdit,
) -> Vec<(&'c ConfigKey, &'c Arc<Value>)> {
    let VersionedEdit { key, put, .. } = edit;
    let mut values: Vec<&Arc<Value>> = match put {
        Put::Set(value) => vec![value],
        Put::Delete => Vec::new(),
        Put::Inherit => {
            let parent = config.namespaces.get(&namespace).and_then(|record| record.parent);
            let Some(parent) = parent else { return Vec::new() };
            config
                .views_of_all_readers(parent)
                .iter()
                .filter_map(|view| view.effective(key)?.1.value())
                .collect()
        }
    };
    values.dedup();
    values.into_iter().map(|value| (key, value)).collect()
}

/// Rejects a change by which a namespace or a descendant would lose a required value: one of `gone`, or any if that is
/// unknown. The work is bounded, because it blocks other decisions.
fn check_required(
    state: &State,
    after: &Config,
    namespace: NamespaceId,
    gone: Option<&[&ConfigKey]>,
) -> Result<(), Rejection> {
    let mut checks = Vec::new();
    let mut checked = 0;
    for (id, path, schema) in affected_schemas(after, namespace) {
        let required = schema.required();
        let keys: Vec<&ConfigKey> = match gone {
            Some(gone) => gone.iter().copied().filter(|key| required.contains(*key)).collect(),
            None => required.iter().collect(),
        };
        checked += keys.len() as u64;
        let what = "required values to check in this namespace and its children; remove or move fewer at \
                    once";
        at_most(what, checked, CONFIG_REQUIRED_CHECKS_MAX)?;
        checks.push((id, path, keys));
    }

    for (id, path, keys) in checks {
        for key in keys {
            if state.config.exists_for_all_readers(id, key) && !after.exists_for_all_readers(id, key) {
                let violations = format!("{key}: it is required and would be removed");
                return Err(ConfigRefusal::Violates { path: path.clone(), violations }.into());
            }
        }
    }
    Ok(())
}

/// The validation steps of one command. They are bounded, because they block other decisions.
struct StepBudget {
    spent: u64,
}

impl StepBudget {
    fn spend(&mut self, more: u64) -> Result<(), Rejection> {
        self.spent = self.spent.saturating_add(more);
        let what = "schema validation steps for this namespace and its children; write fewer or shorter \
                    values at once, or move fewer namespaces";
        at_most(what, self.spent, CONFIG_SCHEMA_TOTAL_STEPS)
    }
}

/// Validates new values of a namespace against every schema that applies to them, including those of descendants.
fn check_values(
    config: &Config,
    namespace: NamespaceId,
    values: &[(&ConfigKey, &Arc<Value>)],
) -> Result<(), Rejection> {
    // Validating and compiling block other decisions, so both have a budget.
    let mut step_budget = StepBudget { spent: 0 };
    let mut bytes_to_compile = 0;

    for (id, path, schema) in affected_schemas(config, namespace) {
        step_budget.spend(INHERITANCE_CHECK_STEPS * values.len() as u64)?;
        let views = config.views_of_all_readers(id);

        let mut violations = Vec::new();
        for &(key, value) in values {
            // A descendant that overrides the key never reads the new value.
            let is_read = views.iter().any(|view| view.reads(namespace, key));
            if !is_read {
                continue;
            }

            bytes_to_compile += schema.uncompiled_bytes();
            if bytes_to_compile > CONFIG_SCHEMA_COMPILE_BYTES {
                return Err(ConfigRefusal::Unread.into());
            }
            step_budget.spend(schema.validation_steps(key, value))?;
            if let Some(violation) = schema.find_violation(key, value) {
                violations.push(violation.to_string());
            }
        }

        if !violations.is_empty() {
            let path = path.clone();
            let violations = join_with_limit(violations);
            return Err(ConfigRefusal::Violates { path, violations }.into());
        }
    }
    Ok(())
}

/// As many of them as one answer lists, and how many more there are.
fn join_with_limit(mut violations: Vec<String>) -> String {
    let more = violations.len().saturating_sub(CONFIG_VIOLATIONS);
    violations.truncate(CONFIG_VIOLATIONS);
    let mut text = violations.join("; ");
    if more > 0 {
        text.push_str(&format!("; and {more} more"));
    }
    text
}
