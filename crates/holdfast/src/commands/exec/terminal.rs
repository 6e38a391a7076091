//! The local terminal during a session: in raw mode, so that the one in the instance handles all keys.

use super::local;
use crate::failure::Failure;
use futures_util::future::select_all;
use holdfast_api::exec::{Frame, Sender, Size, Terminal};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, IsTerminal as _};
use tokio::signal::unix::{SignalKind, signal};

/// The size of a terminal that reports none.
const DEFAULT_SIZE: Size = Size { rows: 24, columns: 80 };

/// The terminal, if all three standard streams are on one: it would change binary data, and mix errors into the output.
pub fn current() -> Option<Terminal> {
    let is_there = io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    is_there
        .then(|| Terminal { term: std::env::var("TERM").unwrap_or_else(|_| "xterm".into()), size: size() })
}

fn size() -> Size {
    let size = tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
    size.map_or(DEFAULT_SIZE, |size| Size { rows: size.ws_row, columns: size.ws_col })
}

/// Runs a session, and sends it each size other than the one that it `has`. A signal ends it with 128 + its number.
pub async fn in_raw_mode(
    mut has: Size,
    sender: &Sender,
    session: impl Future<Output = Result<u8, Failure>>,
) -> Result<u8, Failure> {
    let listen = |kind| signal(kind).map_err(|error| local("handle signals", &error));
    let mut resized = listen(SignalKind::window_change())?;
    let mut signals = Vec::new();
    for number in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM] {
        let mut signal = listen(SignalKind::from_raw(number))?;
        signals.push(Box::pin(
            async move { signal.recv().await.map_or(super::FAILED, |()| 128 + number as u8) },
        ));
    }
    crate::interrupt::leave_to_caller();
    let _raw = RawMode::enter().map_err(|error| local("set up the terminal", &error))?;
    let resize = async {
        loop {
            if std::mem::replace(&mut has, size()) != has {
                sender.send(Frame::Resize(has)).await;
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
