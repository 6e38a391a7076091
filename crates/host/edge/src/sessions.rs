//! Verifies the cookies of visitors, and has their tickets renewed before they expire.
//!
//! A cookie is a ticket, a `~`, and the nonce whose hash is in the ticket. Verifying a signature takes longer than
//! forwarding a request, so verified cookies are remembered. Whether their visitors still have a role is not remembered:
//! [`crate::visitors`] answers that for each request.

use crate::control_link::ControlLink;
use holdfast_os::visit_tickets::{self, hash_secret};
use holdfast_types::{DurationMs, Timestamp, hex, visit::Session};
use parking_lot::{Mutex, RwLock};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};

/// The cookies that an edge remembers, at about 1 KiB each. With one more it forgets all.
const VERIFIED_MAX: usize = 8192;
/// The tickets that wait for a renewal. Others ask again with a later request.
const RENEWALS_MAX: usize = 256;
/// The time between two attempts to renew one ticket.
const RENEWAL_RETRY: DurationMs = DurationMs::from_secs(60);
/// How long a server may take to renew a ticket.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The sessions that an edge has seen lately.
#[derive(Debug)]
pub struct Sessions {
    verified: RwLock<HashMap<Box<[u8]>, Arc<Verified>>>,
    renewals: mpsc::Sender<Arc<Verified>>,
}

/// A cookie whose ticket has a valid signature, and whose nonce matches. It may have expired.
#[derive(Debug)]
pub struct Verified {
    pub session: Session,
    public_key: [u8; 32],
    ticket: String,
    nonce: String,
    renewal: Mutex<Renewal>,
}

#[derive(Debug)]
enum Renewal {
    /// A server is asked with the first request from this time on.
    DueFrom(Timestamp),
    /// The cookie that replaces this one.
    Done(String),
}

/// The tickets that wait for a renewal.
pub struct Renewals(mpsc::Receiver<Arc<Verified>>);

/// The value of a session's cookie.
pub fn cookie_value(ticket: &str, nonce: &str) -> String {
    format!("{ticket}~{nonce}")
}

/// What a ticket has of the nonce of its browser.
pub fn nonce_hash(nonce: &str) -> String {
    hex::encode(hash_secret(nonce.as_bytes()))
}

impl Sessions {
    pub fn new() -> (Self, Renewals) {
        let (renewals, waiting) = mpsc::channel(RENEWALS_MAX);
        (Self { verified: RwLock::default(), renewals }, Renewals(waiting))
    }

    /// Verifies the value of a cookie.
    pub fn verify(&self, public_key: &[u8; 32], cookie: &[u8]) -> Option<Arc<Verified>> {
        if let Some(known) = self.verified.read().get(cookie)
            && known.public_key == *public_key
        {
            return Some(Arc::clone(known));
        }

        let (ticket, nonce) = str::from_utf8(cookie).ok()?.split_once('~')?;
        let session = visit_tickets::verify(public_key, ticket)?;
        if nonce.len() > 64 || session.nonce_hash != nonce_hash(nonce) {
            return None;
        }

        let verified = Arc::new(Verified {
            session,
            public_key: *public_key,
            ticket: ticket.to_owned(),
            nonce: nonce.to_owned(),
            renewal: Mutex::new(Renewal::DueFrom(Timestamp::ZERO)),
        });
        let mut all = self.verified.write();
        if all.len() >= VERIFIED_MAX {
            all.clear();
        }
        all.insert(cookie.into(), Arc::clone(&verified));
        Some(verified)
    }

    /// The value that replaces a cookie, once a server has renewed its ticket. Asks for the renewal when that is due, and
    /// never waits for it.
    pub fn renewed_cookie(&self, verified: &Arc<Verified>, now: Timestamp) -> Option<String> {
        if !verified.session.is_due_for_renewal(now) {
            return None;
        }

        let mut renewal = verified.renewal.lock();
        match &*renewal {
            Renewal::Done(cookie) => return Some(cookie.clone()),
            Renewal::DueFrom(due) if now < *due => {}
            Renewal::DueFrom(_) => {
                *renewal = Renewal::DueFrom(now.plus(RENEWAL_RETRY));
                let _queue_is_full = self.renewals.try_send(Arc::clone(verified));
            }
        }
        None
    }
}

impl Renewals {
    /// Has the waiting tickets renewed, one at a time.
    pub async fn run(mut self, link: Arc<dyn ControlLink>) {
        while let Some(verified) = self.0.recv().await {
            match timeout(RENEWAL_TIMEOUT, link.renew_ticket(verified.ticket.clone())).await {
                Ok(Ok(ticket)) => {
                    *verified.renewal.lock() = Renewal::Done(cookie_value(&ticket, &verified.nonce))
                }
                Ok(Err(error)) => tracing::debug!(%error, "the session of a visitor was not renewed"),
                Err(_) => tracing::debug!("the session of a visitor was not renewed in time"),
            }
        }
    }
}
