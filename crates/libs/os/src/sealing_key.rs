//! A key on a node's disk that encrypts the secrets which the node stores.
//!
//! The file is readable only by its owner, who could also read the node's memory. So the key protects stored secrets
//! that leave the machine without it.

use crate::{Disk, DiskError, Random, if_exists, replace_file};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::path::Path;

/// A key for AES-256-GCM.
#[derive(Debug)]
pub struct SealingKey(LessSafeKey);

impl SealingKey {
    /// Reads the key from a file. A missing or damaged one is replaced: what it has sealed must be fetched again.
    ///
    /// # Errors
    /// The disk failed.
    pub fn load_or_create(disk: &dyn Disk, path: &Path, random: &dyn Random) -> Result<Self, DiskError> {
        let bytes = match if_exists(disk.read(path))? {
            Some(bytes) if bytes.len() == 32 => bytes,
            _ => {
                let bytes = [random.u128().to_le_bytes(), random.u128().to_le_bytes()].concat();
                replace_file(disk, path, &bytes)?;
                bytes
            }
        };
        Ok(Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).expect("such a key has 32 bytes"))))
    }

    /// Encrypts bytes and binds them to a context. Returns the nonce, the ciphertext and the tag.
    pub fn seal(&self, context: &[u8], plain: &[u8], random: &dyn Random) -> Vec<u8> {
        let bytes = random.u128().to_le_bytes();
        let nonce: [u8; NONCE_LEN] = bytes[..NONCE_LEN].try_into().expect("a range of that length");
        let mut body = plain.to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(context), &mut body)
            .expect("it is short enough");
        [&nonce[..], &body].concat()
    }

    /// Decrypts what [`Self::seal`] returned; `None` if it was changed, or sealed with another key or context.
    pub fn unseal(&self, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, body) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let mut body = body.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.0.open_in_place(nonce, Aad::from(context), &mut body).ok()?.len();
        body.truncate(length);
        Some(body)
    }
}
