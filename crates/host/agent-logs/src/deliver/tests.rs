//! Delivery to a real rsyslog. Both rsyslog and the agent are restarted meanwhile.

use super::{
    super::tests::{ID, started},
    *,
};
use holdfast_testkit::plans;
use opentelemetry_proto::tonic::{collector::logs::v1::ExportLogsServiceRequest, logs::v1::SeverityNumber};
use prost::Message as _;
use std::{
    collections::BTreeMap,
    process::{Child, Command, Stdio},
    time::Instant,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const LINES: usize = 30_000;

struct Rsyslog {
    dir: PathBuf,
    port: u16,
    child: Option<Child>,
}

impl Rsyslog {
    fn new(dir: &Path) -> Self {
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = free.local_addr().expect("an address").port();
        let config = format!(
            "global(workDirectory=\"{dir}\")\nmodule(load=\"imtcp\")\n\
             input(type=\"imtcp\" address=\"127.0.0.1\" port=\"{port}\")\n\
             template(name=\"row\" type=\"string\" string=\"%structured-data%|%syslogseverity-text%|%msg%\\n\")\n\
             action(type=\"omfile\" file=\"{dir}/received\" template=\"row\")\n",
            dir = dir.display()
        );
        std::fs::write(dir.join("rsyslog.conf"), config).expect("written");
        Self { dir: dir.to_path_buf(), port, child: None }
    }

    fn start(&mut self) {
        let mut command = Command::new("rsyslogd");
        command.arg("-n").arg("-f").arg(self.dir.join("rsyslog.conf")).arg("-i").arg(self.dir.join("pid"));
        self.child = Some(command.stdout(Stdio::null()).spawn().expect("make setup installs rsyslog"));
    }

    fn stop(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it runs");
        child.wait().expect("it ends");
    }

    fn received(&self) -> String {
        std::fs::read_to_string(self.dir.join("received")).unwrap_or_default()
    }

    fn has(&self, line: usize) -> bool {
        self.received().lines().any(|row| row.ends_with(&format!("|line {line}")))
    }
}

impl Drop for Rsyslog {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "never: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fm_m3_no_line_is_lost_while_rsyslog_and_the_agent_restart() {
    let (dir, store, mut monitor) = started();
    let mut rsyslog = Rsyslog::new(dir.path());
    let to: Receiver = format!("syslog+tcp://127.0.0.1:{}", rsyslog.port).parse().expect("a receiver");
    let run = || {
        let delivery = Delivery::new(to.clone());
        let task = tokio::spawn(deliver(Arc::clone(&store), dir.path().to_path_buf(), Arc::clone(&delivery)));
        (task, delivery)
    };
    let (mut task, mut delivery) = run();
    monitor.print("stderr", "F", "not heard at first");
    until("delivery stalls", || delivery.stalled.load(Relaxed) > 0).await;
    for line in 0..LINES {
        monitor.line(&format!("line {line}"));
        match line * 6 / LINES {
            _ if line % (LINES / 6) != 0 => {}
            1 | 3 | 5 => rsyslog.start(),
            2 | 4 => {
                until("some lines came", || rsyslog.has(line - LINES / 12)).await;
                rsyslog.stop();
                task.abort();
                (task, delivery) = run();
            }
            _ => {}
        }
    }
    until("all lines came", || rsyslog.has(LINES - 1)).await;
    store.append_access(ID, b"2026-11-20T22:00:00.000000000+00:00 access F GET /\n").expect("stored");
    until("the request came", || rsyslog.received().contains(" stream=\"access\"]|info|GET /\n")).await;
    until("delivery recovers", || delivery.stalled.load(Relaxed) == 0).await;
    let text = rsyslog.received();
    let mut times = BTreeMap::<&str, usize>::new();
    text.lines().for_each(|row| *times.entry(row).or_default() += 1);
    let spec = plans::spec(1);
    let head = format!(
        "[holdfast@32473 org=\"{}\" app=\"{}\" env=\"{}\" process=\"{}\" instance=\"{ID}\"]",
        spec.org, spec.app, spec.env, spec.process
    );
    assert!(times.contains_key(&*format!("{head}|err|not heard at first")), "{:?}", times.keys().next());
    let lost: Vec<usize> =
        (0..LINES).filter(|line| !times.contains_key(&*format!("{head}|info|line {line}"))).collect();
    assert!(lost.is_empty(), "{} lines are lost, first {:?}", lost.len(), lost.first());
    let twice = text.lines().count() - times.len();
    assert!(twice < LINES / 2, "{twice} lines came twice");
    task.abort();
}

/// Sends some lines to a receiver that does this with the connection and never reads, and expects a failure.
async fn is_not_delivered<T>(lines: usize, receiver: fn(tokio::net::TcpStream) -> T) {
    let (_dir, store, mut monitor) = started();
    (0..lines).for_each(|_| monitor.line("a line"));
    let batch = Collector::new(store, Offsets::default()).batch();
    assert_eq!(batch.entries.len(), lines);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 4096).expect("a small window");
    let address = listener.local_addr().expect("an address");
    let stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let _kept = receiver(listener.accept().await.expect("a connection").0);
    let sent = syslog::send(stream, |stream| stream, "host", &batch.entries).await;
    assert!(matches!(sent, Err(SendError::Temporary(_))), "{sent:?}");
}

/// As rsyslog does when it stops just after it has accepted a connection.
#[tokio::test]
async fn early_close_does_not_acknowledge_batch() {
    is_not_delivered(1, drop).await;
}

#[tokio::test]
async fn partial_ack_does_not_acknowledge_batch() {
    is_not_delivered(100, |connection| connection).await;
}

/// One HTTP request: its head and its body. Debian has no collector for OTLP.
async fn request(stream: &mut tokio::net::TcpStream) -> (String, Vec<u8>) {
    let mut text = Vec::new();
    loop {
        stream.read_buf(&mut text).await.expect("a request");
        let Some(end) = text.windows(4).position(|end| end == b"\r\n\r\n") else { continue };
        let head = String::from_utf8_lossy(&text[..end]).to_lowercase();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
        if text.len() == end + 4 + length.parse::<usize>().expect("a number") {
            return (head, text.split_off(end + 4));
        }
    }
}

#[tokio::test]
async fn a_busy_collector_gets_the_same_request_again() {
    let (dir, store, mut monitor) = started();
    monitor.print("stderr", "F", "hello");
    store.append_access(ID, b"2026-11-20T22:00:00.000000000+00:00 access F GET /\n").expect("stored");
    let headers = dir.path().join("headers");
    std::fs::write(&headers, "Authorization: Bearer secret\n").expect("written");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let to: Receiver =
        format!("otlp+http://{address}?headers={}", headers.display()).parse().expect("a receiver");
    let delivery = Delivery::new(to);
    let task = tokio::spawn(deliver(store, dir.path().to_path_buf(), Arc::clone(&delivery)));
    let mut bodies = Vec::new();
    for status in ["503 Service Unavailable", "200 OK"] {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let (head, body) = request(&mut stream).await;
        assert!(
            head.starts_with("post /v1/logs http") && head.contains("authorization: bearer secret"),
            "{head}"
        );
        bodies.push(body);
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        stream.write_all(response.as_bytes()).await.expect("written");
    }
    until("both lines are delivered", || delivery.lines.load(Relaxed) == 2).await;
    assert_eq!(bodies[0], bodies[1]);
    let sent = ExportLogsServiceRequest::decode(&*bodies[0]).expect("a message");
    let logs = &sent.resource_logs[0];
    let record = &logs.scope_logs[0].log_records[0];
    assert_eq!(record.severity_number(), SeverityNumber::Error);
    assert!(format!("{:?}", record.body).contains("hello"), "{record:?}");
    assert!(format!("{:?}", logs.resource).contains(&ID.to_string()), "{logs:?}");
    let access = sent.resource_logs.iter().flat_map(|logs| &logs.scope_logs[0].log_records).last();
    let access = format!("{:?}", access.expect("a record"));
    assert!(access.contains("GET /") && access.contains("StringValue(\"access\")"), "{access}");
    let address = delivery.to.address().to_string();
    assert!(address.starts_with("otlp+http://") && !address.contains("headers"), "{address}");
    task.abort();
}
