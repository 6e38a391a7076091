//! Tries the calls that backups and restores make, with one small object.

use crate::Location;
use object_store::ObjectStoreExt as _;

const CONTENT: &[u8] = b"Holdfast tried this store. You can delete this file.\n";

/// Whether a store lets objects be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletion {
    /// Old backups can be removed.
    Allowed,
    /// The store keeps everything.
    Forbidden,
}

/// Why a store cannot hold backups.
#[derive(Debug, thiserror::Error)]
#[error("cannot {step} {url}")]
pub struct ProbeError {
    step: &'static str,
    url: String,
    #[source]
    source: Box<dyn std::error::Error + Send + Sync>,
}

impl Location {
    /// Writes an object that is named after `nonce`, reads a range of it, finds it in a list, and deletes it.
    ///
    /// # Errors
    /// Writing, reading or listing fails, or has a wrong result.
    pub async fn probe(&self, nonce: u128) -> Result<Deletion, ProbeError> {
        let name = self.at(&format!("probe-{nonce:032x}"));
        self.objects.put(&name, CONTENT.into()).await.map_err(|error| self.probe_error("write to", error))?;

        // The results are checked only after the deletion, so that a failure leaves no object behind.
        let range = self.objects.get_range(&name, 9..14).await;
        let listing = self.objects.list_with_delimiter(Some(&self.prefix)).await;
        let deletion = self.objects.delete(&name).await;

        let range = range.map_err(|error| self.probe_error("read a range from", error))?;
        if range[..] != CONTENT[9..14] {
            return Err(self.probe_error("read a range from", "it returned other bytes"));
        }
        let listing = listing.map_err(|error| self.probe_error("list", error))?;
        if !listing.objects.iter().any(|object| object.location == name) {
            return Err(self.probe_error("list", "an object that was just written is missing"));
        }
        Ok(if deletion.is_ok() { Deletion::Allowed } else { Deletion::Forbidden })
    }

    fn probe_error(
        &self,
        step: &'static str,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> ProbeError {
        ProbeError { step, url: self.shown.clone(), source: source.into() }
    }
}
