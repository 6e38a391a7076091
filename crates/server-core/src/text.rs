//! Text for users.

/// At most `chars` characters of a text, and an ellipsis if it has more.
pub fn truncated(text: &str, chars: usize) -> String {
    text.char_indices().nth(chars).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// A line or an explanation lists this many names, and counts the rest.
pub const LISTED_NAMES_MAX: usize = 8;
