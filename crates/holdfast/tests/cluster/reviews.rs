//! A change of configuration that waits for its reviewer while members fail: afterwards it is what it was, is
//! approved and published, and both happen once.

use holdfast_testkit::cluster::http_client::Call;
use holdfast_testkit::cluster::ledger::{Reported, classify, new_request_id};
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT};
use holdfast_testkit::wait_for;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A change in review. Its approval and its publishing are one request each, however often they are sent.
pub struct Review {
    /// Its id.
    pub change: String,
    seen: Value,
    reviewer: String,
    approval: String,
    publishing: String,
}

/// Writes as the holder of this token.
fn write(
    cluster: &Cluster,
    (at, token): (usize, &str),
    path: &str,
    id: &str,
    body: &Value,
) -> (Reported, Value) {
    let bearer = format!("Bearer {token}");
    let headers = [("authorization", bearer.as_str()), ("idempotency-key", id)];
    let call = Call { method: "POST", path, headers: &headers, body: Some(body) };
    let answer = holdfast_testkit::cluster::http_client::call(cluster.host(at), &call, REQUEST_TIMEOUT);
    let (reported, words) = classify(&answer);
    (reported, answer.map_or(Value::String(words), |answer| answer.body))
}

/// Sends one request, again and again, until it is known to be executed: at which event, and what was said.
fn certainly(
    cluster: &Cluster,
    (at, token): (usize, &str),
    path: &str,
    id: &str,
    body: &Value,
) -> (u64, Value) {
    let mut last = Value::Null;
    let executed = wait_for("a write to be executed", TIMEOUT, || {
        let (outcome, answer) = write(cluster, (at, token), path, id, body);
        last = answer;
        if let Reported::Executed(event) = outcome { Some(event) } else { None }
    });
    let event = executed.unwrap_or_else(|error| panic!("{error}: {path} through {}: {last}", NAMES[at]));
    (event, last)
}

/// The same as the owner, of a request that is made for it.
fn done(cluster: &Cluster, at: usize, path: &str, body: &Value) -> Value {
    certainly(cluster, (at, cluster.token()), path, &new_request_id().to_string(), body).1
}

impl Review {
    /// A change of a new namespace, which asks for one approval.
    pub fn begin(cluster: &Cluster, at: usize, namespace: &str) -> Self {
        let settings = json!({ "direct": false, "approvals": 1 });
        done(cluster, at, "/v1/orgs/main/config", &json!({ "path": namespace, "settings": settings }));
        let token = json!({ "name": "reviewer", "role": "operator", "expires_in": "1h" });
        let made = done(cluster, at, "/v1/tokens", &token);
        let edits = json!([{ "key": "limit", "put": { "set": { "value": 10 } } }]);
        let path = format!("/v1/orgs/main/config/{namespace}/changes");
        let drafted = done(cluster, at, &path, &json!({ "title": "a limit", "edits": edits }));
        let change = drafted["events"][0]["subject"].as_str().expect("a change").to_owned();
        done(cluster, at, &format!("/v1/orgs/main/changes/{change}/submit"), &json!({}));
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

    /// Approves what was seen, through one member: what was said.
    pub fn approve(&self, cluster: &Cluster, at: usize) -> Reported {
        write(cluster, (at, &self.reviewer), &self.path("approve"), &self.approval, &self.seen).0
    }

    /// What a member knows of it, once that fits.
    fn until(&self, cluster: &Cluster, at: usize, fits: impl Fn(&Value) -> bool) -> Value {
        let path = format!("/v1/orgs/main/changes/{}", self.change);
        let mut last = None;
        wait_for("a change to be so far", TIMEOUT, || {
            last = cluster.get(at, &path).ok().map(|answer| answer.body["change"].clone());
            last.clone().filter(|row| fits(row))
        })
        .unwrap_or_else(|error| panic!("{error} on {}: {last:?}", NAMES[at]))
    }

    /// It is on all of these what was looked at, and is approved and published, each once, though both are sent
    /// several times and through several members.
    pub fn ends(&self, cluster: &Cluster, members: &[usize]) {
        for at in members {
            let row = self.until(cluster, *at, |row| row["hash"] == self.seen["hash"]);
            let stage = row["stage"].as_str().unwrap_or_default();
            assert!(["in_review", "approved"].contains(&stage), "on {}: {row}", NAMES[*at]);
        }
        let (approve, publish) = (self.path("approve"), self.path("publish"));
        let mut published = Vec::new();
        for at in members {
            let by = (*at, self.reviewer.as_str());
            certainly(cluster, by, &approve, &self.approval, &self.seen);
            published.push(certainly(cluster, by, &publish, &self.publishing, &json!({})).0);
        }
        assert!(published.iter().all(|event| *event == published[0]), "one outcome: {published:?}");
        self.was_published(cluster, members);
    }

    /// Has it published by itself after a while, approved. When that is.
    pub fn schedule(&self, cluster: &Cluster, at: usize, after: Duration) -> SystemTime {
        assert!(matches!(self.approve(cluster, at), Reported::Executed(_)));
        let time = SystemTime::now() + after;
        let ms = time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
        let body = json!({ "at": u64::try_from(ms).expect("fits") });
        certainly(
            cluster,
            (at, &self.reviewer),
            &self.path("schedule"),
            &new_request_id().to_string(),
            &body,
        );
        time
    }

    /// It is a release on all of these, which were approved and published once.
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
