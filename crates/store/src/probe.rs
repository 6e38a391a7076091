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
    /// One of the first three fails, or has a wrong result.
    pub async fn probe(&self, nonce: u128) -> Result<Deletion, ProbeError> {
        let name = self.at(&format!("probe-{nonce:032x}"));
        let failed = |step, source| ProbeError { step, url: self.shown.clone(), source };
        self.objects.put(&name, CONTENT.into()).await.map_err(|error| failed("write to", error.into()))?;
        let read = self.objects.get_range(&name, 9..14).await;
        let listed = self.objects.list_with_delimiter(Some(&self.prefix)).await;
        let deleted = self.objects.delete(&name).await;
        if read.map_err(|error| failed("read a range from", error.into()))?[..] != CONTENT[9..14] {
            return Err(failed("read a range from", "it returned other bytes".into()));
        }
        if listed.map_err(|error| failed("list", error.into()))?.objects.iter().all(|it| it.location != name)
        {
            return Err(failed("list", "an object that was just written is missing".into()));
        }
        Ok(deleted.map_or(Deletion::Forbidden, |()| Deletion::Allowed))
    }
}
