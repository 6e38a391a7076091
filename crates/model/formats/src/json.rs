//! JSON, without duplicate keys, and with exact or marked integers.

use crate::{Fault, Fields, Read, Respelled, with_lines};
use holdfast_api::exact_json;
use holdfast_types::{json_numbers, long_numbers};
use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, SeqAccess, Visitor},
};
use serde_json::Value as Json;
use std::fmt;

pub(crate) fn read(text: &str) -> Result<Read, Fault> {
    let read: Result<Whole, serde_json::Error> = exact_json::read(text.as_bytes());
    let Whole(value) = read.map_err(|error| {
        let what = error.to_string();
        // The message ends with its position.
        let what = what.split(" at line ").next().unwrap_or_default().to_owned();
        Fault { position: (error.line() > 0).then(|| (error.line(), error.column())), what }
    })?;
    let Json::Object(fields) = value else { return Err(Fault::new("it is not an object")) };
    Ok(Read { fields, respelled: respelled(text) })
}

fn respelled(text: &str) -> Vec<Respelled> {
    let mut respelled = Vec::new();
    let mut key = "";
    let mut previous_end = 0;
    for span in json_numbers(text.as_bytes()) {
        // The key of a number is the last one before it. In a list, it is that of the previous number.
        if let Some((before, _)) = text[previous_end..span.start].rsplit_once("\":") {
            key = before.rsplit('"').next().unwrap_or_default();
        }

        // Integers of more than 64 bits are marked, and refused with their key.
        let spelled = &text[span.clone()];
        if long_numbers(spelled.as_bytes()).is_empty() {
            respelled.extend(Respelled::of(|| key.to_owned(), span.start, spelled));
        }
        previous_end = span.end;
    }
    with_lines(text, respelled)
}

/// Any value without duplicate keys.
struct Whole(Json);

impl<'de> Deserialize<'de> for Whole {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(WholeVisitor)
    }
}

struct WholeVisitor;

impl<'de> Visitor<'de> for WholeVisitor {
    type Value = Whole;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Whole, E> {
        Ok(Whole(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Whole, E> {
        Ok(Whole(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Whole, E> {
        Ok(Whole(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Whole, E> {
        Ok(Whole(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Whole, E> {
        Ok(Whole(value.into()))
    }

    fn visit_unit<E>(self) -> Result<Whole, E> {
        Ok(Whole(Json::Null))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Whole, A::Error> {
        let mut list = Vec::new();
        while let Some(Whole(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Whole(list.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Whole, A::Error> {
        let mut fields = Fields::new();
        while let Some(name) = entries.next_key::<String>()? {
            if fields.contains_key(&name) {
                return Err(A::Error::custom(format_args!("duplicate key {name}")));
            }
            let Whole(value) = entries.next_value()?;
            fields.insert(name, value);
        }
        Ok(Whole(fields.into()))
    }
}
