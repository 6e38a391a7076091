//! The rules of the house that a compiler does not check, as plain functions over text.
//!
//! The tests in `tests/` apply them to the whole repository:
//!
//! - a file has at most [`FILE_LINES`] lines, a function at most [`FUNCTION_LINES`];
//! - nothing is called by one of the [`EMPTY_NAMES`], and no leftover marker stays behind;
//! - every path and every test that a document names exists, and the Rust that it shows is built;
//! - every link leads to a heading that exists, also in the built manual, whose table of contents has every page;
//! - no two top-level modules of a crate import each other, directly or through others;
//! - a type that a release stores gets no variant or field that the gate of features does not list;
//! - crates use each other as the golden file says, and that file obeys the layers.

mod documents;
mod functions;
mod imports;
mod links;
mod shapes;
mod tree;

// The manifest says why it has these. Cargo would report them as unused.
use {futures_util as _, md5 as _, simdutf8 as _, subtle as _, time as _};

pub use documents::{Claim, claims, shown_rust};
pub use functions::{Function, blank_text, functions};
pub use imports::{Imports, circles, imports};
pub use links::{Link, anchors, links};
pub use shapes::{Shapes, shapes};
pub use tree::{Source, root, sources};

/// The most lines in a file.
pub const FILE_LINES: usize = 1000;
/// The most lines in a function, signature and closing brace included.
pub const FUNCTION_LINES: usize = 150;
/// Names that say nothing: a crate or module called so has no reason to exist.
pub const EMPTY_NAMES: [&str; 5] = ["utils", "util", "common", "helpers", "manager"];
/// What stands where work was left. Spelled in halves, so that this file does not trip over itself.
pub const MARKERS: [&str; 6] = [
    concat!("TO", "DO"),
    concat!("FIX", "ME"),
    concat!("XX", "X:"),
    concat!("HA", "CK:"),
    concat!("todo", "!("),
    concat!("unimplemented", "!("),
];
