//! Signatures of messages: HMAC-SHA256 over the time and the body.
//!
//! Keys are derived from the cluster's key, the webhook and the key number, so none is stored. Messages are also
//! signed with the previous key, for receivers that still use it.

use holdfast_api::routes;
use holdfast_server_core::{Core, encryption::KeyError};
use holdfast_types::{WebhookId, hex};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use std::fmt::Write as _;

/// The key of a webhook.
pub struct Key(String);

impl Key {
    /// The key with this number.
    ///
    /// # Errors
    /// The master key is missing.
    pub async fn of(core: &Core, webhook: WebhookId, number: u32) -> Result<Self, KeyError> {
        let key = core.derive_key("webhook", &format!("{webhook}/{number}")).await?;
        Ok(Self(format!("hfw_{}", hex::encode(key))))
    }

    /// The signature header of a message.
    pub async fn headers(
        core: &Core,
        webhook: WebhookId,
        number: u32,
        body: &[u8],
    ) -> Result<HeaderMap, KeyError> {
        let seconds = core.now().as_ms() / 1000;
        let mut text = format!("t={seconds}");

        // The previous key signs too, so that a receiver has time to switch. Keys are numbered from 1.
        for key_number in [number, number.saturating_sub(1)] {
            if key_number > 0 {
                let key = Self::of(core, webhook, key_number).await?;
                write!(text, ",v1={}", key.sign(seconds, body)).expect("writing to a string cannot fail");
            }
        }

        let value =
            HeaderValue::from_str(&text).expect("digits and hexadecimal signatures are a valid header");
        Ok(HeaderMap::from_iter([(HeaderName::from_static(routes::HOLDFAST_SIGNATURE), value)]))
    }

    /// The text, to be shown once.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The signature of `seconds.body` in hexadecimal.
    fn sign(&self, seconds: u64, body: &[u8]) -> String {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, self.0.as_bytes());
        let mut signed = ring::hmac::Context::with_key(&key);
        signed.update(format!("{seconds}.").as_bytes());
        signed.update(body);
        hex::encode(signed.sign())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The documentation has this example.
    #[test]
    fn signature_matches_receiver_computation() {
        let signature = Key("hfw_00".to_owned()).sign(1_800_000_000, br#"{"event":7}"#);
        assert_eq!(signature, "135a982215dd4257e2146dd7efb10f3607d03b430d2e740ca979706351f6f9af");
    }
}
