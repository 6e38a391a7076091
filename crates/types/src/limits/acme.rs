//! Limits of reading and ordering certificates.

use crate::DurationMs;

/// Bytes of a chain of certificates in PEM.
pub const CHAIN_PEM: usize = 32 * 1024;
/// Bytes of a private key in PEM.
pub const KEY_PEM: usize = 16 * 1024;
/// Bytes of the message of a failed try.
pub const ACME_ERROR: usize = 2000;
/// Names that are worked on at once.
pub const ACME_JOBS: usize = 8;
/// Bytes of an answer of a CA.
pub const ACME_ANSWER: usize = 256 * 1024;
/// How long a CA may take for one answer.
pub const ACME_REQUEST: DurationMs = DurationMs::from_secs(30);
/// How often a request is sent if the CA fails or refuses its nonces.
pub const ACME_SENDS: u32 = 7;
/// The first pause before a request is repeated or an order is polled. It doubles.
pub const ACME_PAUSE: DurationMs = DurationMs::from_ms(100);
/// The longest such pause, unless the CA asks for more.
pub const ACME_PAUSE_MAX: DurationMs = DurationMs::from_secs(5);
/// How long a try waits for the CA to validate or to issue. The next try goes on with the same order.
pub const ACME_POLL: DurationMs = DurationMs::from_secs(180);
/// An order that is older is given up.
pub const ACME_ORDER_AGE: DurationMs = DurationMs::from_secs(24 * 3600);
/// How long a CA's directory is used before it is read again.
pub const ACME_DIRECTORY_AGE: DurationMs = DurationMs::from_secs(6 * 3600);
/// The wait after a name's first failed try. Each further failure makes it four times as long.
pub const ACME_RETRY: DurationMs = DurationMs::from_secs(4);
/// The longest wait after a failed try, and the longest `Retry-After` that holds up all names.
pub const ACME_RETRY_MAX: DurationMs = DurationMs::from_secs(24 * 3600);
/// The longest wait after a failure that costs nothing of the CA's limits: of DNS, of edges, or of the CA itself.
pub const ACME_RECHECK_MAX: DurationMs = DurationMs::from_secs(15 * 60);
/// The longest `Retry-After` that is obeyed for one name.
pub const ACME_RETRY_AFTER_MAX: DurationMs = DurationMs::from_secs(8 * 24 * 3600);
/// The least time between two certificates for a name, unless a user asks or they are short-lived. Also the pause after
/// the CA has failed to give renewal information.
pub const ACME_REST: DurationMs = DurationMs::from_secs(3600);
/// Between two requests for a certificate's renewal information: the least, the default, and the most (RFC 9773, 4.3).
pub const ACME_SUGGESTION: [DurationMs; 3] =
    [DurationMs::from_secs(60), DurationMs::from_secs(6 * 3600), DurationMs::from_secs(24 * 3600)];
/// How long the DNS command may run.
pub const ACME_DNS_COMMAND: DurationMs = DurationMs::from_secs(600);
/// Bytes of the end of the DNS command's standard error that are kept.
pub const ACME_DNS_COMMAND_ERROR: usize = 1000;
/// How long a lookup or a request may take in the check of a name.
pub const NAME_CHECK: DurationMs = DurationMs::from_secs(5);
/// Addresses of a name that are checked.
pub const NAME_CHECK_ADDRESSES: usize = 8;
