//! JSON whose integers are preserved or rejected, never rounded.
//!
//! Parsers round integers of more than 64 bits. Here such a number becomes text with a marker, so that the caller can
//! reject the value and name it.

use holdfast_types::long_numbers;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The marker before a number, as text and as written in JSON.
const MARK: (&str, &str) =
    ("\u{0}a whole number of more than 64 bits: ", "\\u0000a whole number of more than 64 bits: ");

/// Why a value with such a number is rejected.
pub const LOST: &str = holdfast_types::LONG_NUMBER;

/// Parses JSON.
///
/// # Errors
/// It is not valid JSON of the wanted type.
pub fn read<T: DeserializeOwned>(json: &[u8]) -> Result<T, serde_json::Error> {
    let long = long_numbers(json);
    if long.is_empty() {
        return serde_json::from_slice(json);
    }
    let mut marked = Vec::with_capacity(2 * json.len());
    let mut done = 0;
    for number in long {
        marked.extend_from_slice(&json[done..number.start]);
        marked.push(b'"');
        marked.extend_from_slice(MARK.1.as_bytes());
        marked.extend_from_slice(&json[number.clone()]);
        marked.push(b'"');
        done = number.end;
    }
    marked.extend_from_slice(&json[done..]);
    serde_json::from_slice(&marked)
}

/// Whether a value contains such a number.
pub fn is_lost(value: &Value) -> bool {
    match value {
        Value::String(text) => text.starts_with(MARK.0),
        Value::Array(items) => items.iter().any(is_lost),
        Value::Object(fields) => fields.values().any(is_lost),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_location_of_lossy_number() {
        let text = r#"{"a": 18446744073709551615, "b": {"c": [1, -9223372036854775809]}, "d": "18446744073709551616"}"#;
        let read: Value = read(text.as_bytes()).expect("JSON");
        assert_eq!((&read["a"], &read["d"]), (&json!(u64::MAX), &json!("18446744073709551616")));
        assert_eq!(["a", "b", "d"].map(|key| is_lost(&read[key])), [false, true, false]);
        assert_eq!(read["b"]["c"][1], format!("{}-9223372036854775809", MARK.0));
    }

    #[test]
    fn other_json_parses_like_serde_json() {
        for text in
            ["{}", "1e30", "-0.5", r#"["\"123456789012345678901\\", 1.5e300]"#, "123456789012345678901.5"]
        {
            let exact: Value = read(text.as_bytes()).expect(text);
            let plain: Value = serde_json::from_str(text).expect(text);
            assert_eq!(exact, plain);
        }
        assert!(read::<u64>(b"18446744073709551616").is_err());
        assert_eq!(read::<Value>(b"{\n\"a\": }").expect_err("none").line(), 2);
    }
}
