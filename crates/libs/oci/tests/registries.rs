//! Common kinds of registries: private, with their own certificate authority, rate limited, and on unreliable
//! networks.

use crate::fixtures::{digest_of, temp_layout};
use holdfast_egress::Policy;
use holdfast_golden::assert_wording;
use holdfast_oci::{
    Descriptor, DockerConfig, FetchError, Login, Platform, Registries, RegistryAccess, Settings, Source,
    Trust, resolve,
};
use holdfast_testkit::oci::{Fake, FaultyResponse, Layer, Ranges, Registry, USER, digest};
use holdfast_types::{Digest, registry::Credential};
use rcgen::{CertificateParams, DnType, KeyPair};
use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

fn user(name: &str, secret: &str) -> Credential {
    Credential { username: name.into(), secret: secret.into() }
}

async fn pinned(reference: &str, registries: &Registries, login: Login) -> Result<Digest, FetchError> {
    digest_of(reference, registries, Trust::Trusted, login).await
}

/// A certificate authority, and a certificate for a registry on loopback.
fn certificates(dir: &Path) {
    let [authority_key, key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let mut authority = CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "Example Authority");
    let root = authority.self_signed(&authority_key).expect("a certificate");
    let issuer = rcgen::Issuer::new(authority, authority_key);
    let made = CertificateParams::new(vec!["127.0.0.1".to_owned()]).expect("an address");
    let made = made.signed_by(&key, &issuer).expect("a certificate");
    fs::write(dir.join("authority.pem"), root.pem()).expect("written");
    fs::write(dir.join("registry.pem"), made.pem()).expect("written");
    fs::write(dir.join("registry.key"), key.serialize_pem()).expect("written");
}

#[tokio::test]
async fn private_registry_works_and_reports_missing_settings() {
    let (dir, mut layout) = temp_layout();
    certificates(dir.path());
    let one = layout.image("1", &[Layer::files(&[("a", "1")])]);
    let registry = Registry::start_private(dir.path());
    let reference = registry.push(&layout, "1", "team/shop");
    let host = format!("127.0.0.1:{}", registry.port);
    let right = user(USER.0, USER.1);
    let wrong = user(USER.0, "hunter3");

    let nothing_known = Registries::from(Policy::default());
    let untrusted =
        pinned(&reference, &nothing_known, Login::User(right.clone())).await.expect_err("unknown");
    let text = untrusted.to_string();
    assert!(matches!(untrusted, FetchError::Untrusted { .. }), "{untrusted:?}");
    assert!(
        text.contains("\"Example Authority\"") && text.contains(&format!("certs.d/{host}/ca.crt")),
        "{text}"
    );

    let settings = dir.path().join("registries.toml");
    let text = format!(
        "[{host:?}]\nca = {:?}\n[\"docker.io\"]\nmirrors = [\"https://{host}\"]\n",
        dir.path().join("authority.pem").display().to_string()
    );
    fs::write(&settings, text).expect("written");
    let config = dir.path().join("config.json");
    let known = Registries::from(Policy::default())
        .with(Settings::read(&settings).expect("sound"), DockerConfig::at(&config));
    for (login, expected) in [
        (Login::None, "no login"),
        (Login::Machine, "no login on the machine"),
        (Login::User(wrong.clone()), "wrong password"),
    ] {
        let refused = pinned(&reference, &known, login).await.expect_err(expected);
        let text = refused.to_string();
        assert!(matches!(refused, FetchError::Unauthorized { .. }), "{refused:?}");
        assert_wording!(expected, text);
        assert!(text.contains(&format!("holdfast registries login {host}")), "{text}");
        assert!(!text.contains("hunter"), "{text}");
    }
    known.check(&host, wrong, Trust::Trusted).await.expect_err("a wrong password");
    known.check(&host, right.clone(), Trust::Trusted).await.expect("the right one");
    assert_eq!(pinned(&reference, &known, Login::User(right)).await.expect("let in"), one);

    // A login written by `docker login` is used at once, also for a mirror of another registry.
    let json =
        format!("{{\"auths\": {{{host:?}: {{\"username\": {:?}, \"password\": {:?}}}}}}}", USER.0, USER.1);
    fs::write(&config, json).expect("written");
    assert_eq!(pinned(&reference, &known, Login::Machine).await.expect("let in"), one);
    assert_eq!(pinned("team/shop:1", &known, Login::None).await.expect("from the mirror"), one);
}

#[tokio::test]
async fn download_resumes_with_or_without_range_support() {
    const CUT: usize = 40_000;
    let bytes: Vec<u8> = (0..100_000u32).flat_map(|nth| nth.to_le_bytes()).collect();
    let wanted: Descriptor = serde_json::from_value(serde_json::json!({
        "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest(&bytes), "size": bytes.len(),
    }))
    .expect("a descriptor");
    for (ranges, cut) in
        [(Ranges::Honoured, CUT), (Ranges::Ignored, bytes.len()), (Ranges::Refused, bytes.len())]
    {
        let whole = bytes.clone();
        let fake = Fake::start(move |_| FaultyResponse::Pieces(whole.clone(), cut, ranges));
        let reference = format!("127.0.0.1:{}/x:1", fake.port);
        let source = Source::new(&reference, &Policy::default().into(), Trust::Trusted, Login::None)
            .expect("a source");
        let mut received = Vec::new();
        source.blob(&wanted, &mut received).await.expect("in the end");
        assert!(received == bytes, "{ranges:?}");
        assert_eq!(fake.connections(), bytes.len().div_ceil(cut), "{ranges:?}: nothing comes twice");
        let dir = tempfile::tempdir().expect("a directory");
        let half = dir.path().join("half");
        fs::write(&half, &bytes[..CUT + 1]).expect("written");
        let mut rest = Vec::new();
        let have = fs::File::open(&half).expect("there");
        source.blob_after(&wanted, have, &mut rest).await.expect("the rest");
        assert!(rest == bytes[CUT + 1..], "{ranges:?}");
        fs::write(&half, vec![7; CUT]).expect("written");
        let have = fs::File::open(&half).expect("there");
        let other = source.blob_after(&wanted, have, &mut Vec::new()).await.expect_err("no beginning of it");
        assert!(matches!(other, FetchError::Mismatch { .. }), "{other}");
    }
}

#[tokio::test]
async fn retry_after_of_a_registry_is_respected() {
    let (_dir, mut layout) = temp_layout();
    let one = layout.image("1", &[]);
    let manifest = fs::read(layout.blob_path(&one)).expect("written");
    let request_count = AtomicUsize::new(0);
    let bytes = manifest.clone();
    let soon = Fake::start(move |_| match request_count.fetch_add(1, Ordering::SeqCst) {
        0 => FaultyResponse::RetryAfter("1".into()),
        _ => FaultyResponse::Bytes(bytes.clone()),
    });
    let registries = Registries::from(Policy::default());
    let begun = Instant::now();
    let reference = format!("127.0.0.1:{}/x:1", soon.port);
    assert_eq!(pinned(&reference, &registries, Login::None).await.expect("after a second"), one);
    assert!(begun.elapsed() >= Duration::from_secs(1) && soon.connections() == 2);

    // A date, as some proxies send it. It is far in the future, so the test does not wait for it.
    let late = Fake::start(|_| FaultyResponse::RetryAfter("Fri, 31 Dec 2100 23:59:59 GMT".into()));
    let reference = format!("127.0.0.1:{}/x:1", late.port);
    for _ in 0..3 {
        let limited = pinned(&reference, &registries, Login::None).await.expect_err("limited");
        assert!(matches!(limited, FetchError::Limited { .. }), "{limited:?}");
        assert_wording!("rate limit", limited);
    }
    assert_eq!(late.connections(), 1, "no request before Retry-After");
}

#[tokio::test]
async fn tokens_use_credentials_and_are_cached_until_expiry() {
    let (_dir, mut layout) = temp_layout();
    let one = layout.image("1", &[]);
    let manifest = fs::read(layout.blob_path(&one)).expect("written");
    let fake = Fake::start(move |_| FaultyResponse::NeedsToken(manifest.clone()));
    let reference = format!("127.0.0.1:{}/x:1", fake.port);
    let registries = Registries::from(Policy::default());
    for (login, expected) in [
        (user("ci", "hunter2"), "authorization: Basic Y2k6aHVudGVyMg=="),
        (Credential::identity_token("long lived".into()), "refresh_token=long+lived"),
    ] {
        fake.requests.lock().expect("no test panics here").clear();
        for _ in 0..2 {
            let found = pinned(&reference, &registries, Login::User(login.clone())).await;
            assert_eq!(found.expect("with a token"), one);
        }
        let requests = fake.requests.lock().expect("no test panics here").clone();
        let token_requests: Vec<&String> =
            requests.iter().filter(|request| request.contains(" /token")).collect();
        assert_eq!(token_requests.len(), 1, "one token for both: {requests:?}");
        let token_requests = token_requests[0].to_ascii_lowercase();
        assert!(
            token_requests.contains(&expected.to_ascii_lowercase())
                && token_requests.contains("repository%3ax%3apull"),
            "{token_requests}"
        );
    }
}

#[tokio::test]
async fn a_resolved_digest_is_deployed_although_its_tag_moves() {
    let (dir, mut layout) = temp_layout();
    let shown = layout.image("1", &[Layer::files(&[("a", "1")])]);
    let newer = layout.image("2", &[Layer::files(&[("a", "2")])]);
    let registry = Registry::start(dir.path());
    let reference = registry.push(&layout, "1", "team/shop");
    let registries = Registries::from(Policy::default());
    assert_eq!(pinned(&reference, &registries, Login::None).await.expect("there"), shown);
    registry.push_as(&layout, "2", &reference);
    assert_eq!(pinned(&reference, &registries, Login::None).await.expect("there"), newer);
    let again = async |digest: Digest| {
        let access = RegistryAccess { registries: &registries, trust: Trust::Trusted, login: Login::None };
        resolve(&reference, Some(digest), &Platform::host(), access).await.map(|found| found.pinned.digest)
    };
    assert_eq!(again(shown.clone()).await.expect("still there"), shown);
    let gone = again(digest(b"never pushed")).await.expect_err("not there");
    assert!(matches!(gone, FetchError::NotFound { .. }), "{gone}");
}
