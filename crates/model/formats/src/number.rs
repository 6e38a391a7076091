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
    let is_decimal = starts_with_digit(whole) || (whole.is_empty() && starts_with_digit(fraction));
    if !is_decimal {
        return None;
    }
    if !digits.contains('.') {
        return serde_json::from_str(&format!("{sign}{whole}")).ok();
    }

    // JSON requires a digit on both sides of the point.
    let whole = if whole.is_empty() { "0" } else { whole };
    let padding = if starts_with_digit(fraction) { "" } else { "0" };
    serde_json::from_str(&format!("{sign}{whole}.{padding}{fraction}")).ok()
}

fn starts_with_digit(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_digit())
}
