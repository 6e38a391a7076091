//! Webhook delivery when the sending member is killed.

use crate::cluster::{ALL, config_rollouts::post};
use holdfast_os::Failpoint;
use holdfast_testkit::Receiver;
use holdfast_testkit::cluster::{Cluster, STABLE_LEADER, wait_some};
use serde_json::{Value, json};
use std::net::TcpListener;

fn change(cluster: &Cluster, value: u32) {
    let body = json!({ "edits": [{ "key": "a", "put": { "set": { "value": value } } }] });
    post(cluster, "/v1/orgs/main/config/shop/values", &body);
}

#[test]
fn events_arrive_in_order_when_sender_dies_before_ack() {
    let mut cluster = Cluster::machines(4);
    cluster.serve_with(&["--webhook-allow", "10.77.0.0/24"]);
    cluster.form(3, STABLE_LEADER);
    let machine = cluster.host(3);
    let listener = machine.inside(|| TcpListener::bind((machine.address(), 8000))).expect("a port");
    let receiver = Receiver::start(listener).expect("a receiver");
    cluster.run(0, &["config", "namespaces", "create", "shop"]);
    let create = ["webhooks", "create", "chat", &receiver.url(), "--event", "config"];
    cluster.run(0, &create);
    let mut value = 0;
    for _ in 0..3 {
        let leader = cluster.wait_leader(&ALL);
        cluster.arm(leader, Failpoint::WebhookArrived, 5);
        for _ in 0..12 {
            value += 1;
            change(&cluster, value);
        }
        cluster.wait_killed(leader, Failpoint::WebhookArrived);
        change(&cluster, value + 100);
        cluster.start(leader);
        cluster.wait_voters(3);
    }
    wait_some("the webhook to get everything", || {
        let row = &cluster.get(0, "/v1/orgs/main/webhooks").ok()?.body["rows"][0];
        // A member that has just started may not have all events yet.
        (row["waiting"] == 0 && row["delivered"].as_u64() >= Some(39)).then_some(())
    });
    // The member that was started last may still be applying events.
    cluster.caught_up(&ALL);
    let written = cluster.events(0).into_iter().filter(|event| event["kind"] == "config.written");
    let written: Vec<u64> = written.map(|event| event["id"].as_u64().expect("a number")).collect();
    assert_eq!(written.len(), 39);
    let received = receiver.messages();
    assert!(received.iter().all(|message| message["log"] == received[0]["log"]), "one log");
    let position = |message: &Value| ["epoch", "event"].map(|key| message[key].as_u64().expect("a number"));
    let received: Vec<[u64; 2]> = received.iter().map(position).collect();
    assert!(
        received.len() >= written.len() + 3,
        "deliveries that a killed leader did not record are repeated: {received:?}"
    );
    // Deduplicate, as receivers must.
    let mut taken: Vec<[u64; 2]> = Vec::new();
    for message in received {
        if taken.last().is_none_or(|last| message > *last) {
            taken.push(message);
        }
    }
    assert_eq!(taken.iter().map(|[_, event]| *event).collect::<Vec<_>>(), written);
}
