//! The age that reads report at members that were paused or killed under load: a read must include every
//! write acknowledged earlier than that age.

use crate::cluster::{ALL, others};
use holdfast_testkit::cluster::http_client::{self, ApiResponse, Call, TransportError};
use holdfast_testkit::cluster::ledger::Writers;
use holdfast_testkit::cluster::{Cluster, TIMEOUT, wait_some, wait_until};
use holdfast_testkit::net::Host;
use std::{
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// Reads queued at a paused member, which it serves first when it resumes.
const WAITING: usize = 12;
/// How long to keep reading after a member resumes or restarts.
const AFTERWARDS: Duration = Duration::from_millis(700);
/// How long a member is paused; below the staleness at which default reads go to the leader.
const PAUSE: Duration = Duration::from_secs(2);

/// A successful read with default consistency.
#[derive(Debug)]
struct Read {
    /// The response was generated after this time.
    after: Instant,
    /// The last event that it includes.
    event: u64,
    /// The `holdfast-age` header; absent if the data is current.
    age: Option<String>,
}

fn read(host: &Host, token: &str) -> Result<ApiResponse, TransportError> {
    http_client::call_as(host, token, &Call::get("/v1/tokens"), TIMEOUT)
}

fn answered(after: Instant, answer: Result<ApiResponse, TransportError>) -> Option<Read> {
    let answer = answer.ok().filter(|answer| answer.status == 200)?;
    let event = answer.header("holdfast-event")?.parse().expect("an event");
    Some(Read { after, event, age: answer.header("holdfast-age").map(str::to_owned) })
}

/// Reads at a member for a while.
fn afterwards(cluster: &Cluster, at: usize, reads: &mut Vec<Read>) {
    let begun = Instant::now();
    while begun.elapsed() < AFTERWARDS {
        let sent = Instant::now();
        reads.extend(answered(sent, read(cluster.host(at), cluster.token())));
    }
}

/// Pauses a member while the others take writes, and records its reads when it resumes.
fn pause_and_read(cluster: &Cluster, at: usize, reads: &mut Vec<Read>) {
    cluster.signal(at, libc::SIGSTOP);
    std::thread::sleep(PAUSE);
    let spawn_read = |_| {
        let host = cluster.host(at).clone();
        let token = cluster.token().to_owned();
        std::thread::spawn(move || read(&host, &token))
    };
    let waiting: Vec<JoinHandle<_>> = (0..WAITING).map(spawn_read).collect();
    // Let the requests reach its socket buffers.
    std::thread::sleep(Duration::from_millis(100));
    let resumed = Instant::now();
    cluster.signal(at, libc::SIGCONT);
    afterwards(cluster, at, reads);
    let answers = waiting.into_iter().map(|handle| handle.join().expect("no panic"));
    reads.extend(answers.filter_map(|answer| answered(resumed, answer)));
}

#[test]
fn fm_cfg5_paused_or_killed_member_reports_staleness() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.wait_leader(&ALL);
    let follower = (leader + 1) % ALL.len();
    let writers = Writers::eager(&cluster, &others(follower));
    writers.wait_executed(50);
    let mut reads = Vec::new();
    pause_and_read(&cluster, follower, &mut reads);
    cluster.kill(follower);
    writers.wait_executed(200);
    cluster.start(follower);
    afterwards(&cluster, follower, &mut reads);
    // The follower forwards reads until it has caught up, which may outlast `AFTERWARDS`.
    wait_until("reads that the follower answers itself", || {
        let sent = Instant::now();
        reads.extend(answered(sent, read(cluster.host(follower), cluster.token())));
        reads.iter().filter(|read| read.age.is_some()).count() > 20
    });
    let of_follower = reads.len();
    // A resumed leader briefly believes that it is still the leader.
    pause_and_read(&cluster, leader, &mut reads);
    let ledger = writers.stop();

    for read in &reads {
        let age = match read.age.as_deref() {
            None => Duration::ZERO,
            Some("unknown") => continue,
            Some(age) => Duration::from_millis(age.parse().expect("milliseconds")),
        };
        // Ages are truncated to whole milliseconds.
        let since = read.after - age - Duration::from_millis(1);
        let earlier = ledger.0.iter().filter(|record| record.answered < since);
        let newest = earlier.filter_map(|record| record.reported.event()).max().unwrap_or_default();
        assert!(read.event >= newest, "{read:?} lacks event {newest}, which was acknowledged before");
    }
    let own = reads[..of_follower].iter().filter(|read| read.age.is_some()).count();
    assert!(own > 20 && reads.len() > of_follower, "{own} of {of_follower}, and {}", reads.len());
    wait_some("its data to be fresh", || {
        // The follower may have been elected while the leader was paused, and then reports no age.
        let age = answered(Instant::now(), read(cluster.host(follower), cluster.token()))?.age;
        age.map_or(Some(0), |age| age.parse::<u64>().ok()).filter(|age| *age < 1000)
    });
}
