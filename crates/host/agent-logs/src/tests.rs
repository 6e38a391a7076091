//! Reading and storing logs, with files as the monitor writes them.

use crate::{
    access_log,
    lines::{lifecycle_record, record_time},
    requests::{admit, answer},
    retention::LOG_ROTATE_BYTES,
    store::{KnownLog, LogStore},
};
use bytes::Bytes;
use futures_util::StreamExt;
use holdfast_agent_host::{
    paths::{AgentPaths, InstancePaths},
    tenant::{Tenant, TenantPool},
};
use holdfast_api::{LogContent, LogEnding, LogEvent, LogLine, LogSelect, LogStream, LogsAsk};
use holdfast_golden::assert_wording;
use holdfast_os::{Clock, SystemClock};
use holdfast_testkit::plans;
use holdfast_types::{EnvId, InstanceId, Timestamp, access_log::Recipient};
use std::{
    fs::{File, OpenOptions},
    io::Write,
    path::Path,
    sync::Arc,
    time::Duration,
};

pub(crate) const ID: InstanceId = InstanceId::from_u128(1);

/// A monitor: it writes to its file, and reopens it on request.
pub(crate) struct Monitor {
    own: InstancePaths,
    file: File,
    seconds: u64,
}

impl Monitor {
    fn begin(own: InstancePaths) -> Self {
        let file = OpenOptions::new().append(true).create(true).open(&own.log).expect("open");
        Self { own, file, seconds: 0 }
    }

    pub(crate) fn print(&mut self, stream: &str, tag: &str, text: &str) {
        self.seconds += 1;
        let minute = self.seconds / 60 % 60;
        let second = self.seconds % 60;
        writeln!(self.file, "2026-11-20T22:{minute:02}:{second:02}.000000000+00:00 {stream} {tag} {text}")
            .expect("written");
    }

    pub(crate) fn line(&mut self, text: &str) {
        self.print("stdout", "F", text);
    }

    /// Prints a line with the present time, which sorts among those of the agent.
    fn line_now(&mut self, text: &str) {
        writeln!(self.file, "{} stdout F {text}", record_time()).expect("written");
    }

    /// As `conmon` 2.1.6 does.
    fn reopen(&mut self) {
        self.file = File::create(&self.own.log_next).expect("created");
        std::fs::rename(&self.own.log_next, &self.own.log).expect("renamed");
    }
}

fn store(dir: &Path) -> (Arc<LogStore>, InstancePaths) {
    let paths = AgentPaths::new(dir);
    let own = paths.instance(ID);
    std::fs::create_dir_all(&own.dir).expect("a directory");
    (Arc::new(LogStore::new(paths)), own)
}

/// A store with one started instance.
pub(crate) fn started() -> (tempfile::TempDir, Arc<LogStore>, Monitor) {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, own) = store(dir.path());
    store.begin(ID, &plans::spec(1), Timestamp::ZERO).expect("begun");
    (dir, store, Monitor::begin(own))
}

fn tail_request(tail_lines: u32) -> LogsAsk {
    LogsAsk { ask: 1, instance: ID, tail_lines, follow: false, select: None }
}

fn select() -> LogSelect {
    LogSelect::of(plans::spec(1).env_id)
}

async fn read(store: &Arc<LogStore>, request: LogsAsk) -> String {
    let parts: Vec<Bytes> = answer(Arc::clone(store), request).collect().await;
    String::from_utf8(parts.concat()).expect("text")
}

async fn read_selected(store: &Arc<LogStore>, select: LogSelect) -> String {
    read(store, LogsAsk { select: Some(select), ..tail_request(100) }).await
}

#[tokio::test]
async fn the_last_lines_are_read_across_files_and_runs() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, own) = store(dir.path());
    assert_eq!(read(&store, tail_request(10)).await, "", "nothing printed yet");
    let mut monitor = Monitor::begin(own.clone());
    monitor.line("one");
    monitor.line("two");
    for (stream, tag, text) in [("stdout", "P", "thr"), ("stderr", "F", "fo ur"), ("stdout", "F", "ee")] {
        monitor.print(stream, tag, text);
    }
    assert_eq!(read(&store, tail_request(10)).await, "one\ntwo\nfo ur\nthree\n");
    store.begin(ID, &plans::spec(1), Timestamp::ZERO).expect("begun");
    monitor.reopen();
    store.rotate(ID).expect("rotated");
    monitor.line("five");
    monitor.print("stdout", "P", "password: ");
    for (lines, expected) in [
        (0, ""),
        (1, "password: "),
        (3, "three\nfive\npassword: "),
        (9, "one\ntwo\nfo ur\nthree\nfive\npassword: "),
    ] {
        assert_eq!(read(&store, tail_request(lines)).await, expected);
    }
}

#[tokio::test]
async fn records_are_filtered_by_run_time_and_stream() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, own) = store(dir.path());
    let now = Timestamp::from_ms(1_795_212_000_000);
    store.begin(ID, &plans::spec(1), now).expect("begun");
    let mut monitor = Monitor::begin(own);
    monitor.line("first run");
    monitor.print("stderr", "P", "fatal");
    assert_eq!(read_selected(&store, LogSelect { previous: true, ..select() }).await, "");
    store.ended(ID, LogEnding::Failed("exit status 3".into()), now);
    assert_eq!(read_selected(&store, LogSelect { previous: true, ..select() }).await, "first run\nfatal");
    store.begin(ID, &plans::spec(1), now).expect("begun again");
    monitor.line("second run");
    assert_eq!(read_selected(&store, LogSelect { previous: true, ..select() }).await, "first run\nfatal\n");
    let stderr = LogSelect { stream: Some(LogStream::Stderr), ..select() };
    assert_eq!(read_selected(&store, stderr).await, "fatal\n");
    let since = Some(Timestamp::from_ms(1_795_212_002_000));
    assert_eq!(read_selected(&store, LogSelect { since, ..select() }).await, "fatal\nsecond run\n");
    assert_eq!(read_selected(&store, LogSelect { until: since, ..select() }).await, "first run\n");
    let foreign = LogSelect { env: EnvId::from_u128(99), ..select() };
    assert_eq!(read_selected(&store, foreign).await, "", "another environment's");
    let lines = read_selected(&store, LogSelect { since, lines: true, ..select() }).await;
    let first: LogLine = serde_json::from_str(lines.lines().next().expect("a line")).expect("JSON");
    assert_eq!(first, LogLine::of(1_795_212_002_000_000_000, LogStream::Stderr, b"fatal", true));
}

#[tokio::test]
async fn follow_spans_files_and_drains_removed_instance() {
    let (_dir, store, mut monitor) = started();
    monitor.line("old");
    let mut text = answer(Arc::clone(&store), LogsAsk { follow: true, ..tail_request(0) });
    let mut next = async || {
        let text = tokio::time::timeout(Duration::from_secs(20), text.next()).await.expect("it goes on");
        text.map(|text| String::from_utf8(text.to_vec()).expect("text"))
    };
    let first = tokio::join!(next(), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        monitor.line("new");
    });
    assert_eq!(first.0.as_deref(), Some("new\n"));
    monitor.line("last of this file");
    monitor.reopen();
    monitor.line("next file");
    let mut received = String::new();
    while !received.ends_with("next file\n") {
        received += &next().await.expect("it goes on");
    }
    assert_eq!(received, "last of this file\nnext file\n");
    monitor.line("goodbye");
    store.archive(ID, Timestamp::ZERO).expect("archived");
    std::fs::remove_dir_all(&monitor.own.dir).expect("removed");
    assert_eq!(next().await.as_deref(), Some("goodbye\n"));
    assert_eq!(next().await, None);
    assert_eq!(read_selected(&store, select()).await, "old\nnew\nlast of this file\nnext file\ngoodbye\n");
    let KnownLog { instance: id, origin, gone, .. } =
        store.list(Some(select().env)).pop().expect("it is listed");
    assert_eq!((id, gone, origin.ended.expect("it ended").1), (ID, true, LogEnding::Stopped));
}

#[tokio::test]
async fn a_monitor_buffers_output_without_an_agent() {
    let (_dir, store, mut monitor) = started();
    for file in ["one", "two", "three"] {
        monitor.line(file);
        if file != "three" {
            monitor.reopen();
        }
    }
    assert_eq!(read(&store, tail_request(10)).await, "one\ntwo\nthree\n");
}

/// Sends a batch as an edge does. Returns the number of lines that were not stored.
async fn send_access(network: u64, lines: &[(Recipient, &str)]) -> u32 {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut batch = Vec::new();
    lines.iter().for_each(|(instance, line)| holdfast_types::access_log::push(&mut batch, *instance, line));
    let mut agent = tokio::net::UnixStream::connect(holdfast_types::access_log::socket(network))
        .await
        .expect("it listens");
    agent.write_all(&batch).await.expect("sent");
    agent.shutdown().await.expect("closed");
    agent.read_u32().await.expect("an answer")
}

#[tokio::test]
async fn an_edge_writes_only_to_logs_that_exist() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, _) = store(dir.path());
    store.begin(ID, &plans::spec(1), Timestamp::ZERO).expect("begun");
    let network = u64::from(std::process::id());
    let other = InstanceId::from_u128(2);
    let lines = [(Recipient::Instance(ID), "GET /"), (Recipient::Instance(other), "GET /other")];
    tokio::select! {
        biased;
        () = access_log::listen(&store, network) => unreachable!("it listens forever"),
        refused = send_access(network, &lines) => assert_eq!(refused, 1),
    }
    assert_eq!(store.existing_instances(), [ID]);
    let line = read_selected(&store, LogSelect { lines: true, ..select() }).await;
    let line: LogLine = serde_json::from_str(&line).expect("one line");
    assert_eq!((line.stream, line.text.as_str()), (LogStream::Access, "GET /"));
    assert!(SystemClock.now().as_ms().abs_diff(line.at / 1_000_000) < 60_000, "{line:?}");
}

#[tokio::test]
async fn the_access_log_is_merged_with_the_output_by_time() {
    let (_dir, store, mut monitor) = started();
    let request = |second: &str, text: &str| {
        let record = format!("2026-11-20T22:00:{second}00000000+00:00 access F {text}\n");
        store.append_access(ID, record.as_bytes()).expect("stored");
    };
    let mut followed = answer(Arc::clone(&store), LogsAsk { follow: true, ..tail_request(9) });
    monitor.line("one");
    assert_eq!(followed.next().await.expect("a line"), "one\n");
    request("01.5", "a");
    assert_eq!(followed.next().await.expect("a line"), "[access] a\n");
    monitor.line("two");
    store.begin(ID, &plans::spec(1), Timestamp::from_ms(1_795_212_002_100)).expect("begun again");
    request("02.5", "b");
    monitor.line("three");
    assert_eq!(read(&store, tail_request(3)).await, "two\n[access] b\nthree\n");
    let previous = LogSelect { previous: true, ..select() };
    assert_eq!(read_selected(&store, previous).await, "one\n[access] a\ntwo\n");
    let only = |stream| LogSelect { stream: Some(stream), ..select() };
    assert_eq!(read_selected(&store, only(LogStream::Access)).await, "[access] a\n[access] b\n");
    // Five files.
    let large = "x".repeat(LOG_ROTATE_BYTES.bytes() as usize / 128);
    (0..5 * 128).for_each(|_| request("04.0", &large));
    request("05.0", "last");
    store.archive(ID, Timestamp::ZERO).expect("archived");
    std::fs::remove_dir_all(&monitor.own.dir).expect("removed");
    let kept = read(&store, LogsAsk { select: Some(select()), ..tail_request(u32::MAX) }).await;
    let kept: Vec<&str> = kept.lines().map(|line| line.get(..13).unwrap_or(line)).collect();
    assert_eq!(
        kept,
        [&["one", "two", "three"][..], &["[access] xxxx"; 3 * 128], &["[access] last"]].concat()
    );
    assert!(followed.collect::<Vec<_>>().await.concat().ends_with(b"[access] last\n"));
}

#[tokio::test]
async fn readers_of_one_environment_leave_room_for_another() {
    let (dir, store, mut monitor) = started();
    monitor.line("hello");
    let other = InstanceId::from_u128(2);
    let spec = plans::spec(1);
    let own = AgentPaths::new(dir.path()).instance(other);
    std::fs::create_dir_all(&own.dir).expect("a directory");
    let hog = holdfast_types::plan::InstanceSpec { app: "hog".parse().expect("a name"), ..spec };
    store.begin(other, &hog, Timestamp::ZERO).expect("begun");
    let _monitor = Monitor::begin(own);
    let readers = TenantPool::new("log readers", 16);
    let _held = holdfast_testkit::shares::take_all(&readers, Tenant::of(&hog).holders());
    let text = async |instance| {
        let (text, _slot) = admit(&store, &readers, LogsAsk { instance, ..tail_request(10) }).await;
        String::from_utf8(text.collect::<Vec<Bytes>>().await.concat()).expect("text")
    };
    let refusal = text(other).await;
    assert_wording!("too many readers", refusal);
    assert!(refusal.contains("/hog/"), "{refusal}");
    assert_eq!(text(ID).await, "hello\n");
}

#[test]
fn frequent_task_evicts_only_its_own_logs() {
    let (dir, store, _monitor) = started();
    store.archive(ID, Timestamp::ZERO).expect("archived");
    let task =
        holdfast_types::plan::InstanceSpec { process: "tick".parse().expect("a name"), ..plans::spec(1) };
    let kept = crate::retention::PROCESS_LOGS_KEPT;
    for id in (2..).map(InstanceId::from_u128).take(kept + 3) {
        std::fs::create_dir_all(AgentPaths::new(dir.path()).instance(id).dir).expect("a directory");
        store.begin(id, &task, Timestamp::ZERO).expect("begun");
        store.archive(id, Timestamp::ZERO).expect("archived");
    }
    store.evict(SystemClock.now(), 1);
    let left = store.list(Some(task.env_id));
    let own = left.iter().filter(|log| log.origin.process == task.process);
    assert_eq!((own.count(), left.len()), (kept, kept + 1));
}

#[test]
fn archive_that_is_repeated_after_a_crash_keeps_the_log() {
    let (dir, store, _monitor) = started();
    let own = AgentPaths::new(dir.path()).instance(ID);
    let started = serde_json::json!({ "spec": plans::spec(1), "stop_signal": null });
    std::fs::write(&own.spec, started.to_string()).expect("written");
    store.ended(ID, LogEnding::Succeeded, Timestamp::ZERO);
    for _ in 0..2 {
        store.archive(ID, Timestamp::ZERO).expect("archived");
        let [KnownLog { origin, gone: true, .. }] = &store.list(None)[..] else {
            panic!("one deleted instance")
        };
        assert_eq!(origin.ended.as_ref().map(|(_, how)| how), Some(&LogEnding::Succeeded));
    }
}

fn with_lifecycle() -> LogSelect {
    LogSelect { content: LogContent::All, ..select() }
}

#[tokio::test]
async fn lifecycle_lines_are_merged_on_request_and_do_not_count() {
    let (_dir, store, mut monitor) = started();
    store.note(ID, LogEvent::Starting, "starting");
    monitor.line_now("one");
    store.note(ID, LogEvent::Ready, "ready");
    monitor.line_now("two");
    store.note(ID, LogEvent::Exited, "exited");

    let all = "[holdfast] starting\none\n[holdfast] ready\ntwo\n[holdfast] exited\n";
    assert_eq!(read_selected(&store, with_lifecycle()).await, all);
    assert_eq!(read_selected(&store, select()).await, "one\ntwo\n");
    let last = read(&store, LogsAsk { select: Some(with_lifecycle()), ..tail_request(1) }).await;
    assert_eq!(last, "two\n[holdfast] exited\n");

    store.archive(ID, SystemClock.now()).expect("archived");
    assert_eq!(read_selected(&store, with_lifecycle()).await, all);
}

#[tokio::test]
async fn app_cannot_forge_a_lifecycle_line() {
    let (_dir, store, mut monitor) = started();
    let forged = lifecycle_record(LogEvent::Ready, "forged");
    monitor.line_now(forged.trim_end());
    // The detail of an exit may quote the app.
    store.note(ID, LogEvent::Exited, &format!("exited\n{forged}"));

    let mut kinds = Vec::new();
    for line in read_selected(&store, LogSelect { lines: true, ..with_lifecycle() }).await.lines() {
        let line: LogLine = serde_json::from_str(line).expect("a line");
        kinds.push((line.stream, line.event));
    }
    assert_eq!(kinds, [(LogStream::Stdout, None), (LogStream::Holdfast, Some(LogEvent::Exited))]);
}

#[tokio::test]
async fn grep_filters_before_the_tail_counts() {
    let (_dir, store, mut monitor) = started();
    for text in ["error 1", "ERROR 2", "Error 3", "fine", "fine"] {
        monitor.line(text);
    }
    let select = LogSelect { grep: "error".to_owned().try_into().expect("a filter"), ..select() };
    assert_eq!(read(&store, LogsAsk { select: Some(select), ..tail_request(2) }).await, "ERROR 2\nError 3\n");
}

#[tokio::test]
async fn errors_of_an_env_without_instances_go_to_its_last_log() {
    let (_dir, store, _monitor) = started();
    let env = select().env;
    store.archive(ID, Timestamp::from_ms(1000)).expect("archived");
    assert_eq!(store.recipient_in(EnvId::from_u128(99)), None);
    assert_eq!(store.recipient_in(env), Some(ID));

    for text in ["a", "b"] {
        let record = format!("{} access F {text}\n", record_time());
        store.append_access_in(env, ID, record.as_bytes()).expect("stored");
    }
    assert_eq!(read_selected(&store, select()).await, "[access] a\n[access] b\n");
    assert_eq!(read_selected(&store, LogSelect { content: LogContent::Output, ..select() }).await, "");
    assert!(store.list(Some(env))[0].last_request.is_some());
}
