//! How much a command prints. The flags hold for the whole process, like its standard output.

use holdfast_types::short_id;
use rustix::termios::tcgetwinsize;
use std::{fmt::Display, io::IsTerminal, sync::OnceLock};

static DETAIL: OnceLock<Detail> = OnceLock::new();

/// The flags that ask for more than the usual output.
#[derive(Clone, Copy, Debug)]
pub struct Detail {
    /// `--verbose`
    pub verbose: bool,
    /// `--wide`
    pub wide: bool,
}

/// Takes the flags of this process. Only the first call counts.
pub fn set_detail(detail: Detail) {
    let _ = DETAIL.set(detail);
}

/// Whether to print request ids, event numbers and plan generations although the outcome is known.
pub fn is_verbose() -> bool {
    DETAIL.get().is_some_and(|detail| detail.verbose)
}

/// Whether a table has all of its columns, with nothing shortened.
pub fn is_wide() -> bool {
    DETAIL.get().is_some_and(|detail| detail.wide)
}

/// Whether tables are fitted to a terminal, at the price of cutting long cells.
pub fn is_fitted() -> bool {
    DETAIL.get().is_some_and(|detail| !detail.wide && !detail.verbose) && std::io::stdout().is_terminal()
}

/// The width of the window that text is fitted to. It has none if output goes to a pipe, or with `--wide`.
pub(super) fn window_columns() -> Option<usize> {
    if DETAIL.get()?.wide || !std::io::stderr().is_terminal() {
        return None;
    }

    // The call fails for a pipe, and a serial line reports no columns.
    match tcgetwinsize(std::io::stdout()).ok()?.ws_col {
        0 => None,
        columns => Some(usize::from(columns)),
    }
}

/// Whether Holdfast colours what it writes to a stream. `NO_COLOR` with any value turns that off (<https://no-color.org>).
pub fn has_colours(stream: &impl IsTerminal) -> bool {
    stream.is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// An id or a digest for people: short, unless `--verbose` or `--wide` was given.
pub fn id(id: impl Display) -> String {
    if is_verbose() || is_wide() { id.to_string() } else { short_id(id) }
}

/// An id that the user passes on to another command. A terminal gets the short form. A pipe gets the whole id, because a
/// script may keep it, or use it as the name of a folder or a control group on a host.
pub fn handle(whole: impl Display) -> String {
    if std::io::stdout().is_terminal() { id(whole) } else { whole.to_string() }
}
