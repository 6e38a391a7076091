//! Checks that a webhook comes from someone who knows its secret. Its content is never read: it only says "look now".

use holdfast_types::hex;
use ring::hmac;

/// The headers with the HMAC-SHA256 of the body: of GitHub, of Gitea, and of Forgejo.
const SIGNATURES: [&str; 3] = ["x-hub-signature-256", "x-gitea-signature", "x-forgejo-signature"];
/// The header in which GitLab sends the secret itself.
const TOKEN: &str = "x-gitlab-token";

/// Whether a request has the secret, or a signature that was made with it. `header` finds a header by its name.
pub fn is_authentic<'a>(secret: &str, body: &[u8], header: impl Fn(&str) -> Option<&'a str>) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let expected = hex::encode(hmac::sign(&key, body).as_ref());

    let mut signatures = SIGNATURES.into_iter().filter_map(&header);
    signatures.any(|given| equals_in_constant_time(&key, given.trim_start_matches("sha256="), &expected))
        || header(TOKEN).is_some_and(|given| equals_in_constant_time(&key, given, secret))
}

/// Compares the tags of two texts, which takes a time that says nothing about either text.
fn equals_in_constant_time(key: &hmac::Key, given: &str, expected: &str) -> bool {
    let expected_tag = hmac::sign(key, expected.as_bytes());
    hmac::verify(key, given.as_bytes(), expected_tag.as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The secret, the body and the signature are the example in GitHub's "Validating webhook deliveries".
    #[test]
    fn each_forge_is_recognised_only_with_the_secret() {
        let secret = "It's a Secret to Everybody";
        let tag = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";
        for (name, value) in [
            ("x-hub-signature-256", &*format!("sha256={tag}")),
            ("x-gitea-signature", tag),
            ("x-forgejo-signature", tag),
            ("x-gitlab-token", secret),
        ] {
            let header = |wanted: &str| (wanted == name).then_some(value);
            assert!(is_authentic(secret, b"Hello, World!", header), "{name}");
            assert!(!is_authentic("another", b"Hello, World!", header), "{name}");
            assert_eq!(is_authentic(secret, b"changed", header), name == TOKEN, "{name}");
        }
        assert!(!is_authentic(secret, b"", |_| None));
    }
}
