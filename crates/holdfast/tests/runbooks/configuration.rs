//! Pages about configuration.

use crate::runbooks::{At, page::Page};
use holdfast_testkit::cluster::http_client::Call;
use holdfast_testkit::cluster::{Cluster, ClusterOptions, REQUEST_TIMEOUT, TIMEOUT};
use holdfast_testkit::{Receiver, wait_for};
use serde_json::{Value, json};
use std::net::TcpListener;

/// Runs a line of the command line that must do, with words split at blanks. What it said.
fn says(cluster: &Cluster, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let output = cluster.cli(0, &words).executed().unwrap_or_else(|error| panic!("{line}: {error}"));
    output.stdout
}

/// The id of the change that was drafted.
fn drafted(output: &str) -> &str {
    output.split_whitespace().find(|word| word.starts_with("chg_")).expect("its id is told")
}

#[test]
fn runbook_unreviewed_publish() {
    let cluster = Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() });
    says(&cluster, "config namespaces create shop --approvals 1");
    says(&cluster, "config draft shop limit=10 --submit");
    says(&cluster, "config approve --yes");
    says(&cluster, "config publish --yes");
    let output = says(&cluster, "config draft shop limit=9999");
    let change = drafted(&output);
    let act = format!("config break-glass {change} --reason outage");
    let explained: Value =
        serde_json::from_str(&says(&cluster, &format!("{act} --explain --json"))).expect("JSON");
    let token = explained["token"].as_str().expect("a token");
    let words: Vec<&str> = act.split(' ').chain(["--confirm", token, "--acknowledge"]).collect();
    cluster.cli(0, &[&words[..], &["shop without review"]].concat()).executed().expect("published");

    let mut page = Page::read("published-unreviewed");
    let words = [("CHANGE", change), ("NAMESPACE", "shop"), ("RELEASE", "1")];
    let looked = page.output("look", &At(&cluster, 0), &words);
    let row = looked.lines().find(|line| line.contains("without review")).expect("a row");
    for expected in [change, "shop", "outage", "confirmed by"] {
        assert!(row.contains(expected), "{expected}: {row}");
    }
    let shown = page.output("change", &At(&cluster, 0), &words);
    assert!(shown.contains("limit = 10 → 9999") && shown.contains("outage"), "{shown}");
    assert!(page.output("tokens", &At(&cluster, 0), &words).contains("owner"));
    // What goes back is reviewed.
    page.run("back", &At(&cluster, 0), &words);
    assert_eq!(says(&cluster, "config get shop limit").trim(), "9999");
    says(&cluster, "config submit --yes");
    says(&cluster, "config approve --yes");
    says(&cluster, "config publish --yes");
    assert_eq!(says(&cluster, "config get shop limit").trim(), "10");
}

#[test]
fn runbook_lowered_review_requirements() {
    let cluster = Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() });
    says(&cluster, "config namespaces create shop --approvals 1");
    says(&cluster, "config namespaces set shop --direct yes");
    says(&cluster, "config set shop limit=9999 --note quickly");

    let mut page = Page::read("reviews-lowered");
    let words = [("NAMESPACE", "shop")];
    let looked = page.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("changed namespace shop: its review rules are now less strict"), "{looked}");
    let since = page.output("since", &At(&cluster, 0), &words);
    assert!(since.contains("direct") && since.contains("quickly"), "{since}");
    page.run("again", &At(&cluster, 0), &words);
    let refused = cluster.cli(0, &["config", "set", "shop", "limit=10"]);
    assert_eq!(refused.code, 5, "{}{}", refused.stdout, refused.stderr);
    assert!(page.output("who", &At(&cluster, 0), &words).contains("owner"));
}

#[test]
fn runbooks_release_rejected_by_clients() {
    let cluster = Cluster::of(ClusterOptions { members: 1, ..ClusterOptions::default() });
    says(&cluster, "config namespaces create shop");
    says(&cluster, "config set shop limit=10");
    says(&cluster, "config set shop limit=9999 --stages canary;100%");
    // What two clients say of themselves: the one that has the release fails with it.
    let rollout = cluster.read(0, "/v1/orgs/main/config/shop/rollout");
    for (client, release, trouble) in [("canary", 2, json!("orders fail")), ("web", 1, Value::Null)] {
        let event = &rollout["rollout"]["begun"];
        let word = json!({ "client": client, "event": event, "release": release, "trouble": trouble });
        let path = "/v1/orgs/main/config/shop/clients";
        let call = Call { method: "POST", path, headers: &[], body: Some(&word) };
        assert_eq!(cluster.call(0, &call, REQUEST_TIMEOUT).expect("an answer").status, 200);
    }
    let (mut old, mut paused) = (Page::read("old-configuration"), Page::read("rollout-paused"));
    let words = [("NAMESPACE", "shop"), ("KEY", "limit")];
    assert!(old.output("value", &At(&cluster, 0), &words).contains("release 1"), "what everybody has");
    assert!(old.output("look", &At(&cluster, 0), &words).contains("unhealthy: orders fail"));
    old.run("reach", &At(&cluster, 0), &words);

    wait_for("the release to be paused", TIMEOUT, || {
        says(&cluster, "config namespaces").contains("2 (paused)").then_some(())
    })
    .expect("by itself");
    let looked = paused.output("look", &At(&cluster, 0), &words);
    assert!(looked.contains("paused: 1 of 1 clients that have it are unhealthy"), "{looked}");
    paused.run("on", &At(&cluster, 0), &words);
    assert!(!paused.output("over", &At(&cluster, 0), &words).contains("paused"));
    paused.run("back", &At(&cluster, 0), &words);
    assert_eq!(says(&cluster, "config get shop limit").trim(), "10");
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
    says(&cluster, "config namespaces create shop");
    says(&cluster, &format!("webhooks create chat {url} --event config"));
    for value in 0..5 {
        says(&cluster, &format!("config set shop a={value}"));
    }
    let mut page = Page::read("webhook-suspended");
    let words = [("NAME", "chat")];
    let looked = wait_for("the webhook to be suspended", TIMEOUT, || {
        Some(page.output("look", &At(&cluster, 0), &words)).filter(|output| output.contains("suspended: "))
    });
    let looked = looked.expect("it is given up");
    assert!(looked.contains("given up") && looked.contains("waiting"), "{looked}");

    let listener = machine.inside(|| TcpListener::bind((machine.address(), 8000))).expect("a port");
    let receiver = Receiver::start(listener).expect("a receiver");
    page.run("retry", &At(&cluster, 0), &words);
    wait_for("everything to arrive", TIMEOUT, || {
        says(&cluster, "webhooks").contains("up to date").then_some(())
    })
    .expect("the oldest first");
    let over = page.output("over", &At(&cluster, 0), &words);
    assert!(over.contains("arrived") && !over.contains("waiting"), "{over}");
    assert_eq!(receiver.messages().len(), 5, "each once");
}
