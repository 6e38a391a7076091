//! Certificates for the hosts of HTTP routes.

use crate::state_label::{StateClass, StateLabel};
use crate::{
    SecretText,
    pagination::{Cell, Column, Listed},
};
use holdfast_types::{Digest, HostPattern, Timestamp, plan::CertifiedKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Upload a certificate. It is served for the hosts of the org that it covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificateRequest {
    /// The certificate, then its issuers, in PEM.
    pub chain: SecretText,
    /// The certificate's private key, in PEM, without a password. It is stored encrypted and never shown again.
    pub key: SecretText,
}

/// Whether a name has a certificate, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// The host has a certificate that is valid.
    Valid,
    /// The host's certificate expires soon, and should have been renewed.
    Expiring,
    /// The certificate of the host has expired.
    Expired,
    /// The host has a route and no certificate.
    Missing,
    /// The host has a certificate that no route uses.
    Unused,
}

impl From<CertificateState> for StateLabel {
    fn from(state: CertificateState) -> Self {
        let class = match state {
            CertificateState::Valid => StateClass::Good,
            CertificateState::Unused => StateClass::Idle,
            CertificateState::Expiring | CertificateState::Missing => StateClass::Warning,
            CertificateState::Expired => StateClass::Bad,
        };
        Self { word: state.as_str(), class }
    }
}

impl CertificateState {
    /// Every state that a certificate can have.
    pub const ALL: [Self; 5] = [Self::Valid, Self::Expiring, Self::Expired, Self::Missing, Self::Unused];

    /// The name of the state, as JSON spells it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Expiring => "expiring",
            Self::Expired => "expired",
            Self::Missing => "missing",
            Self::Unused => "unused",
        }
    }
}

/// A name of an org, with its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateRow {
    /// The host of a route, or a name in a certificate.
    pub name: HostPattern,
    /// Whether the host has a certificate, and for how long.
    pub state: CertificateState,
    /// The certificate that edges serve for it, or would serve.
    pub certificate: Option<CertificateDetails>,
    /// The time at which the last order of a certificate ended.
    pub last_try: Option<Timestamp>,
    /// The reason why the order failed; what the CA said is quoted word for word.
    pub error: Option<String>,
    /// When a certificate is ordered next; none if that is not planned.
    pub next_try: Option<Timestamp>,
}

/// The public facts of a certificate; its key is never shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertificateDetails {
    /// SHA-256 of the certificate in DER.
    pub fingerprint: Digest,
    /// A user uploaded it: it is not renewed.
    pub uploaded: bool,
    /// All host names that the certificate is valid for.
    pub names: Vec<HostPattern>,
    /// The authority that issued the certificate.
    pub issuer: String,
    /// The time from which the certificate is valid.
    pub not_before: Timestamp,
    /// The time at which the certificate expires.
    pub not_after: Timestamp,
}

/// The filter and the page of a list of an org's certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesQuery {
    /// Only names whose certificate is missing, expiring or expired, or whose last order has failed.
    #[serde(default)]
    pub failing: bool,
    /// The `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of rows in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
}

/// How an edge asks for certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificatesQuery {
    /// Fingerprints from its plan, separated by commas.
    pub fingerprints: String,
}

/// Certificates with their keys, for an edge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCertificates {
    /// The certificates that were asked for and are in the current plan.
    pub certificates: Vec<CertifiedKey>,
}

impl Listed for CertificateRow {
    const EMPTY: &'static str = "no certificates; a route with mode = \"http\" gets one automatically";
    const COLUMNS: &'static [Column<Self>] = &[
        ("Name", |row, _| Cell::text(&row.name)),
        ("State", |row, _| Cell::state(row.state)),
        ("Issuer", |row, _| match &row.certificate {
            Some(found) if found.uploaded => Cell::text(format!("{} (uploaded)", found.issuer)),
            found => Cell::maybe(found.as_ref().map(|found| &found.issuer)),
        }),
        ("Left", |row, now| {
            let end = row.certificate.as_ref().map(|found| found.not_after).filter(|end| *end > now);
            Cell::maybe(end.map(|end| end.since(now).roughly()))
        }),
        ("Last try", |row, _| row.last_try.map_or(Cell::None, Cell::Ago)),
        ("Next try", |row, now| match row.next_try {
            Some(at) if at > now => Cell::text(format!("in {}", at.since(now).roughly())),
            due => Cell::maybe(due.map(|_| "now")),
        }),
        ("Error", |row, _| Cell::maybe(row.error.as_ref())),
    ];
}
