//! Getting a first certificate.

use crate::fake_host::{Stage, serve_http, span};
use holdfast_acme::{Config, Edges, ExternalAccount, Issuer, LETS_ENCRYPT, Secret};
use holdfast_testkit::{Pebble, PebbleOptions, free_ports};
use holdfast_types::certificate::Cause;
use serde_json::json;
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};

fn script(stage: &Stage, text: &str) -> PathBuf {
    let path = stage.dir.path().join("script");
    fs::write(&path, format!("#!/bin/sh\n{text}\n")).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("executable");
    path
}

#[tokio::test]
async fn pebble_issues_via_http01_or_tls_alpn_without_port_80() {
    let mut stage = Stage::with(|pebble| pebble.lifetime = span("60s").into()).await;
    stage.config.directory = stage.pebble.directory.clone();
    stage.config.email = Some("ops@shop.example".into());
    stage.want("shop.example");
    stage.pass("0s").await;
    let facts = stage.certificate("shop.example");
    assert!(facts.issuer.starts_with("Pebble Intermediate CA") && facts.renewal_id.is_some(), "{facts:?}");
    assert_eq!((facts.names[0].as_str(), facts.lifetime()), ("shop.example", span("59s")));
    assert!(matches!(stage.fake_host.state().answered, (1.., 0)));

    stage.fake_host.state().edges.http_port = None;
    stage.want("api.shop.example");
    stage.pass("0s").await;
    stage.certificate("api.shop.example");
    let state = stage.fake_host.state();
    assert!(state.answered.1 > 0 && state.challenges.is_empty());
    assert_eq!(state.secrets.keys().collect::<Vec<_>>(), [&Secret::Account(stage.pebble.directory.clone())]);
}

#[tokio::test]
async fn http01_failure_reports_ca_error_and_falls_back_to_tls() {
    let [closed] = free_ports().expect("a port");
    let mut stage = Stage::with(|pebble| pebble.http_port = closed).await;
    stage.want("shop.example");
    stage.pass("0s").await;
    let words = ["by HTTP-01", "connection refused", "(urn:ietf:params:acme:error:connection)"];
    stage.failed("shop.example", Cause::Validation, &words);
    assert!(stage.fake_host.state().challenges.is_empty());
    stage.pass("70d").await;
    let front = stage.front.state();
    assert_eq!((front.issued.len(), front.failed_validations.len()), (2, 1), "the renewal begins with TLS");
}

#[tokio::test]
async fn a_wildcard_is_validated_by_the_dns_command() {
    let mut stage = Stage::new().await;
    stage.want("*.shop.example");
    stage.pass("1d").await;
    stage.failed("*.shop.example", Cause::Setup, &["--acme-dns-command"]);
    assert_eq!((stage.front.state().requests, stage.fake_host.state().writes), (0, 1));

    let (calls, real) = (stage.dir.path().join("calls"), stage.pebble.dns_command.display());
    let text = format!(
        "echo $1 $2 >>{0}\n[ $(wc -l <{0}) -gt 2 ] && exec {real} \"$@\"\necho 'zone not found' >&2; exit 3",
        calls.display()
    );
    stage.config.dns_command = Some(script(&stage, &text));
    stage.restart();
    stage.pass("0s").await;
    stage.failed("*.shop.example", Cause::DnsCommand, &["exit status: 3", "zone not found"]);
    stage.pass("5s").await;
    assert_eq!(stage.certificate("*.shop.example").names[0].as_str(), "*.shop.example");
    let both = "present _acme-challenge.shop.example.\ncleanup _acme-challenge.shop.example.\n";
    assert_eq!(fs::read_to_string(calls).expect("written"), both.repeat(2));
}

#[tokio::test]
async fn an_external_account_is_bound() {
    let key = "c2l4dHktZm91ciBiaXRzIGFyZSBub3QgZW5vdWdoIGhlcmU";
    let mut stage = Stage::with(|pebble| pebble.external_account = Some(("kid-1".into(), key.into()))).await;
    stage.want("shop.example");
    stage.pass("2h").await;
    stage.failed("shop.example", Cause::Unavailable, &["externalAccountRequired", "--acme-eab-kid"]);
    stage.config.external_account = Some(ExternalAccount { kid: "kid-1".into(), key: format!("{key}=\n") });
    stage.restart();
    stage.pass("0s").await;
    stage.certificate("shop.example");
}

#[tokio::test]
async fn reports_untrusted_ca() {
    let mut stage = Stage::new().await;
    stage.config.ca_file = Some(stage.pebble.root_file.clone());
    stage.want("shop.example");
    stage.pass("0s").await;
    stage.failed(
        "shop.example",
        Cause::Unavailable,
        &["Holdfast demo authority", "does not trust", "--acme-ca-file"],
    );
    assert_eq!(stage.front.state().requests, 0);
}

#[tokio::test]
async fn misdirected_name_fails_before_contacting_ca() {
    let mut stage = Stage::new().await;
    let port = stage.fake_host.state().edges.http_port.expect("served");
    serve_http(("127.0.0.2", port), |_| "inner secret".into()).await;
    stage.pebble.manage_dns("set-default-ipv4", &json!({ "ip": "" })).expect("set");
    let names = [
        ("other.example", &["127.0.0.2"][..], "other.example leads to 127.0.0.2, where no edge"),
        ("silent.example", &["127.0.0.3"], "leads to 127.0.0.3, where no edge"),
        ("stale.example", &["127.0.0.1", "127.0.0.2"], "leads to 127.0.0.1, but also to 127.0.0.2"),
        ("none.example", &[], "has no address in DNS"),
    ];
    for (name, addresses, _) in names {
        stage.pebble.set_addresses(name, addresses).expect("set");
        stage.want(name);
    }
    stage.pass("1m").await;
    for (name, _, words) in names {
        assert!(!stage.failed(name, Cause::Dns, &[words, "an edge (127.0.0.1)"]).contains("secret"));
    }
    assert_eq!((stage.front.state().requests, stage.fake_host.state().challenges.len()), (0, 0));
    stage.pebble.set_addresses("other.example", &["127.0.0.1"]).expect("set");
    stage.pass("2m").await;
    stage.certificate("other.example");
}

#[tokio::test]
async fn challenge_finds_edges_with_unknown_address() {
    let mut stage = Stage::new().await;
    stage.fake_host.state().edges.addresses = vec![[0, 0, 0, 0].into()];
    let both = stage.fake_host.state().edges.clone();
    for (name, edges) in [
        ("a.example", Edges { tls_port: None, ..both.clone() }),
        ("b.example", Edges { http_port: None, ..both }),
    ] {
        stage.fake_host.state().edges = edges;
        stage.want(name);
        stage.pass("0s").await;
        stage.certificate(name);
    }
}

#[tokio::test]
async fn issuer_resumes_after_crash_with_one_certificate() {
    let mut stage = Stage::new().await;
    stage.config.dns_command = Some(stage.pebble.dns_command.clone());
    for prefix in ["", "*."] {
        for step in 0.. {
            let name = format!("{prefix}shop{step}.example");
            stage.want(&name);
            stage.fake_host.state().kill_in = Some(step);
            let lives = stage.pass("0s").await;
            stage.fake_host.state().kill_in = None;
            let was_stored =
                stage.fake_host.state().secrets.keys().any(|which| matches!(which, Secret::Order(_)));
            stage.pass("0s").await;
            stage.certificate(&name);
            let front = stage.front.state();
            let orders = front.orders.iter().filter(|(ordered, _)| *ordered == name).count();
            assert!(orders == 1 || (orders == 2 && !was_stored), "{orders} orders for {name}");
            assert_eq!(front.issued.iter().filter(|issued| **issued == name).count(), 1, "{name}");
            assert!(stage.fake_host.state().challenges.is_empty(), "{name}");
            if lives {
                assert!(step > 10, "only {step} steps");
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_valid_authorization_is_reused() {
    let mut stage = Stage::with(|pebble| pebble.reused_authorizations = 100).await;
    stage.want("shop.example");
    stage.pass("0s").await;
    stage.fake_host.state().answered = (0, 0);
    stage.request("shop.example");
    stage.pass("0s").await;
    let state = stage.fake_host.state();
    assert_eq!((state.issued, state.answered), (2, (0, 0)));
}

#[tokio::test]
async fn recreates_lost_account_and_reissues_on_new_directory() {
    let mut stage = Stage::new().await;
    stage.want("shop.example");
    stage.pass("0s").await;
    let edges = stage.fake_host.state().edges.clone();
    let options = PebbleOptions::new(edges.http_port.expect("served"), edges.tls_port.expect("served"));
    let second = Pebble::start(&stage.dir.path().join("second"), &options).expect("pebble starts");
    stage.front.state().upstream = Some(second.address);
    stage.request("shop.example");
    stage.pass("0s").await;
    assert_eq!((stage.fake_host.state().issued, stage.front.state().accounts), (2, 2));

    stage.config.directory = stage.pebble.directory.clone();
    stage.restart();
    stage.pass("0s").await;
    assert!(stage.certificate("shop.example").issuer.starts_with("Pebble"));
}

#[test]
fn rejects_invalid_flags_by_name() {
    let good = || Config::new(LETS_ENCRYPT);
    let binding = ExternalAccount { kid: "kid".into(), key: "not base64!".into() };
    for (config, flag) in [
        (Config::new("http://ca.example/dir"), "--acme-directory"),
        (Config { email: Some("ops".into()), ..good() }, "--acme-email"),
        (Config { ca_file: Some("Cargo.toml".into()), ..good() }, "--acme-ca-file"),
        (Config { dns_command: Some("./Cargo.toml".into()), ..good() }, "--acme-dns-command"),
        (Config { external_account: Some(binding), ..good() }, "--acme-eab-key-file"),
    ] {
        assert!(Issuer::new(config).is_err_and(|error| error.to_string().starts_with(flag)), "{flag}");
    }
    assert!(good().counts_limits && Issuer::new(good()).is_ok());
}
