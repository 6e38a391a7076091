//! The names of processes and tasks on the command line.

use holdfast_types::{Name, ParseError};

/// Parses the name of a process or a task, also as its Compose file spells it: `my_db` is `my-db`.
///
/// # Errors
/// Neither a process nor a service can have this name.
pub fn parse(text: &str) -> Result<Name, ParseError> {
    text.parse::<Name>().or_else(|error| {
        // The id of an instance is a mistake in this place.
        holdfast_compose::process_of_service(text).filter(|_| !text.starts_with("ins_")).ok_or(error)
    })
}
