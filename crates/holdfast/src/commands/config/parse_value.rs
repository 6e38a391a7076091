//! Converts values from the command line and files for the API.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::ValueBody;
use holdfast_domain::config::{InvalidValue, canonical};
use holdfast_types::ValueKind;
use serde_json::Value as Json;

/// A value of a type. Invalid values are refused here, before anything is sent.
///
/// # Errors
/// The bytes do not have that type, or are too many.
pub fn body(kind: ValueKind, bytes: &[u8]) -> Result<ValueBody, InvalidValue> {
    let bytes = canonical(kind, bytes)?;
    let value = match kind {
        ValueKind::Binary => Json::String(STANDARD.encode(&bytes)),
        ValueKind::Number | ValueKind::Boolean | ValueKind::Json => {
            serde_json::from_slice(&bytes).expect("its canonical form is JSON")
        }
        ValueKind::String | ValueKind::Text | ValueKind::Secret => {
            Json::String(String::from_utf8(bytes).expect("its canonical form is text"))
        }
    };
    Ok(ValueBody { kind: Some(kind), value, description: None, tags: None })
}

/// Detects the type of a value. Numbers must keep their spelling, so `1.10` and `007` are strings.
pub fn detect_kind(bytes: &[u8]) -> ValueKind {
    let Ok(text) = std::str::from_utf8(bytes) else { return ValueKind::Binary };
    match serde_json::from_str::<Json>(text) {
        Ok(Json::Bool(_)) if text.trim() == text => ValueKind::Boolean,
        Ok(Json::Number(_)) if holdfast_formats::number(text).is_some() => ValueKind::Number,
        Ok(Json::Object(_) | Json::Array(_)) if canonical(ValueKind::Json, bytes).is_ok() => ValueKind::Json,
        _ if text.contains('\0') => ValueKind::Binary,
        _ if text.contains(char::is_control) => ValueKind::Text,
        _ => ValueKind::String,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::config_display::Side;

    #[test]
    fn detected_types_round_trip() {
        for (typed, kind) in [
            ("20", ValueKind::Number),
            ("-1.5", ValueKind::Number),
            ("1.10", ValueKind::String),
            ("007", ValueKind::String),
            ("1e5", ValueKind::String),
            ("true", ValueKind::Boolean),
            ("True", ValueKind::String),
            ("null", ValueKind::String),
            ("", ValueKind::String),
            ("[1, 2]", ValueKind::Json),
            ("{not json", ValueKind::String),
            ("a\nb", ValueKind::Text),
        ] {
            assert_eq!(detect_kind(typed.as_bytes()), kind, "{typed:?}");
            let made = body(kind, typed.as_bytes()).expect("it is what it looks like");
            if kind != ValueKind::Json {
                assert_eq!(Side::from(&made).bytes(), typed.as_bytes(), "{typed:?}");
            }
        }
        assert_eq!(detect_kind(&[0xff, 0]), ValueKind::Binary);
        let made = body(ValueKind::Binary, &[0xff, 0]).expect("bytes");
        assert_eq!(
            (&*Side::from(&made).bytes(), Side::from(&made).short()),
            (&[0xff, 0][..], "(2 bytes, SHA-256 ea5dbf9596d187e9…)".into())
        );
    }
}
