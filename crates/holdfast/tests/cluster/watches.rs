//! Configuration watches while members are killed, paused and partitioned: a resumed watch sees every change
//! once and in order, on any member.

use crate::cluster::{
    ALL,
    config_consistency::{self, Followed, Stream, body, request_news},
    execute, others,
};
use holdfast_api::{ConfigNews, ConfigNewsPage, local_socket};
use holdfast_client::{Client, Platform, Remote, Settings, Snapshot, Source};
use holdfast_testkit::cluster::http_client::{self, Call};
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{Cluster, NAMES, TIMEOUT, wait_some};
use holdfast_testkit::net::{Direction, Host};
use holdfast_testkit::wait_for;
use holdfast_types::limits;
use serde_json::json;
use std::{
    io::Read,
    net::TcpListener,
    os::unix::net::UnixStream,
    sync::{
        Arc, LazyLock, Mutex, MutexGuard,
        atomic::{AtomicU32, Ordering},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

/// How many releases the test writes.
static CHANGES: LazyLock<u32> =
    LazyLock::new(|| std::env::var("HOLDFAST_CHANGES").map_or(1_500, |text| text.parse().expect("a number")));
const WRITERS: usize = 12;
/// Values written early to an unwatched namespace: together more than a segment of the log.
const LARGE: usize = 66;
const LARGE_BYTES: usize = 1_000 << 10;
/// Releases in the watched namespace after each large value.
const BETWEEN: usize = 5;
const NAMESPACE: &str = "/v1/orgs/main/config/load";
const WATCH: &str = "/v1/orgs/main/config/load/watch";
const VALUES: &str = "/v1/orgs/main/config/load/values";
/// Timeout for one phase of the writes, allowing for a loaded machine.
const PHASE_TIMEOUT: Duration = Duration::from_secs(100);
/// Idle timeout after which a watch switches to another member.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between polls and before a retry.
const PAUSE: Duration = Duration::from_millis(100);

/// Starts writers that run until the namespace has enough releases.
fn write_all(cluster: &Cluster, newest: &Arc<AtomicU32>) -> Vec<JoinHandle<()>> {
    let writer = |nth: usize| {
        let host = cluster.host(nth % ALL.len()).clone();
        let token = cluster.token().to_owned();
        let newest = Arc::clone(newest);
        std::thread::spawn(move || {
            for count in 0_u64.. {
                if newest.load(Ordering::Relaxed) >= *CHANGES {
                    return;
                }
                let value = json!({ "value": format!("{nth} {count}") });
                let edit = json!({ "key": format!("writer/{nth}"), "put": { "set": value } });
                let body = json!({ "edits": [edit] });
                let id = new_request_id().to_string();
                let headers = [("idempotency-key", id.as_str())];
                let call = Call::post(VALUES, &headers, &body);
                // The outcome does not matter: watches are compared by the releases that were committed.
                if http_client::call_as(&host, &token, &call, FAILOVER_TIMEOUT).is_err() {
                    std::thread::sleep(PAUSE);
                }
            }
        })
    };
    (0..WRITERS).map(writer).collect()
}

/// Fills a segment of the log through one member.
fn fill(cluster: &Cluster, at: usize) {
    execute(cluster, at, "POST", "/v1/orgs/main/config", &json!({ "path": "large" }));
    for nth in 0..LARGE {
        let value = json!({ "value": format!("{nth} {}", "x".repeat(LARGE_BYTES)) });
        execute(cluster, at, "PUT", "/v1/orgs/main/config/large/values/filling", &value);
        for small in 0..BETWEEN {
            let value = json!({ "value": format!("{nth} {small}") });
            execute(cluster, at, "PUT", &format!("{VALUES}/early"), &value);
        }
    }
}

/// How a watch connects to members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Course {
    /// Streams from one member.
    Stays,
    /// Streams, switches members regularly and sometimes stalls.
    Roams,
    /// Long-polls, each time at the next member.
    Polls,
}

/// What a watch saw.
#[derive(Default)]
struct Seen {
    /// The release of each update.
    releases: Vec<u32>,
    /// The values in each update.
    values: Vec<String>,
    /// The first and the last resume cursor.
    cursors: Option<[String; 2]>,
    /// How many connections it opened.
    opened: usize,
    /// The longest gap between two updates.
    gap: Duration,
    heard: Option<Instant>,
}

impl Seen {
    fn newest(&self) -> u32 {
        self.releases.last().copied().unwrap_or_default()
    }

    fn last(&self) -> Option<String> {
        self.cursors.as_ref().map(|[_, last]| last.clone())
    }

    fn take(&mut self, news: &ConfigNews) {
        self.releases.push(news.release);
        self.values.push(values(news));
        let heard = self.heard.replace(Instant::now());
        self.gap = self.gap.max(heard.map_or(Duration::ZERO, |heard| heard.elapsed()));
    }

    fn reached(&mut self, cursor: String) {
        let first = self.cursors.take().map_or_else(|| cursor.clone(), |[first, _]| first);
        self.cursors = Some([first, cursor]);
    }
}

/// Formats an update as `key=value` pairs.
fn values(news: &ConfigNews) -> String {
    let each = news.values.iter().map(|row| format!("{}={}", row.key, row.value));
    each.collect::<Vec<_>>().join(" ")
}

/// A watch running in its own thread.
struct Watch {
    course: Course,
    seen: Arc<Mutex<Seen>>,
    thread: JoinHandle<()>,
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().expect("not poisoned")
}

impl Watch {
    /// Starts a watch at a member, and returns once it has the current values.
    fn begin(cluster: &Cluster, first: usize, course: Course) -> Self {
        let hosts: Vec<Host> = ALL.iter().map(|at| cluster.host(*at).clone()).collect();
        let token = cluster.token().to_owned();
        let seen = Arc::new(Mutex::new(Seen::default()));
        let own = Arc::clone(&seen);
        let thread = std::thread::spawn(move || {
            for nth in 0.. {
                if lock(&own).newest() >= *CHANGES {
                    return;
                }
                lock(&own).opened += 1;
                let at = if course == Course::Stays { first } else { (first + nth) % hosts.len() };
                let host = &hosts[at];
                match course {
                    Course::Polls => page(host, &token, &own),
                    Course::Stays => {
                        stream(host, &token, &own, usize::MAX, limits::STREAM_READ_TIMEOUT.into())
                    }
                    Course::Roams => stream(host, &token, &own, 50 + nth * 37 % 100, FAILOVER_TIMEOUT),
                }
            }
        });
        let watch = Self { course, seen, thread };
        wait_for("a watch to begin", TIMEOUT, || lock(&watch.seen).last())
            .unwrap_or_else(|error| panic!("{error}: {course:?} at {}", NAMES[first]));
        watch
    }

    /// Asserts that the watch saw every release once and in order. Returns the values of each.
    fn finish(self) -> Vec<String> {
        wait_for("a watch to see everything", PHASE_TIMEOUT, || self.thread.is_finished().then_some(()))
            .unwrap_or_else(|error| panic!("{error}: {:?} is at {}", self.course, lock(&self.seen).newest()));
        let course = self.course;
        let mut seen = lock(&self.seen);
        let wanted: Vec<u32> = (0..=*CHANGES).collect();
        let differs = seen.releases.iter().zip(&wanted).position(|(one, other)| one != other);
        let around = differs.map(|at| seen.releases.iter().skip(at.saturating_sub(2)).take(5));
        assert_eq!(differs, None, "{course:?}: {:?}", around.map(Vec::from_iter));
        assert!(seen.releases.len() >= wanted.len(), "{course:?} saw {}", seen.releases.len());
        eprintln!("{course:?}: opened {} times, at most {:?} without news", seen.opened, seen.gap);
        match course {
            Course::Stays => assert_eq!(seen.opened, 1, "a failover must not end a watch on another member"),
            Course::Roams | Course::Polls => assert!(seen.opened > 10, "it reconnected"),
        }
        seen.values.drain(..wanted.len()).collect()
    }
}

/// Reads a stream until it disconnects or at least `most` updates have arrived.
fn stream(host: &Host, token: &str, seen: &Mutex<Seen>, most: usize, silence: Duration) {
    let last = lock(seen).last();
    let Ok(mut stream) = Stream::open(host, token, WATCH, last.as_deref(), silence) else {
        return std::thread::sleep(PAUSE);
    };
    let mut taken = 0;
    while taken < most {
        let Some(news) = stream.read() else { break };
        taken += news.len();
        let mut seen = lock(seen);
        for (id, news) in news {
            seen.take(&news);
            seen.reached(id.expect("an id"));
        }
        if seen.newest() >= *CHANGES {
            return;
        }
    }
    if most.is_multiple_of(5) {
        // Act as a slow consumer: keep the stream open without reading.
        std::thread::sleep(Duration::from_millis(1500));
    }
}

/// Reads one page of updates; `None` if the request fails or the page is incomplete.
fn read_page(
    host: &Host,
    token: &str,
    path: &str,
    last: Option<&str>,
    silence: Duration,
) -> Option<ConfigNewsPage> {
    let mut socket = request_news(host, token, path, "application/json", last, silence).ok()?;
    let mut answer = Vec::new();
    socket.read_to_end(&mut answer).ok()?;
    serde_json::from_slice(body(&answer)?.ok()?).ok()
}

/// Polls once. An incomplete page is discarded.
fn page(host: &Host, token: &str, seen: &Mutex<Seen>) {
    let last = lock(seen).last();
    if let Some(page) =
        read_page(host, token, &format!("{WATCH}?wait=true"), last.as_deref(), FAILOVER_TIMEOUT)
    {
        let mut seen = lock(seen);
        page.news.iter().for_each(|news| seen.take(news));
        seen.reached(format!("{}.{}@{}", page.after, page.epoch, page.log));
    }
    std::thread::sleep(PAUSE);
}

#[test]
fn fm_cfg2_interrupted_watch_sees_each_change_exactly_once() {
    let mut cluster = Cluster::of_three();
    execute(&cluster, 0, "POST", "/v1/orgs/main/config", &json!({ "path": "load" }));
    cluster.caught_up(&ALL);

    let leader = cluster.wait_leader(&ALL);
    let steady = others(leader)[0];
    let courses = [(steady, Course::Stays), (0, Course::Roams), (1, Course::Roams), (2, Course::Polls)];
    let watches = courses.map(|(first, course)| Watch::begin(&cluster, first, course));
    let newest = Arc::new(AtomicU32::new(0));
    let until = |cluster: &Cluster, share: u32| {
        wait_for("more writes", PHASE_TIMEOUT, || {
            let release = cluster.get(steady, NAMESPACE).ok()?.body["release"].as_u64()?;
            newest.store(release as u32, Ordering::Relaxed);
            (release >= u64::from(*CHANGES * share / 100)).then_some(())
        })
        .unwrap_or_else(|error| panic!("{error}: {} of {}", newest.load(Ordering::Relaxed), *CHANGES));
    };

    // Segments before the older of two snapshots are archived; the late watch must read from them.
    fill(&cluster, leader);
    for at in ALL.into_iter().chain(ALL) {
        cluster.run(at, &["cluster", "snapshot"]);
    }
    let sealed = std::fs::read_dir(cluster.data(steady).join("log/archive")).expect("an archive").count();
    assert!(sealed > 0, "nothing was sealed");
    let writers = write_all(&cluster, &newest);
    until(&cluster, 15);
    // Kill leaders, but never the member of the steady watch.
    cluster.kill(leader);
    until(&cluster, 30);
    cluster.start(leader);
    // Another member is paused, and its watchers move elsewhere.
    let other = ALL.into_iter().find(|at| ![leader, steady].contains(at)).expect("a third");
    cluster.signal(other, libc::SIGSTOP);
    until(&cluster, 45);
    cluster.signal(other, libc::SIGCONT);
    cluster.wait_voters(3);
    // Partition one member, so that it gets watches whose cursors are ahead of its log.
    cluster.host(leader).cut(Direction::Both);
    until(&cluster, 60);
    cluster.host(leader).heal();
    cluster.wait_voters(3);
    until(&cluster, 80);
    if let Some(leads) = cluster.leader_of(&ALL).filter(|leads| *leads != steady) {
        cluster.kill(leads);
        until(&cluster, 90);
        cluster.start(leads);
    }
    until(&cluster, 100);
    writers.into_iter().for_each(|writer| writer.join().expect("no panic"));
    let [first, _] = lock(&watches[0].seen).cursors.clone().expect("it began");
    let seen = watches.map(Watch::finish);
    let late = watch_after(&cluster, steady, &first);
    assert!(late.iter().map(|(release, _)| *release).eq(1..=*CHANGES), "from sealed segments");
    let late: Vec<String> = late.into_iter().map(|(_, values)| values).collect();
    let [steady_one, rest @ ..] = &seen;
    for other in rest.iter().map(|other| &other[1..]).chain([&late[..]]) {
        let differs = steady_one[1..].iter().zip(other).find(|(one, other)| one != other);
        assert_eq!(differs, None, "the same values at the same release");
    }
    assert_final_values(&cluster, steady, steady_one);
}

/// Asserts that the last value seen for each key equals its value in the final release.
fn assert_final_values(cluster: &Cluster, at: usize, seen: &[String]) {
    let held = cluster.read(at, &format!("{VALUES}?release={}", *CHANGES));
    let rows = held["rows"].as_array().expect("rows");
    assert_eq!(rows.len(), WRITERS + 1, "{held}");
    for row in rows {
        let key = format!("{}=", row["key"].as_str().expect("a key"));
        let last = seen.iter().rfind(|values| values.starts_with(&key));
        assert_eq!(last, Some(&format!("{key}{}", row["value"])));
    }
}

fn open_stream(cluster: &Cluster, at: usize, path: &str, last: Option<&str>) -> Stream {
    let silence = limits::STREAM_READ_TIMEOUT.into();
    Stream::open(cluster.host(at), cluster.token(), path, last, silence).expect("a stream")
}

/// The next update from a stream.
fn next(stream: &mut Stream) -> (Option<String>, ConfigNews) {
    loop {
        let news = stream.read().expect("an open stream");
        if let Some(first) = news.into_iter().next() {
            return first;
        }
    }
}

#[test]
fn fm_cfg2_paused_leader_does_not_treat_newer_cursor_as_lost() {
    let cluster = Cluster::of_three();
    let mut followed = Followed::begin(&cluster, &ALL);
    let leader = cluster.wait_leader(&ALL);
    let rest = others(leader);
    cluster.signal(leader, libc::SIGSTOP);
    let other = cluster.wait_leader(&rest);
    followed.write_and_read(&cluster, &rest);
    let open = |at: usize, last: Option<&str>| open_stream(&cluster, at, config_consistency::WATCH, last);
    let (id, all) = next(&mut open(other, None));
    // Open the stream before the resume, so that the old leader handles it before it steps down.
    let mut stream = open(leader, id.as_deref());
    cluster.signal(leader, libc::SIGCONT);
    cluster.wait_voters(3);
    followed.write_and_read(&cluster, &[other]);
    let (_, one) = next(&mut stream);
    assert_eq!((all.whole, one.whole, one.release), (true, false, all.release + 1), "{one:?}");
    followed.finish(&cluster, &ALL);
}

/// A proxy to a member for outside clients, unaffected by partitions. Counts connections.
struct Proxy {
    url: String,
    callers: Arc<AtomicU32>,
}

impl Proxy {
    fn open(host: &Host) -> Self {
        let port = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = port.local_addr().expect("bound");
        let url = format!("http://{address}");
        let listener = local_socket::listen(address).expect("root");
        let host = host.clone();
        let callers = Arc::new(AtomicU32::new(0));
        let proxy = Self { url, callers: Arc::clone(&callers) };
        std::thread::spawn(move || {
            let _held = port;
            for caller in listener.incoming().flatten() {
                callers.fetch_add(1, Ordering::Relaxed);
                let connect = || UnixStream::connect(local_socket::path(http_client::API));
                let Ok(server) = host.inside(connect) else { continue };
                http_client::relay(&caller, &server);
            }
        });
        proxy
    }
}

#[test]
fn fm_cfg4_client_of_isolated_member_receives_new_releases() {
    let cluster = Cluster::of_three();
    let mut followed = Followed::begin(&cluster, &ALL);
    let proxies = ALL.map(|at| Proxy::open(cluster.host(at)));
    let org = "main".parse().expect("a name");
    let namespace = "followed".parse().expect("a namespace");
    let connect = |proxy: &Proxy| holdfast_api::Client::new(&proxy.url, Some(cluster.token().to_owned()));
    let servers = Remote::each(proxies.iter().map(|proxy| connect(proxy).expect("a URL")), &org, &namespace);
    let opened = Client::open(Settings::new(org, namespace), servers, Platform::default());
    let (client, config) = opened.expect("a client");
    let runtime = tokio::runtime::Runtime::new().expect("an event loop");
    drop(runtime.spawn(client.run(CancellationToken::new())));
    let reads = |count: u32| {
        let is_read = |known: &Snapshot| known.get::<u32>("count").is_ok_and(|read| read.value == count);
        let live = || Some(config.snapshot()).filter(|known| known.source == Source::Live && is_read(known));
        wait_for("a client to read what was written last", PHASE_TIMEOUT, live)
            .unwrap_or_else(|error| panic!("{error}: {count}, {:?}", config.snapshot()));
    };
    reads(3);

    let apart = ALL.into_iter().max_by_key(|at| proxies[*at].callers.load(Ordering::Relaxed));
    let apart = apart.expect("the member that the client watches");
    let rest = others(apart);
    cluster.host(apart).cut(Direction::Both);
    cluster.wait_leader(&rest);
    followed.write_and_read(&cluster, &rest);
    reads(5);

    // A client with no other server still gets this member's stale data and its age; polls do not block.
    let page = |path: &str| read_page(cluster.host(apart), cluster.token(), path, None, FAILOVER_TIMEOUT);
    let old = wait_some("its age", || page(config_consistency::WATCH).filter(|page| page.age_ms.is_some()));
    assert_eq!(old.news.last().map(values).as_deref(), Some("count=3"));
    assert!(old.age_ms >= Some(holdfast_server::STALE_AFTER.as_ms()), "{old:?}");
    let more = page(&format!("{}?wait=true&after={}", config_consistency::WATCH, old.after))
        .expect("it does not wait");
    assert!(more.news.is_empty(), "{more:?}");

    cluster.host(apart).heal();
    cluster.wait_voters(3);
    followed.finish(&cluster, &ALL);
    reads(8);
}

/// Resumes a watch from an old cursor and returns the releases it sees, with their values.
fn watch_after(cluster: &Cluster, at: usize, id: &str) -> Vec<(u32, String)> {
    let mut stream = open_stream(cluster, at, WATCH, Some(id));
    let mut seen = Vec::<(u32, String)>::new();
    let start = Instant::now();
    while seen.last().is_none_or(|(last, _)| *last < *CHANGES) {
        assert!(start.elapsed() < PHASE_TIMEOUT, "the late watch is stuck at {:?}", seen.last());
        let news = stream.read().expect("an open stream");
        let news = news.iter().map(|(_, news)| (news.release, values(news)));
        seen.extend(news.filter(|(release, _)| *release <= *CHANGES));
    }
    seen
}
