//! Carries a password from the console's login form to the form that asks for the code.
//!
//! The API takes the password and the code in one request, and a page must not contain a password. So the page gets it
//! encrypted, with a key that only this process has. A sealed password works for one name and for a short time. It opens
//! no more than the password does.

use super::Authenticator;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_api::Password;
use holdfast_server_core::Core;
use holdfast_types::{DurationMs, Timestamp};
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// How long a user has for typing a code, which may include installing an authenticator app.
const SEALED_PASSWORD_TTL: DurationMs = DurationMs::from_secs(10 * 60);

pub(super) fn new_key(core: &Core) -> LessSafeKey {
    let key = UnboundKey::new(&AES_128_GCM, &core.random().u128().to_le_bytes());
    LessSafeKey::new(key.expect("the key has 128 bits"))
}

impl Authenticator {
    /// Encrypts the password that was typed for a name.
    pub fn seal_password(&self, name: &str, password: &Password) -> String {
        let mut nonce = [0; NONCE_LEN];
        nonce.copy_from_slice(&self.core.random().u128().to_le_bytes()[..NONCE_LEN]);

        let mut content = self.core.steady().as_ms().to_be_bytes().to_vec();
        content.extend(password.reveal().as_bytes());
        self.password_key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut content)
            .expect("a form is far shorter than the cipher's limit");

        URL_SAFE_NO_PAD.encode([&nonce[..], &content[..]].concat())
    }

    /// The password, unless it was sealed for another name, by another process, or too long ago.
    pub fn unseal_password(&self, name: &str, sealed: &str) -> Option<Password> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, content) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let content = self.password_key.open_in_place(nonce, Aad::from(name), content).ok()?;

        let (time, password) = content.split_first_chunk()?;
        let sealed_at = Timestamp::from_ms(u64::from_be_bytes(*time));
        if self.core.steady().since(sealed_at) >= SEALED_PASSWORD_TTL {
            return None;
        }
        std::str::from_utf8(password).ok().map(Password::new)
    }
}
