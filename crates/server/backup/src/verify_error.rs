//! Why a backup cannot be chosen or verified.

use crate::{manifest::Id, store::ObjectError};
use holdfast_types::Index;

/// Why a backup is not right.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// An object is missing or damaged.
    #[error(transparent)]
    Object(#[from] ObjectError),
    /// There is no backup.
    #[error("{store} holds no backup")]
    None { store: String },
    /// The objects are valid, but do not match the manifest.
    #[error("the backup {id} ends at entry {found}, where its manifest says {wanted}")]
    Ends {
        /// The backup.
        id: Id,
        /// By its manifest.
        wanted: Index,
        /// By its entries.
        found: Index,
    },
}
