//! Text for users.

/// At most `chars` characters of a text, and an ellipsis if it has more.
pub fn truncated(text: &str, chars: usize) -> String {
    text.char_indices().nth(chars).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Nodes described individually in an adoption's explanation, and names in one line; the rest are counted.
pub const ADOPT_LISTED_NAMES_MAX: usize = 8;
