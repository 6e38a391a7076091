//! Runbooks about configuration.

use crate::runbooks::{At, page::Page};
use crate::support::{CliExt, eventually, find_word, wait_until};
use holdfast_testkit::Receiver;
use holdfast_testkit::cluster::http_client::Call;
use holdfast_testkit::cluster::{Cluster, ClusterOptions, REQUEST_TIMEOUT};
use serde_json::{Value, json};
use std::net::TcpListener;

fn single_server() -> Cluster {
    Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() })
}

/// Runs a command that must succeed, with arguments split at spaces. Returns its output.
#[track_caller]
fn cli(cluster: &Cluster, line: &str) -> String {
    cluster.cli(0, &line.split(' ').collect::<Vec<_>>()).success().stdout
}

#[test]
fn runbook_unreviewed_publish() {
    let cluster = single_server();
    cli(&cluster, "config namespaces create shop --approvals 1");
    cli(&cluster, "config draft shop limit=10 --submit");
    cli(&cluster, "config approve --yes");
    cli(&cluster, "config publish --yes");
    let output = cli(&cluster, "config draft shop limit=9999");
    let change = find_word(&output, "chg_");
    let act = format!("config break-glass {change} --reason outage");
    let explained: Value =
        serde_json::from_str(&cli(&cluster, &format!("{act} --explain --json"))).expect("JSON");
    let token = explained["token"].as_str().expect("a token");
    let words: Vec<&str> = act.split(' ').chain(["--confirm", token, "--acknowledge"]).collect();
    cluster.cli(0, &[&words[..], &["shop without review"]].concat()).success();

    let mut page = Page::read("published-unreviewed");
    let words = [("CHANGE", change.as_str()), ("NAMESPACE", "shop"), ("RELEASE", "1")];
    let looked = page.output("look", &At(&cluster, 0), &words);
    let row = looked.lines().find(|line| line.contains("without review")).expect("a row");
    for expected in [change.as_str(), "shop", "outage", "confirmed by"] {
        assert!(row.contains(expected), "{expected}: {row}");
    }
    let shown = page.output("change", &At(&cluster, 0), &words);
    assert!(shown.contains("limit = 10 → 9999") && shown.contains("outage"), "{shown}");
    assert!(page.output("tokens", &At(&cluster, 0), &words).contains("owner"));
    // The rollback needs review too.
    page.run("back", &At(&cluster, 0), &words);
    assert_eq!(cli(&cluster, "config get shop limit").trim(), "9999");
    cli(&cluster, "config submit --yes");
    cli(&cluster, "config approve --yes");
    cli(&cluster, "config publish --yes");
    assert_eq!(cli(&cluster, "config get shop limit").trim(), "10");
}

#[test]
fn runbook_lowered_review_requirements() {
    let cluster = single_server();
    cli(&cluster, "config namespaces create shop --approvals 1");
    cli(&cluster, "config namespaces set shop --direct yes");
    cli(&cluster, "config set shop limit=9999 --note quickly");

    let mut page = Page::read("reviews-lowered");
    let words = [("NAMESPACE", "shop")];
    let looked = page.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("changed namespace shop: its review rules are now less strict"), "{looked}");
    let since = page.output("since", &At(&cluster, 0), &words);
    assert!(since.contains("direct") && since.contains("quickly"), "{since}");
    page.run("again", &At(&cluster, 0), &words);
    cluster.cli(0, &["config", "set", "shop", "limit=10"]).exits(5);
    assert!(page.output("who", &At(&cluster, 0), &words).contains("owner"));
}

#[test]
fn runbooks_release_rejected_by_clients() {
    let cluster = single_server();
    cli(&cluster, "config namespaces create shop");
    cli(&cluster, "config set shop limit=10");
    cli(&cluster, "config set shop limit=9999 --stages canary;100%");
    // Two clients report their status. The one with the new release is unhealthy.
    let rollout = cluster.read(0, "/v1/orgs/main/config/shop/rollout");
    for (client, release, trouble) in [("canary", 2, json!("orders fail")), ("web", 1, Value::Null)] {
        let event = &rollout["rollout"]["begun"];
        let report = json!({ "client": client, "event": event, "release": release, "trouble": trouble });
        let path = "/v1/orgs/main/config/shop/clients";
        let call = Call { method: "POST", path, headers: &[], body: Some(&report) };
        assert_eq!(cluster.call(0, &call, REQUEST_TIMEOUT).expect("a response").status, 200);
    }
    let mut old = Page::read("old-configuration");
    let mut paused = Page::read("rollout-paused");
    let words = [("NAMESPACE", "shop"), ("KEY", "limit")];
    assert!(old.output("value", &At(&cluster, 0), &words).contains("release 1"), "the stable release");
    assert!(old.output("look", &At(&cluster, 0), &words).contains("unhealthy: orders fail"));
    old.run("reach", &At(&cluster, 0), &words);

    wait_until("the release to be paused", || cli(&cluster, "config namespaces").contains("2 (paused)"));
    let looked = paused.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("paused: 1 of 1 clients that have it are unhealthy"), "{looked}");
    paused.run("on", &At(&cluster, 0), &words);
    assert!(!paused.output("over", &At(&cluster, 0), &words).contains("paused"));
    paused.run("back", &At(&cluster, 0), &words);
    assert_eq!(cli(&cluster, "config get shop limit").trim(), "10");
    old.run("over", &At(&cluster, 0), &words);
}

#[test]
fn runbook_suspended_webhook() {
    let mut cluster = Cluster::machines(2);
    cluster.serve_with(&["--webhook-allow", "10.77.0.0/24", "--webhook-again", "1ms"]);
    cluster.bootstrap(&[]);
    let machine = cluster.host(1);
    // Nothing listens there yet.
    let url = format!("http://{}:8000/hook", machine.address());
    cli(&cluster, "config namespaces create shop");
    cli(&cluster, &format!("webhooks create chat {url} --event config"));
    for value in 0..5 {
        cli(&cluster, &format!("config set shop a={value}"));
    }
    let mut page = Page::read("webhook-suspended");
    let words = [("NAME", "chat")];
    let looked = eventually("the webhook to be suspended", || {
        Some(page.output("look", &At(&cluster, 0), &words)).filter(|output| output.contains("suspended: "))
    });
    assert!(looked.contains("given up") && looked.contains("waiting"), "{looked}");

    let listener = machine.inside(|| TcpListener::bind((machine.address(), 8000))).expect("a port");
    let receiver = Receiver::start(listener).expect("a receiver");
    page.run("retry", &At(&cluster, 0), &words);
    wait_until("everything to arrive", || cli(&cluster, "webhooks").contains("up to date"));
    let over = page.output("over", &At(&cluster, 0), &words);
    assert!(over.contains("arrived") && !over.contains("waiting"), "{over}");
    assert_eq!(receiver.messages().len(), 5, "each once");
}
