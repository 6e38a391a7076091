//! Judges the errors that psql printed while it loaded a dump. Only those that the outline lists are tolerated.

use crate::{
    outline::{Source, Tolerance},
    refusal::Refusal,
    report::LeftOut,
};

/// How psql begins a message about the file that it loads.
const PREFIX: &str = "psql:dump:";
/// The characters of an error that are shown.
const MESSAGE_CHARS_MAX: usize = 400;

/// The codes for a database, schema, table, column, function or other object that does not exist. All codes are from
/// appendix A of PostgreSQL's manual.
const UNDEFINED: [&str; 6] = ["3D000", "3F000", "42P01", "42703", "42883", "42704"];
const DUPLICATE_SCHEMA: &str = "42P06";
/// The error of the statement that follows the dump, if the dump has left a transaction open.
const ACTIVE_TRANSACTION: &str = "ERROR:  25001";
/// What a psql before 17.6 says of the commands that later versions of `pg_dump` write.
const UNKNOWN_COMMANDS: [&str; 2] =
    ["error: invalid command \\restrict", "error: invalid command \\unrestrict"];
/// The messages that are not errors.
const NOTICES: [&str; 6] = ["NOTICE: ", "WARNING: ", "INFO: ", "LOG: ", "DEBUG: ", "warning: "];

/// Checks what psql wrote to its standard error. Returns the failed statements that the report has to name.
///
/// # Errors
/// The first error that is not tolerated.
pub fn check_load(source: Source<'_>, stderr: &str) -> Result<Vec<LeftOut>, Refusal> {
    let mut left_out = Vec::new();
    for text in stderr.lines() {
        if text.starts_with(ACTIVE_TRANSACTION) {
            return Err(Refusal::OpenTransaction);
        }

        // The other lines are the details of a message.
        let Some((line, message)) = text.strip_prefix(PREFIX).and_then(|rest| rest.split_once(": ")) else {
            if text.starts_with("psql:") {
                return Err(Refusal::Load(shortened(text)));
            }
            continue;
        };
        if NOTICES.iter().any(|notice| message.starts_with(notice)) || UNKNOWN_COMMANDS.contains(&message) {
            continue;
        }

        let line = line.parse().map_err(|_| Refusal::UnreadableAnswer)?;
        left_out.extend(check_error(source, line, message)?);
    }
    Ok(left_out)
}

fn check_error(source: Source<'_>, line: u64, message: &str) -> Result<Option<LeftOut>, Refusal> {
    let Some((code, message)) = message.strip_prefix("ERROR:  ").and_then(|rest| rest.split_once(": "))
    else {
        return Err(Refusal::Statement { line, message: shortened(message) });
    };

    let database = source.outline.database_at(line);
    match source.outline.tolerances.get(&line) {
        _ if source.has_ended_at(line) => Ok(None),
        Some(Tolerance::Any) => Ok(None),
        Some(Tolerance::Reported) => Ok(Some(LeftOut::Statement { line, error: shortened(message) })),
        Some(Tolerance::Undefined) if UNDEFINED.contains(&code) => Ok(None),
        Some(Tolerance::DuplicateSchema) if code == DUPLICATE_SCHEMA => Ok(None),
        // After a failed COPY, psql can read rows as SQL and lose its place. So such an error counts too.
        _ if database != source.name && source.outline.choices().iter().any(|other| other == database) => {
            Err(Refusal::EarlierDatabase { database: shortened(database), line, message: shortened(message) })
        }
        _ => match missing_extension(message) {
            Some(name) => Err(Refusal::MissingExtension(shortened(name))),
            None => Err(Refusal::Statement { line, message: shortened(message) }),
        },
    }
}

fn missing_extension(message: &str) -> Option<&str> {
    message.strip_prefix("extension \"")?.strip_suffix("\" is not available")
}

fn shortened(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}
