//! Checks the requirements of an agent. Each error has advice.

use crate::command::{self, ToolError};
use std::{
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// The machine does not meet a requirement, or the agent was started incorrectly.
#[derive(Debug, thiserror::Error)]
pub enum PreflightError {
    /// Not root.
    #[error(
        "the agent creates namespaces, mounts and control groups, so it must run as root; start it with: sudo holdfast agent"
    )]
    NotRoot,
    /// A program is missing.
    #[error("{tool} is not installed; on Debian and Ubuntu: apt-get install -y {package}")]
    ToolMissing {
        /// The program.
        tool: &'static str,
        /// The Debian package that has it.
        package: &'static str,
    },
    /// A program does not work.
    #[error("{tool} does not work here: {why}")]
    ToolBroken {
        /// The program.
        tool: &'static str,
        /// The program's error output.
        why: String,
    },
    /// The runtime cannot filter system calls.
    #[error(
        "this runc was built without seccomp and could not confine instances; install Debian's: apt-get install -y runc"
    )]
    NoSeccomp,
    /// The kernel's packet filter cannot be used.
    #[error(
        "nftables does not work here, and without it instances would be open to each other and to the network: {why}; as root on the host: modprobe nf_tables; in a container, give it CAP_NET_ADMIN"
    )]
    NoFirewall {
        /// The error output of `nft`.
        why: String,
    },
    /// There are no control groups with memory limits.
    #[error(
        "no control group hierarchy with the memory controller is mounted at /sys/fs/cgroup; boot with cgroups enabled (kernel option cgroup_enable=memory)"
    )]
    NoMemoryController,
    /// The path of the data directory cannot be used in mount options.
    #[error("the data directory {} must be an absolute path without ':' ',' '\\' and newlines", path.display())]
    DataDir { path: PathBuf },
}

/// The absolute paths of the programs that the agent uses.
#[derive(Clone, Debug)]
pub struct Tools {
    pub runc: PathBuf,
    pub conmon: PathBuf,
    pub ip: PathBuf,
    pub nsenter: PathBuf,
    pub nft: PathBuf,
    /// The init program of instances. Instances run without it if it is removed.
    pub init: PathBuf,
}

impl Tools {
    /// Runs commands of `ip`, one per line.
    pub async fn ip(&self, lines: &str) -> Result<(), ToolError> {
        command::run(&self.ip, &["-batch", "-"], lines).await.map(drop)
    }

    /// Runs commands of `ip` in the network namespace of a process.
    pub async fn ip_in_namespace(&self, pid: i32, lines: &str) -> Result<(), ToolError> {
        self.in_namespace(pid, &[&self.ip.to_string_lossy(), "-batch", "-"], lines).await
    }

    /// Runs a program in the network namespace of a process.
    pub async fn in_namespace(&self, pid: i32, program: &[&str], input: &str) -> Result<(), ToolError> {
        let namespace = format!("--net=/proc/{pid}/ns/net");
        command::run(&self.nsenter, &[&[&*namespace, "--"][..], program].concat(), input).await.map(drop)
    }
}

/// The init program of instances, also used by Docker. It needs no libraries, so it runs in any image.
const INIT: &str = "tini-static";

/// Directories of system programs, searched in addition to `PATH`.
const PROGRAM_DIRS: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Finds a program.
///
/// # Errors
/// It is not installed. The message has the package that contains it.
pub fn find(tool: &'static str, package: &'static str) -> Result<PathBuf, PreflightError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let searched: Vec<PathBuf> = std::env::split_paths(&path).filter(|dir| dir.is_absolute()).collect();
    searched
        .into_iter()
        .chain(PROGRAM_DIRS.iter().map(PathBuf::from))
        .map(|dir| dir.join(tool))
        .find(|candidate| candidate.is_file())
        .ok_or(PreflightError::ToolMissing { tool, package })
}

/// Checks whether an agent can start with this data directory. Changes nothing.
pub fn preflight(data_dir: &Path) -> Result<(), PreflightError> {
    let tools = check(data_dir)?;
    find("nft", "nftables")?;
    // A missing init does not stop a host that has run instances. They run without it and have a note about that.
    if !data_dir.join("instances").exists() {
        find(INIT, "tini")?;
    }
    let listed = command::run_blocking(&tools.nft, &["list", "tables"]);
    listed.map(drop).map_err(|error| PreflightError::NoFirewall { why: error.output })
}

/// Checks the user and finds the programs. The agent also starts without `nft`, because running instances need it, but then
/// it starts no new ones.
pub fn check(data_dir: &Path) -> Result<Tools, PreflightError> {
    if !rustix::process::geteuid().is_root() {
        return Err(PreflightError::NotRoot);
    }
    let has_separators = data_dir.as_os_str().as_bytes().iter().any(|byte| b":,\\\n".contains(byte));
    if has_separators || !data_dir.is_absolute() {
        return Err(PreflightError::DataDir { path: data_dir.to_path_buf() });
    }
    let tools = Tools {
        runc: find("runc", "runc")?,
        conmon: find("conmon", "conmon")?,
        ip: find("ip", "iproute2")?,
        nsenter: find("nsenter", "util-linux")?,
        nft: find("nft", "nftables").unwrap_or_else(|_| "/usr/sbin/nft".into()),
        init: find(INIT, "tini").unwrap_or_else(|_| Path::new("/usr/bin").join(INIT)),
    };
    let version = command::run_blocking(&tools.runc, &["--version"])
        .map_err(|error| PreflightError::ToolBroken { tool: "runc", why: error.output })?;
    if version.contains("libseccomp") { Ok(tools) } else { Err(PreflightError::NoSeccomp) }
}
