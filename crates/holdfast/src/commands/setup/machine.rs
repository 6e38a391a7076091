//! Runs the steps of `packaging/installer/setup.sh` as root, through the user's own `ssh` or on this machine.
//!
//! A script and its arguments go through standard input, so no secret appears in a command line. The shell reads all of
//! the script before it runs any of it, so a connection that is cut never runs half a command.

use super::args::SetupArgs;
use crate::{failure::Failure, files, output, password, prompt};
use holdfast_api::{Code, shell::quoted};
use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Seek as _},
    net::{IpAddr, ToSocketAddrs as _},
    path::Path,
    process::{Command, Output, Stdio},
};

const STEPS: &str = concat!(
    include_str!("../../../../../packaging/installer/release.sh"),
    include_str!("../../../../../packaging/installer/packages.sh"),
    include_str!("../../../../../packaging/installer/setup.sh"),
);
/// The exit code of `ssh` for its own failures.
const SSH_FAILED: i32 = 255;
/// All steps share one connection, so a passphrase is asked for once. A dead connection is noticed within a minute.
const SSH_DEFAULTS: [&str; 7] = [
    "ControlMaster=auto",
    "ControlPersist=120",
    "ConnectTimeout=30",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
];
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// How many of the last lines of an error are shown.
const ERROR_LINES: usize = 12;
/// Where the steps expect uploaded packages.
const INCOMING: &str = "/var/lib/holdfast-installer/incoming";
pub const RUN_AGAIN: &str = "correct that, and run the same command again";

/// The machine that is set up.
pub struct Machine {
    /// What messages call it.
    pub name: String,
    ssh: Option<Ssh>,
    sudo: Sudo,
}

struct Ssh {
    options: Vec<OsString>,
    destination: String,
    /// Holds the socket of the shared connection.
    _dir: tempfile::TempDir,
}

enum Sudo {
    Unused,
    WithoutPassword,
    WithPassword(String),
}

/// The output of a step: lines of the form `NAME=VALUE`, between which a login script may have printed others.
pub struct StepOutput(pub String);

impl StepOutput {
    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        let values = self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='));
        values.filter(|value| !value.is_empty())
    }

    pub fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).next()
    }

    pub fn has(&self, name: &'static str) -> bool {
        self.get(name).is_some()
    }
}

impl Ssh {
    fn new(destination: &str, args: &SetupArgs) -> io::Result<Self> {
        // The path of a socket is short, and the temporary directory of macOS is not.
        let dir = tempfile::Builder::new().prefix("holdfast").tempdir_in("/tmp")?;
        let socket = format!("ControlPath={}/ssh", dir.path().display());

        // The first value of an option counts, so the user's come before the defaults.
        let mut settings = vec![socket.as_str()];
        settings.extend(args.ssh_options.iter().map(String::as_str));
        settings.extend(SSH_DEFAULTS);

        let mut options: Vec<OsString> = Vec::new();
        for setting in settings {
            options.extend(["-o".into(), setting.into()]);
        }
        if let Some(port) = args.port {
            options.extend(["-p".into(), port.to_string().into()]);
        }
        if let Some(file) = &args.identity {
            options.extend(["-i".into(), file.into()]);
        }
        Ok(Self { options, destination: destination.to_owned(), _dir: dir })
    }

    fn command(&self, flags: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(&self.options).args(flags).arg("--").arg(&self.destination);
        command
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _ends_by_itself_otherwise = self.command(&["-O", "exit"]).output();
    }
}

impl Machine {
    /// Connects to the machine over SSH, or uses this machine if `args` name no destination. Also finds out whether
    /// commands need `sudo`. This changes nothing on the machine.
    pub fn connect(args: &SetupArgs) -> Result<Self, Failure> {
        let destination = args.destination.as_deref();
        let ssh = match destination.map(|destination| Ssh::new(destination, args)) {
            Some(Ok(ssh)) => Some(ssh),
            Some(Err(error)) => {
                return Err(Failure::local(format!("cannot create a directory in /tmp: {error}")));
            }
            None => None,
        };

        // Name the machine by the host part of `user@host`.
        let name = destination.and_then(|text| text.rsplit('@').next()).unwrap_or("this machine").to_owned();
        let mut machine = Self { name, ssh, sudo: Sudo::Unused };

        let script = r#"echo; echo "uid=$(id -u)"; echo "user=$(id -un)"; echo "sudo=$(command -v sudo)""#;
        let output = machine.output("sh -s", script.as_bytes())?;
        if output.status.code() == Some(SSH_FAILED) {
            return Err(machine.login_failure(&String::from_utf8_lossy(&output.stderr)));
        }

        let login = StepOutput(String::from_utf8_lossy(&output.stdout).into_owned());
        match login.get("uid") {
            // The user is root already.
            Some("0") => {}
            Some(_) => machine.use_sudo(&login)?,
            // The script did not run. Some cloud images answer a login as root only with the name of the user to use.
            None => {
                let what = format!("{} runs no commands for this user", machine.name);
                let remote_output = login.0 + &String::from_utf8_lossy(&output.stderr);
                return Err(failure(Code::Forbidden, &what, &remote_output, "log in as another user"));
            }
        }
        Ok(machine)
    }

    fn login_failure(&self, stderr: &str) -> Failure {
        let name = &self.name;
        if stderr.contains("REMOTE HOST IDENTIFICATION HAS CHANGED") {
            let what =
                format!("the host key of {name} is not the one that your ssh knows; nothing was sent to it");
            let removal = stderr.lines().map(str::trim).find(|line| line.starts_with("ssh-keygen "));
            let next = format!(
                "someone may be intercepting the connection. Only if you have reinstalled that server, run: {}",
                removal.map_or_else(|| format!("ssh-keygen -R {}", quoted(name)), str::to_owned)
            );
            return failure(Code::Unavailable, &what, "", &next);
        }
        let destination = quoted(self.ssh.as_ref().map_or("", |ssh| &ssh.destination));
        let next = format!("make `ssh {destination}` work, and run the same command again");
        failure(Code::Unavailable, &format!("cannot log in to {name}; nothing was changed"), stderr, &next)
    }

    fn use_sudo(&mut self, login: &StepOutput) -> Result<(), Failure> {
        let user = output::plain(login.get("user").unwrap_or("the user"));
        let what =
            format!("setup needs root, and {user} cannot use sudo on {}; nothing was changed", self.name);
        if !login.has("sudo") {
            return Err(failure(Code::Forbidden, &what, "sudo is not installed", "log in as root"));
        }

        self.sudo = Sudo::WithoutPassword;
        let mut output = self.output("true", io::empty())?;
        if !output.status.success() && prompt::has_terminal() {
            self.sudo = Sudo::WithPassword(password::ask_secret(&format!(
                "Password of {user} on {}, for sudo: ",
                self.name
            ))?);
            output = self.output("true", io::empty())?;
        }

        if output.status.success() {
            return Ok(());
        }
        let next = "log in as root, or as a user who may run sudo. A password for sudo needs a terminal";
        Err(failure(Code::Forbidden, &what, &String::from_utf8_lossy(&output.stderr), next))
    }

    pub fn is_local(&self) -> bool {
        self.ssh.is_none()
    }

    /// The address that `ssh` connects to, after the aliases of its configuration. IPv4 is preferred.
    pub fn address(&self) -> Option<IpAddr> {
        let ssh = self.ssh.as_ref()?;
        let output = ssh.command(&["-G"]).output().ok()?;
        let settings = String::from_utf8(output.stdout).ok()?;
        let host = settings.lines().find_map(|line| line.strip_prefix("hostname "))?;

        let addresses = (host, 0).to_socket_addrs().ok()?;
        addresses.map(|address| address.ip()).filter(|ip| !ip.is_loopback()).min()
    }

    /// Runs a function of the script. `purpose` completes the words "could not".
    pub fn step(&self, purpose: &str, call: &[&str]) -> Result<StepOutput, Failure> {
        let call: Vec<String> = call.iter().map(|word| quoted(word)).collect();
        let script = format!("{{\nset -eu\necho\n{STEPS}\n{}\n}} </dev/null\n", call.join(" "));
        self.run(purpose, "sh -s", script.as_bytes())
    }

    /// Copies a package to the machine, after the step `begin`.
    pub fn upload(&self, package: &Path) -> Result<(), Failure> {
        let file =
            File::open(package).map_err(|error| Failure::local(format!("{}: {error}", package.display())))?;
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        let name = name
            .trim_matches('.')
            .replace(|char: char| !char.is_ascii_alphanumeric() && !"._-".contains(char), "_");
        let command = format!("sh -c 'cat >{INCOMING}/{}.deb'", name.trim_end_matches(".deb"));
        self.run(&format!("store {name}"), &command, file).map(drop)
    }

    fn run(&self, purpose: &str, command: &str, input: impl Read) -> Result<StepOutput, Failure> {
        let output = self.output(command, input)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) => Ok(StepOutput(String::from_utf8_lossy(&output.stdout).into_owned())),
            Some(SSH_FAILED) | None if !self.is_local() => {
                let what = format!("the connection to {} was lost while setup tried to {purpose}", self.name);
                Err(failure(
                    Code::UnknownOutcome,
                    &what,
                    &stderr,
                    "run the same command again, which does what is missing",
                ))
            }
            _ => Err(failure(
                Code::CannotStart,
                &format!("could not {purpose} on {}", self.name),
                &stderr,
                RUN_AGAIN,
            )),
        }
    }

    fn output(&self, line: &str, input: impl Read) -> Result<Output, Failure> {
        // With -k, sudo ignores an earlier login, so it reads the password either always or never.
        let (sudo, password) = match &self.sudo {
            Sudo::Unused => ("", String::new()),
            Sudo::WithoutPassword => ("sudo -k -n ", String::new()),
            Sudo::WithPassword(password) => ("sudo -k -S -p '' ", format!("{password}\n")),
        };

        let mut command = match &self.ssh {
            Some(ssh) => ssh.command(&["-T"]),
            None => Command::new("sh"),
        };
        if self.is_local() {
            command.arg("-c");
        }
        command.arg(format!("{sudo}{line}"));

        output_of(&mut command, password.as_bytes().chain(input)).map_err(|error| {
            Failure::local(format!("cannot run {}: {error}", command.get_program().display()))
        })
    }
}

/// Collects the output in files. A pipe would stay open as long as the shared connection or its proxy does.
fn output_of(command: &mut Command, mut input: impl Read) -> io::Result<Output> {
    let stdout = tempfile::tempfile()?;
    let stderr = tempfile::tempfile()?;
    let mut child =
        command.stdin(Stdio::piped()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).spawn()?;
    let copied = io::copy(&mut input, &mut child.stdin.take().expect("it is a pipe"));
    let status = child.wait()?;

    // A broken pipe is no error here: a command that has stopped reading says why by itself.
    if let Err(error) = copied
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    Ok(Output { status, stdout: read_from_start(stdout)?, stderr: read_from_start(stderr)? })
}

fn read_from_start(mut file: File) -> io::Result<Vec<u8>> {
    file.rewind()?;
    files::read_to_limit(file, OUTPUT_BYTES_MAX)
}

/// A failure with the last lines of what another program has printed.
pub fn failure(code: Code, what: &str, words: &str, next: &str) -> Failure {
    let lines: Vec<&str> = words.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let lines = &lines[lines.len().saturating_sub(ERROR_LINES)..];
    let shown: String = lines.iter().map(|line| format!("\n  │ {}", output::plain(line))).collect();
    let detail = if lines.is_empty() { what.to_owned() } else { format!("{what}: {}", lines.join(" ")) };
    Failure::new(code, detail, next)
        .with_text(format!("error: {what}{shown}\n  next: {}", output::plain(next)))
}
