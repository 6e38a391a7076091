//! What the command line shows on a terminal, and the pseudo-terminal that tests run it on.

mod daily_commands;
mod deploy_progress;
mod escapes;

use holdfast_testkit::{cluster::TIMEOUT, wait_for};
use rustix::termios;
use std::{
    fs::File,
    io::{Read as _, Write as _},
    os::{
        fd::{FromRawFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    process::{Child, Command},
    sync::{Arc, Mutex},
    thread::JoinHandle,
};

/// The CLI running on its own pseudo-terminal.
pub struct Terminal {
    child: Child,
    keys: File,
    /// Bytes, because a read may end within a character.
    shown: Arc<Mutex<Vec<u8>>>,
    screen: JoinHandle<()>,
}

/// Opens a pseudo-terminal and returns its master and slave.
fn open_pty() -> (OwnedFd, OwnedFd) {
    let mut near = 0;
    let mut far = 0;
    let none = std::ptr::null_mut();
    // SAFETY: both pointers refer to local integers, and the other arguments may be null.
    let opened = unsafe { libc::openpty(&mut near, &mut far, none, none.cast(), none.cast()) };
    assert_eq!(opened, 0, "a terminal");
    // SAFETY: both were just opened and have no other owner.
    unsafe { (OwnedFd::from_raw_fd(near), OwnedFd::from_raw_fd(far)) }
}

impl Terminal {
    pub fn of(mut command: Command) -> Self {
        let (near, far) = open_pty();
        let copy = || far.try_clone().expect("a descriptor");
        command.stdin(copy()).stdout(copy()).stderr(copy());
        // SAFETY: the closure only makes system calls that are safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                if libc::setsid() < 0 || libc::ioctl(0, libc::TIOCSCTTY, 0) < 0 {
                    return Err(std::io::Error::last_os_error());
                }
                Ok(())
            });
        }
        let child = command.spawn().expect("the program runs");
        drop(command);
        drop(far);
        let keys = File::from(near);
        let mut screen = keys.try_clone().expect("a descriptor");
        let shown = Arc::<Mutex<Vec<u8>>>::default();
        let to = Arc::clone(&shown);
        let screen = std::thread::spawn(move || {
            let mut piece = [0; 1024];
            // Reading ends when the last writer closes the terminal.
            while let Ok(count @ 1..) = screen.read(&mut piece) {
                to.lock().expect("no panic").extend_from_slice(&piece[..count]);
            }
        });
        Self { child, keys, shown, screen }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn is_raw(&self) -> bool {
        !termios::tcgetattr(&self.keys).expect("a terminal").local_modes.contains(termios::LocalModes::ICANON)
    }

    pub fn resize(&self, rows: u16, columns: u16) {
        let size = termios::Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        termios::tcsetwinsize(&self.keys, size).expect("a terminal");
    }

    pub fn shows(&self, words: &str) {
        wait_for(words, TIMEOUT, || self.shown().contains(words).then_some(()))
            .unwrap_or_else(|error| panic!("{error}: {}", self.shown()));
    }

    fn shown(&self) -> String {
        String::from_utf8_lossy(&self.shown.lock().expect("no panic")).into_owned()
    }

    pub fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("a terminal takes keys");
    }

    /// Waits for the exit and for `words` in the output. Returns the exit code.
    pub fn ends(mut self, words: &str) -> i32 {
        let status = self.child.wait().expect("it ends");
        self.shows(words);
        status.code().unwrap_or(-1)
    }

    /// Waits for the exit. Returns the exit code and all output.
    pub fn ended(mut self) -> (i32, String) {
        let status = self.child.wait().expect("it ends");
        self.screen.join().expect("no panic");
        let shown = String::from_utf8_lossy(&self.shown.lock().expect("no panic")).into_owned();
        (status.code().unwrap_or(-1), shown)
    }
}
