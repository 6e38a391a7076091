//! The core against a log with injected failures: responses must match the log's contents.

use crate::http_api::test_server::{pinned_url, serve_pinned};
use holdfast_api::{Client, ViewVerdict, routes};
use holdfast_domain::{Actor, ClusterCommand, Command, NewToken, RequestCommand, Role, TokenCommand};
use holdfast_log::{
    AppendError, AppendFuture, Batch, Head, Log, MemoryLog, ReadError, Record, SnapshotError, SnapshotWriter,
};
use holdfast_server::{CommandResult, Core, Options, Secret, router};
use holdfast_types::{EventId, RequestId, Timestamp};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering},
};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// An in-memory log with injected append errors and read faults.
#[derive(Default)]
struct Failing {
    inner: MemoryLog,
    script: Mutex<Vec<AppendError>>,
    /// Pauses the next read from the start of the log, such as a replay.
    pause: Mutex<Option<Pause>>,
    /// The next read of new events drops the first one.
    lose: AtomicBool,
    /// Appends are durable, but acknowledged only when the test releases this lock.
    late: Arc<tokio::sync::Mutex<()>>,
    /// A batch that another node writes instead of the next append, which fails with an unknown outcome.
    usurper: Mutex<Option<Batch>>,
    /// The cursor of each read.
    reads: Mutex<Vec<EventId>>,
}

/// Signals `reached`, then blocks until `go`.
struct Pause {
    reached: oneshot::Sender<()>,
    go: std::sync::mpsc::Receiver<()>,
}

impl Log for Failing {
    fn head(&self) -> Head {
        self.inner.head()
    }
    fn append(&self, expected: EventId, batch: Batch) -> AppendFuture {
        if let Some(other) = self.usurper.lock().expect("one test").take() {
            let appended = self.inner.append(expected, other);
            let (pending, answer) = AppendFuture::pending();
            let late = self.late.clone();
            tokio::spawn(async move {
                appended.await.expect("the other node writes");
                let _let_go = late.lock().await;
                pending.answer(Err(AppendError::Unknown));
            });
            return answer;
        }
        match self.script.lock().expect("one test").pop() {
            Some(error) => AppendFuture::ready(Err(error)),
            None => {
                let appended = self.inner.append(expected, batch);
                if self.late.try_lock().is_ok() {
                    return appended;
                }
                let (pending, answer) = AppendFuture::pending();
                let late = self.late.clone();
                tokio::spawn(async move {
                    let appended = appended.await;
                    let _let_go = late.lock().await;
                    pending.answer(appended);
                });
                answer
            }
        }
    }
    fn read(&self, after: EventId, max_events: usize) -> Result<Vec<Record>, ReadError> {
        self.reads.lock().expect("one test").push(after);
        let mut records = self.inner.read(after, max_events)?;
        if after == EventId::ZERO
            && let Some(pause) = self.pause.lock().expect("one test").take()
        {
            pause.reached.send(()).expect("the test waits");
            pause.go.recv().expect("the test lets go");
        }
        if records.len() > 1 && self.lose.swap(false, Ordering::SeqCst) {
            records.remove(0);
        }
        Ok(records)
    }
    fn subscribe(&self) -> watch::Receiver<EventId> {
        self.inner.subscribe()
    }
    fn save_snapshot(&self, at: EventId, write: SnapshotWriter) -> Result<(), SnapshotError> {
        self.inner.save_snapshot(at, write)
    }
    fn load_snapshot(&self) -> Result<Option<(EventId, Vec<u8>)>, SnapshotError> {
        self.inner.load_snapshot()
    }
}

struct WriterFixture {
    log: Arc<Failing>,
    clock: Arc<holdfast_os::SimClock>,
    core: Core,
    stop: CancellationToken,
    driver: tokio::task::JoinHandle<()>,
}

const OWNER: &str = "hf_owner";
const START: Timestamp = Timestamp::from_ms(1_800_000_000_000);

fn open(log: Arc<Failing>) -> WriterFixture {
    let clock = Arc::new(holdfast_os::SimClock::new(START));
    let random = Arc::new(holdfast_os::SimRandom::new(7));
    let (core, driver) = Core::open(log.clone(), clock.clone(), random).expect("an empty log folds");
    let stop = CancellationToken::new();
    let driver = tokio::spawn(driver.run(stop.clone()));
    WriterFixture { log, clock, core, stop, driver }
}

impl WriterFixture {
    async fn begun() -> Self {
        let fixture = open(Arc::default());
        let hash = Secret::from_text(OWNER).hash();
        let owner = NewToken { name: "owner".parse().expect("a name"), hash, expires: None };
        let command = Command::Cluster(ClusterCommand::Bootstrap {
            cluster: "c".into(),
            org: "main".parse().expect("a name"),
            owner,
        });
        event_of(&fixture.core.submit(command, Actor::System, None).await);
        fixture
    }

    fn request(&self, n: u128) -> RequestId {
        RequestId::from_parts(holdfast_os::Clock::now(self.clock.as_ref()), n)
    }

    async fn token(&self, n: u128, name: &str) -> CommandResult {
        self.token_by(self.request(n), name).await
    }

    async fn token_by(&self, request: RequestId, name: &str) -> CommandResult {
        let org = *self.core.state().orgs.keys().next().expect("begun");
        let token = NewToken {
            name: name.parse().expect("a name"),
            hash: [request.as_u128() as u8; 32],
            expires: None,
        };
        let command = Command::Token(TokenCommand::Create { org, role: Role::Viewer, token });
        let mut body = [0; 32];
        body[..name.len()].copy_from_slice(name.as_bytes());
        self.core.submit(command, Actor::System, Some((request, body))).await
    }

    /// Saves a snapshot without its last byte, so that the next start reads the whole log for the views.
    fn save_snapshot_with_unreadable_views(&self) {
        self.core.save_snapshot().expect("saved");
        let (at, mut bytes) = self.log.load_snapshot().expect("readable").expect("a snapshot");
        bytes.pop();
        self.log.save_snapshot(at, Box::new(move |to| to.write_all(&bytes))).expect("saved");
    }

    async fn reopen(self) -> Self {
        self.stop.cancel();
        self.driver.await.expect("the writer ends well");
        open(self.log)
    }
}

fn event_of(answer: &CommandResult) -> EventId {
    match answer {
        CommandResult::Executed { event, .. } => *event,
        other => panic!("not executed: {other:?}"),
    }
}

#[tokio::test]
async fn retry_returns_first_response_even_after_restart() {
    let fixture = WriterFixture::begun().await;
    let first = fixture.token(9, "reader").await;
    let again = fixture.token(9, "reader").await;
    assert_eq!(event_of(&first), event_of(&again));
    assert!(matches!(again, CommandResult::Executed { replayed: true, .. }));
    let other = fixture.token(9, "writer").await;
    assert!(
        matches!(&other, CommandResult::Refused { code, event: None, .. } if code == "request_id_reused"),
        "{other:?}"
    );
    let head = fixture.core.head().event;
    let fixture = fixture.reopen().await;
    let after = fixture.token(9, "reader").await;
    assert_eq!(event_of(&first), event_of(&after));
    assert_eq!(fixture.core.head().event, head, "nothing was written for a copy");
}

#[tokio::test]
async fn full_disk_reports_not_executed_and_allows_retry() {
    let fixture = WriterFixture::begun().await;
    let head = fixture.core.head().event;
    fixture.log.script.lock().expect("one test").push(AppendError::NoSpace);
    let refused = fixture.token(5, "reader").await;
    assert!(matches!(refused, CommandResult::Unavailable { storage_full: true, .. }), "{refused:?}");
    assert_eq!(fixture.core.state().head, head);
    assert!(fixture.core.is_full(), "it is known without a write");
    let later = fixture.token(5, "reader").await;
    assert!(!fixture.core.is_full(), "and is over with the first write that fits");
    assert!(
        matches!(later, CommandResult::Executed { replayed: false, .. }),
        "the overlay was thrown away: {later:?}"
    );
    assert_eq!(fixture.core.state().tokens.len(), 2);
}

#[tokio::test]
async fn unknown_append_result_reports_unknown_outcome() {
    let fixture = WriterFixture::begun().await;
    fixture.log.script.lock().expect("one test").push(AppendError::Unknown);
    let unknown = fixture.token(5, "reader").await;
    assert!(matches!(unknown, CommandResult::Unknown { .. }), "{unknown:?}");
}

/// A write that depends on an in-doubt batch is in doubt too: here a duplicate of the same request, which
/// appends no events.
#[tokio::test]
async fn writes_depending_on_in_doubt_batch_are_in_doubt() {
    let fixture = Arc::new(WriterFixture::begun().await);
    fixture.log.inner.hold();
    let copies: Vec<_> = (0..3)
        .map(|_| {
            let fixture = fixture.clone();
            tokio::spawn(async move { fixture.token(5, "reader").await })
        })
        .collect();
    // Wait until the batch is queued: a probe append then reports a head beyond the durable one.
    loop {
        let probe = fixture.log.inner.append(EventId::ZERO, Batch::new(vec![vec![0].into()])).await;
        match probe {
            Err(AppendError::HeadMoved { head }) if head > fixture.log.head().event => break,
            _ => tokio::task::yield_now().await,
        }
    }
    let late = tokio::spawn({
        let fixture = fixture.clone();
        async move { fixture.token(5, "reader").await }
    });
    while fixture.core.queued() > 0 {
        tokio::task::yield_now().await;
    }
    fixture.log.inner.fail_held(AppendError::Unknown);
    for copy in copies.into_iter().chain([late]) {
        let answer = copy.await.expect("no panic");
        assert!(matches!(answer, CommandResult::Unknown { .. }), "{answer:?}");
    }
    // The log has stopped, so all later writes have an unknown outcome.
    let after = fixture.token(6, "reader").await;
    assert!(matches!(after, CommandResult::Unknown { .. }), "{after:?}");
    assert!(fixture.core.in_doubt());
}

/// Regression found by the simulator: writes that depended on a lost batch were published once another node
/// had appended as many events, so the state diverged from the log.
#[tokio::test]
async fn writes_depending_on_overwritten_batch_are_not_published() {
    let other = WriterFixture::begun().await;
    let begun = other.core.head().event;
    other.token(6, "other").await;
    let events = other.log.read(begun, usize::MAX).expect("reads");

    let fixture = Arc::new(WriterFixture::begun().await);
    assert_eq!(fixture.core.head().event, begun);
    let let_go = fixture.log.late.clone().lock_owned().await;
    let events = events.into_iter().map(|record| record.bytes).collect();
    *fixture.log.usurper.lock().expect("one test") = Some(Batch::new(events));
    let send = || {
        let fixture = fixture.clone();
        tokio::spawn(async move { fixture.token(5, "reader").await })
    };
    let first = send();
    let mut durable = fixture.log.subscribe();
    durable.wait_for(|head| *head > begun).await.expect("the other node writes");
    // A duplicate request: it appends nothing and depends on the first.
    let copy = send();
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(fixture.core.queued(), 0, "both are decided");
    drop(let_go);
    for answer in [first, copy] {
        let answer = answer.await.expect("answered");
        assert!(matches!(answer, CommandResult::Unknown { .. }), "{answer:?}");
    }
    fixture.core.wait_for(fixture.core.head().event).await.expect("it follows the log");
    let state = fixture.core.state();
    let names: Vec<String> = state.tokens.values().map(|token| token.name.to_string()).collect();
    assert!(names.contains(&"other".to_owned()) && !names.contains(&"reader".to_owned()), "{names:?}");
}

/// Starts a core without a writer, and returns it with the lowest cursor that it read the log from.
fn restart(fixture: &WriterFixture) -> (Core, Option<EventId>) {
    fixture.log.reads.lock().expect("one test").clear();
    let random = Arc::new(holdfast_os::SimRandom::new(7));
    let (core, _driver) = Core::open(fixture.log.clone(), fixture.clock.clone(), random).expect("it starts");
    let first = fixture.log.reads.lock().expect("one test").iter().min().copied();
    (core, first)
}

#[tokio::test]
async fn start_from_a_snapshot_reads_only_later_events() {
    let fixture = WriterFixture::begun().await;
    event_of(&fixture.token(1, "before").await);
    let saved = fixture.core.save_snapshot().expect("saved");
    event_of(&fixture.token(2, "after").await);
    let (core, first) = restart(&fixture);
    assert_eq!(first, Some(saved));
    assert_eq!(core.state(), fixture.core.state());
    let results = core.verify_views(holdfast_types::DurationMs::from_secs(60)).await.expect("verified");
    assert!(results.iter().all(|result| result.is_equal()), "{results:?}");
}

#[tokio::test]
async fn unreadable_views_of_a_snapshot_are_rebuilt() {
    let fixture = WriterFixture::begun().await;
    fixture.save_snapshot_with_unreadable_views();
    event_of(&fixture.token(1, "after").await);
    let (core, first) = restart(&fixture);
    assert_eq!(first, Some(EventId::ZERO));
    assert_eq!(core.state(), fixture.core.state());
    let results = core.verify_views(holdfast_types::DurationMs::from_secs(60)).await.expect("verified");
    assert!(results.iter().all(|result| result.is_equal()), "{results:?}");
}

#[tokio::test]
async fn discarded_view_is_rebuilt_under_writes_without_gaps() {
    let fixture = WriterFixture::begun().await;
    fixture.save_snapshot_with_unreadable_views();
    fixture.log.lose.store(true, Ordering::SeqCst);
    let fixture = fixture.reopen().await;
    let apps = holdfast_domain::view::NAMES[0];
    assert!(fixture.core.with_views(|views| views.quarantined(apps).is_some()), "a view met a gap");

    let (reached, receiver) = oneshot::channel();
    let (go, gone) = std::sync::mpsc::sync_channel(1);
    *fixture.log.pause.lock().expect("one test") = Some(Pause { reached, go: gone });
    let core = fixture.core.clone();
    let rebuilding = tokio::spawn(async move { core.rebuild(apps.to_owned()).await });
    receiver.await.expect("it folds");
    // During the rebuild, the log and the other views keep advancing.
    let event = event_of(&fixture.token(6, "reader").await);
    fixture.core.wait_for(event).await.expect("visible");
    go.send(()).expect("it waits");
    let rebuilt = rebuilding.await.expect("no panic").expect("readable").expect("known");
    assert_eq!((rebuilt.events, rebuilt.before == rebuilt.after), (event.get(), false));
    let event = event_of(&fixture.token(7, "reader").await);
    fixture.core.wait_for(event).await.expect("visible");
    fixture.core.with_views(|views| {
        assert_eq!(views.quarantined(apps), None);
        assert_eq!(views.checkpoint(apps), Some(event));
    });
}

#[tokio::test]
async fn verifying_views_replaces_none() {
    let fixture = WriterFixture::begun().await;
    fixture.save_snapshot_with_unreadable_views();
    // The live views meet a gap at the start, and rebuilt ones do not.
    fixture.log.lose.store(true, Ordering::SeqCst);
    let fixture = fixture.reopen().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = pinned_url(listener.local_addr().expect("bound"));
    tokio::spawn(serve_pinned(
        listener,
        router(fixture.core.clone(), Options::default()),
        fixture.stop.clone(),
    ));
    let client = Client::new(&url, Some(OWNER.to_owned())).expect("a client");
    let verdicts = async || {
        let rows = client.rows(routes::VIEWS_VERIFY, &[]).await.expect("verified");
        rows.iter().map(|row| row.verdict).collect::<Vec<_>>()
    };
    for _ in 0..2 {
        assert_eq!(verdicts().await, [ViewVerdict::Quarantined; 2]);
    }
    client.start(routes::VIEW_REBUILD, &[&"apps"]).await.expect("rebuilt");
    assert_eq!(verdicts().await, [ViewVerdict::Equal, ViewVerdict::Quarantined]);
}

#[tokio::test]
async fn nothing_is_visible_before_the_state_reflects_it() {
    let fixture = Arc::new(WriterFixture::begun().await);
    let held = fixture.log.late.clone().lock_owned().await;
    let mut durable = fixture.log.subscribe();
    let writing = tokio::spawn({
        let fixture = fixture.clone();
        async move { fixture.token(5, "reader").await }
    });
    let head = fixture.core.state().head;
    let event = *durable.wait_for(|at| *at > head).await.expect("it is written");
    let waiting = fixture.core.wait_for(event);
    tokio::pin!(waiting);
    assert!(futures_util::poll!(&mut waiting).is_pending(), "the state has not got there");
    drop(held);
    waiting.await.expect("visible");
    assert!(fixture.core.state().head >= event);
    writing.await.expect("no panic");
}

#[tokio::test]
async fn time_stays_monotonic_after_clock_is_set_back() {
    let fixture = WriterFixture::begun().await;
    let hour = holdfast_types::DurationMs::from_secs(3600);
    fixture.clock.advance(hour);
    let ahead = fixture.core.now();
    fixture.token(5, "reader").await;
    fixture.clock.set(START);
    assert_eq!(fixture.core.state().at, ahead);
    let first = fixture.core.now();
    assert!(first >= ahead, "never behind the newest event");
    let begun = std::time::Instant::now();
    while fixture.core.now() <= first {
        assert!(begun.elapsed().as_secs() < 10, "waits must end, though the clock is behind");
        tokio::task::yield_now().await;
    }
    fixture.clock.set(ahead.plus(hour));
    assert_eq!(fixture.core.now(), ahead.plus(hour), "and once it has caught up, the clock leads");
}

#[tokio::test(start_paused = true)]
async fn future_dated_log_continues_and_resets_once_clock_is_steady() {
    let fixture = WriterFixture::begun().await;
    let day = holdfast_types::DurationMs::from_secs(24 * 3600);
    let old = fixture.request(5);
    event_of(&fixture.token_by(old, "reader").await);
    fixture.clock.set(START.plus(day).plus(day));
    let late = fixture.request(6);
    event_of(&fixture.token_by(late, "reader").await);
    // All stored outcomes are dropped, and the horizon is ahead of any request id from a correct clock.
    let ahead = fixture.core.state().at.plus(day);
    fixture.clock.set(ahead);
    let forget = Command::Request(RequestCommand::MoveHorizon { to: ahead });
    event_of(&fixture.core.submit(forget, Actor::System, None).await);

    let fixture = fixture.reopen().await;
    assert!(
        fixture.core.now() >= ahead && fixture.core.clocks().log_ahead().is_some(),
        "it goes on from there"
    );
    let mut passed = 0;
    let second = holdfast_types::DurationMs::from_secs(1);
    while fixture.core.state().at >= ahead {
        let refused = fixture.token(7, "reader").await;
        assert!(
            matches!(&refused, CommandResult::Refused { code, .. } if code == "request_expired"),
            "{refused:?}"
        );
        tokio::time::sleep(second.into()).await;
        fixture.clock.advance(second);
        passed += 1000;
        assert!(passed <= 20_000, "it is set back");
    }
    assert!(
        passed >= holdfast_server::CLOCK_STABLE_PERIOD.as_ms(),
        "a clock that was just set may be set again"
    );
    assert!(fixture.core.now() < START.plus(day) && fixture.core.clocks().log_ahead().is_none());

    let head = fixture.core.head().event;
    for (request, expected) in [(old, "request_expired"), (late, "request_voided")] {
        let again = fixture.token_by(request, "reader").await;
        assert!(
            matches!(&again, CommandResult::Refused { code, .. } if code == expected),
            "never twice: {again:?}"
        );
    }
    assert_eq!(fixture.core.head().event, head);
    fixture.clock.advance(second);
    event_of(&fixture.token(8, "reader").await);
    assert!(fixture.core.state().at < START.plus(day), "and it stays set back");
}

#[tokio::test]
async fn a_voided_request_never_runs() {
    let fixture = WriterFixture::begun().await;
    let victim = fixture.request(77);
    let void = Command::Request(RequestCommand::Void { request: victim });
    let done = fixture.core.submit(void.clone(), Actor::System, Some((fixture.request(1), [1; 32]))).await;
    assert!(matches!(done, CommandResult::Executed { .. }), "{done:?}");
    let late = fixture.token(77, "reader").await;
    assert!(matches!(&late, CommandResult::Refused { code, .. } if code == "request_voided"), "{late:?}");
    let again = fixture.core.submit(void, Actor::System, Some((fixture.request(2), [2; 32]))).await;
    assert!(matches!(again, CommandResult::Executed { .. }), "voiding twice is the same as once: {again:?}");
}

#[tokio::test]
async fn ids_beyond_the_horizon_or_from_the_future_leave_no_trace() {
    let fixture = WriterFixture::begun().await;
    let head = fixture.core.head().event;
    let org = *fixture.core.state().orgs.keys().next().expect("begun");
    for (ms, code) in [(1_700_000_000_000, "request_expired"), (1_900_000_000_000, "request_ahead")] {
        let token = NewToken { name: "x".parse().expect("a name"), hash: [3; 32], expires: None };
        let command = Command::Token(TokenCommand::Create { org, role: Role::Viewer, token });
        let request = RequestId::from_parts(Timestamp::from_ms(ms), 1);
        let answer = fixture.core.submit(command, Actor::System, Some((request, [0; 32]))).await;
        assert!(
            matches!(&answer, CommandResult::Refused { code: got, event: None, .. } if got == code),
            "{answer:?}"
        );
    }
    assert_eq!(fixture.core.head().event, head);
}

#[tokio::test]
async fn concurrent_writes_are_appended_once_in_total_order() {
    let fixture = Arc::new(WriterFixture::begun().await);
    let tasks: Vec<_> = (0..500u128)
        .map(|n| {
            let fixture = fixture.clone();
            // Each request is sent twice at the same time.
            tokio::spawn(async move { (fixture.token(1000 + n / 2, "reader").await, n / 2) })
        })
        .collect();
    let mut by_request = std::collections::BTreeMap::<u128, Vec<EventId>>::new();
    for task in tasks {
        let (answer, request) = task.await.expect("no panic");
        by_request.entry(request).or_default().push(event_of(&answer));
    }
    assert!(by_request.values().all(|events| events[0] == events[1]), "a copy got another answer");
    assert_eq!(fixture.core.state().tokens.len(), 251);
}
