//! Logins that were sent to a provider and have not returned.
//!
//! Each can be finished once, in time, in the browser that started it and by the right provider. Its data is
//! encrypted in a cookie, so that many open logins use no memory here.

use super::OIDC_LOGIN_TIMEOUT;
use crate::{caller::SessionKey, known_devices::Device};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use holdfast_server_core::encryption::{AssociatedData, DataKey};
use holdfast_types::{Name, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, sync::OnceLock};

/// Completed provider logins remembered to prevent replay. Beyond that the oldest is forgotten; the provider still
/// accepts each code only once.
const OIDC_REPLAY_CACHE_MAX: usize = 1024;

/// A login in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingLogin {
    pub(crate) provider: Name,
    /// The device, if a user has logged in there before.
    pub(crate) device: Option<Device>,
    /// The browser's open session: it does not send its secrets with the callback.
    pub(crate) previous: Option<SessionKey>,
    /// Must be in the ID token.
    pub(crate) nonce: String,
    /// The PKCE verifier.
    pub(crate) verifier: String,
    /// The page to continue with.
    pub(crate) to: String,
    /// When it started, in monotonic time.
    pub(crate) begun: Timestamp,
}

/// Encrypts logins in progress and remembers finished ones.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    key: OnceLock<DataKey>,
    /// By the SHA-256 of the state parameter.
    used: Mutex<BTreeMap<[u8; 32], Timestamp>>,
}

impl Pending {
    /// The value for the browser's cookie.
    pub(crate) fn seal(&self, random: &dyn holdfast_os::Random, state: &str, login: &PendingLogin) -> String {
        let key = self.key.get_or_init(|| DataKey::fresh(random));
        let plain = serde_json::to_string(login).expect("it is plain data");
        BASE64_URL_SAFE_NO_PAD.encode(key.seal(random, &AssociatedData::Login { state }, &plain).as_bytes())
    }

    /// The login of a state parameter, if it is valid for this provider and browser.
    pub(crate) fn take(
        &self,
        state: &str,
        provider: &str,
        cookie: &str,
        now: Timestamp,
    ) -> Option<PendingLogin> {
        let sealed = BASE64_URL_SAFE_NO_PAD.decode(cookie).ok()?;
        let plain = self.key.get()?.open(&AssociatedData::Login { state }, &sealed.into()).ok()?;
        let login: PendingLogin = serde_json::from_str(&plain).ok()?;
        let is_first = login.provider.as_str() == provider && is_in_time(login.begun, now);
        (is_first && self.use_once(state, login.begun, now)).then_some(login)
    }

    /// Whether it was not finished before.
    fn use_once(&self, state: &str, started: Timestamp, now: Timestamp) -> bool {
        let mut used = self.used.lock();
        used.retain(|_, started| is_in_time(*started, now));
        if used.len() >= OIDC_REPLAY_CACHE_MAX {
            let oldest = used.iter().min_by_key(|(_, started)| **started).map(|(state, _)| *state);
            oldest.map(|oldest| used.remove(&oldest));
        }
        used.insert(Sha256::digest(state.as_bytes()).into(), started).is_none()
    }
}

fn is_in_time(begun: Timestamp, now: Timestamp) -> bool {
    now.since(begun) < OIDC_LOGIN_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_ms(1_763_673_600_000);

    fn begin(pending: &Pending, state: &str) -> String {
        let login = PendingLogin {
            provider: "corp".parse().expect("a name"),
            device: Some(Device::new(holdfast_types::PersonId::from_u128(u128::MAX), u128::MAX)),
            previous: Some([7; 32]),
            nonce: "n".into(),
            verifier: "v".into(),
            to: "/".into(),
            begun: NOW,
        };
        pending.seal(&holdfast_os::OsRandom, state, &login)
    }

    #[test]
    fn callback_is_single_use_and_bound_to_provider_and_browser() {
        let pending = Pending::default();
        let cookie = begin(&pending, "s");
        let other = begin(&pending, "other");
        let late = NOW.plus(OIDC_LOGIN_TIMEOUT);
        let elsewhere = begin(&Pending::default(), "s");
        for (state, provider, cookie, now) in [
            ("other", "corp", &cookie, NOW),
            ("s", "other", &cookie, NOW),
            ("s", "corp", &other, NOW),
            ("s", "corp", &String::new(), NOW),
            ("s", "corp", &elsewhere, NOW),
            ("s", "corp", &cookie, late),
        ] {
            assert!(pending.take(state, provider, cookie, now).is_none(), "{state} {provider} {now}");
        }
        let taken = pending.take("s", "corp", &cookie, NOW).expect("it comes back");
        assert_eq!((taken.nonce.as_str(), taken.previous), ("n", Some([7; 32])));
        assert!(pending.take("s", "corp", &cookie, NOW).is_none(), "once");
    }

    #[test]
    fn login_flood_does_not_block_other_logins() {
        let pending = Pending::default();
        let first = begin(&pending, "first");
        for nth in 0..OIDC_REPLAY_CACHE_MAX + 5 {
            let state = nth.to_string();
            assert!(pending.take(&state, "corp", &begin(&pending, &state), NOW).is_some());
        }
        assert_eq!(pending.used.lock().len(), OIDC_REPLAY_CACHE_MAX);
        assert!(pending.take("first", "corp", &first, NOW).is_some());
    }
}
