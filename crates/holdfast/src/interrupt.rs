//! Ctrl-C and SIGTERM during a command: the message and the exit code say what is known at that moment.
//!
//! A write without an answer may have been executed, and only its request id can tell. At a prompt nothing was done. Only
//! commands that have called [`set_failure`] handle these signals; any other ends as usual.

use crate::{failure::Failure, output::Form};
use rustix::process::{getpid, getppid};
use std::sync::{
    Mutex, MutexGuard, Once, PoisonError,
    atomic::{AtomicBool, Ordering},
    mpsc::{SyncSender, sync_channel},
};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

/// How an interruption is reported at this moment.
static PENDING_FAILURE: Mutex<Option<(Failure, Form)>> = Mutex::new(None);
/// The exit code of a process that Ctrl-C has ended, by the convention of shells.
const INTERRUPTED: i32 = 128 + 2;
static HANDLER: Once = Once::new();
static IS_LEFT_TO_CALLER: AtomicBool = AtomicBool::new(false);

fn pending_failure() -> MutexGuard<'static, Option<(Failure, Form)>> {
    PENDING_FAILURE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From now on an interruption is reported as this failure.
pub fn set_failure(failure: Failure, form: Form) {
    *pending_failure() = Some((failure, form));
    HANDLER.call_once(|| {
        let (ready, installed) = sync_channel(1);
        let _thread = std::thread::Builder::new().name("signals".to_owned()).spawn(|| handle(ready));
        // The other end is dropped when the handler is installed, or cannot be.
        let _ready = installed.recv();
    });
}

/// From now on an interruption ends the process without a message.
pub fn clear_failure() {
    *pending_failure() = None;
}

/// From now on the caller handles these signals, because it has to clean up.
pub fn leave_to_caller() {
    IS_LEFT_TO_CALLER.store(true, Ordering::Relaxed);
}

/// Sends a child SIGTERM when this process dies, so that it does not keep running unsupervised. Only Linux can.
pub fn stop_with_parent(command: &mut Command) {
    let parent = getpid();
    // SAFETY: between fork and exec only system calls are made, and nothing is allocated.
    unsafe {
        command.pre_exec(move || {
            #[cfg(target_os = "linux")]
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?;
            if getppid() == Some(parent) { Ok(()) } else { Err(std::io::ErrorKind::Interrupted.into()) }
        });
    }
}

/// Waits for SIGINT or SIGTERM, then prints the failure that the running command has registered for this case, and
/// exits the process. `ready` is dropped as soon as the signal handlers are installed.
fn handle(ready: SyncSender<()>) {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    runtime.block_on(async {
        let interrupt = signal(SignalKind::interrupt());
        let terminate = signal(SignalKind::terminate());
        let (Ok(mut interrupt), Ok(mut terminate)) = (interrupt, terminate) else { return };
        drop(ready);
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    });

    // The running command may have chosen to handle the signal itself.
    if IS_LEFT_TO_CALLER.load(Ordering::Relaxed) {
        return;
    }

    // This guard is held until the exit, so the command can no longer change what is reported.
    let failure_guard = pending_failure();
    let Some((failure, form)) = failure_guard.as_ref() else { std::process::exit(INTERRUPTED) };

    // Lock stderr, so that a redraw of the progress display cannot erase the message.
    let _stderr = std::io::stderr().lock();

    // The cursor may be behind a prompt or a progress line, so start a new line.
    if form.is_text() {
        crate::output::note("");
    }
    let _reported = failure.report(*form);
    std::process::exit(i32::from(failure.exit));
}
