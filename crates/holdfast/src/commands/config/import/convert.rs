//! Fits the values of a source to the types that the namespace has.

use super::preflight::Rules;
use crate::commands::config::{
    file_formats::{self, InvalidEntry, Source},
    parse_value,
};
use holdfast_api::{
    ValueBody, ValueRow,
    config_display::{self, Side},
    env_var_names::variable,
};
use holdfast_formats::Respelled;
use holdfast_types::{ConfigKey, ValueKind};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Renames the environment variables in `source` to the keys in `rows` that they stand for, such as `DB_POOL` to
/// `db/pool`, and converts each value to the type of its key. A variable that matches no key keeps its name.
///
/// If a variable matches several keys, the key with exactly its name is used. If there is no such key, the variable is
/// rejected.
pub fn map_variables(source: Source, rows: &[ValueRow]) -> Source {
    let mut rows_by_variable: BTreeMap<String, Vec<&ValueRow>> = BTreeMap::new();
    for row in rows {
        rows_by_variable.entry(variable(row.key.as_str())).or_default().push(row);
    }

    // Record each key that a variable of the source may stand for, so that `--delete` does not remove that key.
    let mut mapped = Source { rejected: source.rejected, notes: source.notes, ..Source::default() };
    for name in source.possibly_present.iter().chain(source.values.keys()) {
        let candidates = rows_with_variable(&rows_by_variable, name);
        mapped.possibly_present.extend(candidates.iter().map(|row| row.key.clone()));
    }

    for (name, mut body) in source.values {
        let row = match rows_with_variable(&rows_by_variable, &name) {
            [] => None,
            [row] => Some(*row),
            // Several keys share this variable, so only a key with exactly the variable's name is unambiguous.
            candidates => {
                let Some(row) = candidates.iter().find(|row| row.key == name) else {
                    let why =
                        format!("{} and {} both have this variable", candidates[0].key, candidates[1].key);
                    mapped.rejected.push(InvalidEntry { at: name.to_string(), why });
                    continue;
                };
                Some(*row)
            }
        };
        let key = row.map_or(&name, |row| &row.key).clone();
        let converted = row.and_then(|row| convert_to_kind(row.kind, &body));

        // Drop a type that was only guessed from the text.
        if source.keys_with_guessed_type.contains(&name) {
            body.kind = None;
        }
        if let Some(respelled) = source.respelled.get(&name) {
            mapped.respelled.insert(key.clone(), respelled.clone());
        }
        mapped.add(name.as_str(), Ok(key), Ok(converted.unwrap_or(body)));
    }
    mapped
}

/// The values of the namespace that have the same variable as `name`.
fn rows_with_variable<'a>(
    rows_by_variable: &'a BTreeMap<String, Vec<&'a ValueRow>>,
    name: &ConfigKey,
) -> &'a [&'a ValueRow] {
    rows_by_variable.get(&variable(name.as_str())).map(Vec::as_slice).unwrap_or_default()
}

/// Converts the text of a variable to a type, if that is possible.
fn convert_to_kind(kind: ValueKind, body: &ValueBody) -> Option<ValueBody> {
    let bytes = match kind {
        // Written as base64.
        ValueKind::Binary => config_display::decoded(&body.value)?,
        _ => Side::from(body).bytes().into_owned(),
    };

    // `1.10` would change as a number.
    if kind == ValueKind::Number && parse_value::detect_kind(&bytes) != kind {
        return None;
    }
    parse_value::body(kind, &bytes).ok()
}

/// Keeps secrets secret: most sources cannot mark them, and the log keeps plain values forever. A `null` is ignored, because
/// clients get it instead of a secret.
pub fn keep_secrets(source: &mut Source, rows: &[ValueRow]) {
    for row in rows.iter().filter(|row| row.kind == ValueKind::Secret) {
        let Some(body) = source.values.get_mut(&row.key) else { continue };
        if file_formats::kind(body) == ValueKind::Secret {
            continue;
        }
        if body.value.is_null() {
            source.values.remove(&row.key);
            continue;
        }

        let secret = parse_value::body(ValueKind::Secret, &Side::from(&*body).bytes());
        match secret {
            Ok(secret) => {
                body.kind = secret.kind;
                body.value = secret.value;
                source.keys_with_guessed_type.remove(&row.key);
            }
            Err(error) => {
                let why = format!("the key is a secret, and {error}");
                source.values.remove(&row.key);
                source.rejected.push(InvalidEntry { at: row.key.to_string(), why });
            }
        }
    }
}

/// Keeps numbers and booleans that the source has in another spelling, as `0.50` and `yes`, if they are numbers and booleans in
/// the namespace or must be by its schema. The new spelling is reported.
pub fn keep_types(source: &mut Source, rows: &[ValueRow], rules: Option<&Rules>) {
    let stored: BTreeMap<&ConfigKey, &Json> = rows.iter().map(|row| (&row.key, &row.value)).collect();
    for (key, respelled) in &source.respelled {
        let Some(body) = source.values.get_mut(key) else { continue };
        let stored_value = stored.get(key).copied().unwrap_or(&Json::Null);

        // The first reading that the schema allows is used. If it allows none, the stored types are.
        let mut readings = vec![
            Reading::with_types(body, Some(stored_value), respelled),
            Reading::with_types(body, None, respelled),
            Reading { body: body.clone(), converted: Vec::new() },
        ];
        let first_allowed = match rules {
            Some(rules) => readings.iter().position(|reading| rules.violation(key, &reading.body).is_none()),
            None => None,
        };
        let reading = readings.swap_remove(first_allowed.unwrap_or(0));

        for converted in reading.converted {
            source.notes.push(file_formats::respelled_note(key.as_str(), converted));
        }
        *body = reading.body;
    }
}

/// One way to read a value whose texts may be numbers or booleans.
struct Reading<'r> {
    body: ValueBody,
    /// The texts that this reading takes as numbers or booleans.
    converted: Vec<&'r Respelled>,
}

impl<'r> Reading<'r> {
    /// The reading that [`restore_types`] gives.
    fn with_types(body: &ValueBody, before: Option<&Json>, respelled: &'r [Respelled]) -> Self {
        let mut body = body.clone();
        let converted = restore_types(&mut body.value, before, respelled);
        if body.value.is_number() || body.value.is_boolean() {
            body.kind = Some(holdfast_formats::kind(&body.value));
        }
        Self { body, converted }
    }
}

/// Converts strings inside `value` back to the numbers and booleans that they were in the source file, and returns the
/// entries of `respellings` that were used.
///
/// `before` is the previous value of the key. If it is `None`, every string in `respellings` is converted. Otherwise a
/// string is converted only to the type that `before` has at the same place. There is one exception: if a list already
/// has a number or a boolean, its strings are converted only to that type.
fn restore_types<'r>(
    value: &mut Json,
    before: Option<&Json>,
    respellings: &'r [Respelled],
) -> Vec<&'r Respelled> {
    let mut converted = Vec::new();
    match value {
        Json::String(text) => {
            let wanted_kind = before.map(holdfast_formats::kind);
            let mut same_spelling = respellings.iter().filter(|respelled| respelled.spelled == *text);
            let original = same_spelling.find(|respelled| {
                wanted_kind.is_none_or(|kind| kind == holdfast_formats::kind(&respelled.value))
            });
            if let Some(original) = original {
                *value = original.value.clone();
                converted.push(original);
            }
        }
        Json::Array(items) => {
            let typed_sibling = items.iter().find(|item| item.is_number() || item.is_boolean()).cloned();
            for (index, item) in items.iter_mut().enumerate() {
                // An item takes the type of a typed sibling, or else of the previous item at the same index.
                let type_example = before.map(|before| typed_sibling.as_ref().unwrap_or(&before[index]));
                converted.extend(restore_types(item, type_example, respellings));
            }
        }
        Json::Object(fields) => {
            for (name, item) in fields {
                let type_example = before.map(|before| &before[name]);
                converted.extend(restore_types(item, type_example, respellings));
            }
        }
        _ => {}
    }
    converted
}
