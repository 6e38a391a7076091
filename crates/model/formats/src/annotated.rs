//! Values with their type and description: `{"kind": "binary", "value": "AAEC", "description": "…", "tags": […]}`.
//!
//! A JSON value that looks like such an object is written as the value of one, so that it is read back unchanged.

use crate::{Fields, kind};
use holdfast_types::{Name, ValueKind};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

/// A value with its type and description.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Annotated {
    /// The type; none if the value has the type that [`kind`] detects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ValueKind>,
    /// The value; binary ones in base64.
    pub value: Json,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tags: Option<Vec<Name>>,
}

/// Whether an object is an annotated value.
pub fn is_annotated(object: &Fields) -> bool {
    let fields = ["kind", "value", "description", "tags"];
    object.contains_key("value") && object.keys().all(|key| fields.contains(&&**key))
}

impl Annotated {
    /// Reads a value of a document.
    ///
    /// # Errors
    /// The annotations are invalid.
    pub fn read(value: Json) -> Result<Self, serde_json::Error> {
        if value.as_object().is_some_and(is_annotated) {
            serde_json::from_value(value)
        } else {
            Ok(Self { kind: None, value, description: None, tags: None })
        }
    }

    /// The value for a document; without annotations if it needs none.
    pub fn write(self) -> Json {
        let detected = kind(&self.value);
        let kind = self.kind.unwrap_or(detected);
        let is_plain = kind == detected && !self.value.as_object().is_some_and(is_annotated);

        let annotated = Self {
            kind: if is_plain { None } else { Some(kind) },
            description: self.description.filter(|text| !text.is_empty()),
            tags: self.tags.filter(|tags| !tags.is_empty()),
            value: self.value,
        };
        if is_plain && annotated.description.is_none() && annotated.tags.is_none() {
            annotated.value
        } else {
            serde_json::to_value(annotated).expect("values are plain data")
        }
    }
}
