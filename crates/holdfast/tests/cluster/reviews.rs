//! A configuration change in review while members fail: it survives unchanged, and is approved once and
//! published once.

use crate::cluster::{execute, execute_as};
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::{Reported, classify, new_request_id};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, retry};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A change in review. Its approval and its publication each have a fixed request id, so retries are
/// idempotent.
pub struct Review {
    /// The change's id.
    pub change: String,
    seen: Value,
    reviewer: String,
    approval: String,
    publishing: String,
}

impl Review {
    /// Creates a namespace that requires one approval, and submits a change to it.
    pub fn begin(cluster: &Cluster, at: usize, namespace: &str) -> Self {
        let post = |path: &str, body: &Value| execute(cluster, at, "POST", path, body).1;
        let settings = json!({ "direct": false, "approvals": 1 });
        post("/v1/orgs/main/config", &json!({ "path": namespace, "settings": settings }));
        let token = json!({ "name": "reviewer", "role": "operator", "expires_in": "1h" });
        let made = post("/v1/tokens", &token);
        let edits = json!([{ "key": "limit", "put": { "set": { "value": 10 } } }]);
        let path = format!("/v1/orgs/main/config/{namespace}/changes");
        let drafted = post(&path, &json!({ "title": "a limit", "edits": edits }));
        let change = drafted["events"][0]["subject"].as_str().expect("a change").to_owned();
        post(&format!("/v1/orgs/main/changes/{change}/submit"), &json!({}));
        let mut review = Self {
            seen: Value::Null,
            reviewer: made["result"]["secret"].as_str().expect("a secret").to_owned(),
            approval: new_request_id().to_string(),
            publishing: new_request_id().to_string(),
            change,
        };
        let row = review.until(cluster, at, |row| row["stage"] == "in_review");
        assert_eq!(row["needed"], 1, "{row}");
        review.seen = json!({ "revision": row["revision"], "hash": row["hash"] });
        review
    }

    fn path(&self, verb: &str) -> String {
        format!("/v1/orgs/main/changes/{}/{verb}", self.change)
    }

    /// Sends a request of the reviewer until it is executed. Returns its event.
    fn send(&self, cluster: &Cluster, at: usize, verb: &str, id: &str, body: &Value) -> u64 {
        let path = self.path(verb);
        let headers = [("idempotency-key", id)];
        execute_as(cluster, at, &self.reviewer, &Call::post(&path, &headers, body)).0
    }

    /// Sends the approval of the reviewed revision through one member, without retrying.
    pub fn approve(&self, cluster: &Cluster, at: usize) -> Reported {
        let path = self.path("approve");
        let headers = [("idempotency-key", self.approval.as_str())];
        let call = Call::post(&path, &headers, &self.seen);
        classify(&http_client::call_as(cluster.host(at), &self.reviewer, &call, REQUEST_TIMEOUT)).0
    }

    /// Waits until a member's view of the change meets the condition, and returns it.
    fn until(&self, cluster: &Cluster, at: usize, fits: impl Fn(&Value) -> bool) -> Value {
        let path = format!("/v1/orgs/main/changes/{}", self.change);
        retry(&format!("a change to advance on {}", NAMES[at]), || {
            match cluster.get(at, &path).ok().map(|answer| answer.body["change"].clone()) {
                Some(row) if fits(&row) => Ok(row),
                other => Err(other),
            }
        })
    }

    /// Asserts that the change is intact on these members, then approves and publishes it through each of
    /// them. Both must take effect only once.
    pub fn finish(&self, cluster: &Cluster, members: &[usize]) {
        for at in members {
            let row = self.until(cluster, *at, |row| row["hash"] == self.seen["hash"]);
            let stage = row["stage"].as_str().unwrap_or_default();
            assert!(["in_review", "approved"].contains(&stage), "on {}: {row}", NAMES[*at]);
        }
        let mut published = Vec::new();
        for at in members {
            self.send(cluster, *at, "approve", &self.approval, &self.seen);
            published.push(self.send(cluster, *at, "publish", &self.publishing, &json!({})));
        }
        assert!(published.iter().all(|event| *event == published[0]), "one outcome: {published:?}");
        self.was_published(cluster, members);
    }

    /// Approves the change and schedules its publication. Returns when it is due.
    pub fn schedule(&self, cluster: &Cluster, at: usize, after: Duration) -> SystemTime {
        assert!(self.approve(cluster, at).is_executed());
        let time = SystemTime::now() + after;
        let ms = time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
        let body = json!({ "at": u64::try_from(ms).expect("fits") });
        self.send(cluster, at, "schedule", &new_request_id().to_string(), &body);
        time
    }

    /// Asserts that the change is published on these members, with one approval and one publication event.
    pub fn was_published(&self, cluster: &Cluster, members: &[usize]) {
        for at in members {
            let row = self.until(cluster, *at, |row| row["stage"] == "published");
            assert_eq!(row["release"], 1, "{row}");
        }
        let events = cluster.assert_consistent(members);
        for kind in ["change.approved", "change.published"] {
            let of_this = |event: &&Value| event["kind"] == kind && event["subject"]["id"] == self.change;
            assert_eq!(events.iter().filter(of_this).count(), 1, "{kind}, once");
        }
    }
}
