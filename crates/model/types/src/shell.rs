//! Quotes the words of command lines that users can paste into a shell.

/// Quotes a word for POSIX shells and zsh if necessary.
pub fn quoted(word: &str) -> String {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=.:/@+,%".contains(&byte));
    // zsh expands words that begin with `=`.
    if is_plain && !word.is_empty() && !word.starts_with('=') {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
