//! Printing. Data goes to standard output, everything else to standard error.
//!
//! Invariant: untrusted text cannot control a terminal; programs and files get data unchanged ([`terminal`]).

mod detail;
mod progress;
mod table;
pub(crate) mod terminal;
mod text_width;
mod wrap;

pub use detail::{Detail, handle, id, is_fitted, is_verbose, is_wide, set_detail};
pub use progress::{Progress, is_interactive};
pub use table::{columns, list, rows, streamed_row, table, table_of};
pub use text_width::padded;
pub use wrap::{wrapped, wrapped_at};

use holdfast_types::{DurationMs, Timestamp};
use serde::Serialize;
use std::{
    borrow::Cow,
    io::{ErrorKind, IsTerminal as _, Write},
    time::Duration,
};
use terminal::{Colours, Sanitizer, is_control};
use tracing_subscriber::EnvFilter;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// For people.
    #[default]
    Text,
    /// One JSON value or, for streams, one per line.
    Json,
}

impl Form {
    /// Whether the output is for people.
    pub fn is_text(self) -> bool {
        self == Self::Text
    }

    /// Writes a message, if the output is for people.
    pub fn note(self, text: &str) {
        if self.is_text() {
            note(text);
        }
    }

    /// Prints data: for programs as JSON, for people with this function.
    pub fn print(self, value: &impl Serialize, print_text: impl FnOnce()) {
        if self.is_text() { print_text() } else { json(value) }
    }

    /// Writes the outcome of an operation: for programs as JSON, for people as text, to which a line end is added.
    pub fn result(self, value: &impl Serialize, text: impl FnOnce() -> String) {
        if self.is_text() { outcome(&format!("{}\n", text())) } else { outcome_json(value) }
    }
}

/// Writes a line of data. If that fails, so does the command; a closed pipe (`| head`) ends it quietly.
pub fn line(text: &str) {
    raw(format!("{}\n", plain(text)).as_bytes());
}

/// Writes a sentence as a [`line()`]. On a terminal it is broken between words.
pub fn prose(text: &str) {
    raw(format!("{}\n", wrapped(text)).as_bytes());
}

/// The text as exactly one line: control characters and characters that change the direction of writing are escaped,
/// because much of what is printed comes from other users.
pub fn plain(text: &str) -> Cow<'_, str> {
    escape(text, |letter| letter.escape_default().to_string())
}

fn escape(text: &str, escaped: impl Fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }

    let mut shown = String::new();
    for letter in text.chars() {
        if is_control(letter) {
            shown.push_str(&escaped(letter));
        } else {
            shown.push(letter);
        }
    }
    Cow::Owned(shown)
}

/// Writes the outcome of an operation. The exit code is that outcome's even if this cannot be written.
pub fn outcome(text: &str) {
    if let Err(error) = try_raw(text.as_bytes()) {
        note(&format!("note: standard output cannot be written: {error}; the exit code tells the outcome"));
    }
}

/// Writes the outcome of an operation as one line of JSON.
pub fn outcome_json(value: &impl Serialize) {
    outcome(&format!("{}\n", json_text(value)));
}

/// A value as one line of JSON. Control characters are escaped, which is the same text to programs.
pub fn json_text(value: &impl Serialize) -> String {
    let text = serde_json::to_string(value).expect("answers are plain data");
    // Only strings have such characters, and all of them are in the first plane.
    escape(&text, |letter| format!("\\u{:04x}", u32::from(letter))).into_owned()
}

/// Writes data: unchanged to a program, sanitized to a terminal.
pub fn raw(bytes: &[u8]) {
    exit_unless_written(try_raw(bytes));
}

fn exit_unless_written(written: std::io::Result<()>) {
    match written {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => {
            note(&format!("error: standard output cannot be written: {error}"));
            std::process::exit(1);
        }
    }
}

/// The logs of instances on standard output: unchanged to a program, sanitized but with colours to a terminal.
#[derive(Debug)]
pub struct Log(Option<Sanitizer>);

impl Log {
    /// An empty log.
    pub fn new() -> Self {
        Self(std::io::stdout().is_terminal().then(|| Sanitizer::new(Colours::Keep)))
    }

    /// Writes the next bytes.
    pub fn write(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            Some(sanitizer) => exit_unless_written(write_stdout(&sanitizer.push(bytes))),
            None => exit_unless_written(write_stdout(bytes)),
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // What is left is an incomplete character.
        if let Some(sanitizer) = &mut self.0 {
            let _ = write_stdout(&sanitizer.finish());
        }
    }
}

/// Writes text: unchanged to a program, line by line to a terminal.
pub fn value(text: &str) {
    if std::io::stdout().is_terminal() { text.lines().for_each(line) } else { raw(text.as_bytes()) }
}

/// Writes a line of data for a process that continues if standard output is closed.
pub fn try_line(text: &str) -> std::io::Result<()> {
    try_raw(format!("{text}\n").as_bytes())
}

fn try_raw(bytes: &[u8]) -> std::io::Result<()> {
    if std::io::stdout().is_terminal() {
        write_stdout(&Sanitizer::text(Colours::Escape, bytes))
    } else {
        write_stdout(bytes)
    }
}

fn write_stdout(bytes: &[u8]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush())
}

/// Writes one value as one line of JSON.
pub fn json(value: &impl Serialize) {
    raw(format!("{}\n", json_text(value)).as_bytes());
}

/// Writes a message of one line to standard error. A closed standard error is ignored (`eprintln!` would panic).
pub fn note(text: &str) {
    notes(&plain(text));
}

/// Writes a message of several lines to standard error.
pub fn notes(text: &str) {
    let mut text = Sanitizer::text(Colours::Escape, text.as_bytes());
    text.push(b'\n');
    let _ = std::io::stderr().write_all(&text);
}

/// Writes a question to a terminal, and leaves the cursor behind it.
pub fn ask(to: &mut impl Write, question: &str) -> std::io::Result<()> {
    write!(to, "{}", plain(question)).and_then(|()| to.flush())
}

/// Logs to standard error, filtered by `HOLDFAST_LOG` or by `default`.
pub fn init_logging(form: Form, default: &str) {
    let filter = EnvFilter::try_from_env("HOLDFAST_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    // By default a line that cannot be written is reported on standard error, which panics where that is a closed pipe.
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| LogWriter)
        .with_target(false)
        .log_internal_errors(false);
    // Fails only if logging is set up already.
    let _ = match form {
        Form::Text => lines.with_ansi(detail::has_colours(&std::io::stderr())).try_init(),
        Form::Json => lines.json().try_init(),
    };
}

/// Writes log lines of this process to standard error; to a terminal sanitized but with colours.
#[derive(Debug)]
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let mut err = std::io::stderr();
        if err.is_terminal() {
            err.write_all(&Sanitizer::text(Colours::Keep, bytes))
        } else {
            err.write_all(bytes)
        }?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        std::io::stderr().flush()
    }
}

/// A time for people, to the second.
pub fn time(at: Timestamp) -> String {
    let text = at.to_string();
    format!("{}Z", text.split('.').next().unwrap_or_default())
}

/// A duration for people: `4.2s`, `3m 5s`.
pub fn span(span: DurationMs) -> String {
    if span.as_ms() < 60_000 {
        format!("{:.1}s", span.as_ms() as f64 / 1000.0)
    } else {
        humantime::format_duration(Duration::from_secs(span.as_ms() / 1000)).to_string()
    }
}

/// The time since `at`, for people. Both times are of one clock: compare times from a server with [`holdfast_api::Client::time`].
pub fn ago(at: Timestamp, now: Timestamp) -> String {
    let text = humantime::format_duration(Duration::from_secs(now.since(at).as_ms() / 1000)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

/// Quotes a word of a command that is printed as advice. Advice is one line, so a word with a line break or another
/// control character is written as `$'…'`, which bash, zsh and POSIX since 2024 turn back into the same bytes.
pub fn quoted(word: &str) -> String {
    if !word.contains(is_control) {
        return holdfast_api::shell::quoted(word);
    }

    let mut text = String::from("$'");
    for letter in word.chars() {
        match letter {
            '\n' | '\r' | '\t' | '\\' | '\'' => text.extend(letter.escape_default()),
            _ if is_control(letter) => {
                for byte in letter.to_string().bytes() {
                    text.push_str(&format!("\\{byte:03o}"));
                }
            }
            _ => text.push(letter),
        }
    }
    text + "'"
}

/// The text with a capital at its start.
pub fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

/// What a server says that it has done, as a sentence: `added user ann` becomes `Added user ann.`
pub fn sentence(summary: &str) -> String {
    let words: Vec<String> = plain(summary).split(' ').map(with_short_id).collect();
    // A name keeps its spelling, as in `ann has the role viewer`.
    let begins_with_name =
        words.get(1).is_some_and(|verb| ["has", "is", "may", "already"].contains(&verb.as_str()));
    let begins_with_id = words.first().is_some_and(|word| word.contains('_'));
    let text =
        if begins_with_name || begins_with_id { words.join(" ") } else { capitalised(&words.join(" ")) };
    // A full stop would be copied with an address or a command.
    let is_open = text.contains("holdfast ") || words.last().is_some_and(|word| word.contains("://"));
    if is_open || text.ends_with('.') { text } else { text + "." }
}

/// A word of a sentence as a [`handle`], with its punctuation.
fn with_short_id(word: &str) -> String {
    let bare = word.trim_end_matches([':', ',', ';', ')']);
    handle(bare) + &word[bare.len()..]
}

/// The value, or a dash.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_becomes_a_sentence_and_names_keep_their_spelling() {
        assert_eq!(sentence("added user ann"), "Added user ann.");
        assert_eq!(sentence("ann has no role on shop"), "ann has no role on shop.");
        assert_eq!(sentence("volumes are backed up to s3://b/x"), "Volumes are backed up to s3://b/x");
        assert_eq!(sentence("chg_1 of shop will be published"), "chg_1 of shop will be published.");
    }

    #[test]
    fn advised_word_reaches_the_program_unchanged() {
        for word in ["it's", "a\nb\n", "it's\t$HOME \\n \"ä\"", "\u{1b}1\u{202e}"] {
            let script = format!("printf %s {}", plain(&quoted(word)));
            let read = std::process::Command::new("bash").args(["-c", &script]).output().expect("a shell");
            assert_eq!(String::from_utf8_lossy(&read.stdout), word);
        }
    }

    #[test]
    fn untrusted_text_cannot_add_lines_or_move_cursor() {
        let text = "org x\n2026-11-22T10:00:00Z  executed\r\u{1b}[1A\u{9b}2K\u{202e}\u{2028}";
        let shown = plain(text);
        assert_eq!(shown, r"org x\n2026-11-22T10:00:00Z  executed\r\u{1b}[1A\u{9b}2K\u{202e}\u{2028}");
        assert!(matches!(plain("größer – ✓ 日本"), Cow::Borrowed(_)), "letters are letters");
        let table = columns(&["NAME", "WHY"], &[vec!["a\nb".into(), "c\u{1b}[2K".into()]]);
        assert_eq!(table, "NAME  WHY\na\\nb  c\\u{1b}[2K\n");
    }
}
