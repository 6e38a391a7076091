//! Breaks sentences between words. A terminal would break them at its last column, in the middle of a word.
//!
//! Invariants:
//! - A pipe gets each line whole, so that scripts can search it.
//! - A command, an address and an id stay on one line, so that they can be copied. An app's output stays as it is.

use super::{detail::window_columns, plain};
use unicode_width::UnicodeWidthStr as _;

/// By how many columns the further lines of a sentence are indented beyond its first.
const HANGING_INDENT: usize = 2;
/// A window that leaves fewer columns for the text would show one word on each line, so its text is not broken.
const TEXT_COLUMNS_MIN: usize = 20;
/// The beginnings of lines that are never broken: a next step, and a line of an app's output.
const WHOLE_LINES: [&str; 2] = ["next: ", "│"];
/// The programs that begin a command, which lasts to the end of its line.
const PROGRAMS: [&str; 2] = ["holdfast", "sudo"];
/// The words that a command of any program follows.
const BEFORE_COMMAND: [&str; 2] = ["run:", "with:"];

/// One line of prose, escaped as by [`plain`], and broken to fit the terminal. It has no line end.
pub fn wrapped(line: &str) -> String {
    let indent = line.len() - line.trim_start_matches(' ').len();
    wrapped_at(line, indent + HANGING_INDENT)
}

/// Like [`wrapped`], for a line whose further lines are indented by `indent` columns.
pub fn wrapped_at(line: &str, indent: usize) -> String {
    let line = plain(line);
    match window_columns() {
        Some(columns) => break_line(&line, indent, columns),
        None => line.into_owned(),
    }
}

fn break_line(line: &str, indent: usize, columns: usize) -> String {
    let stays_whole = WHOLE_LINES.iter().any(|start| line.trim_start().starts_with(start));
    if stays_whole || columns < indent + TEXT_COLUMNS_MIN {
        return line.to_owned();
    }

    let mut text = String::new();
    let mut used_columns = 0;
    for piece in pieces(line) {
        // A break gains room only if the line has passed the indent.
        let word_columns = piece.trim_end().width();
        if word_columns > 0 && used_columns > indent && used_columns + word_columns > columns {
            text.truncate(text.trim_end().len());
            text.push('\n');
            text.push_str(&" ".repeat(indent));
            used_columns = indent;
        }

        text.push_str(piece);
        used_columns += piece.width();
    }
    text
}

/// The parts between which a line can be broken: its words with their space, and then its command as a whole.
fn pieces(line: &str) -> Vec<&str> {
    let mut pieces: Vec<&str> = Vec::new();
    let mut rest = line;
    for word in line.split_inclusive(' ') {
        let begins_command = PROGRAMS.contains(&word.trim_start_matches(['`', '(']).trim_end());
        let follows_advice = pieces.last().is_some_and(|last| BEFORE_COMMAND.contains(&last.trim_end()));
        if begins_command || follows_advice {
            pieces.push(rest);
            break;
        }

        pieces.push(word);
        rest = &rest[word.len()..];
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_is_broken_between_words() {
        let line = "  web is not ready: it ran out of memory three times, 日本語 included";
        let expected = "  web is not ready: it ran\n    out of memory three\n    times, 日本語 included";
        assert_eq!(break_line(line, 4, 26), expected);
        assert_eq!(break_line(line, 4, 80), line);
        assert_eq!(break_line(line, 4, 10), line);
    }

    #[test]
    fn commands_addresses_and_output_stay_whole() {
        for (line, expected) in [
            (
                "data is full; grow it with holdfast volumes grow data --size SIZE",
                "data is full; grow it with\n  holdfast volumes grow data --size SIZE",
            ),
            ("to start it, run: systemctl start holdfast", "to start it, run:\n  systemctl start holdfast"),
            (
                "see https://shop.example/a/rather/long/path for more",
                "see\n  https://shop.example/a/rather/long/path\n  for more",
            ),
            ("  │ Error: Cannot find the module express", "  │ Error: Cannot find the module express"),
            ("  next: apt install one two three four", "  next: apt install one two three four"),
        ] {
            assert_eq!(break_line(line, 2, 30), expected);
        }
    }
}
