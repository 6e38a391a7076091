//! Why a file or a variable of a project cannot be used.

use crate::pasted::USE_APPLY;
use holdfast_dockerfile::ReadError;

/// A file or a variable of a project cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The folder cannot read a path.
    #[error("{path} cannot be read: {error}")]
    Unreadable { path: String, error: ReadError },
    /// A file that must exist does not.
    #[error("there is no file {path}; create it, or remove this line")]
    MissingFile { path: String },
    /// A file is not UTF-8, or contains a NUL.
    #[error("{path} is not text; put binary files into the image")]
    NotText { path: String },
    /// The translation has read too many files and directories.
    #[error("too many files (maximum {max})")]
    TooManyFiles { max: usize },
    /// Files, variables and `extends` add too many bytes.
    #[error("the project is too large with its files and variables")]
    TooLarge,
    /// Pasted text exceeds its own, lower limit.
    #[error("too large once its aliases and variables are expanded; {USE_APPLY}")]
    PastedTooLarge,
    /// The value of a variable, at this line of a file, cannot be interpolated.
    #[error(
        "the value of {name} at {file}:{line} needs a variable that is not set; if its $ belongs to the value, put the value \
         in single quotes, or write $$ for each $"
    )]
    InvalidVariable { name: String, file: String, line: usize },
    /// `COMPOSE_FILE` lists too many paths, or refers to a password.
    #[error("COMPOSE_FILE must list at most {max} paths, and no password")]
    InvalidFileList { max: usize },
}
