//! Reads and changes the tree of a TOML text, in which every value keeps its position.

use crate::spans::Value;
use toml::{
    Spanned,
    de::{DeString, DeTable, DeValue},
};

/// Numbers and booleans stand for their text as it is written: `1.10` stays `1.10`.
pub(super) fn as_written(value: &mut Value<'_>, text: &str) {
    if matches!(value.get_ref(), DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_)) {
        *value.get_mut() = DeValue::String(text[value.span()].to_owned().into());
    }
}

pub(super) fn table<'v, 'a>(value: &'v mut Value<'a>) -> Option<&'v mut DeTable<'a>> {
    if let DeValue::Table(table) = value.get_mut() { Some(table) } else { None }
}

pub(super) fn get<'v, 'a>(value: &'v mut Value<'a>, key: &str) -> Option<&'v mut Value<'a>> {
    table(value)?.get_mut(key)
}

pub(super) fn take<'a>(value: &mut Value<'a>, key: &str) -> Option<Value<'a>> {
    table(value)?.remove(key)
}

/// Keeps the entries of a table that `keep` accepts.
pub(super) fn retain<'a>(
    value: &mut Value<'a>,
    mut keep: impl FnMut(&Spanned<DeString<'a>>, &mut Value<'a>) -> bool,
) {
    if let Some(table) = table(value) {
        let all = std::mem::take(table).into_iter();
        *table = all.filter_map(|(key, mut value)| keep(&key, &mut value).then_some((key, value))).collect();
    }
}

pub(super) fn text_at<'v>(value: &'v Value<'_>, key: &str) -> Option<&'v str> {
    value.get_ref().get(key)?.get_ref().as_str()
}

pub(super) fn number_at(value: &Value<'_>, key: &str) -> Option<i64> {
    let number = value.get_ref().get(key)?.get_ref().as_integer()?;
    i64::from_str_radix(number.as_str(), number.radix()).ok()
}

pub(super) fn entries<'v, 'a>(value: Option<&'v mut Value<'a>>) -> impl Iterator<Item = &'v mut Value<'a>> {
    value.and_then(table).into_iter().flat_map(DeTable::iter_mut).map(|(_, value)| value)
}

pub(super) fn elements<'v, 'a>(value: Option<&'v mut Value<'a>>) -> impl Iterator<Item = &'v mut Value<'a>> {
    match value.map(Value::get_mut) {
        Some(DeValue::Array(array)) => array.iter_mut(),
        _ => Default::default(),
    }
}

pub(super) fn insert<'a>(into: &mut Value<'a>, key: &str, value: Value<'a>) {
    if let Some(table) = table(into) {
        table.insert(Spanned::new(value.span(), key.to_owned().into()), value);
    }
}

/// Adds a text to a table, at the position of that table.
pub(super) fn insert_text(into: &mut Value<'_>, key: &str, text: &str) {
    insert(into, key, Value::new(into.span(), DeValue::String(text.to_owned().into())));
}

/// Makes a value the only entry of a table.
pub(super) fn wrap(value: &mut Value<'_>, key: &str) {
    let inner = std::mem::replace(value, Value::new(value.span(), DeValue::Table(DeTable::new())));
    insert(value, key, inner);
}
