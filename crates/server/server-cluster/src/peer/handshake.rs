//! The first message on a connection: the sender's version, cluster, node and mode.
//!
//! ```text
//!   u8 version │ cluster, text │ node, 16 bytes │ mode, text         as postcard writes them
//! ```
//!
//! The version is the first byte in every version of this message.

use holdfast_domain::codec::PostcardError;
use holdfast_types::NodeId;

/// The version of the protocol between members. Members with another version get an error.
pub(super) const VERSION: u8 = 1;

/// The handshake of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Handshake {
    pub cluster: String,
    pub node: NodeId,
    /// How failover is decided there.
    pub mode: String,
}

/// Why a handshake cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The message has no bytes.
    #[error("empty handshake")]
    Empty,
    /// The peer speaks another version of the protocol.
    #[error("it uses protocol version {version}, not {VERSION}")]
    OtherVersion { version: u8 },
    /// The bytes after the version are not a handshake.
    #[error("invalid handshake: {0:?}")]
    Invalid(PostcardError),
}

impl Handshake {
    pub fn encode(&self) -> Vec<u8> {
        let content = (&self.cluster, self.node, &self.mode);
        postcard::serialize_with_flavor(&content, vec![VERSION]).expect("a greeting is plain data")
    }

    /// Decodes a handshake; the error is sent to the peer.
    pub fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
        let (&version, content) = bytes.split_first().ok_or(HandshakeError::Empty)?;
        if version != VERSION {
            return Err(HandshakeError::OtherVersion { version });
        }
        let (cluster, node, mode) = postcard::from_bytes(content).map_err(HandshakeError::Invalid)?;
        Ok(Self { cluster, node, mode })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn greeting_round_trips() {
        let handshake =
            Handshake { cluster: "one".into(), node: NodeId::from_u128(7), mode: "automatic".into() };
        assert_eq!(Handshake::decode(&handshake.encode()), Ok(handshake));
    }

    #[test]
    fn distinguishes_version_mismatch_from_garbage() {
        let why = Handshake::decode(&[9, 255, 255]).expect_err("version 9").to_string();
        assert_wording!("another version", why);
        assert!(why.contains("version 9"), "{why}");
        assert!(Handshake::decode(&[]).is_err());
        assert!(Handshake::decode(&[VERSION, 255]).is_err());
    }
}
