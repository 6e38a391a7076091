//! Imports from a running etcd.

use crate::config::config_server::ConfigServer;
use crate::support::{CliExt, run, without_cause};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_golden::assert_wording;
use holdfast_testkit::{Authority, Cli, Process, cluster::TIMEOUT, free_ports};
use std::process::Command;

struct Etcd {
    url: String,
    /// The TLS flags of `curl`.
    curl_flags: Vec<String>,
    _process: Process,
}

impl Etcd {
    fn start(server: &ConfigServer) -> Self {
        Self::start_with(server, "http", &[], &[])
    }

    fn start_with(server: &ConfigServer, scheme: &str, flags: &[&str], curl_flags: &[&str]) -> Self {
        let [client, peer] = free_ports().expect("ports");
        let url = format!("{scheme}://127.0.0.1:{client}");
        let peers = format!("http://127.0.0.1:{peer}");
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(server.path("etcd"));
        command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}"), "--log-level", "error"]).args(flags);
        let mut process = Process::start(&server.path(""), "etcd", &mut command)
            .expect("etcd, of the package etcd-server: make setup");
        let answers = || {
            let mut curl = Command::new("curl");
            curl.args(["--silent", "--fail", "--max-time", "1", &format!("{url}/health")]).args(curl_flags);
            (run(&mut curl).code == 0).then_some(())
        };
        process.wait_until("etcd", TIMEOUT, answers).expect("an etcd that answers");
        let curl_flags = curl_flags.iter().map(|word| (*word).to_owned()).collect();
        Self { url, curl_flags, _process: process }
    }

    /// Writes a value through etcd's HTTP gateway.
    fn put(&self, key: &[u8], value: &[u8]) {
        self.put_all([(key.to_vec(), value)]);
    }

    /// Writes values in batches of 128, etcd's limit per transaction.
    fn put_all<'v>(&self, values: impl IntoIterator<Item = (Vec<u8>, &'v [u8])>) {
        let put = |(key, value): (Vec<u8>, &[u8])| {
            let key = STANDARD.encode(key);
            let value = STANDARD.encode(value);
            format!(r#"{{"requestPut":{{"key":"{key}","value":"{value}"}}}}"#)
        };
        let all: Vec<String> = values.into_iter().map(put).collect();
        for some in all.chunks(128) {
            self.post("/v3/kv/txn", &format!(r#"{{"success":[{}]}}"#, some.join(",")));
        }
    }

    fn post(&self, path: &str, body: &str) {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--fail", "--data", "@-", &format!("{}{path}", self.url)]);
        Cli::run(curl.args(&self.curl_flags), body).expect("curl runs").success();
    }
}

#[test]
fn imports_keys_under_prefix_and_lists_skipped() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let etcd = Etcd::start(&server);
    for (key, value) in [
        (&b"/shop/db/pool"[..], &b"20"[..]),
        (b"/shop/motd", b"one\ntwo\n"),
        (b"/shop/release", b"1.10"),
        (b"/shop/empty", b""),
        (b"/shop/key", &[0, 255]),
        (b"/shop/limits", b"{\"b\": 1, \"a\": 2}"),
        (b"/shop/a b", b"x"),
        (b"/shop0", b"not below it"),
        (b"/other", b"nor this"),
    ] {
        etcd.put(key, value);
    }
    // More keys than one page, and more bytes than one etcd response can hold.
    etcd.put_all((0..1200).map(|nth| (format!("/shop/many/{nth:04}").into_bytes(), &b"x"[..])));
    for nth in 0..6 {
        etcd.put(format!("/shop/large/{nth}").as_bytes(), &vec![b'x'; 1 << 20]);
    }
    let line = format!("config import shop --from-etcd {} --prefix /shop/", etcd.url);
    server.owner(&format!("{line} --dry-run")).fails(2, &["! /shop/a b ", "+ db/pool = 20"]);
    assert_eq!(server.json("config history shop --json"), serde_json::json!([]));
    server.owner(&format!("{line} --yes")).fails(2, &["--skip"]);
    server.owner(&format!("{line} --yes --skip")).success();
    for (key, value) in [
        ("db/pool", &b"20"[..]),
        ("motd", b"one\ntwo\n"),
        ("release", b"1.10"),
        ("empty", b""),
        ("key", &[0, 255]),
        ("limits", b"{\"a\":2,\"b\":1}"),
        ("many/1199", b"x"),
    ] {
        assert_eq!(server.bytes(&format!("config get shop {key}")), value, "{key}");
    }
    assert_eq!(server.bytes("config get shop large/5").len(), 1 << 20);
    let rows = server.owner("config list shop --json");
    assert!(rows.code == 0 && !rows.stdout.contains("not below it") && !rows.stdout.contains("nor this"));
    assert_wording!("repeated import", server.stdout(&format!("{line} --yes --skip")));
}

#[test]
fn authenticates_to_etcd_and_reports_unreachable_server() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let gone = server.owner("config import shop --from-etcd http://127.0.0.1:1 --yes").exits(6);
    gone.stderr_has(&["http://127.0.0.1:1"]);
    assert_wording!("etcd unreachable", without_cause(&gone.error()));
    let etcd = Etcd::start(&server);
    etcd.put(b"a", b"1");
    etcd.post("/v3/auth/user/add", r#"{"name":"root","password":"secret"}"#);
    etcd.post("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#);
    etcd.post("/v3/auth/enable", "{}");
    let line = format!("config import shop --from-etcd {} --yes", etcd.url);
    server.owner(&line).fails(6, &["ETCDCTL_USER"]);
    server.run_with(&[("ETCDCTL_USER", "root:secret")], &line).success();
    assert_eq!(server.stdout("config get shop a"), "1");
}

#[test]
fn uses_etcdctl_client_certificate() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let authority = Authority::new().expect("an authority");
    authority.write_leaf(&["127.0.0.1"], &server.path("")).expect("a certificate");
    let known = server.file("known.pem", authority.pem());
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| server.path(name).display().to_string());
    let known = known.as_str();
    let certificate = certificate.as_str();
    let key = key.as_str();
    let own =
        ["--cert-file", certificate, "--key-file", key, "--client-cert-auth", "--trusted-ca-file", known];
    let curl_flags = ["--cacert", known, "--cert", certificate, "--key", key];
    let etcd = Etcd::start_with(&server, "https", &own, &curl_flags);
    etcd.put(b"a", b"1");
    let line = format!("config import shop --from-etcd {} --yes", etcd.url);
    server.run_with(&[("ETCDCTL_CACERT", known)], &line).fails(6, &["ETCDCTL_CERT=FILE"]);
    let files = [("ETCDCTL_CACERT", known), ("ETCDCTL_CERT", certificate), ("ETCDCTL_KEY", key)];
    server.run_with(&files, &line).success();
    assert_eq!(server.stdout("config get shop a"), "1");
}
