//! How a configuration key becomes the name of an environment variable.

/// The variable name of a configuration key: upper case, with underscores for other characters.
pub fn variable(key: &str) -> String {
    let name: String =
        key.chars().map(|c| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' }).collect();
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("_{name}") } else { name }
}
