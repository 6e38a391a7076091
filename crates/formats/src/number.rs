//! Numbers that keep their spelling.

use serde_json::Number;

/// Parses a number that is written back with the same spelling. `1.10`, `007`, `1e5` and integers of more than 64 bits
/// stay text.
pub fn number(text: &str) -> Option<Number> {
    parsed(text).filter(|number| number.to_string() == text)
}

/// Parses a number as all common parsers do, including `+5`, `.5`, `5.` and `0x1F`; they disagree on `0644`.
pub(crate) fn parsed(text: &str) -> Option<Number> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let hex = digits.strip_prefix("0x").filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()));
    if let Some(hex) = hex {
        return i64::from_str_radix(&format!("{sign}{hex}"), 16).ok().map(Number::from);
    }
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let has_digit = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    let is_decimal = has_digit(whole) || whole.is_empty() && has_digit(fraction);
    if !is_decimal {
        return None;
    }
    // JSON requires a digit on both sides of the point.
    let zero = |missing: bool| if missing { "0" } else { "" };
    let (point, before, behind) = if digits.contains('.') {
        (".", zero(whole.is_empty()), zero(!has_digit(fraction)))
    } else {
        ("", "", "")
    };
    serde_json::from_str(&format!("{sign}{before}{whole}{point}{behind}{fraction}")).ok()
}
