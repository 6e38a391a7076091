//! Looks into the files of variables that a project commits, such as `.env.example`.

use holdfast_types::env_file::{Quoting, statements};

/// The value of the last assignment to a variable, unless that is empty. References to other variables stay as they are.
pub(super) fn value<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let last =
        statements(text, Quoting::Compose).flatten().filter(|statement| statement.name == name).last()?;
    Some(last.value?.written).filter(|written| !written.is_empty())
}
