//! The local terminal during a session: in raw mode, so that the one in the instance handles all keys.

use super::io_failure;
use crate::failure::Failure;
use futures_util::future::select_all;
use holdfast_api::exec::{Frame, Sender, Size, Terminal};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, IsTerminal as _};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The size of a terminal that reports none.
const DEFAULT_SIZE: Size = Size { rows: 24, columns: 80 };

/// The terminal, if all three standard streams are on one: it would change binary data, and mix errors into the output.
pub fn current() -> Option<Terminal> {
    let is_on_terminal =
        io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    if !is_on_terminal {
        return None;
    }
    let term = std::env::var("TERM").unwrap_or_else(|_| "xterm".into());
    Some(Terminal { term, size: size() })
}

fn size() -> Size {
    match tcgetwinsize(io::stdout()) {
        Ok(size) if size.ws_row > 0 && size.ws_col > 0 => Size { rows: size.ws_row, columns: size.ws_col },
        _ => DEFAULT_SIZE,
    }
}

/// Runs a session with the terminal in raw mode, and tells the session when the size differs from `sent_size`.
/// A signal ends the session with the exit code 128 + its number.
pub async fn in_raw_mode(
    mut sent_size: Size,
    sender: &Sender,
    session: impl Future<Output = Result<u8, Failure>>,
) -> Result<u8, Failure> {
    let mut resized = listen(SignalKind::window_change())?;
    let mut signals = Vec::new();
    for number in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
        let signal = listen(SignalKind::from_raw(number))?;
        signals.push(Box::pin(exit_code_on(signal, number)));
    }
    crate::interrupt::leave_to_caller();

    let _raw = RawMode::enter().map_err(|error| io_failure("set up the terminal", &error))?;
    let resize = async {
        loop {
            let current_size = size();
            if current_size != sent_size {
                sent_size = current_size;
                sender.send(Frame::Resize(current_size)).await;
            }
            resized.recv().await;
        }
    };

    tokio::select! {
        ended = session => ended,
        (code, ..) = select_all(signals) => Ok(code),
        never = resize => never,
    }
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| io_failure("handle signals", &error))
}

/// Waits for a signal, and returns the exit code of a process that it has ended.
async fn exit_code_on(mut signal: Signal, number: i32) -> u8 {
    match signal.recv().await {
        Some(()) => 128 + number as u8,
        None => super::FAILED,
    }
}

/// Restores the terminal when it is dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> io::Result<Self> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _terminal_is_gone = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
