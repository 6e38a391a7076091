//! A line of the journal: its format and the hash chain.
//!
//! A line is a JSON object whose last field is `chain`: the SHA-256, in hexadecimal, of the chain of the previous
//! line (64 zeroes before the first) and of this line with an empty chain. It is computed over the bytes as stored,
//! so that readers need not encode JSON like the writer.

use holdfast_api::{
    AuditConfirmation, AuditMore, AuditRequest, AuditRow, AuditType, Code, ConfirmationKind, Outcome,
};
use holdfast_types::{Epoch, EventId, NodeId, Timestamp, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// One text in a line of the journal; a longer one is cut, and says so.
pub(super) const JOURNAL_TEXT: usize = 4 << 10;
/// The version of the format.
pub(super) const VERSION: u32 = 1;

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The type of the entry.
    pub ended: AuditType,
    /// The user or program.
    pub actor: String,
    /// The source address, if known.
    pub source: Option<String>,
    /// The action and its target, for confirmed actions.
    pub act: Option<String>,
    /// The request without secrets.
    pub request: AuditRequest,
    pub confirmation: Option<AuditConfirmation>,
    /// The problem code.
    pub code: Option<Code>,
    /// The result.
    pub outcome: Outcome,
    /// The given reason, or the rule that refused.
    pub reason: String,
    /// The number of attempts it stands for.
    pub more: Option<AuditMore>,
}

impl Note {
    /// A note with only the required fields.
    pub fn new(ended: AuditType, actor: impl Into<String>, request: AuditRequest, outcome: Outcome) -> Self {
        Self {
            ended,
            actor: actor.into(),
            source: None,
            act: None,
            request,
            confirmation: None,
            code: None,
            outcome,
            reason: String::new(),
            more: None,
        }
    }

    /// A note of a command that runs on this machine without a server.
    pub fn offline(ended: AuditType, actor: String, act: String, command: String, reason: String) -> Self {
        let outcome = match ended {
            AuditType::Executed => Outcome::Executed,
            AuditType::Confirmed | AuditType::Failed => Outcome::Unknown,
            _ => Outcome::NotExecuted,
        };
        let request = AuditRequest { path: command, ..AuditRequest::default() };
        let mut confirmation = None;
        if ended == AuditType::Confirmed {
            confirmation =
                Some(AuditConfirmation { kind: ConfirmationKind::Offline, acknowledged: Vec::new() });
        }
        Self { act: Some(act), reason, confirmation, ..Self::new(ended, actor, request, outcome) }
    }
}

/// What the writing node knew at the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// The node, if known.
    pub node: Option<NodeId>,
    pub epoch: Epoch,
    /// The last event.
    pub event: EventId,
}

/// A line of the journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The version of this shape.
    #[serde(rename = "v")]
    pub version: u32,
    /// The line number: 1, 2, 3, …
    pub seq: u64,
    /// The time.
    pub at: Timestamp,
    #[serde(rename = "type")]
    pub ended: AuditType,
    /// The user or program.
    pub actor: String,
    /// The source address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The node that wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The epoch that the node knew.
    pub epoch: Epoch,
    /// The last event that the node had seen.
    pub last_event: EventId,
    /// The action and its target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub act: Option<String>,
    pub request: AuditRequest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmation: Option<AuditConfirmation>,
    /// The problem code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The result, as far as known.
    pub outcome: Outcome,
    pub reason: String,
    /// The number of attempts it stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more: Option<AuditMore>,
    /// The first of the lines that were synced together with this one; none for a single line. A crash can tear such
    /// lines together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<u64>,
    /// See the module documentation.
    pub chain: String,
}

impl Entry {
    /// A line without its chain. Long texts are truncated.
    pub fn new(seq: u64, at: Timestamp, position: LogPosition, note: Note) -> Self {
        let Note { ended, actor, source, act, request, confirmation, code, outcome, reason, more } = note;
        Self {
            version: VERSION,
            seq,
            at,
            ended,
            actor: bounded(actor),
            source: source.map(bounded),
            node: position.node,
            epoch: position.epoch,
            last_event: position.event,
            act: act.map(bounded),
            request: AuditRequest { path: bounded(request.path), ..request },
            confirmation,
            code: code.map(|code| code.to_string()),
            outcome,
            reason: bounded(reason),
            more,
            group: None,
            chain: String::new(),
        }
    }

    /// The row for readers.
    pub fn row(&self) -> AuditRow {
        let entry = self.clone();
        AuditRow {
            at: entry.at,
            kind: entry.ended,
            actor: entry.actor,
            source: entry.source,
            node: entry.node,
            seq: entry.seq,
            epoch: entry.epoch,
            last_event: entry.last_event,
            act: entry.act,
            request: entry.request,
            confirmation: entry.confirmation,
            code: entry.code,
            outcome: entry.outcome,
            reason: entry.reason,
            more: entry.more,
        }
    }
}

/// Encodes a line without its newline; also returns the chain after it.
pub(super) fn written(mut entry: Entry, before: [u8; 32]) -> (Entry, String, [u8; 32]) {
    let chain = chained(before, &to_json(&entry));
    entry.chain = hex::encode(chain);
    let line = to_json(&entry);
    (entry, line, chain)
}

fn to_json(entry: &Entry) -> String {
    serde_json::to_string(entry).expect("an entry is plain data")
}

/// Why a line of the journal is not valid.
#[derive(Debug, thiserror::Error)]
pub(super) enum LineError {
    /// The line is not the JSON of an entry.
    #[error("{0}")]
    Json(serde_json::Error),
    /// The line has a format that this release does not know.
    #[error("unsupported version {version} (this release reads up to {VERSION})")]
    UnsupportedVersion { version: u32 },
    /// The line is not UTF-8.
    #[error("{0}")]
    Encoding(std::str::Utf8Error),
    /// The line does not end with the field `chain`.
    #[error("the chain hash is missing")]
    MissingChain,
    /// The field `chain` is not 32 bytes in hexadecimal.
    #[error("the chain hash is not a SHA-256")]
    MalformedChain,
    /// The chain does not follow from the previous chain and this line.
    #[error("chain hash mismatch")]
    ChainMismatch,
}

/// Decodes a line without verifying it.
pub(super) fn read(line: &[u8]) -> Result<Entry, LineError> {
    #[derive(Deserialize)]
    struct Versioned {
        v: u32,
    }
    let Versioned { v } = serde_json::from_slice(line).map_err(LineError::Json)?;
    match v {
        VERSION => serde_json::from_slice(line).map_err(LineError::Json),
        version => Err(LineError::UnsupportedVersion { version }),
    }
}

/// Decodes a line and verifies it against the previous chain; also returns the chain after it.
pub(super) fn check(line: &[u8], before: Option<[u8; 32]>) -> Result<(Entry, [u8; 32]), LineError> {
    let entry = read(line)?;
    let text = std::str::from_utf8(line).map_err(LineError::Encoding)?;

    // The hash covers the line as it was before its chain was filled in.
    let chain_field = format!("\"chain\":\"{}\"}}", entry.chain);
    let other_fields = text.strip_suffix(&chain_field).ok_or(LineError::MissingChain)?;
    let hashed_text = format!("{other_fields}\"chain\":\"\"}}");

    let chain = hex::decode(&entry.chain).ok_or(LineError::MalformedChain)?;
    if let Some(before) = before
        && chained(before, &hashed_text) != chain
    {
        return Err(LineError::ChainMismatch);
    }
    Ok((entry, chain))
}

/// The previous chain is hashed as text, so that shell tools can verify a journal.
fn chained(before: [u8; 32], bare: &str) -> [u8; 32] {
    Sha256::new_with_prefix(hex::encode(before)).chain_update(bare).finalize().into()
}

pub(super) fn bounded(mut text: String) -> String {
    if text.len() > JOURNAL_TEXT {
        let whole = text.len();
        let cut = (0..=JOURNAL_TEXT).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(cut);
        text.push_str(&format!("… ({whole} bytes)"));
    }
    text
}
