//! Clients that write continuously, each to one member, and a ledger of the reported outcomes. The ledger is
//! then verified against the log.

use super::{
    Cluster, NAMES,
    http_client::{self, ApiResponse, Call, TransportError},
    retry, wait_until,
};
use crate::net::Host;
use holdfast_types::{RequestId, Timestamp};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, hash_map::RandomState},
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The pause between two writes of one client.
const PAUSE: Duration = Duration::from_millis(10);
/// How many writes follow at that pace once a test has waited for some. Faults come right after a wait.
const BURST: u64 = 50;
/// How long a client waits for one answer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome that was reported to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reported {
    /// Executed at this event.
    Executed(u64),
    /// The command had no effect and never will.
    NotExecuted,
    /// The outcome was unknown, or there was no response.
    Unknown,
}

impl Reported {
    /// The event at which the request was executed, if it was.
    pub fn event(self) -> Option<u64> {
        match self {
            Self::Executed(event) => Some(event),
            Self::NotExecuted | Self::Unknown => None,
        }
    }

    /// Whether the request was reported as executed.
    pub fn is_executed(self) -> bool {
        self.event().is_some()
    }
}

/// One request of one client.
#[derive(Clone, Debug)]
pub struct Record {
    pub request: RequestId,
    /// The reported outcome.
    pub reported: Reported,
    pub sent: Instant,
    /// When the answer came, or the client gave up.
    pub answered: Instant,
    /// The status, code and detail of a failure.
    pub detail: String,
}

/// A fresh request id.
pub fn new_request_id() -> RequestId {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    // `RandomState` is the source of randomness here.
    let random = u128::from(RandomState::new().hash_one(count)) << 16 | u128::from(count & 0xffff);
    RequestId::from_parts(Timestamp::from_ms(u64::try_from(since.as_millis()).expect("fits")), random)
}

/// The body of a write.
pub fn token() -> Value {
    json!({ "name": "written", "role": "viewer", "expires_in": "1h" })
}

/// The outcome of a write and its detail, from the response.
pub fn classify(answer: &Result<ApiResponse, TransportError>) -> (Reported, String) {
    let answer = match answer {
        Ok(answer) => answer,
        Err(TransportError::NotSent(why)) => return (Reported::NotExecuted, format!("not sent: {why}")),
        Err(TransportError::Unknown(why)) => return (Reported::Unknown, why.clone()),
    };
    let detail = || format!("{} {}: {}", answer.status, answer.code(), answer.body["detail"]);
    match answer.body["outcome"].as_str() {
        Some("executed") => match answer.body["event"].as_u64() {
            Some(event) => (Reported::Executed(event), String::new()),
            None => (Reported::Unknown, format!("executed without an event: {}", answer.body)),
        },
        Some("not_executed") => (Reported::NotExecuted, detail()),
        _ => (Reported::Unknown, detail()),
    }
}

/// One write through one member.
pub fn write(cluster: &Cluster, index: usize) -> Record {
    write_from(cluster.host(index), cluster.token())
}

/// One write through a member, which must be executed.
#[track_caller]
pub fn assert_writable(cluster: &Cluster, index: usize) -> Record {
    let record = write(cluster, index);
    assert!(record.reported.is_executed(), "through {}: {record:?}", NAMES[index]);
    record
}

/// Writes through each of these members until a write is executed. Returns the records of all attempts.
#[track_caller]
pub fn wait_writable(cluster: &Cluster, members: &[usize]) -> Ledger {
    let mut records = Vec::new();
    for index in members {
        retry(&format!("a write through {}", NAMES[*index]), || {
            let record = write(cluster, *index);
            records.push(record.clone());
            record.reported.event().ok_or(record.detail)
        });
    }
    Ledger(records)
}

fn write_from(host: &Host, owner_token: &str) -> Record {
    let request = new_request_id();
    let id = request.to_string();
    let body = token();
    let headers = [("idempotency-key", id.as_str())];
    let sent = Instant::now();
    let answer =
        http_client::call_as(host, owner_token, &Call::post("/v1/tokens", &headers, &body), WRITE_TIMEOUT);
    let (reported, detail) = classify(&answer);
    Record { request, reported, sent, answered: Instant::now(), detail }
}

/// Clients that write until they are stopped. Between bursts they pause ten times as long, because one at full
/// pace keeps a core busy.
pub struct Writers {
    stop: Arc<AtomicBool>,
    executed: Arc<AtomicU64>,
    /// The number of executed writes at which the current burst ends.
    burst_end: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Vec<Record>>>,
}

impl Writers {
    /// One client for each of these members.
    pub fn start(cluster: &Cluster, members: &[usize]) -> Self {
        Self::with(cluster, members, PAUSE)
    }

    /// The same, without a pause between two writes of one client.
    pub fn eager(cluster: &Cluster, members: &[usize]) -> Self {
        Self::with(cluster, members, Duration::ZERO)
    }

    fn with(cluster: &Cluster, members: &[usize], pause: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let executed = Arc::new(AtomicU64::new(0));
        let burst_end = Arc::new(AtomicU64::new(BURST));
        let threads = members.iter().map(|index| {
            let host = cluster.host(*index).clone();
            let token = cluster.token().to_owned();
            let stop = Arc::clone(&stop);
            let executed = Arc::clone(&executed);
            let burst_end = Arc::clone(&burst_end);
            std::thread::spawn(move || {
                let mut records = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let record = write_from(&host, &token);
                    executed.fetch_add(u64::from(record.reported.is_executed()), Ordering::Relaxed);
                    records.push(record);
                    let is_burst = executed.load(Ordering::Relaxed) < burst_end.load(Ordering::Relaxed);
                    std::thread::sleep(if is_burst { pause } else { 10 * pause });
                }
                records
            })
        });
        let threads = threads.collect();
        Self { stop, executed, burst_end, threads }
    }

    /// Waits until so many more writes were executed.
    pub fn wait_executed(&self, count: u64) {
        let wanted = self.executed.load(Ordering::Relaxed) + count;
        self.burst_end.store(wanted + BURST, Ordering::Relaxed);
        wait_until("writes to be executed", || self.executed.load(Ordering::Relaxed) >= wanted);
    }

    /// Stops all clients and returns their records.
    pub fn stop(self) -> Ledger {
        self.stop.store(true, Ordering::Relaxed);
        let records = self.threads.into_iter().flat_map(|thread| thread.join().expect("no writer panics"));
        let mut records: Vec<Record> = records.collect();
        records.sort_by_key(|record| record.sent);
        Ledger(records)
    }
}

/// The records of all requests, in the order of sending.
#[derive(Clone, Debug, Default)]
pub struct Ledger(pub Vec<Record>);

/// The number of requests by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// Reported as executed.
    pub executed: usize,
    /// Certainly not executed.
    pub not_executed: usize,
    /// Outcome unknown to the client.
    pub unknown: usize,
    /// Requests with an unknown outcome that the log shows as executed.
    pub done: usize,
}

impl Ledger {
    /// The number of requests that match.
    pub fn count(&self, wanted: impl Fn(&Record) -> bool) -> usize {
        self.0.iter().filter(|record| wanted(record)).count()
    }

    /// The earliest acknowledgement of a write that was sent after `since`.
    pub fn first_after(&self, since: Instant) -> Option<Instant> {
        let after = self.0.iter().filter(|record| record.sent >= since && record.reported.is_executed());
        after.map(|record| record.answered).min()
    }

    /// Checks each request's reported outcome against all `members`, which have the same events. Resolves
    /// unknown outcomes, and voids requests that were never seen.
    pub fn verify(&self, cluster: &Cluster, members: &[usize]) -> Count {
        for record in self.0.iter().filter(|record| record.reported == Reported::Unknown) {
            self.resolve(cluster, members[0], record);
        }
        let events = cluster.assert_consistent(members);
        let mut caused: BTreeMap<String, Vec<(u64, String)>> = BTreeMap::new();
        for event in &events {
            if let Some(request) = event["request_id"].as_str() {
                let id = event["id"].as_u64().expect("an id");
                let kind = event["kind"].to_string();
                caused.entry(request.to_owned()).or_default().push((id, kind));
            }
        }
        let mut count = Count::default();
        for record in &self.0 {
            let recorded = caused.get(&record.request.to_string()).cloned().unwrap_or_default();
            let effects: Vec<u64> = recorded
                .iter()
                .filter(|(_, kind)| kind.contains("token.created"))
                .map(|(id, _)| *id)
                .collect();
            assert!(effects.len() <= 1, "{record:?} ran more than once: {recorded:?}");
            match record.reported {
                Reported::Executed(event) => {
                    // The verdict is the last event that a request causes.
                    assert_eq!(
                        (effects.len(), recorded.last().map(|(id, _)| *id)),
                        (1, Some(event)),
                        "{record:?}: {recorded:?}"
                    );
                    count.executed += 1;
                }
                Reported::NotExecuted => {
                    assert!(effects.is_empty(), "{record:?} had an effect: {recorded:?}");
                    count.not_executed += 1;
                }
                Reported::Unknown => {
                    count.unknown += 1;
                    count.done += effects.len();
                }
            }
        }
        self.check_request_states(cluster, members, &caused);
        count
    }

    /// Checks that `/v1/requests/ID` agrees with the events, for a sample of the executed requests and up to
    /// 200 of the others.
    fn check_request_states(
        &self,
        cluster: &Cluster,
        members: &[usize],
        caused: &BTreeMap<String, Vec<(u64, String)>>,
    ) {
        let plain = self.0.iter().filter(|record| record.reported.is_executed());
        let step = (self.0.len() / 50).max(1);
        let others = self.0.iter().filter(|record| !record.reported.is_executed());
        for (number, record) in plain.step_by(step).chain(others.take(200)).enumerate() {
            let index = members[number % members.len()];
            let state = cluster.read(index, &format!("/v1/requests/{}", record.request));
            let recorded = caused.get(&record.request.to_string());
            let ran = recorded
                .is_some_and(|recorded| recorded.iter().any(|(_, kind)| kind.contains("token.created")));
            match recorded.and_then(|recorded| recorded.last()).map(|(id, _)| *id).filter(|_| ran) {
                Some(event) => {
                    assert_eq!((&state["state"], &state["event"]), (&json!("executed"), &json!(event)))
                }
                None => assert_ne!(state["state"], "executed", "{record:?}: {state}"),
            }
            assert!(
                state["final"] == true || record.reported == Reported::NotExecuted,
                "{record:?}: {state}"
            );
        }
    }

    /// Looks up the outcome of a request, and voids it if it was not seen.
    fn resolve(&self, cluster: &Cluster, index: usize, record: &Record) {
        let void = format!("/v1/requests/{}/void", record.request);
        retry("a final outcome", || {
            let state = cluster.request_state(index, record.request);
            if state["final"] == true {
                return Ok(());
            }
            assert_eq!(state["state"], "not_seen", "{state}");
            // A change of the leader can fail it.
            let call = Call { method: "POST", path: &void, headers: &[], body: None };
            match cluster.call(index, &call, super::REQUEST_TIMEOUT) {
                Ok(voided) if voided.status == 200 && voided.body["final"] == true => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}
