//! The parts of restic's format (version 2) that `rustic_core` keeps private: encryption of files and blobs.
//!
//! See <https://restic.readthedocs.io/en/stable/100_references.html#design>.

use aes256ctr_poly1305aes::{
    Aes256CtrPoly1305Aes,
    aead::{Aead, AeadInPlace},
};
use holdfast_os::{OsRandom, Random};
use holdfast_types::Timestamp;
use rustic_core::Id;
use serde::{Serialize, de::DeserializeOwned};
use std::io::Read;

/// The largest file of a volume's repository that is read whole, also after decompression.
pub(crate) const VOLUME_BACKUP_FILE_BYTES: u64 = 256 << 20;
const NONCE: usize = 16;
/// What encryption adds: a nonce before the data, and a tag after it.
pub(crate) const OVERHEAD: u32 = 32;
/// The first byte of a file whose JSON is compressed.
const COMPRESSED: u8 = 2;
/// Higher levels gain little on chunks of 64 KiB.
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// The id of a file or blob.
pub(crate) fn hash(bytes: &[u8]) -> Id {
    // On processors without the SHA extensions, ring's assembly is about twice as fast as the crate sha2.
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    Id::new(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// A time as restic writes it.
pub(crate) fn time_text(at: Timestamp) -> String {
    let time = i64::try_from(at.as_ms()).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}

pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok().map(Timestamp::from_ms)
}

/// A key for AES-256 in counter mode with Poly1305-AES.
#[derive(Clone)]
pub(crate) struct Key([u8; 64]);

impl Key {
    /// From its parts, as `rustic_core` gives them: the key that encrypts, and `k` and `r` of the tag.
    pub(crate) fn from_parts((encrypt, k, r): (Vec<u8>, Vec<u8>, Vec<u8>)) -> Self {
        Self([encrypt, k, r].concat().try_into().expect("the parts have 32, 16 and 16 bytes"))
    }

    /// From the output of scrypt, which has those parts in that order.
    pub(crate) const fn from_bytes(bytes: [u8; 64]) -> Self {
        Self(bytes)
    }

    fn cipher(&self) -> Aes256CtrPoly1305Aes {
        Aes256CtrPoly1305Aes::new(self.0[..].into())
    }

    pub(crate) fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE] = OsRandom.u128().to_le_bytes();
        let mut sealed = Vec::with_capacity(plain.len() + OVERHEAD as usize);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(plain);
        let tag = self.cipher().encrypt_in_place_detached(nonce[..].into(), &[], &mut sealed[NONCE..]);
        sealed.extend_from_slice(&tag.expect("any length can be encrypted"));
        sealed
    }

    /// `None` if it is damaged, or of another key.
    pub(crate) fn open(&self, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_at_checked(NONCE)?;
        self.cipher().decrypt(nonce.into(), rest).ok()
    }

    /// A snapshot, index or lock file.
    pub(crate) fn seal_file(&self, content: &impl Serialize) -> Vec<u8> {
        let json = serde_json::to_vec(content).expect("these files have no type that JSON refuses");
        let packed = zstd::bulk::compress(&json, ZSTD_LEVEL).expect("compression in memory does not fail");
        self.seal(&[&[COMPRESSED][..], &packed].concat())
    }

    pub(crate) fn open_file<T: DeserializeOwned>(&self, sealed: &[u8]) -> Option<T> {
        let plain = self.open(sealed)?;
        match plain.split_first()? {
            (&COMPRESSED, packed) => serde_json::from_slice(&unpack(packed, VOLUME_BACKUP_FILE_BYTES)?).ok(),
            _ => serde_json::from_slice(&plain).ok(),
        }
    }
}

/// Decompresses at most `max_bytes` bytes.
pub(crate) fn unpack(packed: &[u8], max_bytes: u64) -> Option<Vec<u8>> {
    let mut plain = Vec::new();
    zstd::Decoder::with_buffer(packed).ok()?.take(max_bytes).read_to_end(&mut plain).ok()?;
    Some(plain)
}
