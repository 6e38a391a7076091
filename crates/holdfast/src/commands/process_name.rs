//! The names of processes and tasks on the command line.

use holdfast_types::{Name, ParseError};

/// Parses the name of a process or a task, also as its Compose file spells it: `my_db` is `my-db`.
///
/// # Errors
/// Neither a process nor a service can have this name.
pub fn parse(text: &str) -> Result<Name, ParseError> {
    match text.parse::<Name>() {
        Ok(name) => Ok(name),
        // The id of an instance is a mistake in this place.
        Err(error) if text.starts_with("ins_") => Err(error),
        Err(error) => holdfast_compose::process_of_service(text).ok_or(error),
    }
}
