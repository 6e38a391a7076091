//! Reads the files of variables that a project commits, such as `.env.example`.

use crate::source::lines;

/// The value of the last assignment to a variable, unless that is empty. References to other variables stay as they are.
pub(super) fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut found = "";
    for line in lines(text) {
        if let Some((key, value)) = line.trim_start_matches("export ").split_once('=')
            && key.trim() == name
        {
            found = unquoted(value.trim());
        }
    }
    if found.is_empty() { None } else { Some(found) }
}

fn unquoted(value: &str) -> &str {
    for quote in ['"', '\''] {
        if let Some(rest) = value.strip_prefix(quote) {
            return rest.split(quote).next().unwrap_or_default();
        }
    }
    value.split(" #").next().unwrap_or_default().trim()
}
