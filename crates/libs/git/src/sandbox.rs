//! Runs a program that talks to a stranger's server.
//!
//! It gets no variable of this process, and runs as `nobody`, in a group of its own, if this process is root. Landlock hides all
//! files but the system's programs and its own folder, where the kernel has Landlock. Its whole process group ends with the call.

use landlock::{
    ABI, Access as _, AccessFs, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, path_beneath_rules,
};
use rustix::process::{Pid, Signal};
use std::{
    fs::{File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Output, Stdio},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    process::{Child, Command},
};

/// The user of the program, if this process is root. It must be one that `ssh` finds in `/etc/passwd`.
pub const NOBODY: u32 = 65534;
/// Its group. Only a process with the same user and the same group can read the variables, the open files or the memory of
/// another (`ptrace(2)`, "Ptrace access mode checking"). Other programs run as `nobody` too, so this is a group that neither
/// Debian nor systemd gives out (Debian Policy 9.2.2, <https://systemd.io/UIDS-GIDS/>).
const GROUP: u32 = 65531;
/// The most output that is read. It is enough to list 50,000 branches.
const OUTPUT_BYTES_MAX: u64 = 4 << 20;
/// What programs need to start, to find hosts and to check certificates.
const READABLE: &str = "/usr /bin /lib /lib64 /proc /dev/urandom /etc/ld.so.cache /etc/ssl/certs /etc/ssl/openssl.cnf \
    /etc/pki /etc/gnutls /etc/passwd /etc/nsswitch.conf /etc/hosts /etc/resolv.conf";

/// Kills a process group when it is dropped.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _has_ended = rustix::process::kill_process_group(leader, Signal::KILL);
        }
    }
}

/// A command for [`run`]: a script of the shell, whose arguments follow.
pub(crate) fn shell(script: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-ec", script, "sh"]).env_clear().env("PATH", "/usr/bin:/bin").env("HOME", "/nonexistent");
    command
}

/// Runs a command to its end, in `folder` if it may write files. Its standard input is a file in memory with `secret`.
pub(crate) async fn run(mut command: Command, folder: Option<&Path>, secret: &str) -> io::Result<Output> {
    let mut input = File::from(rustix::fs::memfd_create("secret", rustix::fs::MemfdFlags::CLOEXEC)?);
    input.write_all(secret.as_bytes())?;
    input.set_permissions(Permissions::from_mode(0o400))?;

    if rustix::process::geteuid().is_root() {
        std::os::unix::fs::fchown(&input, Some(NOBODY), None)?;
        command.uid(NOBODY).gid(GROUP);
    }
    command.current_dir(folder.unwrap_or(Path::new("/"))).process_group(0);
    command.stdin(input).stdout(Stdio::piped()).stderr(Stdio::piped());

    let mut child = spawn_restricted(&mut command, folder)?;
    let _group = Group(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    Ok(Output { status: child.wait().await?, stdout, stderr })
}

/// Starts a command under Landlock. This takes a thread of its own, because Landlock restricts the calling thread for
/// good.
fn spawn_restricted(command: &mut Command, folder: Option<&Path>) -> io::Result<Child> {
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            restrict(folder).map_err(io::Error::other)?;
            let _entered = runtime.enter();
            command.spawn()
        });
        thread.join().expect("it does not panic")
    })
}

fn restrict(folder: Option<&Path>) -> Result<(), landlock::RulesetError> {
    let abi = ABI::V3;
    Ruleset::default()
        .handle_access(AccessFs::from_all(abi))?
        .create()?
        .add_rules(path_beneath_rules(READABLE.split(' '), AccessFs::from_read(abi)))?
        .add_rules(path_beneath_rules(
            folder.into_iter().chain([Path::new("/dev/null")]),
            AccessFs::from_all(abi),
        ))?
        .restrict_self()
        .map(drop)
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    pipe.expect("it is piped").take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await?;
    if bytes.len() as u64 == OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("its output has more than {} MiB", OUTPUT_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn program_reads_its_secret_and_no_file_of_this_process() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "private").expect("written");
        let mut command = shell(r#"cat /proc/$$/fd/0 "$1""#);
        command.arg(file.path());
        let output = run(command, None, "key").await.expect("it runs");
        assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &b"key"[..]));
    }

    #[tokio::test]
    async fn other_processes_of_nobody_cannot_read_its_variables_or_its_secret() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let folder = tempfile::tempdir().expect("a folder");
        std::os::unix::fs::chown(folder.path(), Some(NOBODY), None).expect("given away");

        let mut command = shell("echo $$ >id; mv id started; while [ ! -e done ]; do sleep 0.02; done");
        command.env("TOKEN", "token");
        let look = async {
            let id = loop {
                match std::fs::read_to_string(folder.path().join("started")) {
                    Ok(id) => break id.trim().to_owned(),
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
                }
            };

            let mut other = Command::new("cat");
            other
                .uid(NOBODY)
                .gid(NOBODY)
                .args(["comm", "environ", "fd/0"].map(|file| format!("/proc/{id}/{file}")));
            let seen = other.output().await.expect("it runs").stdout;
            std::fs::write(folder.path().join("done"), "").expect("written");
            seen
        };

        let (ran, seen) = tokio::join!(run(command, Some(folder.path()), "key"), look);
        assert!(ran.expect("it runs").status.success());
        assert_eq!(String::from_utf8_lossy(&seen), "sh\n");
    }

    #[tokio::test]
    async fn endless_output_is_an_error() {
        assert!(run(shell("yes"), None, "").await.is_err());
    }
}
