//! The certificate of an upload, as DER: it is read or refused with a message that has no control characters.
#![no_main]

use base64::prelude::{BASE64_STANDARD, Engine};
use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;
use holdfast_types::Timestamp;

/// This key fits no certificate, which is noticed only after all of the certificate has been read.
static KEY: LazyLock<String> = LazyLock::new(|| rcgen::KeyPair::generate().expect("a key").serialize_pem());

fuzz_target!(|der: &[u8]| {
    let chain =
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der));
    let refusal = holdfast_acme::check_upload(&chain, &KEY, Timestamp::ZERO).expect_err("the key is another one");
    assert!(!refusal.to_string().contains(char::is_control), "{refusal:?}");
});
