//! Requests to private addresses, caused by image references or by responses of registries. A private
//! listener that is not allowed must get no connection.

use crate::fixtures::{digest_of, temp_layout};
use holdfast_egress::{Network, Policy};
use holdfast_oci::{FetchError, Login, Source, Trust};
use holdfast_testkit::oci::{Fake, FaultyResponse, Layer, Layout, Registry, digest};
use holdfast_types::Digest;
use rcgen::{CertificateParams, KeyPair};
use std::{fs, process::Command, sync::Arc};

async fn pinned(reference: &str, policy: Policy, trust: Trust) -> Result<Digest, FetchError> {
    digest_of(reference, &policy.into(), trust, Login::None).await
}

fn allowing(networks: &[&str]) -> Policy {
    Policy::new(networks.iter().map(|text| text.parse::<Network>().expect("a network")).collect())
}

#[track_caller]
fn assert_blocked(result: Result<Digest, FetchError>, what: &str) {
    let error = result.expect_err(what);
    assert!(matches!(error, FetchError::Inside { .. }), "{what}: {error:?}");
    assert!(error.to_string().contains("--egress-allow"), "{what}: {error}");
}

#[tokio::test]
async fn a_private_registry_is_used_only_if_named_or_allowed() {
    let (dir, mut layout) = temp_layout();
    let one = layout.image("1", &[Layer::files(&[("a", "1")])]);
    let listener = Fake::start(|_| FaultyResponse::Status("200 OK"));
    for host in ["127.0.0.1", "localhost", "2130706433", "127.1", "0x7f.1", "[::ffff:127.0.0.1]", "[::1]"] {
        let reference = format!("{host}:{}/x:1", listener.port);
        assert_blocked(pinned(&reference, Policy::default(), Trust::Untrusted).await, host);
    }
    assert_eq!(listener.connections(), 0);
    let registry = Registry::start(dir.path());
    let reference = registry.push(&layout, "1", "team/shop");
    assert_blocked(pinned(&reference, Policy::default(), Trust::Untrusted).await, "not named");
    assert_blocked(pinned(&reference, allowing(&["10.0.0.0/8"]), Trust::Untrusted).await, "another network");
    let named = pinned(&reference, Policy::default(), Trust::Trusted).await;
    let allowed = pinned(&reference, allowing(&["127.0.0.1"]), Trust::Untrusted).await;
    assert_eq!([named.expect("named"), allowed.expect("allowed")], [one.clone(), one]);
}

/// An image whose parts are served by its registry or by other servers.
struct Parts {
    layout: Layout,
    image: Digest,
    layer: Layer,
    _dir: tempfile::TempDir,
}

impl Parts {
    fn new() -> Self {
        let (dir, mut layout) = temp_layout();
        let layer = Layer::files(&[("a", "1")]);
        let image = layout.image("1", std::slice::from_ref(&layer));
        Self { layout, image, layer, _dir: dir }
    }

    fn manifest(&self) -> Vec<u8> {
        fs::read(self.layout.blob_path(&self.image)).expect("written")
    }

    /// The responses of the storage server: the manifest, or the layer below `/blobs/`.
    fn storage(&self) -> impl Fn(&str) -> FaultyResponse + Send + Sync + use<> {
        let manifest = self.manifest();
        let layer = self.layer.packed.clone();
        move |path| {
            FaultyResponse::Bytes(if path.contains("/blobs/") { layer.clone() } else { manifest.clone() })
        }
    }

    async fn layer_from(&self, source: &Source) -> Result<(), FetchError> {
        let size = self.layer.packed.len() as u64;
        let wanted =
            serde_json::json!({"mediaType": "x", "digest": digest(&self.layer.packed), "size": size});
        let wanted = serde_json::from_value(wanted).expect("a descriptor");
        source.document(&wanted).await.map(drop)
    }
}

#[tokio::test]
async fn registry_redirect_to_private_address_needs_allowlist() {
    let parts = Parts::new();
    let inner = Fake::start(parts.storage());
    let port = inner.port;
    let manifest = parts.manifest();
    let outer = Fake::start(move |path| match path {
        path if path.ends_with("/manifests/token") => {
            FaultyResponse::TokenAt(format!("http://127.0.0.1:{port}/token"), manifest.clone())
        }
        path if path.ends_with("/manifests/name") => {
            FaultyResponse::Redirect(format!("http://localhost:{port}{path}"))
        }
        path => FaultyResponse::Redirect(format!("http://127.0.0.1:{port}{path}")),
    });
    let reference = |tag: &str| format!("127.0.0.1:{}/x:{tag}", outer.port);
    for tag in ["redirect", "token", "name"] {
        assert_blocked(pinned(&reference(tag), Policy::default(), Trust::Trusted).await, tag);
    }
    let source = Source::new(&reference("1"), &Policy::default().into(), Trust::Trusted, Login::None)
        .expect("a source");
    let layer = parts.layer_from(&source).await.expect_err("a redirect");
    assert!(matches!(layer, FetchError::Inside { .. }), "{layer:?}");
    assert_eq!(inner.connections(), 0, "no request reached the private address");

    let allowed = || allowing(&["127.0.0.0/8"]);
    for tag in ["redirect", "token", "name"] {
        let found = pinned(&reference(tag), allowed(), Trust::Untrusted).await.expect(tag);
        assert_eq!(found, parts.image);
    }
    let source =
        Source::new(&reference("1"), &allowed().into(), Trust::Untrusted, Login::None).expect("a source");
    parts.layer_from(&source).await.expect("allowed");
    assert_eq!(inner.connections(), 4);
}

#[tokio::test]
async fn registry_responses_are_not_quoted_in_errors() {
    let inner = Fake::start(|_| FaultyResponse::Cut(b"a secret of another service, half of it".to_vec()));
    let port = inner.port;
    let outer = Fake::start(move |path| match path.rsplit('/').next().expect("a path") {
        "cut" => FaultyResponse::Redirect(format!("http://127.0.0.1:{port}/?signature=opens-it")),
        _ => FaultyResponse::Redirect("http://127.0.0.1:1/?signature=opens-it".into()),
    });
    for tag in ["cut", "refused"] {
        let reference = format!("127.0.0.1:{}/x:{tag}", outer.port);
        let error = pinned(&reference, allowing(&["127.0.0.1"]), Trust::Trusted).await.expect_err(tag);
        let text = error.to_string();
        assert!(!text.contains("secret") && !text.contains("opens-it"), "{text}");
    }
}

/// A certificate authority, and a certificate for servers with these addresses.
fn certificates(addresses: &[&str]) -> (String, Arc<rustls::ServerConfig>) {
    let key = KeyPair::generate().expect("a key");
    let params = CertificateParams::new(addresses.iter().map(|each| (*each).to_owned()).collect::<Vec<_>>());
    let made = params.expect("names").self_signed(&key).expect("a certificate");
    let config = rustls::ServerConfig::builder_with_provider(Arc::new(holdfast_tls::provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(vec![made.der().clone()], key.serialize_der().try_into().expect("a key"));
    (made.pem(), Arc::new(config.expect("sound")))
}

/// Runs one test of this file in its own network namespace, where this machine has these addresses. The test
/// writes its trusted certificates to the file in `SSL_CERT_FILE`.
fn in_a_network(addresses: &[&str], test: &str) {
    let dir = tempfile::tempdir().expect("a directory");
    let add: String = addresses.iter().map(|each| format!("ip address add {each}/32 dev lo && ")).collect();
    let run = Command::new("unshare")
        .args(["--map-root-user", "--net", "sh", "-c"])
        .arg(format!("ip link set lo up && {add} exec \"$0\" \"$@\""))
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", test, "--ignored", "--nocapture"])
        .env("SSL_CERT_FILE", dir.path().join("authority.pem"))
        .output()
        .expect("util-linux is installed");
    let output = String::from_utf8_lossy(&run.stdout);
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success() && output.contains("1 passed"), "{output}\n{errors}");
}

#[test]
fn a_private_registry_may_redirect_within_its_network() {
    in_a_network(&["10.9.0.1", "10.9.0.2", "203.0.113.1"], "egress::private_registry");
}

#[tokio::test]
#[ignore = "runs in a network of its own: see in_a_network"]
async fn private_registry() {
    let parts = Parts::new();
    let (authority, tls) = certificates(&["10.9.0.1", "10.9.0.2", "203.0.113.1", "127.0.0.1"]);
    fs::write(std::env::var_os("SSL_CERT_FILE").expect("named"), authority).expect("written");
    let storage = Fake::start_at("10.9.0.2", Some(tls.clone()), parts.storage());
    let here = Fake::start_at("127.0.0.1", Some(tls.clone()), parts.storage());
    let plain = Fake::start_at("10.9.0.2", None, parts.storage());
    let redirect = {
        let targets = [
            ("storage", format!("https://10.9.0.2:{}", storage.port)),
            ("here", format!("https://127.0.0.1:{}", here.port)),
            ("plain", format!("http://10.9.0.2:{}", plain.port)),
        ];
        move |path: &str| {
            let (_, url) = targets.iter().find(|(tag, _)| path.ends_with(tag)).expect("a tag of this test");
            FaultyResponse::Redirect(format!("{url}{path}"))
        }
    };
    let private = Fake::start_at("10.9.0.1", Some(tls.clone()), redirect.clone());
    let public = Fake::start_at("203.0.113.1", Some(tls), redirect);
    let request = async |address: &str, port: u16, tag: &str| {
        pinned(&format!("{address}:{port}/x:{tag}"), Policy::default(), Trust::Trusted).await
    };
    assert_blocked(request("203.0.113.1", public.port, "storage").await, "a public registry stays outside");
    assert_eq!(storage.connections(), 0);
    let found = request("10.9.0.1", private.port, "storage").await;
    assert_eq!(found.expect("a neighbour"), parts.image);
    assert_blocked(request("10.9.0.1", private.port, "here").await, "loopback stays blocked");
    request("10.9.0.1", private.port, "plain").await.expect_err("without TLS");
    assert_eq!([here.connections(), plain.connections()], [0, 0]);
}
