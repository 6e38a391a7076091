//! Tells the user of the demo what it is waiting for. Tests do not turn this on, and stay silent.

use parking_lot::Mutex;
use std::{
    cell::Cell,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// A shorter wait is not reported.
const FIRST_REPORT: Duration = Duration::from_secs(3);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

static CURRENT: Mutex<Option<Wait>> = Mutex::new(None);

thread_local! {
    /// Only the thread that runs the steps reports its waits. The clients of a load wait all the time.
    static IS_REPORTED: Cell<bool> = const { Cell::new(false) };
}

struct Wait {
    what: String,
    start: Instant,
    next_report: Duration,
}

impl Wait {
    fn new(what: &str) -> Self {
        Self { what: what.to_owned(), start: Instant::now(), next_report: FIRST_REPORT }
    }

    /// The line to print after this much waiting, if one is due.
    fn report(&mut self, waited: Duration) -> Option<String> {
        if waited < self.next_report {
            return None;
        }
        self.next_report = waited + REPORT_INTERVAL;
        Some(format!("   … waiting for {} ({} s)", self.what, waited.as_secs()))
    }
}

/// From now on, prints what the calling thread waits for whenever a wait takes more than a few seconds.
pub fn report_waits() {
    IS_REPORTED.set(true);
    thread::spawn(|| {
        loop {
            thread::sleep(CHECK_INTERVAL);
            if let Some(wait) = CURRENT.lock().as_mut()
                && let Some(line) = wait.report(wait.start.elapsed())
            {
                println!("{line}");
            }
        }
    });
}

/// A wait, which ends when this value is dropped.
#[must_use]
pub struct Waiting {
    is_outermost: bool,
}

impl Waiting {
    /// Begins a wait; `what` completes "waiting for". A wait within another one is not reported.
    pub fn begin(what: &str) -> Self {
        let is_outermost = IS_REPORTED.get() && CURRENT.lock().is_none();
        if is_outermost {
            *CURRENT.lock() = Some(Wait::new(what));
        }
        Self { is_outermost }
    }

    pub(crate) fn for_command(command: &Command) -> Self {
        Self::begin(&format!("`{}` to finish", short_name(command)))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.is_outermost {
            *CURRENT.lock() = None;
        }
    }
}

/// The program and its subcommand, without a wrapper around `holdfast`. Other arguments may be secrets.
fn short_name(command: &Command) -> String {
    let words: Vec<&Path> =
        [command.get_program()].into_iter().chain(command.get_args()).map(Path::new).collect();
    let start = words.iter().position(|word| word.ends_with("holdfast")).unwrap_or(0);
    let program = words[start].file_name().unwrap_or_default().to_string_lossy();
    let subcommand = words[start + 1..]
        .iter()
        .take(2)
        .map_while(|word| word.to_str().filter(|word| word.bytes().all(|byte| byte.is_ascii_lowercase())));
    subcommand.fold(program.into_owned(), |name, word| name + " " + word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_wait_is_reported_repeatedly() {
        let mut wait = Wait::new("the edge");
        let reported = (0..30).filter(|seconds| wait.report(Duration::from_secs(*seconds)).is_some());
        assert_eq!(reported.collect::<Vec<_>>(), [3, 13, 23]);
    }

    #[test]
    fn command_is_named_without_wrapper_and_flags() {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", "h0", "/usr/bin/holdfast", "join", "--token", "secret"]);
        assert_eq!(short_name(&command), "holdfast join");
    }
}
