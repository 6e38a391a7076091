//! What is stored about certificates and their renewal. Nothing here is secret; all of it fits postcard and JSON.

use crate::{Digest, DurationMs, HostPattern, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The facts that a certificate states about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    /// SHA-256 of the certificate in DER.
    pub fingerprint: Digest,
    /// The DNS names are sorted, and there is at least one.
    pub names: Vec<HostPattern>,
    /// The issuer's organization and common name, as in `Let's Encrypt E6`.
    pub issuer: String,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The certificate's identifier for renewal information (RFC 9773, 4.1); `None` if it does not name its issuer's
    /// key.
    pub renewal_id: Option<String>,
}

impl Facts {
    /// The time from the beginning of the validity to its end.
    pub const fn lifetime(&self) -> DurationMs {
        self.not_after.since(self.not_before)
    }

    /// When two thirds of its lifetime are over.
    pub const fn two_thirds(&self) -> Timestamp {
        self.not_after.minus(DurationMs::from_ms(self.lifetime().as_ms() / 3))
    }

    /// Whether it is for every name that `host` matches.
    pub fn covers(&self, host: &HostPattern) -> bool {
        self.names.iter().any(|name| name.covers(host.as_str()))
    }
}

/// How ordering certificates for one name goes. The default is a name that was never tried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    pub last_try: Option<Try>,
    /// Tries in a row that failed for the cause of the last one.
    pub failures: u32,
    /// No try before this time.
    pub retry_at: Timestamp,
    /// The URL of the directory that issued the present certificate.
    pub issued_by: Option<String>,
    /// What the CA suggests for the present certificate.
    pub suggestion: Option<Suggestion>,
    /// The way of validation to try first.
    pub validation: Option<Validation>,
    /// A user asked for a new certificate, whatever is left of the present one.
    pub requested: bool,
}

impl Renewal {
    /// When the next try is due, for a name whose certificate from ACME is `present`. It may be in the past.
    pub fn due(&self, present: Option<&Facts>) -> Timestamp {
        let suggested = self.suggestion.as_ref().and_then(|suggestion| suggestion.renew_at);
        match present {
            Some(facts) if !self.requested => suggested.unwrap_or(facts.two_thirds()).max(self.retry_at),
            _ => self.retry_at,
        }
    }

    /// Makes a try due at once. The CA's rate limits still apply.
    pub const fn request(&mut self) {
        self.requested = true;
        self.retry_at = Timestamp::ZERO;
    }

    /// Why the last try failed, if it did.
    pub fn failure(&self) -> Option<&Failure> {
        self.last_try.as_ref()?.failure.as_ref()
    }
}

/// One try to get a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Try {
    /// The time at which the attempt ended.
    pub at: Timestamp,
    /// The URL of the CA's directory.
    pub directory: String,
    /// `None` if a certificate was issued.
    pub failure: Option<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CertificateFailure")]
pub struct Failure {
    /// The cause tells the user where to look.
    pub cause: Cause,
    /// For people, with the CA's error word for word. One line of at most `ACME_ERROR_BYTES` bytes.
    pub message: String,
}

/// The kinds of [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The server's flags or the edges do not allow this name to be ordered. The CA was not asked.
    Setup,
    /// The name does not lead to an edge. The CA was not asked, or DNS-01 has failed too.
    Dns,
    /// The DNS command failed.
    DnsCommand,
    /// The CA does not answer, is not trusted, or gives no account. This concerns all names.
    Unavailable,
    /// A rate limit of the CA is reached, by its answer or by our count.
    RateLimit,
    /// The CA could not validate the name.
    Validation,
    /// The CA refused for another reason, or its answer is unusable.
    Refused,
}

/// The CA's renewal information (RFC 9773) for one certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suggestion {
    /// Start and end of the window in which to renew; `None` if the CA has suggested none.
    pub window: Option<(Timestamp, Timestamp)>,
    /// The time that was chosen in the window.
    pub renew_at: Option<Timestamp>,
    /// A page on which the CA explains the window.
    pub explanation: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Validation {
    /// A request to port 80.
    Http,
    /// A TLS handshake on port 443.
    TlsAlpn,
    /// The CA looks up a TXT record.
    Dns,
}

impl fmt::Display for Validation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Http => "HTTP-01",
            Self::TlsAlpn => "TLS-ALPN-01",
            Self::Dns => "DNS-01",
        })
    }
}

/// How much of the CAs' rate limits is used: for each token bucket, when it is full again. It outlives the names in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger(pub BTreeMap<String, Timestamp>);

impl Ledger {
    /// Takes in `spent`, and forgets buckets that are full at `now`. Order and repetition do not matter.
    pub fn merge(&mut self, spent: &Self, now: Timestamp) {
        for (bucket, full_at) in &spent.0 {
            let known = self.0.entry(bucket.clone()).or_default();
            *known = (*known).max(*full_at);
        }
        self.0.retain(|_, full_at| *full_at > now);
    }
}
