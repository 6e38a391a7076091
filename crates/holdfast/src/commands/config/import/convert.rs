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

/// Maps names of variables to the keys of the namespace, and converts the values to their types. If several keys have the
/// same variable, the one with exactly that name is used; without one the variable is rejected. The others are unchanged.
pub fn map_variables(source: Source, rows: &[ValueRow]) -> Source {
    let mut known: BTreeMap<String, Vec<&ValueRow>> = BTreeMap::new();
    for row in rows {
        known.entry(variable(row.key.as_str())).or_default().push(row);
    }
    let rows_of =
        |name: &ConfigKey| known.get(&variable(name.as_str())).map(Vec::as_slice).unwrap_or_default();
    let names = source.uncertain.iter().chain(source.values.keys());
    let uncertain = names.flat_map(rows_of).map(|row| row.key.clone()).collect();
    let mut found = Source { rejected: source.rejected, notes: source.notes, uncertain, ..Source::default() };
    for (name, mut body) in source.values {
        let row = match rows_of(&name) {
            [] => None,
            [row] => Some(*row),
            rows => {
                let Some(row) = rows.iter().find(|row| row.key == name) else {
                    let why = format!("{} and {} both have this variable", rows[0].key, rows[1].key);
                    found.rejected.push(InvalidEntry { at: name.to_string(), why });
                    continue;
                };
                Some(*row)
            }
        };
        let known = row.and_then(|row| of_kind(row.kind, &body));
        // A guessed type is not kept.
        body.kind = body.kind.filter(|_| !source.guessed.contains(&name));
        let key = row.map_or_else(|| name.clone(), |row| row.key.clone());
        found.respelled.extend(source.respelled.get(&name).map(|each| (key.clone(), each.clone())));
        found.add(name.as_str(), Ok(key), Ok(known.unwrap_or(body)));
    }
    found
}

/// Converts the text of a variable to a type, if that is possible.
fn of_kind(kind: ValueKind, body: &ValueBody) -> Option<ValueBody> {
    let bytes = match kind {
        // Written as base64.
        ValueKind::Binary => config_display::decoded(&body.value)?,
        _ => Side::from(body).bytes().into_owned(),
    };
    // `1.10` would change as a number.
    let is_kept = kind != ValueKind::Number || parse_value::detect_kind(&bytes) == kind;
    parse_value::body(kind, &bytes).ok().filter(|_| is_kept)
}

/// Keeps secrets secret: most sources cannot mark them, and the log keeps plain values forever. A `null` is ignored, because
/// clients get it instead of a secret.
pub fn keep_secrets(source: &mut Source, rows: &[ValueRow]) {
    for row in rows.iter().filter(|row| row.kind == ValueKind::Secret) {
        let Some(body) = source.values.get_mut(&row.key).filter(|body| file_formats::kind(body) != row.kind)
        else {
            continue;
        };
        if body.value.is_null() {
            source.values.remove(&row.key);
            continue;
        }
        let secret = parse_value::body(ValueKind::Secret, &Side::from(&*body).bytes());
        match secret {
            Ok(secret) => {
                body.kind = secret.kind;
                body.value = secret.value;
                source.guessed.remove(&row.key);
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
    let known: BTreeMap<&ConfigKey, &Json> = rows.iter().map(|row| (&row.key, &row.value)).collect();
    for (key, all) in &source.respelled {
        let Some(body) = source.values.get_mut(key) else { continue };
        let restored = |before: Option<&Json>| {
            let mut body = body.clone();
            let used = restore_types(&mut body.value, before, all);
            if body.value.is_number() || body.value.is_boolean() {
                body.kind = Some(holdfast_formats::kind(&body.value));
            }
            (body, used)
        };
        let before = known.get(key).copied().unwrap_or(&Json::Null);
        let candidates = [restored(Some(before)), restored(None), (body.clone(), Vec::new())];
        let is_allowed = |body: &ValueBody| rules.is_none_or(|rules| rules.violation(key, body).is_none());
        let best = candidates.iter().position(|(body, _)| is_allowed(body)).unwrap_or_default();
        let (restored, used) = candidates.into_iter().nth(best).expect("it is one of them");
        source.notes.extend(used.into_iter().map(|each| file_formats::respelled_note(key.as_str(), each)));
        *body = restored;
    }
}

/// Converts texts in a value back to the numbers and booleans that they were in the source: where the previous value has one,
/// in lists with others, or, without a previous value, everywhere. Gives the converted ones.
fn restore_types<'r>(value: &mut Json, before: Option<&Json>, all: &'r [Respelled]) -> Vec<&'r Respelled> {
    match value {
        Json::String(text) => {
            let is_wanted = |each: &&Respelled| {
                each.spelled == *text
                    && before.is_none_or(|before| {
                        holdfast_formats::kind(before) == holdfast_formats::kind(&each.value)
                    })
            };
            let found = all.iter().find(is_wanted);
            found.into_iter().inspect(|each| *value = each.value.clone()).collect()
        }
        Json::Array(items) => {
            let other = items.iter().find(|item| item.is_number() || item.is_boolean()).cloned();
            let before = |nth| before.map(|before| other.as_ref().or(before.get(nth)).unwrap_or(&Json::Null));
            items
                .iter_mut()
                .enumerate()
                .flat_map(|(nth, item)| restore_types(item, before(nth), all))
                .collect()
        }
        Json::Object(fields) => {
            let before = |name: &str| before.map(|before| before.get(name).unwrap_or(&Json::Null));
            fields.iter_mut().flat_map(|(name, item)| restore_types(item, before(name), all)).collect()
        }
        _ => Vec::new(),
    }
}
