//! Lines on a terminal that are redrawn in place.
//!
//! Invariant: they fit the window. The cursor cannot return to a line that has wrapped or scrolled away, so each redraw
//! would leave a copy behind.

use super::{Form, note, plain};
use rustix::termios::tcgetwinsize;
use std::io::{IsTerminal as _, Write as _, stderr, stdout};

/// The rows and columns of a terminal that reports none.
const DEFAULT_SIZE: (u16, u16) = (24, 80);

/// Whether all output goes to a terminal that can redraw lines.
pub fn is_interactive() -> bool {
    stdout().is_terminal() && can_redraw()
}

fn can_redraw() -> bool {
    stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Lines on a terminal that show what a command waits for, and are removed afterwards. Without a terminal it shows
/// nothing.
#[derive(Debug)]
pub struct Progress {
    on_terminal: bool,
    /// The number of lines on the screen. The cursor is at the end of the last.
    shown: usize,
}

impl Progress {
    /// On standard error, if that is a terminal and the output is for people.
    pub fn new(form: Form) -> Self {
        Self { on_terminal: form.is_text() && can_redraw(), shown: 0 }
    }

    /// Replaces what is shown with one line.
    pub fn show(&mut self, text: &str) {
        self.show_lines(&[text.to_owned()]);
    }

    /// Replaces what is shown. If the window is too low, the last lines are left out.
    pub fn show_lines(&mut self, lines: &[String]) {
        if self.on_terminal {
            let size = tcgetwinsize(stderr()).ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
            let frame = self.frame(lines, size.map_or(DEFAULT_SIZE, |size| (size.ws_row, size.ws_col)));
            let _ = stderr().write_all(frame.as_bytes());
        }
    }

    /// Writes a message that stays.
    pub fn note(&mut self, text: &str) {
        self.clear();
        note(text);
    }

    /// Removes the lines.
    pub fn clear(&mut self) {
        self.show_lines(&[]);
    }

    /// What to write to replace the shown lines.
    fn frame(&mut self, lines: &[String], (rows, columns): (u16, u16)) -> String {
        let mut lines = lines.to_vec();
        let rows = usize::from(rows);
        if lines.len() > rows {
            let left_out = lines.split_off(rows - 1).len();
            lines.push(format!("and {left_out} more"));
        }
        let erase = match std::mem::replace(&mut self.shown, lines.len()) {
            0 => String::new(),
            1 => "\r\x1b[J".to_owned(),
            shown => format!("\r\x1b[{}A\x1b[J", shown - 1),
        };
        // Some terminals wrap as soon as the last column is written.
        let lines: Vec<String> = lines.iter().map(|line| cut(line, usize::from(columns) - 1)).collect();
        format!("{erase}{}", lines.join("\n"))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The escaped text within some columns. Terminals disagree on the width of other letters than ASCII; none takes over two.
fn cut(text: &str, columns: usize) -> String {
    let mut shown = String::new();
    let mut used_columns = 0;
    for letter in plain(text).chars() {
        used_columns += if letter.is_ascii() { 1 } else { 2 };
        if used_columns > columns {
            break;
        }
        shown.push(letter);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redraw_fits_the_window_and_erases_its_own_lines() {
        let mut progress = Progress::new(Form::Json);
        let mut frame = |lines: &[&str], size| {
            progress.frame(&lines.iter().map(|line| (*line).to_owned()).collect::<Vec<_>>(), size)
        };
        assert_eq!(
            frame(&["a\n\x1b[2Jb", "日本語です日本語です"], (24, 16)),
            "a\\n\\u{1b}[2Jb\n日本語です日本"
        );
        assert_eq!(frame(&["a", "b", "c", "d"], (3, 80)), "\r\x1b[1A\x1b[Ja\nb\nand 2 more");
        assert_eq!(frame(&["a", "b"], (1, 1)), "\r\x1b[2A\x1b[J");
        assert_eq!(frame(&[], (24, 80)), "\r\x1b[J");
        assert_eq!(frame(&[], (24, 80)), "");
    }
}
