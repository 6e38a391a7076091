//! Validation of uploaded certificates.

use holdfast_acme::check_upload;
use holdfast_golden::assert_wording;
use holdfast_types::{Digest, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use sha2::{Digest as _, Sha256};
use std::{process::Command, time::UNIX_EPOCH};

/// 2026-06-01.
const NOW: Timestamp = Timestamp::from_ms(1_780_272_000_000);

/// A certificate valid for 2026, its issuer's certificate, and its private key.
fn made(change: impl FnOnce(&mut CertificateParams)) -> (rcgen::Certificate, String, String) {
    let mut root = CertificateParams::default();
    let root_key = KeyPair::generate().unwrap();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    root.distinguished_name.push(DnType::OrganizationName, "Example");
    root.distinguished_name.push(DnType::CommonName, "R1");
    let names = ["Shop.example", "*.shop.example", "10.0.0.1"].map(String::from);
    let mut params = CertificateParams::new(names).unwrap();
    let key = KeyPair::generate().unwrap();
    params.not_before = date_time_ymd(2026, 1, 1);
    params.not_after = date_time_ymd(2027, 1, 1);
    change(&mut params);
    let issuer = root.self_signed(&root_key).unwrap().pem();
    (params.signed_by(&key, &Issuer::new(root, root_key)).unwrap(), issuer, key.serialize_pem())
}

#[test]
fn a_bundle_is_read_and_its_key_is_kept_out_of_the_chain() {
    let (leaf, issuer, key) = made(|params| {
        // The example of RFC 9773, 4.1: a serial number whose first bit is set.
        params.serial_number = Some(vec![0x87, 0x65, 0x43, 0x21].into());
        params.use_authority_key_identifier_extension = true;
    });
    let bundle = format!("Bag Attributes\n{key}{}{issuer}", leaf.pem()).replace('\n', "\r\n");
    let read = check_upload(&bundle, &bundle, NOW).unwrap();
    assert_eq!((read.pem.chain, read.pem.key), (leaf.pem() + &issuer, key));
    let facts = read.facts;
    assert_eq!(facts.fingerprint, Digest::from_sha256(Sha256::digest(leaf.der()).into()));
    assert_eq!(
        facts.names.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
        ["*.shop.example", "shop.example"]
    );
    assert_eq!((&*facts.issuer, &*facts.not_after.to_string()), ("Example R1", "2027-01-01T00:00:00.000Z"));
    assert!(facts.renewal_id.unwrap().ends_with(".AIdlQyE"));
}

#[test]
fn each_validation_error_has_a_message() {
    let (leaf, issuer, key) = made(|_| {});
    let leaf = leaf.pem();
    let other_key = KeyPair::generate().unwrap().serialize_pem();
    let changed = |change: fn(&mut CertificateParams)| {
        let (leaf, _, key) = made(change);
        (leaf.pem(), key)
    };
    for ((chain, key), words) in [
        ((leaf.clone(), other_key), "key of another certificate"),
        ((format!("{issuer}{leaf}"), key.clone()), "issuer first"),
        ((key.clone(), leaf.clone()), "key in place of the chain"),
        ((leaf.clone(), leaf.clone()), "certificate in place of the key"),
        ((leaf.replace("-----END CERTIFICATE-----", ""), key.clone()), "unfinished PEM"),
        ((key.replace("PRIVATE KEY", "CERTIFICATE"), key.clone()), "garbage as a certificate"),
        ((leaf.repeat(holdfast_acme::CHAIN_PEM_BYTES / leaf.len() + 1), key.clone()), "oversized chain"),
        (changed(|params| params.not_after = date_time_ymd(2026, 5, 1)), "expired"),
        (changed(|params| params.not_before = date_time_ymd(2026, 7, 1)), "not valid yet"),
        (changed(|params| params.subject_alt_names.clear()), "without names"),
        (
            changed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            "only for clients",
        ),
    ] {
        let error = check_upload(&chain, &key, NOW).expect_err(words).to_string();
        assert_wording!(words, error);
        for (label, date) in [("expired", "2026-05-01"), ("not valid yet", "2026-07-01")] {
            assert!(words != label || error.contains(date), "{error}");
        }
    }
}

#[test]
fn accepts_or_rejects_openssl_keys_by_type() {
    let dir = tempfile::tempdir().unwrap();
    for (make_key, refusal) in [
        ("genrsa -traditional 2048", None),
        ("ecparam -genkey -name secp384r1", None),
        ("genpkey -algorithm ed25519", None),
        ("genrsa 1024", Some("short RSA key")),
        ("ecparam -genkey -name secp521r1", Some("unusual curve")),
        ("genpkey -algorithm ed25519 -aes128 -pass pass:word", Some("key with a password")),
        ("genrsa -traditional -aes128 -passout pass:word 1024", Some("traditional key with a password")),
    ] {
        let script = format!(
            "openssl {make_key} >key && cat key && \
             openssl req -x509 -key key -passin pass:word -subj /CN=shop -addext subjectAltName=DNS:shop.example"
        );
        let output = Command::new("sh").args(["-c", &script]).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let both = String::from_utf8(output.stdout).unwrap();
        let chain = &both[both.find("-----BEGIN CERTIFICATE").unwrap()..];
        let now = Timestamp::from_ms(UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000 + 1000);
        match (check_upload(chain, &both, now), refusal) {
            (Ok(read), None) => assert_eq!(check_upload(&read.pem.chain, &read.pem.key, now), Ok(read)),
            (Err(error), Some(label)) => assert_wording!(label, error),
            (other, _) => panic!("{make_key}: {other:?}"),
        }
    }
}
