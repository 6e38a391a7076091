//! Starts, watches and stops processes, with log and pid files.

use crate::{Failure, Outcome, Waiting};
use std::{
    fs::{self, File},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread::sleep,
    time::{Duration, Instant},
};

/// The shortest and the longest pause between checks.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// After this time, a wait spends a tenth of its time on checks instead of a quarter.
const LONG_WAIT: Duration = Duration::from_secs(1);

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes all waits fail after Ctrl-C or SIGTERM, so that the caller can clean up.
pub fn interrupt_on_signals() {
    extern "C" fn interrupt(_: libc::c_int) {
        INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGINT, libc::SIGTERM] {
        // SAFETY: the handler only stores to an atomic, which a signal handler may do.
        unsafe { libc::signal(signal, interrupt as *const () as libc::sighandler_t) };
    }
}

/// Whether Ctrl-C or SIGTERM has arrived since [`interrupt_on_signals`].
pub fn is_interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Waits for Ctrl-C or SIGTERM.
pub fn wait_for_interrupt() {
    while !is_interrupted() {
        sleep(PAUSE_MAX);
    }
}

/// Lets time pass on purpose; `what` completes "waiting for". Fails after Ctrl-C.
pub fn pause(what: &str, duration: Duration) -> Outcome {
    let start = Instant::now();
    wait_for(what, Duration::MAX, || (start.elapsed() >= duration).then_some(()))
}

/// Waits until `condition` returns a value. Fails after `timeout`, and after Ctrl-C.
pub fn wait_for<T>(what: &str, timeout: Duration, condition: impl FnMut() -> Option<T>) -> Outcome<T> {
    poll(what, timeout, &INTERRUPTED, condition)
}

/// As [`wait_for`], for a step of cleaning up, which must also finish after Ctrl-C.
pub(crate) fn wait_in_cleanup<T>(
    what: &str,
    timeout: Duration,
    condition: impl FnMut() -> Option<T>,
) -> Outcome<T> {
    poll(what, timeout, &AtomicBool::new(false), condition)
}

fn poll<T>(
    what: &str,
    timeout: Duration,
    interrupted: &AtomicBool,
    mut condition: impl FnMut() -> Option<T>,
) -> Outcome<T> {
    let _waiting = Waiting::begin(what);
    let start = Instant::now();
    loop {
        let check = Instant::now();
        if let Some(value) = condition() {
            return Ok(value);
        }
        if interrupted.load(Ordering::Relaxed) {
            return Err(Failure(format!("interrupted while waiting for: {what}")));
        }
        if start.elapsed() > timeout {
            return Err(Failure(format!(
                "timeout after {} s while waiting for: {what}",
                timeout.as_secs_f32()
            )));
        }
        // Many checks start a program. Without a longer pause, each waiting test would use a whole core.
        let factor = if start.elapsed() < LONG_WAIT { 3 } else { 9 };
        sleep((check.elapsed() * factor).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// The start time of a process in clock ticks. It identifies the process together with its id.
pub fn started(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of the program is in parentheses and can contain spaces.
    let fields: Vec<&str> = stat[stat.rfind(')')? + 2..].split(' ').collect();
    (fields.first() != Some(&"Z")).then(|| fields.get(19)?.parse().ok())?
}

/// Whether a process runs and is not a zombie.
pub fn alive(pid: u32) -> bool {
    started(pid).is_some()
}

/// Sends a signal to a process, if it still exists.
pub fn kill(pid: u32, signal: i32) {
    let pid = i32::try_from(pid).expect("the kernel's process ids fit");
    assert!(pid > 1, "refusing to signal a process group or init");
    // SAFETY: the system call takes no pointers, and the pid names a single process.
    unsafe { libc::kill(pid, signal) };
}

/// Identifies a process by its id and start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    pub pid: u32,
    pub started: u64,
}

impl Stamp {
    /// The current process with this id.
    pub fn of(pid: u32) -> Option<Self> {
        Some(Self { pid, started: started(pid)? })
    }

    /// Whether this process still runs.
    pub fn runs(self) -> bool {
        started(self.pid) == Some(self.started)
    }

    /// The process's CPU time so far, user plus system, with a resolution of 10 ms.
    ///
    /// # Panics
    /// It has ended.
    pub fn cpu_time(self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid)).ok().filter(|_| self.runs());
        let stat = stat.expect("it runs");
        let ticks = stat.rsplit(") ").next().expect("fields").split(' ').skip(11).take(2);
        Duration::from_millis(ticks.map(|ticks| ticks.parse::<u64>().expect("a number") * 10).sum())
    }

    /// Sends a signal if this process still runs.
    pub fn kill(self, signal: i32) {
        if self.runs() {
            kill(self.pid, signal);
        }
    }
}

/// A child with its log file and pid file; killed when dropped.
pub struct Process {
    name: String,
    child: Child,
    log: PathBuf,
    pid_file: PathBuf,
}

impl Process {
    /// Starts `command` with its output appended to `dir/logs/NAME.log` and its id in
    /// `dir/pids/NAME`.
    ///
    /// # Errors
    /// The program cannot be started, or its files cannot be made.
    pub fn start(dir: &Path, name: &str, command: &mut Command) -> Outcome<Self> {
        let fail = |error| Failure::new(format!("start {name} ({command:?})"), error);
        let logs = dir.join("logs");
        let pids = dir.join("pids");
        fs::create_dir_all(&logs).and_then(|()| fs::create_dir_all(&pids)).map_err(fail)?;
        let log = logs.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log).map_err(fail)?;
        let other = file.try_clone().map_err(fail)?;
        let child = match command.stdin(Stdio::null()).stdout(file).stderr(other).spawn() {
            Ok(child) => child,
            Err(error) => return Err(Failure::new(format!("start {name} ({command:?})"), error)),
        };
        let pid_file = pids.join(name);
        let stamp = format!("{} {}\n", child.id(), started(child.id()).unwrap_or_default());
        let process = Self { name: name.to_owned(), child, log, pid_file };
        fs::write(&process.pid_file, stamp)
            .map_err(|error| Failure::new(format!("write {}", process.pid_file.display()), error))?;
        Ok(process)
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The path of its log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The process's exit status, if it has ended.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// The end of its output, for messages.
    pub fn log_tail(&self) -> String {
        let text = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).into_owned();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    /// Whether SIGSTOP has taken effect in all threads. A SIGCONT that is sent earlier is lost.
    ///
    /// The kernel hands the signal to one thread, and the others go on until that thread gets a core.
    pub fn is_stopped(&self) -> bool {
        let Ok(threads) = std::fs::read_dir(format!("/proc/{}/task", self.pid())) else { return false };
        for thread in threads.flatten() {
            let stat = std::fs::read_to_string(thread.path().join("stat"));
            if stat.is_ok_and(|stat| !stat.contains(") T ")) {
                return false;
            }
        }
        true
    }

    /// Kills and reaps it.
    pub fn kill_hard(mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }

    /// Sends SIGTERM, and SIGKILL after `grace`. Returns its exit status.
    ///
    /// # Errors
    /// The child cannot be waited for.
    pub fn terminate(mut self, grace: Duration) -> Outcome<ExitStatus> {
        kill(self.pid(), libc::SIGTERM);
        let name = self.name.clone();
        if let Ok(status) = wait_in_cleanup(&format!("{name} to end"), grace, || self.ended()) {
            return Ok(status);
        }
        self.child.kill().ok();
        self.child.wait().map_err(|error| Failure::new(format!("wait for {name}"), error))
    }

    /// Waits until `condition` returns a value.
    ///
    /// # Errors
    /// The process exits, or the timeout expires. The message includes the end of its log.
    pub fn wait_until<T>(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut() -> Option<T>,
    ) -> Outcome<T> {
        let _waiting = Waiting::begin(&format!("{}: {what}", self.name));
        let start = Instant::now();
        loop {
            if let Some(value) = condition() {
                return Ok(value);
            }
            let end = self.ended();
            if end.is_some() || start.elapsed() > timeout {
                let how = end.map_or("is too slow".to_owned(), |status| {
                    status
                        .signal()
                        .map_or(format!("ended ({status})"), |signal| format!("was killed ({signal})"))
                });
                let name = &self.name;
                let tail = self.log_tail();
                return Err(Failure(format!("{name} {how}, waiting for {what}; its log ends:\n{tail}")));
            }
            sleep(PAUSE_MIN);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.ended().is_none() {
            self.child.kill().ok();
            self.child.wait().ok();
        }
        fs::remove_file(&self.pid_file).ok();
    }
}
