//! Text for users.

/// At most `chars` characters of a text, and an ellipsis if it has more.
pub fn truncated(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// A line or an explanation lists this many names, and counts the rest.
pub const LISTED_NAMES_MAX: usize = 8;
