//! Compares what tests produce with files in the repository. With `UPDATE_GOLDEN=1` the files are rewritten instead, and
//! `git diff` shows what has changed.
//!
//! [`assert_file`] compares a whole file. [`assert_wording!`] compares one message with its entry in a snapshot, so that a
//! change of wording needs no change of a test. [`element_text`] takes such a message from a page.
//! [`assert_transcript!`] compares all that some commands print.

mod html;
mod transcript;
mod wording;

use std::{fs, path::Path};

pub use html::element_text;
#[doc(hidden)]
pub use transcript::check as check_transcript;
pub use transcript::screen;
#[doc(hidden)]
pub use wording::check as check_wording;

/// The last line of each failure.
const HOW_TO_UPDATE: &str = "If the change is wanted, run the test with UPDATE_GOLDEN=1.";

/// Asserts that the file at `path` holds `text`.
///
/// # Panics
/// If the file differs or cannot be read. The message shows the first line that differs.
#[track_caller]
pub fn assert_file(path: impl AsRef<Path>, text: &str) {
    let path = path.as_ref();
    // Cargo would rebuild a crate that includes the file, even if its content is the same.
    if updating() && !fs::read_to_string(path).is_ok_and(|golden| golden == text) {
        fs::write(path, text).expect("the golden file can be written");
    }
    let golden = fs::read_to_string(path).expect("the golden file can be read");
    let equal_lines = golden.lines().zip(text.lines()).take_while(|(old, new)| old == new).count();
    assert!(
        golden == text,
        "{}:{} differs.\n  file: {:?}\n  test: {:?}\n{HOW_TO_UPDATE}",
        path.display(),
        equal_lines + 1,
        golden.lines().nth(equal_lines),
        text.lines().nth(equal_lines),
    );
}

/// Asserts that a message has the words that its snapshot has under `label`: `assert_wording!("stale plan", error)`.
///
/// The message is anything that implements `Display`. The snapshot of `writes.rs` is `writes.wording` beside it. The label
/// says which cause the test expects; two checks in one file share a label if they expect the same words.
///
/// A word with a digit, a slash or an ellipsis is a value, such as a port, an id or a path, and is compared as `…`. A test that
/// cares about a value asserts it separately.
#[macro_export]
macro_rules! assert_wording {
    ($label:expr, $message:expr $(,)?) => {
        $crate::check_wording(file!(), &$label.to_string(), &$message.to_string())
    };
}

/// Asserts that the output of commands reads like `transcripts/NAME.txt` beside the test: `assert_transcript!("ps", output)`.
///
/// The output may come from a pipe or from a terminal; see [`screen`]. The file holds a real run with its layout and its
/// values, but values and padding are not compared, as in [`assert_wording!`]. The file is rewritten only if its words differ.
#[macro_export]
macro_rules! assert_transcript {
    ($name:expr, $output:expr $(,)?) => {
        $crate::check_transcript(file!(), &$name.to_string(), &$output.to_string())
    };
}

fn updating() -> bool {
    std::env::var_os("UPDATE_GOLDEN").is_some()
}
