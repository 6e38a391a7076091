//! Getting a first certificate.

use crate::fake_host::{Fixture, duration, serve_http};
use holdfast_acme::{Config, Edges, ExternalAccount, Issuer, LETS_ENCRYPT, Secret};
use holdfast_testkit::{Pebble, PebbleOptions, free_ports};
use holdfast_types::certificate::Cause;
use serde_json::json;
use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};

fn script(fixture: &Fixture, text: &str) -> PathBuf {
    let path = fixture.dir.path().join("script");
    fs::write(&path, format!("#!/bin/sh\n{text}\n")).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("executable");
    path
}

#[tokio::test]
async fn pebble_issues_via_http01_or_tls_alpn_without_port_80() {
    let mut fixture = Fixture::with(|pebble| pebble.lifetime = duration("60s").into()).await;
    fixture.config.directory = fixture.pebble.directory.clone();
    fixture.config.email = Some("ops@shop.example".into());
    fixture.order("shop.example").await;
    let facts = fixture.certificate("shop.example");
    assert!(facts.issuer.starts_with("Pebble Intermediate CA") && facts.renewal_id.is_some(), "{facts:?}");
    assert_eq!((facts.names[0].as_str(), facts.lifetime()), ("shop.example", duration("59s")));
    assert!(matches!(fixture.host.state().answered, (1.., 0)));

    fixture.host.state().edges.http_port = None;
    fixture.order("api.shop.example").await;
    fixture.certificate("api.shop.example");
    let state = fixture.host.state();
    assert!(state.answered.1 > 0 && state.challenges.is_empty());
    assert_eq!(
        state.secrets.keys().collect::<Vec<_>>(),
        [&Secret::Account(fixture.pebble.directory.clone())]
    );
}

#[tokio::test]
async fn http01_failure_reports_ca_error_and_falls_back_to_tls() {
    let [closed] = free_ports().expect("a port");
    let mut fixture = Fixture::with(|pebble| pebble.http_port = closed).await;
    fixture.order("shop.example").await;
    let words = ["by HTTP-01", "connection refused", "(urn:ietf:params:acme:error:connection)"];
    fixture.failed("shop.example", Cause::Validation, &words);
    assert!(fixture.host.state().challenges.is_empty());
    fixture.advance("70d").await;
    let proxy = fixture.proxy.state();
    assert_eq!((proxy.issued.len(), proxy.failed_validations.len()), (2, 1), "the renewal begins with TLS");
}

#[tokio::test]
async fn a_wildcard_is_validated_by_the_dns_command() {
    let mut fixture = Fixture::new().await;
    fixture.want("*.shop.example");
    fixture.advance("1d").await;
    fixture.failed("*.shop.example", Cause::Setup, &["--acme-dns-command"]);
    assert_eq!((fixture.proxy.state().requests, fixture.host.state().writes), (0, 1));

    let calls = fixture.dir.path().join("calls");
    let real = fixture.pebble.dns_command.display();
    let text = format!(
        "echo $1 $2 >>{0}\n[ $(wc -l <{0}) -gt 2 ] && exec {real} \"$@\"\necho 'zone not found' >&2; exit 3",
        calls.display()
    );
    fixture.config.dns_command = Some(script(&fixture, &text));
    fixture.restart();
    fixture.advance("0s").await;
    fixture.failed("*.shop.example", Cause::DnsCommand, &["exit status: 3", "zone not found"]);
    fixture.advance("5s").await;
    assert_eq!(fixture.certificate("*.shop.example").names[0].as_str(), "*.shop.example");
    let both = "present _acme-challenge.shop.example.\ncleanup _acme-challenge.shop.example.\n";
    assert_eq!(fs::read_to_string(calls).expect("written"), both.repeat(2));
}

#[tokio::test]
async fn name_that_leads_elsewhere_is_validated_by_dns_if_approved() {
    let mut fixture = Fixture::new().await;
    let calls = fixture.dir.path().join("calls");
    let real = fixture.pebble.dns_command.display();
    // Like many real ones, it succeeds for a zone that is not its own.
    let text = format!("echo $2 >>{}\ncase $2 in *.shop.example.) exec {real} \"$@\"; esac", calls.display());
    fixture.config.dns_command = Some(script(&fixture, &text));
    for name in ["old.shop.example", "mail.shop.example", "customer.example"] {
        fixture.pebble.set_addresses(name, &["127.0.0.3"]).expect("set");
        fixture.want(name);
    }
    for wanted in fixture.host.state().names.values_mut() {
        wanted.is_approved = wanted.name.as_str() != "mail.shop.example";
    }
    fixture.advance("2h").await;
    fixture.certificate("old.shop.example");
    fixture.failed("mail.shop.example", Cause::Dns, &["where no edge", "--acme-dns-allow"]);
    assert!(!fs::read_to_string(calls).expect("written").contains("mail"));
    fixture.failed("customer.example", Cause::Dns, &["leads to no edge", "by DNS-01"]);
    let failed = fixture.proxy.state().failed_validations.len();
    assert!(failed <= 5, "{failed} of the CA's validations are used");

    fixture.pebble.set_addresses("customer.example", &["127.0.0.1"]).expect("set");
    fixture.advance("15m").await;
    fixture.certificate("customer.example");
}

#[tokio::test]
async fn edges_that_the_ca_cannot_reach_fall_back_to_dns() {
    let [closed] = free_ports().expect("a port");
    let mut fixture = Fixture::with(|pebble| (pebble.http_port, pebble.tls_port) = (closed, closed)).await;
    fixture.config.dns_command = Some(fixture.pebble.dns_command.clone());
    fixture.want("office.example");
    fixture.advance("70d").await;
    let proxy = fixture.proxy.state();
    assert_eq!((proxy.issued.len(), proxy.failed_validations.len()), (2, 2), "the renewal begins with DNS");
}

#[tokio::test]
async fn an_external_account_is_bound() {
    let key = "c2l4dHktZm91ciBiaXRzIGFyZSBub3QgZW5vdWdoIGhlcmU";
    let mut fixture =
        Fixture::with(|pebble| pebble.external_account = Some(("kid-1".into(), key.into()))).await;
    fixture.want("shop.example");
    fixture.advance("2h").await;
    fixture.failed("shop.example", Cause::Unavailable, &["externalAccountRequired", "--acme-eab-kid"]);
    fixture.config.external_account = Some(ExternalAccount { kid: "kid-1".into(), key: format!("{key}=\n") });
    fixture.restart();
    fixture.advance("0s").await;
    fixture.certificate("shop.example");
}

#[tokio::test]
async fn reports_untrusted_ca() {
    let mut fixture = Fixture::new().await;
    fixture.config.ca_file = Some(fixture.pebble.root_file.clone());
    fixture.order("shop.example").await;
    fixture.failed(
        "shop.example",
        Cause::Unavailable,
        &["Holdfast demo authority", "does not trust", "--acme-ca-file"],
    );
    assert_eq!(fixture.proxy.state().requests, 0);
}

#[tokio::test]
async fn misdirected_name_fails_before_contacting_ca() {
    let mut fixture = Fixture::new().await;
    let port = fixture.host.state().edges.http_port.expect("served");
    serve_http(("127.0.0.2", port), |_| "inner secret".into()).await;
    fixture.pebble.manage_dns("set-default-ipv4", &json!({ "ip": "" })).expect("set");
    let names = [
        ("other.example", &["127.0.0.2"][..], "other.example leads to 127.0.0.2, where no edge"),
        ("silent.example", &["127.0.0.3"], "leads to 127.0.0.3, where no edge"),
        ("stale.example", &["127.0.0.1", "127.0.0.2"], "leads to 127.0.0.1, but also to 127.0.0.2"),
        ("none.example", &[], "has no address in DNS"),
    ];
    for (name, addresses, _) in names {
        fixture.pebble.set_addresses(name, addresses).expect("set");
        fixture.want(name);
    }
    fixture.advance("1m").await;
    for (name, _, words) in names {
        assert!(!fixture.failed(name, Cause::Dns, &[words, "an edge (127.0.0.1)"]).contains("secret"));
    }
    assert_eq!((fixture.proxy.state().requests, fixture.host.state().challenges.len()), (0, 0));
    fixture.pebble.set_addresses("other.example", &["127.0.0.1"]).expect("set");
    fixture.advance("2m").await;
    fixture.certificate("other.example");
}

#[tokio::test]
async fn challenge_finds_edges_with_unknown_address() {
    let mut fixture = Fixture::new().await;
    fixture.host.state().edges.addresses = vec![[0, 0, 0, 0].into()];
    let both = fixture.host.state().edges.clone();
    for (name, edges) in [
        ("a.example", Edges { tls_port: None, ..both.clone() }),
        ("b.example", Edges { http_port: None, ..both }),
    ] {
        fixture.host.state().edges = edges;
        fixture.order(name).await;
        fixture.certificate(name);
    }
}

#[tokio::test]
async fn issuer_resumes_after_crash_with_one_certificate() {
    let mut fixture = Fixture::new().await;
    fixture.config.dns_command = Some(fixture.pebble.dns_command.clone());
    for prefix in ["", "*."] {
        for step in 0.. {
            let name = format!("{prefix}shop{step}.example");
            fixture.want(&name);
            fixture.host.state().kill_in = Some(step);
            let lives = fixture.advance("0s").await;
            fixture.host.state().kill_in = None;
            let was_stored =
                fixture.host.state().secrets.keys().any(|which| matches!(which, Secret::Order(_)));
            fixture.advance("0s").await;
            fixture.certificate(&name);
            let proxy = fixture.proxy.state();
            let orders = proxy.orders.iter().filter(|(ordered, _)| *ordered == name).count();
            assert!(orders == 1 || (orders == 2 && !was_stored), "{orders} orders for {name}");
            assert_eq!(proxy.issued.iter().filter(|issued| **issued == name).count(), 1, "{name}");
            assert!(fixture.host.state().challenges.is_empty(), "{name}");
            if lives {
                assert!(step > 10, "only {step} steps");
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_valid_authorization_is_reused() {
    let mut fixture = Fixture::with(|pebble| pebble.reused_authorizations = 100).await;
    fixture.order("shop.example").await;
    fixture.host.state().answered = (0, 0);
    fixture.request("shop.example");
    fixture.advance("0s").await;
    let state = fixture.host.state();
    assert_eq!((state.issued, state.answered), (2, (0, 0)));
}

#[tokio::test]
async fn recreates_lost_account_and_reissues_on_new_directory() {
    let mut fixture = Fixture::new().await;
    fixture.order("shop.example").await;
    let edges = fixture.host.state().edges.clone();
    let options = PebbleOptions::new(edges.http_port.expect("served"), edges.tls_port.expect("served"));
    let second = Pebble::start(&fixture.dir.path().join("second"), &options).expect("pebble starts");
    fixture.proxy.state().upstream = Some(second.address);
    fixture.request("shop.example");
    fixture.advance("0s").await;
    assert_eq!((fixture.host.state().issued, fixture.proxy.state().accounts), (2, 2));

    fixture.config.directory = fixture.pebble.directory.clone();
    fixture.restart();
    fixture.advance("0s").await;
    assert!(fixture.certificate("shop.example").issuer.starts_with("Pebble"));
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
