//! Detects processes that still ran when the first process of an instance ended.
//!
//! When process 1 of an instance ends, the kernel kills all others. That happens to programs that go into the background:
//! their first process exits with 0, and the server is killed. To distinguish this from a program that was finished,
//! process 1 is stopped for a moment when it exits (`PTRACE_O_TRACEEXIT` of `ptrace(2)`), but only shortly after its start.
//! If tracing is not permitted, this information is missing. If the agent ends, the kernel detaches the process.
//!
//! A process can make a call of its tracer wait. So each has threads of its own, and nothing waits long for those.

use holdfast_guest::shared::programs::{is_fault_signal, name};
use holdfast_types::DurationMs;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, OnceLock, Weak,
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, time::timeout};

/// How long after its start an instance is watched for daemonizing.
pub(super) const DAEMONIZE_DETECTION_WINDOW: DurationMs = DurationMs::from_secs(30);
/// With more traced processes than this, the window of the oldest ends early. Each thread of the agent makes its forks
/// slower, so without a limit each start of a large deploy would cost more than the last.
const TRACED_MAX: usize = 24;
/// The window of a process also ends after so many signals, because the agent has to pass on each of them.
const SIGNALS_MAX: usize = 1000;
/// How long a start or a stop waits for the tracer.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(1);

/// The names of these processes, set when the first one has ended. Not set if there were none.
pub(crate) type Survivors = Arc<OnceLock<Vec<String>>>;

/// What a tracer waits for.
enum Event {
    /// Its process has stopped with this status.
    Stopped(i32),
    WindowEnded,
}

/// Watches process 1 of an instance that is about to be started or stopped. `others` lists the processes of the instance.
pub(crate) async fn watch(pid: i32, others: impl Fn() -> Vec<i32> + Send + 'static) -> Survivors {
    let survivors = Survivors::default();
    let names = Arc::clone(&survivors);
    let (ready, attached) = oneshot::channel();
    // All calls about a traced process must come from one thread.
    let spawned = thread().spawn(move || {
        let attached = ptrace(libc::PTRACE_SEIZE, pid, libc::PTRACE_O_TRACEEXIT);
        let _ = ready.send(());
        let traced = attached.and_then(|()| {
            trace(pid, || {
                let running: Vec<String> =
                    others().into_iter().filter(|other| *other != pid).filter_map(name).collect();
                if !running.is_empty() {
                    let _ = names.set(running);
                }
            })
        });
        if let Err(error) = traced {
            tracing::debug!(pid, %error, "cannot trace the first process of an instance");
        }
    });
    if spawned.is_ok() {
        let _ = timeout(ATTACH_TIMEOUT, attached).await;
    }
    survivors
}

fn ptrace(request: libc::c_uint, pid: i32, data: i32) -> io::Result<()> {
    // SAFETY: none of the requests made here reads or writes memory of this process.
    match unsafe { libc::ptrace(request, pid, 0, libc::c_long::from(data)) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Traces a process for [`DAEMONIZE_DETECTION_WINDOW`], and calls `on_exit` if the process exits within that time.
fn trace(pid: i32, on_exit: impl FnOnce()) -> io::Result<()> {
    let window_end = Instant::now() + Duration::from(DAEMONIZE_DETECTION_WINDOW);

    // The channel has room for one event of each kind.
    let (sender, events) = sync_channel(2);
    let sender = Arc::new(sender);
    register_tracer(&sender);
    // `waitpid` has no timeout, so another thread calls it.
    thread().spawn(move || send_events(pid, &sender))?;

    // A tracer can detach only from a stopped process. So it interrupts the process first, and waits for that stop.
    let mut is_detaching = false;
    let mut signal_count = 0;
    loop {
        let wait =
            if is_detaching { Duration::MAX } else { window_end.saturating_duration_since(Instant::now()) };
        let must_interrupt = match events.recv_timeout(wait) {
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) | Ok(Event::WindowEnded) => true,
            // The upper bits of the status hold the `ptrace` event. They are zero if a signal has stopped the process.
            Ok(Event::Stopped(status)) => match status >> 16 {
                libc::PTRACE_EVENT_EXIT => {
                    on_exit();
                    return ptrace(libc::PTRACE_DETACH, pid, 0);
                }

                // A signal for a fault in the program is passed on, and ends the tracing.
                0 if is_fault_signal(status) => {
                    return ptrace(libc::PTRACE_DETACH, pid, libc::WSTOPSIG(status));
                }
                // Any other signal is passed on, and the tracing continues.
                0 => {
                    ptrace(libc::PTRACE_CONT, pid, libc::WSTOPSIG(status))?;
                    signal_count += 1;
                    // This stop may have consumed a pending interrupt, so interrupt again if the tracer is detaching.
                    signal_count >= SIGNALS_MAX || is_detaching
                }
                // The process was stopped by the interruption, or by another program.
                _ => return ptrace(libc::PTRACE_DETACH, pid, 0),
            },
        };

        if must_interrupt {
            ptrace(libc::PTRACE_INTERRUPT, pid, 0)?;
            is_detaching = true;
        }
    }
}

/// Counts a new tracer, and ends the window of the oldest if there are too many.
fn register_tracer(new: &Arc<SyncSender<Event>>) {
    static TRACERS: Mutex<VecDeque<Weak<SyncSender<Event>>>> = Mutex::new(VecDeque::new());
    let mut tracers = TRACERS.lock();
    tracers.retain(|tracer| tracer.strong_count() > 0);
    tracers.push_back(Arc::downgrade(new));
    if tracers.len() > TRACED_MAX
        && let Some(oldest) = tracers.pop_front().and_then(|tracer| tracer.upgrade())
    {
        let _has_left = oldest.try_send(Event::WindowEnded);
    }
}

/// Sends the status of each stop of a traced process, up to the first after which the tracer leaves.
fn send_events(pid: i32, events: &SyncSender<Event>) {
    let mut status = 0;
    loop {
        // SAFETY: `status` outlives the call.
        if unsafe { libc::waitpid(pid, &raw mut status, libc::__WALL) } == -1 {
            if io::Error::last_os_error().kind() == io::ErrorKind::Interrupted {
                continue;
            }
            return;
        }
        if !libc::WIFSTOPPED(status) || events.send(Event::Stopped(status)).is_err() {
            return;
        }

        let is_signal = status >> 16 == 0;
        if !is_signal || is_fault_signal(status) {
            return;
        }
    }
}

fn thread() -> std::thread::Builder {
    std::thread::Builder::new().name("survivors".into()).stack_size(256 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_of_too_many_tracers_is_ended() {
        let add = |_| {
            let (sender, events) = sync_channel(2);
            let sender = Arc::new(sender);
            register_tracer(&sender);
            (sender, events)
        };
        let mut tracers: Vec<_> = (0..TRACED_MAX).map(add).collect();
        tracers.pop();
        tracers.extend((0..2).map(add));
        let ended: Vec<usize> = (0..tracers.len()).filter(|nth| tracers[*nth].1.try_recv().is_ok()).collect();
        assert_eq!(ended, [0]);
    }
}
