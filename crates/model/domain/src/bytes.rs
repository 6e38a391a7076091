//! Bytes in one piece, as binary formats store them.

use serde::{Deserializer, de};
use std::fmt;

struct Bytes;

impl de::Visitor<'_> for Bytes {
    type Value = Vec<u8>;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }
    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
        Ok(bytes.to_vec())
    }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    from.deserialize_bytes(Bytes)
}

pub(crate) fn from_hex<E: de::Error>(digits: &str) -> Result<Vec<u8>, E> {
    let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(|index| hex_byte(digits, index)).collect();
    bytes.ok_or_else(|| E::custom("expected hexadecimal digits"))
}

fn hex_byte(digits: &str, index: usize) -> Option<u8> {
    let pair = digits.get(index..index + 2)?;
    u8::from_str_radix(pair, 16).ok()
}
