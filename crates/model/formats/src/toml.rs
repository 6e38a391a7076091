//! TOML. Dates are text, and so are floats that would be written differently. Integers are read in all notations.

use crate::{Fault, Fields, Read, Respelled, Unwritable, number, with_lines};
use serde_json::Value as Json;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

pub(crate) fn read(text: &str) -> Result<Read, Fault> {
    let table = DeTable::parse(text).map_err(|error| {
        let what = error.message().to_owned();
        match error.span() {
            Some(span) => Fault::at(text, span.start, what),
            None => Fault::new(what),
        }
    })?;
    let mut reader = Reader { text, path: Vec::new(), respelled: Vec::new() };
    let fields = reader.table(table.get_ref());
    Ok(Read { fields, respelled: with_lines(text, reader.respelled) })
}

struct Reader<'t> {
    text: &'t str,
    path: Vec<String>,
    respelled: Vec<Respelled>,
}

impl Reader<'_> {
    fn table(&mut self, table: &DeTable<'_>) -> Fields {
        let mut fields = Fields::new();
        for (name, value) in table {
            let name = name.get_ref().to_string();
            self.path.push(name.clone());
            fields.insert(name, self.value(value));
            self.path.pop();
        }
        fields
    }

    fn value(&mut self, value: &Spanned<DeValue<'_>>) -> Json {
        let span = value.span();
        match value.get_ref() {
            DeValue::String(text) => text.as_ref().into(),
            DeValue::Boolean(value) => (*value).into(),
            DeValue::Integer(digits) => match i64::from_str_radix(digits.as_str(), digits.radix()) {
                Ok(number) => number.into(),
                Err(_) => self.text[span].into(),
            },
            DeValue::Float(digits) => {
                let spelled = digits.as_str();
                if let Some(number) = number(spelled).or_else(|| float_from_writer(spelled)) {
                    return number.into();
                }
                self.respelled.extend(Respelled::of(|| self.path.join("/"), span.start, spelled));
                spelled.into()
            }
            DeValue::Datetime(_) => self.text[span].into(),
            DeValue::Array(items) => items.iter().map(|item| self.value(item)).collect(),
            DeValue::Table(table) => self.table(table).into(),
        }
    }
}

/// Parses a float that is spelled as [`write()`] would spell it.
fn float_from_writer(spelled: &str) -> Option<serde_json::Number> {
    let number = crate::number::parsed(spelled)?;
    let written = toml::Value::from(number.as_f64()?).to_string();
    (written == spelled).then_some(number)
}

pub(crate) fn write(fields: &Fields) -> Result<String, Unwritable> {
    let mut table = toml::Table::new();
    for (key, value) in fields {
        match toml::Value::try_from(value) {
            Ok(value) => drop(table.insert(key.clone(), value)),
            Err(error) => {
                let why = if has_null(value) { "TOML has no null".to_owned() } else { error.to_string() };
                return Err(Unwritable::Toml { key: key.clone(), why });
            }
        }
    }
    Ok(toml::to_string(&table).expect("what became a table is written as one"))
}

fn has_null(value: &Json) -> bool {
    match value {
        Json::Null => true,
        Json::Array(items) => items.iter().any(has_null),
        Json::Object(fields) => fields.values().any(has_null),
        Json::Bool(_) | Json::Number(_) | Json::String(_) => false,
    }
}
