//! Values: their kinds, and the one form in which each is kept.

use crate::{
    bytes,
    sealed::{SECRET_SEAL_OVERHEAD_BYTES, Sealed},
};
use holdfast_types::{Name, ValueKind, hex, limits};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// The bytes of a value, shared. In binary formats they are one piece; in JSON they are text, or
/// hexadecimal where they are none.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Blob(Arc<[u8]>);

impl Blob {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Blob {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Shown {
    Text(String),
    Hex(String),
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if !to.is_human_readable() {
            return to.serialize_bytes(&self.0);
        }
        let shown = match std::str::from_utf8(&self.0) {
            Ok(text) => Shown::Text(text.to_owned()),
            Err(_) => Shown::Hex(hex::encode(&self.0)),
        };
        shown.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        if !from.is_human_readable() {
            return bytes::deserialize(from).map(Self::from);
        }
        match Shown::deserialize(from)? {
            Shown::Text(text) => Ok(text.into_bytes().into()),
            Shown::Hex(digits) => bytes::from_hex(&digits).map(Self::from),
        }
    }
}

/// The first byte of a sealed secret. No text begins with it, so the two cannot be confused.
const SEALED: u8 = 0;

/// A stored value with its description and tags. A secret is stored sealed: see [`Value::sealed`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    pub kind: ValueKind,
    /// The value in its canonical form; see [`canonical`].
    pub bytes: Blob,
    /// The description may be empty.
    pub description: Arc<str>,
    /// The tags are sorted, and each occurs once.
    pub tags: Arc<[Name]>,
}

/// Why bytes are no value of a kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is not {wanted}: {why}")]
pub struct InvalidValue {
    wanted: &'static str,
    why: String,
}

impl InvalidValue {
    /// A value that is not what was wanted, and why.
    pub fn new(wanted: &'static str, why: impl Into<String>) -> Self {
        Self { wanted, why: why.into() }
    }
}

impl Value {
    /// A value of a kind, in its canonical form.
    ///
    /// # Errors
    /// The bytes are not of that kind, or something of it is too long.
    pub fn new(
        kind: ValueKind,
        bytes: &[u8],
        description: &str,
        tags: &[Name],
    ) -> Result<Self, InvalidValue> {
        let mut sorted = tags.to_vec();
        sorted.sort();
        sorted.dedup();
        let bytes = canonical(kind, bytes)?.into();
        let value = Self { kind, bytes, description: description.into(), tags: sorted.into() };
        value.check_notes()?;
        Ok(value)
    }

    /// The same secret in the form in which it may go into the log.
    #[must_use]
    pub fn sealed(&self, sealed: &Sealed) -> Self {
        let bytes: Vec<u8> = [&[SEALED][..], sealed.as_bytes()].concat();
        Self { bytes: bytes.into(), ..self.clone() }
    }

    /// The ciphertext; none unless it is a sealed secret.
    pub fn as_sealed(&self) -> Option<Sealed> {
        if self.kind != ValueKind::Secret {
            return None;
        }
        let ciphertext = self.bytes.as_bytes().strip_prefix(&[SEALED])?;
        Some(ciphertext.to_vec().into())
    }

    /// Whether it is one that [`Value::new`] could have made; if it is a secret, whether it is sealed: nothing
    /// else of one is ever stored.
    ///
    /// # Errors
    /// What of it is not.
    pub(crate) fn check(&self) -> Result<(), InvalidValue> {
        if self.kind == ValueKind::Secret {
            let max = limits::SECRET_VALUE_BYTES + SECRET_SEAL_OVERHEAD_BYTES;
            let is_sealed = self.as_sealed().is_some_and(|sealed| sealed.as_bytes().len() <= max);
            if !is_sealed {
                return Err(InvalidValue::new("a sealed secret", "it is not encrypted"));
            }
        } else if canonical(self.kind, self.bytes.as_bytes())? != self.bytes.as_bytes() {
            return Err(InvalidValue::new("in its canonical form", "it was not normalized for its type"));
        }
        if !self.tags.is_sorted_by(|one, next| one < next) {
            return Err(InvalidValue::new("in its canonical form", "its tags are not sorted"));
        }
        self.check_notes()
    }

    fn check_notes(&self) -> Result<(), InvalidValue> {
        if self.description.len() > limits::CONFIG_DESCRIPTION_BYTES {
            let why = format!("it has {} bytes", self.description.len());
            return Err(InvalidValue::new("described in at most 1024 bytes", why));
        }
        if self.tags.len() > limits::CONFIG_TAGS {
            return Err(InvalidValue::new(
                "tagged with at most 16 names",
                format!("it has {}", self.tags.len()),
            ));
        }
        Ok(())
    }

    /// What it counts against the limits of its namespace.
    pub fn size(&self) -> u64 {
        let tags: usize = self.tags.iter().map(|tag| tag.as_str().len()).sum();
        (self.bytes.as_bytes().len() + self.description.len() + tags) as u64
    }

    /// The value as JSON, as schemas and JSON readers take it; none for bytes and secrets.
    pub fn json(&self) -> Option<serde_json::Value> {
        let bytes = self.bytes.as_bytes();
        match self.kind {
            ValueKind::String | ValueKind::Text => {
                Some(serde_json::Value::String(String::from_utf8_lossy(bytes).into_owned()))
            }
            ValueKind::Number | ValueKind::Boolean | ValueKind::Json => serde_json::from_slice(bytes).ok(),
            ValueKind::Binary | ValueKind::Secret => None,
        }
    }
}

/// The place of the first control character, in characters. A string has none; text may have some, as its lines do.
pub fn control_character(text: &str) -> Option<usize> {
    if text.is_ascii() {
        text.bytes().position(|byte| byte.is_ascii_control())
    } else {
        text.chars().position(char::is_control)
    }
}

/// Checks a value, and converts it to the one form in which it is stored. Numbers and JSON lose their spaces, and
/// objects are sorted by key. Other kinds stay as they are.
///
/// # Errors
/// Fails if the bytes are not a valid value of this kind, or if the value is too large.
pub fn canonical(kind: ValueKind, bytes: &[u8]) -> Result<Vec<u8>, InvalidValue> {
    if bytes.len() > limits::CONFIG_VALUE_BYTES {
        return Err(InvalidValue::new("at most 1 MiB", format!("it has {} bytes", bytes.len())));
    }

    match kind {
        ValueKind::Binary => {}
        ValueKind::String => {
            let expected = "a string";
            let text = as_text(bytes, expected)?;
            if let Some(index) = control_character(text) {
                let why = format!("character {index} is a control character; use type text for newlines");
                return Err(InvalidValue::new(expected, why));
            }
        }
        ValueKind::Text => {
            let expected = "text";
            let text = as_text(bytes, expected)?;
            if text.contains('\0') {
                return Err(InvalidValue::new(expected, "it contains a NUL character"));
            }
        }
        ValueKind::Secret => {
            let expected = "a secret";
            let text = as_text(bytes, expected)?;
            if text.contains('\0') {
                let why = "it contains a NUL character; encode binary data, for example in base64";
                return Err(InvalidValue::new(expected, why));
            }
            if text.len() > limits::SECRET_VALUE_BYTES {
                return Err(InvalidValue::new(expected, "it has more than 64 KiB"));
            }
        }
        ValueKind::Number | ValueKind::Boolean | ValueKind::Json => return canonical_json(kind, bytes),
    }
    Ok(bytes.to_vec())
}

fn as_text<'b>(bytes: &'b [u8], wanted: &'static str) -> Result<&'b str, InvalidValue> {
    std::str::from_utf8(bytes)
        .map_err(|error| InvalidValue::new(wanted, format!("byte {} is not UTF-8", error.valid_up_to())))
}

/// The canonical form of a number, a boolean or any JSON.
fn canonical_json(kind: ValueKind, bytes: &[u8]) -> Result<Vec<u8>, InvalidValue> {
    let wanted = match kind {
        ValueKind::Number => "a number",
        ValueKind::Boolean => "a boolean",
        _ => "JSON",
    };

    let json: Json =
        serde_json::from_slice(bytes).map_err(|error| InvalidValue::new(wanted, error.to_string()))?;
    match (kind, &json) {
        (ValueKind::Number, Json::Leaf(serde_json::Value::Number(_)))
        | (ValueKind::Boolean, Json::Leaf(serde_json::Value::Bool(_)))
        | (ValueKind::Json, _) => {}
        _ => return Err(InvalidValue::new(wanted, "it is JSON of another type")),
    }
    if !holdfast_types::long_numbers(bytes).is_empty() {
        return Err(InvalidValue::new(wanted, holdfast_types::LONG_NUMBER));
    }

    let mut out = Vec::with_capacity(bytes.len());
    json.write(&mut out);
    if out.len() > limits::CONFIG_VALUE_BYTES {
        Err(InvalidValue::new("at most 1 MiB", format!("its canonical form has {} bytes", out.len())))
    } else {
        Ok(out)
    }
}

/// JSON whose objects are sorted and have no key twice.
enum Json {
    Leaf(serde_json::Value),
    List(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

impl Json {
    fn write(&self, to: &mut Vec<u8>) {
        match self {
            Self::Leaf(leaf) => to.extend(leaf.to_string().bytes()),
            Self::List(items) => {
                to.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        to.push(b',');
                    }
                    item.write(to);
                }
                to.push(b']');
            }
            Self::Object(fields) => {
                to.push(b'{');
                for (index, (key, value)) in fields.iter().enumerate() {
                    if index > 0 {
                        to.push(b',');
                    }
                    to.extend(serde_json::Value::String(key.clone()).to_string().bytes());
                    to.push(b':');
                    value.write(to);
                }
                to.push(b'}');
            }
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> de::Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Json, E> {
        Ok(Json::Leaf(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Json, E> {
        Ok(Json::Leaf(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Json, E> {
        Ok(Json::Leaf(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Json, E> {
        Ok(Json::Leaf(value.into()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Json, E> {
        Ok(Json::Leaf(value.into()))
    }

    fn visit_unit<E>(self) -> Result<Json, E> {
        Ok(Json::Leaf(serde_json::Value::Null))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Json, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Json::List(list))
    }

    fn visit_map<A: de::MapAccess<'de>>(self, mut fields: A) -> Result<Json, A::Error> {
        let mut object = BTreeMap::new();
        while let Some(key) = fields.next_key::<String>()? {
            let value = fields.next_value()?;
            if object.contains_key(&key) {
                return Err(de::Error::custom(format_args!("duplicate key {key:?}")));
            }
            object.insert(key, value);
        }
        Ok(Json::Object(object))
    }
}
