//! Messages between members other than those of consensus.
//!
//! One byte that no consensus message starts with, then postcard. Members may run different releases: an unknown
//! message is refused.

use super::report::MemberReport;
use crate::peer::JoinRefusal;
use bytes::Bytes;
use holdfast_domain::codec::PostcardError;
use holdfast_log::cluster::{Member, Question, RepairResponse, TransportError};
use holdfast_server_core::RebuildResult;
use holdfast_server_storage::{audit::JournalRequest, graphs, images};
use holdfast_types::{Epoch, NodeId};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, net::IpAddr};

/// The first byte.
const MARK: u8 = 0xc1;

/// Why a message of another member cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The request is not one that this release knows.
    #[error("this member does not support the request")]
    Request(#[source] PostcardError),
    /// The response is not one that this release knows.
    #[error("invalid response: {0:?}")]
    Response(PostcardError),
}

/// A forwarded HTTP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpRequest {
    pub method: String,
    /// The forwarded headers.
    pub uri: String,
    /// The headers that count.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The whole body.
    pub body: Bytes,
    /// The member that forwards it.
    pub by: NodeId,
}

/// The response to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpResponse {
    pub status: u16,
    pub headers: Vec<(String, Vec<u8>)>,
    /// The whole body.
    pub body: Bytes,
}

/// Marks a request that was forwarded by another member: it is not forwarded again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarded {
    /// The member that forwarded it.
    pub by: NodeId,
}

/// A request to another member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum RpcRequest {
    /// Answer an HTTP request.
    Http(HttpRequest),
    /// Report your status.
    Report,
    /// Admit a new member; an encoded join request.
    Admit(Vec<u8>),
    /// The sender has a new address. Accepted from that member only.
    Moved { node: NodeId, member: Member },
    /// The sender's log is damaged.
    Repair(Question),
    /// Another member has a new address, which the receiver may not know.
    HasMoved { node: NodeId, member: Member },
    /// Read the audit journal.
    Journal(JournalRequest),
    /// Hand the leadership to this member, because your disk hangs. An operator has confirmed it; `why` is stored in
    /// the new epoch.
    HandOver { to: NodeId, why: Vec<u8> },
    /// List the addresses of your interfaces.
    Addresses,
    /// Rebuild your views and compare them with the live ones.
    VerifyViews,
    /// About the content of pushed images.
    Images(images::PeerRequest),
    /// List the URLs of your API.
    ApiAddresses,
    /// About the frames of graphs.
    Graphs(graphs::PeerRequest),
}

/// A response of another member.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RpcResponse {
    Http(HttpResponse),
    /// A status report.
    Report(Box<MemberReport>),
    /// What the new member needs.
    Admitted(Vec<u8>),
    /// Why the new member is not admitted.
    NotAdmitted(JoinRefusal),
    /// Done.
    Noted,
    /// Parts of the log.
    Repair(RepairResponse),
    /// Whether the request was executed is unknown; with the reason.
    Unclear(String),
    /// Entries of the audit journal as JSON.
    Journal(Vec<u8>),
    /// The new epoch, and how many milliseconds nothing could be written.
    HandedOver {
        epoch: Epoch,
        gap_ms: u64,
    },
    /// The addresses of its interfaces.
    Addresses(BTreeSet<IpAddr>),
    /// Each of its views, live and rebuilt.
    Views(Vec<RebuildResult>),
    /// A part of a pushed image.
    Images(images::PeerResponse),
    /// The URLs of its API, with fingerprints.
    ApiAddresses(Vec<String>),
    /// Frames of graphs.
    Graphs(graphs::PeerResponse),
}

impl RpcResponse {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Http(_) => "HTTP",
            Self::Report(_) => "report",
            Self::Admitted(_) => "admission",
            Self::NotAdmitted(_) => "refused admission",
            Self::Noted => "acknowledgement",
            Self::Repair(_) => "log repair data",
            Self::Unclear(_) => "unknown outcome",
            Self::Journal(_) => "audit journal",
            Self::HandedOver { .. } => "handover",
            Self::Addresses(_) => "addresses",
            Self::Views(_) => "views",
            Self::Images(_) => "images",
            Self::ApiAddresses(_) => "API addresses",
            Self::Graphs(_) => "graphs",
        }
    }

    /// The error for a response that the request does not have.
    pub fn unexpected(self) -> TransportError {
        TransportError::Lost(match self {
            Self::Unclear(why) => why,
            other => format!("unexpected response: {}", other.kind()),
        })
    }

    pub fn write(&self) -> Bytes {
        postcard::to_vec(self).expect("answers are plain data").into()
    }

    pub fn read(bytes: &[u8]) -> Result<Self, DecodeError> {
        postcard::from_bytes(bytes).map_err(DecodeError::Response)
    }
}

impl RpcRequest {
    /// Whether a message is one of these, and not one of consensus.
    pub fn is(message: &[u8]) -> bool {
        message.first() == Some(&MARK)
    }

    pub fn write(&self) -> Bytes {
        postcard::serialize_with_flavor(self, vec![MARK]).expect("asks are plain data").into()
    }

    pub fn read(message: &[u8]) -> Result<Self, DecodeError> {
        let content = message.get(1..).unwrap_or_default();
        postcard::from_bytes(content).map_err(DecodeError::Request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    #[test]
    fn request_round_trips_and_differs_from_consensus_message() {
        let request = HttpRequest {
            method: "POST".into(),
            uri: "/v1/tokens?x=1".into(),
            headers: vec![("accept".into(), b"*/*".to_vec())],
            body: Bytes::from_static(b"{}"),
            by: NodeId::from_u128(7),
        };
        let written = RpcRequest::Http(request.clone()).write();
        assert!(RpcRequest::is(&written) && !RpcRequest::is(&[1, 2]) && !RpcRequest::is(&[]));
        match RpcRequest::read(&written).expect("readable") {
            RpcRequest::Http(read) => assert_eq!(read, request),
            other => panic!("{other:?}"),
        }
        let why = RpcRequest::read(&[MARK, 99]).expect_err("no such kind");
        assert_wording!("unknown request", why);
    }
}
