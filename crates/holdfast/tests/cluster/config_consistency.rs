//! A namespace that is written, read and watched while members fail: each member's watch resumes and sees
//! every release once and in order, and each member serves the writes made through it.

use crate::cluster::execute;
use holdfast_api::{ConfigNews, SseParser};
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, NAMES, REQUEST_TIMEOUT, TIMEOUT, retry};
use holdfast_testkit::net::Host;
use holdfast_testkit::wait_for;
use holdfast_types::limits;
use serde_json::json;
use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The namespace's watch endpoint.
pub const WATCH: &str = "/v1/orgs/main/config/followed/watch";
const VALUE: &str = "/v1/orgs/main/config/followed/values/count";
/// Delay before reopening a stream.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Sends a watch request on a host, resuming after `last`. Uses HTTP/1.0, so the body is not chunked.
pub fn request_news(
    host: &Host,
    token: &str,
    path: &str,
    accept: &str,
    last: Option<&str>,
    silence: Duration,
) -> std::io::Result<TcpStream> {
    let mut socket = host.inside(|| TcpStream::connect_timeout(&http_client::API, Duration::from_secs(1)))?;
    socket.set_read_timeout(Some(silence))?;
    let last = last.map(|last| format!("last-event-id: {last}\r\n")).unwrap_or_default();
    write!(socket, "GET {path} HTTP/1.0\r\nauthorization: Bearer {token}\r\naccept: {accept}\r\n{last}\r\n")?;
    Ok(socket)
}

/// The body received so far, or the status line if it is not 200; `None` until the headers are complete.
pub fn body(answer: &[u8]) -> Option<Result<&[u8], String>> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
    let line = String::from_utf8_lossy(&answer[..end]).lines().next().unwrap_or_default().to_owned();
    let is_good = line.split(' ').nth(1) == Some("200");
    Some(if is_good { Ok(&answer[end + 4..]) } else { Err(line) })
}

/// A watch stream from one member.
pub struct Stream {
    socket: TcpStream,
    parser: SseParser,
    head: Option<Vec<u8>>,
}

impl Stream {
    /// Opens a stream that resumes after `last`. `silence` is the read timeout.
    pub fn open(
        host: &Host,
        token: &str,
        path: &str,
        last: Option<&str>,
        silence: Duration,
    ) -> std::io::Result<Self> {
        let socket = request_news(host, token, path, "text/event-stream", last, silence)?;
        Ok(Self { socket, parser: SseParser::default(), head: Some(Vec::new()) })
    }

    /// The next updates with their ids; `None` if the stream is disconnected or rejected.
    pub fn read(&mut self) -> Option<Vec<(Option<String>, ConfigNews)>> {
        let mut piece = vec![0; 256 << 10];
        let count = self.socket.read(&mut piece).ok().filter(|count| *count > 0)?;
        piece.truncate(count);
        if let Some(mut head) = self.head.take() {
            head.extend(piece);
            match body(&head) {
                Some(begun) => piece = begun.ok()?.to_vec(),
                None => {
                    self.head = Some(head);
                    return Some(Vec::new());
                }
            }
        }
        let messages = self.parser.push(&piece).expect("a stream of events");
        let news = |text: &str| serde_json::from_str(text).expect("news");
        Some(messages.into_iter().map(|message| (message.id, news(&message.data))).collect())
    }
}

/// The releases that the watch at one member has seen.
type Seen = Arc<Mutex<Vec<u32>>>;

/// The namespace, with a watch at each member.
pub struct Followed {
    written: u32,
    seen: Vec<(usize, Seen)>,
    stop: Arc<AtomicBool>,
}

impl Followed {
    /// Creates the namespace, starts a watch at each of these members, and writes once through each.
    pub fn begin(cluster: &Cluster, members: &[usize]) -> Self {
        execute(cluster, members[0], "POST", "/v1/orgs/main/config", &json!({ "path": "followed" }));
        let stop = Arc::new(AtomicBool::new(false));
        let watch = |at: &usize| (*at, follow(cluster, *at, &stop));
        let mut followed = Self { written: 0, seen: members.iter().map(watch).collect(), stop };
        followed.is_seen();
        followed.write_and_read(cluster, members);
        followed
    }

    /// Writes through each of these members and reads the value back there.
    pub fn write_and_read(&mut self, cluster: &Cluster, members: &[usize]) {
        for at in members {
            self.written += 1;
            let (event, _) = execute(cluster, *at, "PUT", VALUE, &json!({ "value": self.written }));
            // A member that has just started may briefly report that it is behind.
            let path = format!("{VALUE}?at_least={event}");
            let answer =
                retry(&format!("a value to be read on {}", NAMES[*at]), || match cluster.get(*at, &path) {
                    Ok(answer) if answer.status == 200 => Ok(answer),
                    other => Err(format!("{other:?}")),
                });
            assert_eq!(answer.body["value"], self.written, "{answer:?}");
        }
    }

    /// Asserts that each of these members serves a stale read.
    pub fn assert_stale_reads(&self, cluster: &Cluster, members: &[usize]) {
        for at in members {
            let row = cluster.read(*at, &format!("{VALUE}?consistency=stale"));
            let value = row["value"].as_u64().expect("a number");
            assert!((1..=u64::from(self.written)).contains(&value), "{} gives {row}", NAMES[*at]);
        }
    }

    /// Writes through each member again, then asserts that every watch saw each release once and in order.
    pub fn finish(mut self, cluster: &Cluster, members: &[usize]) {
        self.write_and_read(cluster, members);
        self.is_seen();
    }

    fn is_seen(&self) {
        for (at, seen) in &self.seen {
            let seen = || seen.lock().expect("not poisoned").clone();
            let all = || (seen().last() == Some(&self.written)).then_some(());
            wait_for("a watch to see the last release", TIMEOUT, all).unwrap_or_else(|error| {
                panic!("{error}: {} of {:?} on {}", self.written, seen(), NAMES[*at])
            });
            assert_eq!(seen(), (0..=self.written).collect::<Vec<_>>(), "on {}", NAMES[*at]);
        }
    }
}

impl Drop for Followed {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes a large value to fill a small disk, ignoring the outcome.
pub fn write_much(cluster: &Cluster, at: usize) {
    let value = json!({ "value": format!("{} {}", new_request_id(), "x".repeat(256 << 10)) });
    let namespace = json!({ "path": "much" });
    let path = "/v1/orgs/main/config/much/values/filling";
    for (method, path, body) in [("POST", "/v1/orgs/main/config", &namespace), ("PUT", path, &value)] {
        let id = new_request_id().to_string();
        let headers = [("idempotency-key", id.as_str())];
        let _may_fail =
            cluster.call(at, &Call { method, path, headers: &headers, body: Some(body) }, REQUEST_TIMEOUT);
    }
}

/// Watches at one member until `stop` is set, resuming from the last id after each disconnect.
fn follow(cluster: &Cluster, at: usize, stop: &Arc<AtomicBool>) -> Seen {
    let host = cluster.host(at).clone();
    let token = cluster.token().to_owned();
    let seen = Seen::default();
    let stop = Arc::clone(stop);
    let releases = Arc::clone(&seen);
    std::thread::spawn(move || {
        let mut last = None::<String>;
        while !stop.load(Ordering::Relaxed) {
            let opened =
                Stream::open(&host, &token, WATCH, last.as_deref(), limits::STREAM_READ_TIMEOUT.into());
            if let Ok(mut stream) = opened {
                while let Some(news) = stream.read() {
                    for (id, news) in news {
                        last = id;
                        releases.lock().expect("not poisoned").push(news.release);
                    }
                }
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    });
    seen
}
