//! Wakes the environment of a route, and keeps it awake while it has requests ([`holdfast_types::sleep`]).
//!
//! All requests of an environment share one connection to its agent, which stays open a moment after the last of them. A
//! request is sent only after the agent has answered *awake* on that connection, so it meets no instance that is stopping.
//!
//! While no agent answers, nothing stops an instance either. Requests are then tried, and served if the app is running.
//! Another user's program at the agent's socket counts as no agent.

use crate::{agent_socket, backend_connect::dial, target_ejection::Host};
use futures_util::future::join_all;
use holdfast_types::{
    DurationMs, EnvId,
    limits::WAKE_PORT,
    sleep::{REQUEST_MARK, WAKE_TIMEOUT, WakeAnswer, WakeCause, WakeRequest, wake_socket},
};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};

/// The connection to the agent is closed when a whole interval of this length has passed without a request.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a request waits before it accepts that the pool is full. That answer may have been meant for an earlier request,
/// and the agent learns only after two such intervals that another environment has become idle.
const REFUSAL_DELAY: DurationMs = DurationMs::from_secs(1);
/// How long an agent may take to accept a connection, and to give its first answer.
const AGENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait before an agent, or the instances of a route, are tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the instances of an environment that is awake are tried. One that has crashed while it woke is in the route again
/// only with the next plan.
const AWAKE_RETRY_TIME: DurationMs = DurationMs::from_secs(3);
/// How long they are tried while no agent answers on a host that is up. An agent restarts in less.
const NO_AGENT_RETRY_TIME: DurationMs = DurationMs::from_secs(30);
/// A host that has rebooted resets the connection within a second.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(1))
    .with_interval(Duration::from_secs(1))
    .with_retries(10);

/// Why a request has found its environment asleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WakeError {
    #[error("the app is asleep, and its host has no memory to wake it now")]
    PoolFull,
    #[error("the app has not woken within {WAKE_TIMEOUT}")]
    TimedOut,
}

/// What is known of an environment on one host. Of several hosts, the first in this order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Awake,
    Waking,
    PoolFull,
    NoAgent,
}

/// Wakes one environment.
#[derive(Debug)]
pub struct Waker {
    env: EnvId,
    /// There is one host, except while the environment moves.
    hosts: Vec<Arc<Host>>,
    usage: Mutex<Usage>,
    changed: Notify,
    /// Whether all agents understand a [`WakeRequest`].
    pub may_send_requests: AtomicBool,
    /// When the agents were last asked whether the environment sleeps, and whether it did.
    last_query: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

/// A connection to an agent, on this machine or another.
trait AgentStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> AgentStream for T {}

#[derive(Debug, Default)]
struct Usage {
    /// The requests and connections that are open.
    open: usize,
    /// Whether one has ended in the current [`IDLE_INTERVAL`].
    was_used: bool,
    /// The status on each host; empty while no task keeps the environment awake.
    statuses: Vec<Status>,
}

impl Usage {
    fn status(&self) -> Status {
        self.statuses.iter().copied().min().unwrap_or(Status::Waking)
    }
}

impl Waker {
    pub fn new(env: EnvId, hosts: Vec<Arc<Host>>) -> Self {
        Self {
            env,
            hosts,
            usage: Mutex::default(),
            changed: Notify::new(),
            may_send_requests: AtomicBool::new(false),
            last_query: tokio::sync::Mutex::default(),
        }
    }

    /// Whether the agents say that the environment sleeps or is still waking. That neither wakes it nor keeps it awake.
    /// An answer that is at most `age_max` old is used again.
    pub async fn is_asleep(&self, age_max: Duration) -> bool {
        let wanted_at = Instant::now();
        if self.status() == Status::Awake {
            return false;
        }

        let mut last_query = self.last_query.lock().await;
        if let Some((asked_at, is_asleep)) = *last_query
            && asked_at + age_max >= wanted_at
        {
            return is_asleep;
        }

        let asked_at = Instant::now();
        let answers = join_all(self.hosts.iter().map(|host| timeout(AGENT_TIMEOUT, self.query(host)))).await;
        let is_asleep =
            answers.iter().all(|answer| matches!(answer, Ok(Ok(WakeAnswer::Asleep | WakeAnswer::Waking))));
        *last_query = Some((asked_at, is_asleep));
        is_asleep
    }

    async fn query(&self, host: &Host) -> io::Result<WakeAnswer> {
        let mut agent = connect(host).await?;
        agent.write_all(&encode(&WakeRequest::Query { env: self.env })).await?;
        Ok(WakeAnswer::from_byte(agent.read_u8().await?).ok_or(io::ErrorKind::InvalidData)?)
    }

    /// Counts a request. `cause` is called only for the first of them.
    fn enter(self: &Arc<Self>, cause: impl FnOnce() -> WakeCause) -> Status {
        let mut usage = self.usage.lock();
        usage.open += 1;
        if usage.statuses.is_empty() {
            usage.statuses = vec![Status::Waking; self.hosts.len()];
            tokio::spawn(Arc::clone(self).keep_awake(cause().bounded()));
        }
        usage.status()
    }

    fn leave(&self) {
        let mut usage = self.usage.lock();
        usage.open -= 1;
        usage.was_used = true;
    }

    fn status(&self) -> Status {
        self.usage.lock().status()
    }

    async fn keep_awake(self: Arc<Self>, cause: WakeCause) {
        let request = if self.may_send_requests.load(Relaxed) {
            encode(&WakeRequest::Hold { env: self.env, cause })
        } else {
            self.env.as_u128().to_be_bytes().to_vec()
        };

        tokio::select! {
            _ = join_all((0..self.hosts.len()).map(|index| self.hold_on(index, &request))) => {}
            () = self.idle() => {}
        }
    }

    /// Waits until there are no more requests. The next one starts another task.
    async fn idle(&self) {
        loop {
            sleep(IDLE_INTERVAL).await;
            let mut usage = self.usage.lock();
            let was_used = std::mem::take(&mut usage.was_used);
            if !was_used && usage.open == 0 {
                usage.statuses.clear();
                return;
            }
        }
    }

    /// Keeps a connection to the agent of one host.
    async fn hold_on(&self, index: usize, request: &[u8]) {
        while let Err(error) = self.follow(index, request).await {
            tracing::debug!(env = %self.env, %error, "the agent of a sleeping app does not answer");
            self.set_status(index, Status::NoAgent);
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks for a hold, and notes the answers until the connection fails.
    async fn follow(&self, index: usize, request: &[u8]) -> io::Result<()> {
        let mut agent = connect(&self.hosts[index]).await?;
        agent.write_all(request).await?;
        let mut byte = timeout(AGENT_TIMEOUT, agent.read_u8()).await??;
        loop {
            let status = match WakeAnswer::from_byte(byte).ok_or(io::ErrorKind::InvalidData)? {
                WakeAnswer::Awake => Status::Awake,
                WakeAnswer::Waking | WakeAnswer::Asleep => Status::Waking,
                WakeAnswer::PoolFull => Status::PoolFull,
            };
            self.set_status(index, status);
            byte = agent.read_u8().await?;
        }
    }

    fn set_status(&self, index: usize, status: Status) {
        let previous = std::mem::replace(&mut self.usage.lock().statuses[index], status);
        if previous != status {
            self.changed.notify_waiters();
        }
    }
}

async fn connect(host: &Host) -> io::Result<Box<dyn AgentStream>> {
    if !host.is_remote() {
        return Ok(Box::new(agent_socket::connect(&wake_socket(host.prefix)).await?));
    }

    let sends_first = true;
    let agent = timeout(AGENT_TIMEOUT, dial((host.address(), WAKE_PORT).into(), sends_first)).await??;
    SockRef::from(&agent).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(Box::new(agent))
}

/// The bytes of a request, as [`holdfast_types::sleep`] describes them.
fn encode(request: &WakeRequest) -> Vec<u8> {
    let json = serde_json::to_vec(request).expect("a request is plain data");
    let mut bytes = REQUEST_MARK.to_be_bytes().to_vec();
    bytes.extend((json.len() as u16).to_be_bytes());
    bytes.extend(json);
    bytes
}

/// What one request or connection has of the [`Waker`] of its route. It keeps the environment awake until it is dropped.
#[derive(Debug, Default)]
pub struct Hold {
    waker: Option<Arc<Waker>>,
    /// When it first waited for the environment.
    waiting_since: Option<Instant>,
    /// Since when no instance has accepted it.
    failing_since: Option<Instant>,
}

impl Hold {
    /// Holds the waker that the route has now. Returns whether instances may be tried; otherwise call [`Hold::wait`].
    /// `cause` describes the request, in case it wakes the environment.
    pub fn try_enter(&mut self, waker: Option<&Arc<Waker>>, cause: impl FnOnce() -> WakeCause) -> bool {
        let status = waker.map(|waker| waker.enter(cause));
        if let Some(before) = std::mem::replace(&mut self.waker, waker.cloned()) {
            before.leave();
        }
        matches!(status, None | Some(Status::Awake | Status::NoAgent))
    }

    /// Waits until instances may be tried.
    pub async fn wait(&mut self) -> Result<(), WakeError> {
        let Some(waker) = &self.waker else { return Ok(()) };
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        self.failing_since = None;
        loop {
            let changed = waker.changed.notified();
            let (limit, error) = match waker.status() {
                Status::Awake | Status::NoAgent => return Ok(()),
                Status::PoolFull => (REFUSAL_DELAY, WakeError::PoolFull),
                Status::Waking => (WAKE_TIMEOUT, WakeError::TimedOut),
            };
            timeout_at(since + Duration::from(limit), changed).await.map_err(|_| error)?;
        }
    }

    /// Notes that no instance has accepted a connection. Returns how long to wait before another try, if there is to be one.
    pub fn retry_after(&mut self) -> Option<Duration> {
        let waker = self.waker.as_ref()?;
        let status = waker.status();
        if waker.hosts.iter().all(|host| host.is_silent()) {
            return None;
        }

        let limit = if status == Status::Awake { AWAKE_RETRY_TIME } else { NO_AGENT_RETRY_TIME };
        let failing_since = self.failing_since.get_or_insert_with(Instant::now);
        if failing_since.elapsed() < Duration::from(limit) { Some(RETRY_INTERVAL) } else { None }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(waker) = &self.waker {
            waker.leave();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::UnixListener;

    const NOBODY: libc::uid_t = 65534;
    const ENV: EnvId = EnvId::from_u128(7);

    /// A host on this machine that no other test has.
    fn local_host(test: u64) -> Arc<Host> {
        let host = Host::new(test << 32 | u64::from(std::process::id()));
        host.locality.set(crate::target_ejection::Locality::Local).expect("it is unset");
        Arc::new(host)
    }

    /// Listens as another user. This needs root.
    fn listen_as_nobody(socket: String) -> UnixListener {
        let thread = std::thread::spawn(move || {
            // SAFETY: the call takes only numbers. Unlike the C library's function, it changes only this thread.
            assert_eq!(unsafe { libc::syscall(libc::SYS_setresuid, NOBODY, NOBODY, NOBODY) }, 0);

            let address = socket2::SockAddr::unix(socket).expect("a short name");
            let socket =
                socket2::Socket::new(socket2::Domain::UNIX, socket2::Type::STREAM, None).expect("a socket");
            socket.bind(&address).expect("the name is free");
            socket.listen(8).expect("it is bound");
            socket.set_nonblocking(true).expect("it is open");
            std::os::fd::OwnedFd::from(socket)
        });

        let socket = thread.join().expect("it does not panic");
        UnixListener::from_std(socket.into()).expect("a runtime")
    }

    #[tokio::test]
    async fn sends_nothing_to_another_user_at_the_socket_for_waking() {
        // SAFETY: the call has no arguments and cannot fail.
        if unsafe { libc::geteuid() } != 0 {
            return;
        }

        let host = local_host(1);
        let impostor = listen_as_nobody(wake_socket(host.prefix));

        let waker = Arc::new(Waker::new(ENV, vec![host]));
        let mut hold = Hold::default();
        hold.try_enter(Some(&waker), || WakeCause::Visitor);

        let (mut edge, _) = impostor.accept().await.expect("a connection");
        let _closed_already = edge.write_u8(WakeAnswer::PoolFull as u8).await;
        assert!(edge.read_u8().await.is_err(), "the edge has named its environment");
        assert_eq!(hold.wait().await, Ok(()));
        assert_eq!(waker.status(), Status::NoAgent);
    }

    #[tokio::test]
    async fn follows_an_agent_of_its_own_user() {
        let host = local_host(2);
        let agent = UnixListener::bind(wake_socket(host.prefix)).expect("the name is free");

        let waker = Arc::new(Waker::new(ENV, vec![host]));
        let mut hold = Hold::default();
        hold.try_enter(Some(&waker), || WakeCause::Visitor);

        let (mut edge, _) = agent.accept().await.expect("a connection");
        assert_eq!(edge.read_u128().await.expect("an environment"), ENV.as_u128());
        edge.write_u8(WakeAnswer::Awake as u8).await.expect("answered");
        assert_eq!(hold.wait().await, Ok(()));
        assert_eq!(waker.status(), Status::Awake);
    }
}
