//! The CLI interrupted at a prompt, or while it waits for a response.

use crate::operators::{loopback_cluster::LoopbackCluster, proxy::Proxy};
use holdfast_api::RequestVerdict;
use holdfast_rt::Failpoint::*;
use holdfast_testkit::cluster::ledger::new_request_id;
use holdfast_testkit::cluster::{TIMEOUT, wait_output, wait_until};
use holdfast_testkit::{kill, wait_for};
use holdfast_types::RequestId;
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
    shown: Arc<Mutex<String>>,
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
        let shown = Arc::<Mutex<String>>::default();
        let to = Arc::clone(&shown);
        let screen = std::thread::spawn(move || {
            let mut piece = [0; 1024];
            // Reading ends when the last writer closes the terminal.
            while let Ok(count @ 1..) = screen.read(&mut piece) {
                to.lock().expect("no panic").push_str(&String::from_utf8_lossy(&piece[..count]));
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
        self.shown.lock().expect("no panic").clone()
    }

    pub fn types(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("a terminal takes keys");
    }

    /// Waits for the exit and for `words` in the output. Returns the exit code.
    fn ends(mut self, words: &str) -> i32 {
        let status = self.child.wait().expect("it ends");
        self.shows(words);
        status.code().unwrap_or(-1)
    }

    /// Waits for the exit. Returns the exit code and all output.
    pub fn ended(mut self) -> (i32, String) {
        let status = self.child.wait().expect("it ends");
        self.screen.join().expect("no panic");
        let shown = self.shown.lock().expect("no panic").clone();
        (status.code().unwrap_or(-1), shown)
    }
}

/// Starts the removal of a member, and waits for its prompt.
fn remove(cluster: &LoopbackCluster, proxy: &Proxy, id: RequestId) -> Terminal {
    let id = id.to_string();
    let line =
        ["cluster", "remove", "ghost", "--reason", "sold", "--request-id", &id, "--server", &proxy.url];
    let terminal = Terminal::of(cluster.command(0, &line));
    terminal.shows("Type yes to");
    terminal
}

#[test]
fn fm_o7_interrupt_at_prompt_changes_nothing() {
    let cluster = LoopbackCluster::of(1);
    cluster.add_offline_member("ghost");
    let proxy = cluster.proxy();
    let before = cluster.events_by_request(0);
    let id = new_request_id();
    // Ctrl-C, Ctrl-D, and an answer other than "yes".
    for keys in ["\x03", "\x04", "y\n"] {
        let mut terminal = remove(&cluster, &proxy, id);
        terminal.types(keys);
        assert_eq!(terminal.ends("nothing was done"), 5, "{keys:?}");
    }
    // SIGTERM from another process.
    let terminal = remove(&cluster, &proxy, id);
    kill(terminal.child.id(), libc::SIGTERM);
    assert_eq!(terminal.ends("interrupted; nothing was done"), 5);
    // The terminal hangs up.
    let mut terminal = remove(&cluster, &proxy, id);
    kill(terminal.child.id(), libc::SIGHUP);
    terminal.child.wait().expect("it ends");
    drop(terminal);
    // The same applies to a y/N prompt.
    for (keys, words) in
        [("\x03", "interrupted; nothing was sent"), ("\x04", "not confirmed; nothing was sent")]
    {
        let mut terminal =
            Terminal::of(cluster.command(0, &["rollback", "--app", "shop", "--server", &proxy.url]));
        terminal.shows("[y/N]");
        terminal.types(keys);
        assert_eq!(terminal.ends(words), 5, "{keys:?}");
    }
    assert_eq!(proxy.writes(), Vec::<String>::new(), "nothing but explanations were asked for");
    assert_eq!(cluster.events_by_request(0), before);
    assert!(cluster.has_member(0, "ghost") && !cluster.state(0, id).is_final);
    // Confirming executes it.
    let mut terminal = remove(&cluster, &proxy, id);
    terminal.types("yes\n");
    assert_eq!(terminal.ends("is no longer a member"), 0);
    assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
}

#[test]
fn fm_o3_interrupt_while_waiting_prints_lookup_hint() {
    let cluster = LoopbackCluster::of(1);
    let line = ["tokens", "create", "ci", "--role", "viewer"];
    for json in [false, true] {
        cluster.arm_to_stop(0, WriteReceived);
        let more: &[&str] = if json { &["--json"] } else { &[] };
        let child = cluster.spawn_cli(0, &[&line[..], more].concat());
        cluster.wait_stopped(0);
        kill(child.id(), libc::SIGINT);
        let output = wait_output(child);
        cluster.signal(0, libc::SIGCONT);
        assert_eq!((output.code, output.stdout.as_str()), (7, ""), "{output:?}");
        let id = if json {
            let problem: serde_json::Value = serde_json::from_str(&output.stderr).expect("one object");
            assert_eq!(problem["outcome"], "unknown", "{problem}");
            problem["request_id"].as_str().expect("an id").to_owned()
        } else {
            let first = output.stderr.lines().next().unwrap_or_default();
            first.strip_prefix("request ").expect("the id is printed first").to_owned()
        };
        assert!(output.stderr.contains(&format!("holdfast requests show {id}")), "{output:?}");
        let id: RequestId = id.parse().expect("an id");
        wait_until("a verdict", || cluster.state(0, id).is_final);
        assert_eq!(cluster.verdict(0, id), RequestVerdict::Executed);
        assert_eq!(cluster.effects(0, id), ["token.created"]);
    }
}
