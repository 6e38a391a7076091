//! Devices: browsers and command lines in which a user has logged in before.
//!
//! Strangers can fail to log in under any user's name. A cookie from an earlier login identifies the user's own
//! devices, whose failures are counted separately, so strangers cannot lock the user out (see
//! [`crate::login_throttle`]). The cookie grants no access.
//!
//! `MEMBER.NONCE.SIGNATURE`, signed with a key of the cluster ([`holdfast_server_core::Core::derive_key`]): every server can verify it
//! without storing it.

use crate::cookies::{self, CookieName};
use axum::http::{Extensions, HeaderMap, HeaderValue};
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, PersonId, cookie, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// How long a device stays known after a login.
const KNOWN_DEVICE_TTL: DurationMs = DurationMs::from_secs(365 * 24 * 3600);
/// How long a login waits for the key that signs device cookies; it then proceeds without it.
const DEVICE_KEY_WAIT: DurationMs = DurationMs::from_secs(2);
const COOKIE: CookieName =
    CookieName { name: std::borrow::Cow::Borrowed(cookie::DEVICE), same_site: "Strict" };

/// A device in which a user has logged in before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Device {
    pub(crate) member: PersonId,
    nonce: u128,
}

impl Device {
    #[cfg(test)]
    pub(crate) const fn new(member: PersonId, nonce: u128) -> Self {
        Self { member, nonce }
    }

    /// The device of a request, if its cookie is valid.
    pub(crate) async fn of(core: &Core, headers: &HeaderMap, connection: &Extensions) -> Option<Self> {
        let (device, signature) =
            COOKIE.values(headers, cookies::is_encrypted(connection)).next()?.rsplit_once('.')?;
        let (member, nonce) = device.split_once('.')?;
        let device = Self { member: member.parse().ok()?, nonce: u128::from_str_radix(nonce, 16).ok()? };
        // Without the cluster's key nothing was signed. A login does not wait for the key, and an invalid cookie must
        // not cause reads of the key source.
        core.state().secrets.own.as_ref()?;
        if core.key_error().await.is_some() {
            return None;
        }
        let signed = device.signed(core).await?;
        // Hashed first, so that the comparison time reveals nothing.
        (Sha256::digest(signature) == Sha256::digest(signed)).then_some(device)
    }

    /// The cookie for the device of a successful login. None while the cluster's key is not available.
    pub(crate) async fn cookie(
        core: &Core,
        member: PersonId,
        connection: &Extensions,
    ) -> Option<HeaderValue> {
        let device = Self { member, nonce: core.random().u128() };
        let value = format!("{device}.{}", device.signed(core).await?);
        Some(COOKIE.set(&value, KNOWN_DEVICE_TTL, cookies::is_encrypted(connection)))
    }

    async fn signed(self, core: &Core) -> Option<String> {
        let id = self.to_string();
        let wait = DEVICE_KEY_WAIT.into();
        let signed = tokio::time::timeout(wait, core.derive_key("device", &id)).await.ok()?.ok()?;
        Some(hex::encode(signed))
    }
}

impl std::fmt::Display for Device {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:032x}", self.member, self.nonce)
    }
}
