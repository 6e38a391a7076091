//! Passwords: hashed with Argon2id on blocking threads, a few at a time.
//!
//! The check takes as long for an unknown name as for a known one: its password is compared with a dummy hash.

use crate::{
    response::{Result, refused},
    sessions::Authenticator,
};
use argon2::{
    Algorithm, Argon2, Params, PasswordHash, Version,
    password_hash::{PasswordHasher as _, PasswordVerifier as _},
};
use holdfast_api::{Code, Password};
use holdfast_domain::Actor;
use holdfast_os::{Permit, SharedPool};
use holdfast_types::limits;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The minimum password length, as NIST SP 800-63B (revision 4, 3.1.1.2) requires for a single factor.
const PASSWORD_MIN_CHARS: usize = 15;
/// Memory of one Argon2id in KiB, with [`ARGON2_PASSES`] and one lane: the first choice for servers of the
/// OWASP Password Storage Cheat Sheet (19 MiB, 2 passes).
const ARGON2_KIB: u32 = 19 * 1024;
/// Passes of Argon2id over its memory.
const ARGON2_PASSES: u32 = 2;
/// Passwords hashed at once; one less from devices without an earlier login.
const PASSWORD_HASHERS: usize = 2;
/// Passwords queued for hashing, and as many again from known devices; further ones are rejected.
const PASSWORD_HASH_QUEUE_MAX: usize = 32;

/// Limits the number of passwords that are hashed and that wait. Known users, by a session, a token or a device, have a
/// queue and a hasher of their own, which a flood of other logins cannot block.
pub struct Hashers {
    all: Arc<Semaphore>,
    unknown_devices: Arc<Semaphore>,
    queues: [Arc<Semaphore>; 2],
    /// Half of the queue of known users, for those who set passwords. The rest stays for logins.
    changes: SharedPool<Actor>,
}

/// The two queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Known,
    Unknown,
}

/// A place in a queue.
pub struct QueueSlot {
    all: Arc<Semaphore>,
    unknown_devices: Option<Arc<Semaphore>>,
    permit: OwnedSemaphorePermit,
    share: Option<Permit<Actor>>,
}

impl Default for Hashers {
    fn default() -> Self {
        Self {
            all: semaphore(PASSWORD_HASHERS),
            unknown_devices: semaphore(PASSWORD_HASHERS - 1),
            queues: [semaphore(PASSWORD_HASH_QUEUE_MAX), semaphore(PASSWORD_HASH_QUEUE_MAX)],
            changes: SharedPool::new("password changes", PASSWORD_HASH_QUEUE_MAX / 2),
        }
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

impl Hashers {
    /// Fails if the queue is full.
    pub(crate) fn reserve(&self, lane: Lane) -> Result<QueueSlot> {
        let Ok(permit) = self.queues[lane as usize].clone().try_acquire_owned() else {
            let detail = format!("{} password checks are already queued", PASSWORD_HASH_QUEUE_MAX);
            return Err(refused(Code::Unavailable, detail));
        };

        let unknown_devices = match lane {
            Lane::Known => None,
            Lane::Unknown => Some(self.unknown_devices.clone()),
        };
        Ok(QueueSlot { all: self.all.clone(), unknown_devices, permit, share: None })
    }

    /// Reserves a place in the queue for a user or token that sets a password. Fails if the holder has its share.
    pub fn reserve_for(&self, holder: Actor) -> Result<QueueSlot> {
        let share =
            self.changes.try_take(holder).map_err(|over| refused(Code::Unavailable, over.to_string()))?;
        Ok(QueueSlot { share: Some(share), ..self.reserve(Lane::Known)? })
    }
}

impl QueueSlot {
    /// Waits for a hasher and runs `work` on a blocking thread.
    async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
        let Self { all, unknown_devices, permit, share } = self;
        let mut permits = Vec::with_capacity(2);
        if let Some(unknown_devices) = unknown_devices {
            permits.push(unknown_devices.acquire_owned().await.expect("the semaphore is never closed"));
        }
        permits.push(all.acquire_owned().await.expect("the semaphore is never closed"));

        let task = tokio::task::spawn_blocking(move || {
            let _until_done = (permit, share, permits);
            work()
        });
        task.await.map_err(|error| refused(Code::Internal, format!("a password was not hashed: {error}")))
    }

    /// Compares a password with a hash. Without a hash it fails after the same time.
    pub async fn check(self, password: &Password, hash: Option<String>) -> Result<bool> {
        let is_known = hash.is_some();
        let password = password.clone();
        let hash = hash.unwrap_or_else(dummy_hash);
        let comparison = self.run(move || {
            let is_within_limit = password.reveal().len() <= limits::PASSWORD_MAX_BYTES;
            is_within_limit && matches_hash(password.reveal(), &hash)
        });
        let is_match = comparison.await?;
        Ok(is_match && is_known)
    }
}

fn argon2() -> Argon2<'static> {
    let params = Params::new(ARGON2_KIB, ARGON2_PASSES, 1, None);
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params.expect("the limits are in Argon2's range"))
}

fn hashed(password: &str, salt: [u8; 16]) -> String {
    let hash = argon2().hash_password_with_salt(password.as_bytes(), &salt);
    hash.expect("the password's length is bounded").to_string()
}

fn matches_hash(password: &str, hash: &str) -> bool {
    let parsed = PasswordHash::new(hash);
    parsed.is_ok_and(|hash| argon2().verify_password(password.as_bytes(), &hash).is_ok())
}

/// The dummy hash for unknown names, which costs as much as a real one and has no known password.
fn dummy_hash() -> String {
    let memory = ARGON2_KIB;
    let passes = ARGON2_PASSES;
    format!("$argon2id$v=19$m={memory},t={passes},p=1${}${}", "A".repeat(22), "A".repeat(43))
}

/// Checks the length of a new password, and that it is not the name of the user.
pub fn acceptable(password: &Password, name: &str) -> Result<()> {
    let text = password.reveal();
    let chars = text.chars().count();
    let why = if chars < PASSWORD_MIN_CHARS {
        format!("the password has {chars} characters and needs at least {}", PASSWORD_MIN_CHARS)
    } else if text.len() > limits::PASSWORD_MAX_BYTES {
        format!("the password has more than {} bytes", limits::PASSWORD_MAX_BYTES)
    } else if text.to_lowercase().contains(&name.to_lowercase()) && chars < 2 * PASSWORD_MIN_CHARS {
        "the password contains the user's name".to_owned()
    } else {
        return Ok(());
    };
    let problem = holdfast_api::Problem::new(Code::InvalidRequest, why).with_path("password");
    Err(problem.with_hint("use a few random words").into())
}

/// The hash of a new password for the user of this name, if one is given.
pub async fn new_hash(
    auth: &Authenticator,
    by: Actor,
    password: Option<Password>,
    name: &str,
) -> Result<Option<String>> {
    let Some(password) = password else { return Ok(None) };
    acceptable(&password, name)?;
    hash(auth, by, &password).await.map(Some)
}

/// The hash of a new password.
pub async fn hash(auth: &Authenticator, by: Actor, password: &Password) -> Result<String> {
    let password = password.clone();
    let salt = auth.core.random().u128().to_le_bytes();
    auth.hashers.reserve_for(by)?.run(move || hashed(password.reveal(), salt)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_encodes_parameters_and_matches_one_password() {
        let hash = hashed("correct horse battery", [7; 16]);
        assert!(hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{hash}");
        assert!(hash.len() <= holdfast_domain::PASSWORD_HASH_BYTES);
        assert!(matches_hash("correct horse battery", &hash));
        assert!(!matches_hash("correct horse batterz", &hash));
        assert!(!matches_hash("correct horse battery", "") && !matches_hash("", &dummy_hash()));
        let real = PasswordHash::new(&hash).expect("a hash");
        let dummy_hash = dummy_hash();
        let dummy_hash = PasswordHash::new(&dummy_hash).expect("a hash");
        assert_eq!((real.algorithm, real.params.clone()), (dummy_hash.algorithm, dummy_hash.params.clone()));
        let length = |hash: &PasswordHash| hash.hash.expect("bytes").len();
        assert_eq!(length(&real), length(&dummy_hash), "both cost the same");
        assert_ne!(hash, hashed("correct horse battery", [8; 16]));
    }

    #[test]
    fn password_changes_leave_room_for_others_and_for_logins() {
        let hashers = Hashers::default();
        let take_all = |id| -> Vec<_> {
            let holder = Actor::Token(holdfast_types::TokenId::from_u128(id));
            std::iter::from_fn(|| hashers.reserve_for(holder).ok()).collect()
        };
        let held = [1, 2, 3, 4].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [14, 1, 1, 0]);
        assert!(hashers.reserve(Lane::Known).is_ok());
    }

    #[test]
    fn rejects_weak_passwords() {
        let fits = |text: &str| acceptable(&Password::new(text), "ann").is_ok();
        assert!(fits("tables of green rain") && fits(&"a".repeat(limits::PASSWORD_MAX_BYTES)));
        assert!(!fits("short") && !fits("Ann was here 1234") && !fits(""));
        assert!(!fits(&"a".repeat(limits::PASSWORD_MAX_BYTES + 1)));
    }
}
