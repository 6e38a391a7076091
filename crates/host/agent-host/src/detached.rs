//! Starts processes that keep running when the agent or its service ends.
//!
//! A service manager stops all processes in the control group of a service (systemd's default, `KillMode=control-group`), and
//! Ctrl-C in a terminal stops a whole session. So these processes get their own control group and session. They also do not
//! inherit open files, ignored signals and environment variables of the agent.

use crate::cgroup;
use rustix::fs::{Mode, OFlags};
use std::{
    ffi::OsStr,
    fs::File,
    io,
    io::Write as _,
    path::{Path, PathBuf},
    sync::OnceLock,
};
use tokio::process::Command;

/// The control group of these processes, at the top of each hierarchy. It has no limits. All agents of a machine share it.
const GROUP: &str = "holdfast-detached";

/// A command for a process that keeps running when the agent ends. Its environment has only `PATH`, it has default signal
/// handlers, and inherits only the standard streams and files that a later `pre_exec` keeps open.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    if let Some(path) = std::env::var_os("PATH") {
        command.env("PATH", path);
    }
    let groups = groups();
    // SAFETY: between fork and exec only system calls are made, and nothing is allocated or freed.
    unsafe {
        command.pre_exec(move || {
            for mut group in &groups {
                // Zero means the calling process. An error here must not prevent the start of an instance.
                let _ = group.write(b"0");
            }
            detach()
        })
    };
    command
}

/// The hierarchies are looked up until they are found once, because the table of mounts grows with every instance.
fn roots() -> &'static [PathBuf] {
    static ROOTS: OnceLock<Vec<PathBuf>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return roots;
    }
    let roots = cgroup::roots();
    if roots.is_empty() { &[] } else { ROOTS.get_or_init(|| roots) }
}

/// The lists of processes of [`GROUP`], one for each hierarchy, open for writing.
fn groups() -> Vec<File> {
    let opened: Vec<_> = roots().iter().map(|root| open_group(root)).collect();
    if let Some(Err(error)) = opened.iter().find(|opened| opened.is_err()) {
        tracing::warn!(%error, "cannot leave the control group of the service: stop it with KillMode=process");
    }
    opened.into_iter().flatten().collect()
}

/// Makes [`GROUP`] in one hierarchy unless it exists, and opens its list of processes.
fn open_group(root: &Path) -> io::Result<File> {
    let dir = root.join(GROUP);
    match std::fs::create_dir(&dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => File::options().write(true).open(dir.join("cgroup.procs")),
    }
}

/// Detaches a new process from the agent. Called between fork and exec.
pub fn detach() -> io::Result<()> {
    rustix::process::setsid()?;
    for signal in 1..=libc::SIGRTMAX() {
        // SAFETY: the default action needs no handler. This fails for numbers that the C library reserves.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
    // SAFETY: nothing is closed before the new program starts. Kernels before 5.11 do not support this.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    // The agent disables huge pages, which a database may need.
    let _ = rustix::thread::disable_transparent_huge_pages(false);
    // The service may be protected from the out-of-memory killer. Instances are not.
    if let Ok(score) = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty()) {
        let _ = rustix::io::write(&score, b"0");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd as _;

    /// In a control group as a service has it, with a signal ignored and a descriptor left open.
    #[tokio::test]
    async fn a_detached_process_inherits_nothing_from_the_service() {
        let service = format!("holdfast-test-{}", std::process::id());
        let joined = |group: &str, pid: u32| {
            for root in cgroup::roots() {
                let dir = root.join(group);
                std::fs::create_dir_all(&dir).expect("a control group; this test runs as root");
                std::fs::write(dir.join("cgroup.procs"), pid.to_string()).expect("moved");
            }
        };
        let leak = File::open("/dev/null").expect("it is there");
        // SAFETY: plain system calls on a descriptor and a signal of this test.
        unsafe {
            libc::fcntl(leak.as_raw_fd(), libc::F_SETFD, 0);
            libc::signal(libc::SIGUSR2, libc::SIG_IGN);
        }
        joined(&service, std::process::id());
        rustix::thread::disable_transparent_huge_pages(true).expect("it may");
        let script =
            "cat /proc/self/cgroup /proc/self/status; ls /proc/$$/fd; ps -o sid= -p $$; echo $$; env";
        let mut by_hand = std::process::Command::new("sh");
        let usual = by_hand.args(["-c", script]).output().expect("a shell");
        let own = command("sh").args(["-c", script]).output().await.expect("a shell");
        joined("", std::process::id());
        for root in cgroup::roots() {
            std::fs::remove_dir(root.join(&service)).expect("nothing is left in the service");
        }
        let [usual, own] = [usual, own].map(|output| String::from_utf8(output.stdout).expect("text"));
        let ignored = |text: &str| {
            let mask = text.lines().find_map(|line| line.strip_prefix("SigIgn:\t")).expect("a signal mask");
            u64::from_str_radix(mask, 16).expect("a mask") & 1 << (libc::SIGUSR2 - 1) != 0
        };
        let descriptor = leak.as_raw_fd().to_string();
        let leaked = |text: &str| text.lines().any(|line| line == descriptor);
        assert!(usual.contains(&service) && ignored(&usual) && leaked(&usual), "a plain child: {usual}");
        assert!(own.contains(GROUP), "{own}");
        assert!(!own.contains(&service) && !ignored(&own) && !leaked(&own), "{own}");
        assert!(own.contains(GROUP), "{own}");
        assert!(usual.contains("THP_enabled:\t0") && own.contains("THP_enabled:\t1"), "{own}");
        assert!(own.contains("SigBlk:\t0000000000000000") && !own.contains("CARGO"), "{own}");
    }
}
