//! Checks the size and digest of content while it is received.

use crate::{Descriptor, FetchError};
use holdfast_types::Digest;
use sha2::{Digest as _, Sha256};

/// The digest of some bytes.
pub fn digest_of(bytes: &[u8]) -> Digest {
    Digest::from_sha256(Sha256::digest(bytes).into())
}

/// The check of one blob.
pub(crate) struct Check<'a> {
    location: &'a str,
    expected: &'a Descriptor,
    received: u64,
    hash: Sha256,
}

impl<'a> Check<'a> {
    pub(crate) fn new(location: &'a str, expected: &'a Descriptor) -> Self {
        Self { location, expected, received: 0, hash: Sha256::new() }
    }

    /// The number of bytes so far.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    /// Adds bytes. Fails as soon as there are too many.
    pub(crate) fn add(&mut self, bytes: &[u8]) -> Result<(), FetchError> {
        self.received += bytes.len() as u64;
        if self.received > self.expected.size {
            return Err(self.wrong_size("sent more"));
        }
        self.hash.update(bytes);
        Ok(())
    }

    /// Checks the size and digest of the whole blob.
    pub(crate) fn finish(self) -> Result<(), FetchError> {
        if self.received != self.expected.size {
            return Err(self.wrong_size("sent fewer"));
        }
        let found = Digest::from_sha256(self.hash.finalize().into());
        if found == self.expected.digest {
            return Ok(());
        }
        Err(FetchError::Mismatch {
            location: self.location.into(),
            wanted: self.expected.digest.clone(),
            found,
        })
    }

    fn wrong_size(&self, how: &str) -> FetchError {
        let Descriptor { digest, size, .. } = self.expected;
        let why = format!("the manifest says {size} bytes but the source {how}; push the image again");
        FetchError::invalid(self.location, digest, why)
    }
}
