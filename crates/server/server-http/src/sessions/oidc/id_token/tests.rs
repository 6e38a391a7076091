//! `vectors.json` was signed by OpenSSL 3 (`node:crypto`): one token for each algorithm, and one with a
//! short key. What no provider would sign is signed here.

use super::*;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;

const NOW: u64 = 1_763_673_600;

fn vectors() -> Value {
    serde_json::from_str(include_str!("vectors.json")).expect("JSON")
}

fn keys(keys: &Value) -> Keys {
    Keys::read(json!({ "keys": keys }).to_string().as_bytes()).expect("keys")
}

fn expected(at: u64) -> Expected<'static> {
    let now = Timestamp::from_ms(at * 1000);
    Expected { issuer: "https://login.example", client: "holdfast", nonce: "n-0S6_WzA2Mj", now }
}

fn encoded(text: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(text)
}

/// A provider that signs whatever it is told.
struct Signer(Ed25519KeyPair);

impl Signer {
    fn new() -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a key"))
    }

    fn key(&self) -> Value {
        json!({ "kty": "OKP", "crv": "Ed25519", "kid": "one", "use": "sig", "alg": "EdDSA",
                "x": encoded(self.0.public_key()) })
    }

    fn signs(&self, head: &Value, claims: &str) -> String {
        let signing_input = format!("{}.{}", encoded(head.to_string()), encoded(claims));
        let signature = encoded(self.0.sign(signing_input.as_bytes()));
        format!("{signing_input}.{signature}")
    }
}

fn head() -> Value {
    json!({ "alg": "EdDSA", "kid": "one" })
}

fn claims() -> Value {
    json!({ "iss": "https://login.example", "sub": "248289761001", "aud": "holdfast", "iat": NOW,
            "nonce": "n-0S6_WzA2Mj", "exp": NOW + 300 })
}

#[test]
fn verifies_openssl_signatures_for_every_algorithm() {
    let vectors = vectors();
    let all = keys(&vectors["keys"]);
    let tokens = vectors["tokens"].as_object().expect("tokens");
    assert_eq!(tokens.len(), 10);
    for (name, token) in tokens {
        let token = token.as_str().expect("text");
        assert_eq!(expected(NOW).subject(token, &all).as_deref(), Ok("248289761001"), "{name}");
        let (signing_input, signature) = token.rsplit_once('.').expect("three parts");
        let mut tampered = decoded(signature).expect("base64");
        for at in [0, tampered.len() / 2, tampered.len() - 1] {
            tampered[at] ^= 1;
            let tampered_token = format!("{signing_input}.{}", encoded(&tampered));
            assert_eq!(expected(NOW).subject(&tampered_token, &all), Err(InvalidToken::Key), "{name} {at}");
            tampered[at] ^= 1;
        }
        let (head, _) = signing_input.split_once('.').expect("three parts");
        let other = encoded(claims().to_string().replace("248289761001", "248289761002"));
        let other = format!("{head}.{other}.{signature}");
        assert_eq!(expected(NOW).subject(&other, &all), Err(InvalidToken::Key), "{name}");
        let cut = format!("{signing_input}.{}", encoded(&tampered[1..]));
        assert_eq!(expected(NOW).subject(&cut, &all), Err(InvalidToken::Key), "{name}");
    }
    let weak = vectors["weak"].as_str().expect("text");
    assert_eq!(expected(NOW).subject(weak, &all), Err(InvalidToken::Key), "a key of 1024 bits");
}

#[test]
fn accepts_modulus_with_leading_zeros() {
    let mut vectors = vectors();
    let n = decoded(vectors["keys"][0]["n"].as_str().expect("text")).expect("base64");
    vectors["keys"][0]["n"] = json!(encoded([&[0], n.as_slice()].concat()));
    let token = vectors["tokens"]["RS256"].as_str().expect("text");
    assert!(expected(NOW).subject(token, &keys(&vectors["keys"])).is_ok());
}

#[test]
fn token_cannot_choose_alg_none_or_its_own_key() {
    let signer = Signer::new();
    let vectors = vectors();
    let own = keys(&json!([signer.key()]));
    let verify = |head: Value| expected(NOW).subject(&signer.signs(&head, &claims().to_string()), &own);
    assert!(verify(head()).is_ok());
    assert!(verify(json!({ "alg": "EdDSA" })).is_ok(), "one that names no key");
    for alg in ["none", "None", "HS256", "HS384", "HS512", "eddsa", "ES512", ""] {
        assert_eq!(verify(json!({ "alg": alg })), Err(InvalidToken::Algorithm(alg.into())), "{alg}");
    }
    for alg in ["RS256", "PS512", "ES256", "ES384", "Ed25519"] {
        assert_eq!(
            verify(json!({ "alg": alg, "kid": "one" })),
            Err(InvalidToken::Key),
            "{alg} with a key of another"
        );
    }
    assert_eq!(verify(json!({ "alg": "EdDSA", "kid": "two" })), Err(InvalidToken::Key));
    let unread = verify(json!({ "alg": "EdDSA", "kid": "one", "crit": ["b64"], "b64": false }));
    assert!(matches!(unread, Err(InvalidToken::Unreadable(_))), "{unread:?}");
    let brought = json!({ "alg": "EdDSA", "kid": "one", "jwk": signer.key(), "jku": "https://evil.example" });
    let token = signer.signs(&brought, &claims().to_string());
    assert_eq!(
        expected(NOW).subject(&token, &keys(&vectors["keys"])),
        Err(InvalidToken::Key),
        "a key of its own"
    );
    // An HMAC with the public key as its secret, which any attacker can compute.
    let signing_input =
        format!("{}.{}", encoded(json!({ "alg": "HS256" }).to_string()), encoded(claims().to_string()));
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, signer.0.public_key().as_ref());
    let token = format!("{signing_input}.{}", encoded(ring::hmac::sign(&secret, signing_input.as_bytes())));
    assert_eq!(expected(NOW).subject(&token, &own), Err(InvalidToken::Algorithm("HS256".into())));
}

#[test]
fn keys_are_restricted_to_their_published_use() {
    let signer = Signer::new();
    let token = signer.signs(&head(), &claims().to_string());
    let with = |change: &Value| {
        let mut key = signer.key();
        key.as_object_mut().expect("an object").extend(change.as_object().expect("an object").clone());
        expected(NOW).subject(&token, &keys(&json!([{ "kty": 7 }, { "kty": "new" }, key])))
    };
    assert!(with(&json!({})).is_ok(), "what is not known is left out");
    assert!(with(&json!({ "use": null, "alg": null })).is_ok());
    for change in [
        json!({ "use": "enc" }),
        json!({ "alg": "Ed448" }),
        json!({ "kid": null }),
        json!({ "kty": "RSA" }),
        json!({ "crv": "X25519" }),
        json!({ "x": "" }),
        json!({ "x": "!" }),
    ] {
        assert_eq!(with(&change), Err(InvalidToken::Key), "{change}");
    }
    let many = vec![json!({ "kty": "OKP" }); PROVIDER_KEYS + 5];
    assert_eq!(keys(&json!(many)).0.len(), PROVIDER_KEYS);
    assert!(Keys::read(b"{}").is_err() && Keys::read(b"<html>").is_err());
}

#[test]
fn claims_must_match_login_client_and_time() {
    let signer = Signer::new();
    let own = keys(&json!([signer.key()]));
    let verify = |text: &str| expected(NOW).subject(&signer.signs(&head(), text), &own);
    let with = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        verify(&claims.to_string())
    };
    for (name, value) in [
        ("aud", json!(["holdfast"])),
        ("azp", json!("holdfast")),
        ("exp", json!(NOW + 1)),
        ("exp", json!(NOW as f64 + 0.5)),
        ("nbf", json!(NOW + 60)),
        ("sub", json!("s".repeat(limits::OIDC_SUBJECT_BYTES))),
        ("email", json!({ "of": "no interest" })),
    ] {
        assert!(with(name, value.clone()).is_ok(), "{name} {value}");
    }
    for (name, value) in [
        ("iss", json!("https://login.example/")),
        ("aud", json!("another")),
        ("aud", json!([])),
        ("aud", json!(["holdfast", "another"])),
        ("azp", json!("another")),
        ("nonce", Value::Null),
        ("nonce", json!("")),
        ("nonce", json!("n-0S6_WzA2MJ")),
        ("sub", json!("")),
        ("sub", json!("s".repeat(limits::OIDC_SUBJECT_BYTES + 1))),
    ] {
        assert!(matches!(with(name, value.clone()), Err(InvalidToken::Claim(_))), "{name} {value}");
    }
    for (name, value) in [("exp", json!(NOW)), ("exp", json!(-1)), ("nbf", json!(NOW + 61))] {
        let result = with(name, value);
        assert!(matches!(result, Err(InvalidToken::Clock { .. })), "{name}: {result:?}");
    }
    for (name, value) in [
        ("exp", Value::Null),
        ("exp", json!("1763673900")),
        ("nbf", json!("never")),
        ("nonce", json!(["n-0S6_WzA2Mj"])),
        ("iss", json!(["https://login.example"])),
        ("aud", json!({ "holdfast": true })),
        ("sub", json!(248_289_761_001_u64)),
    ] {
        assert!(matches!(with(name, value.clone()), Err(InvalidToken::Unreadable(_))), "{name} {value}");
    }
    let twice = claims().to_string().replacen('{', "{\"sub\":\"somebody else\",", 1);
    assert!(matches!(verify(&twice), Err(InvalidToken::Unreadable(_))), "two subjects");
    let good = signer.signs(&head(), &claims().to_string());
    for bad in
        ["", ".", "..", "a.b", "a.b.c", "a.b.c.d", &format!("{good}="), &format!("{good}."), &good[1..]]
    {
        assert!(
            matches!(expected(NOW).subject(bad, &own), Err(InvalidToken::Unreadable(_) | InvalidToken::Key)),
            "{bad}"
        );
    }
}
