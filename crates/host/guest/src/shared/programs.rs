//! Which programs run in an instance.

/// The path of the init program in an instance. `/dev` is a tmpfs, so the image is not changed.
pub const INIT: &str = "/dev/init";

/// Whether a program is an init: one that must be process 1 (systemd, s6-overlay), or one with the same purpose as ours.
pub fn is_init(program: &str) -> bool {
    const PATHS: [&str; 4] = ["/init", "/sbin/init", "/usr/sbin/init", "/bin/init"];
    const NAMES: [&str; 9] = [
        "tini",
        "tini-static",
        "dumb-init",
        "catatonit",
        "docker-init",
        "systemd",
        "s6-svscan",
        "my_init",
        "runsvdir",
    ];
    PATHS.contains(&program) || NAMES.contains(&program.rsplit('/').next().unwrap_or_default())
}

/// Names of the main program of an instance: process 1 or, if that is an init, its first child.
pub fn of(pid: i32) -> Vec<String> {
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let first_child = children.split_whitespace().next().and_then(|child| child.parse().ok());
    let own_program = executable(pid);
    let has_init = is_init(&own_program) || own_program == INIT;
    let main = if has_init { first_child.unwrap_or(pid) } else { pid };

    let line = std::fs::read(format!("/proc/{main}/cmdline")).unwrap_or_default();
    let mut names = vec![file_name(&executable(main))];
    for word in line.split(|byte| *byte == 0).take(2) {
        // Some programs write a title over their arguments: "gunicorn: master [shop]".
        let word = String::from_utf8_lossy(word);
        names.push(file_name(word.split([':', ' ']).next().unwrap_or_default()));
    }
    names
}

/// Returns the path of the program that a process runs; empty if it cannot be read.
fn executable(pid: i32) -> String {
    let path = std::fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    path.to_string_lossy().into_owned()
}

fn file_name(path: &str) -> String {
    path.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Whether this status of `waitpid` is that of a traced process at a fault. Its tracer must then leave: a fault does not
/// kill a process 1 that is traced, which repeats the instruction for ever.
pub const fn is_fault_signal(status: i32) -> bool {
    matches!(status >> 8, libc::SIGSEGV | libc::SIGBUS | libc::SIGILL | libc::SIGFPE)
}

/// The name of a process, unless it has ended.
pub fn name(pid: i32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (before, after) = stat.rsplit_once(')')?;
    let is_dead = after.trim_start().starts_with(['Z', 'X']);
    if is_dead {
        return None;
    }
    let name = before.split_once('(').map_or(before, |(_, name)| name);
    Some(name.to_owned())
}
