//! Runs the programs that make, check and resize file systems.

use crate::{
    error::{Context, Error},
    limits, sys,
};
use rustix::fs::{MemfdFlags, SealFlags};
use std::{
    env,
    ffi::OsStr,
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The path under which a program finds the image that it was given. A program that outlives a killed agent thus never
/// opens a later file of the same name.
pub(crate) const STDIN_IMAGE_PATH: &str = "/proc/self/fd/0";

/// The programs that a pool needs, and their packages.
pub(crate) const NEEDED: [(&str, &str); 5] = [
    ("mkfs.btrfs", "btrfs-progs"),
    ("mkfs.ext4", "e2fsprogs"),
    ("e2fsck", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("fsfreeze", "util-linux"),
];

/// How a program ended.
pub(crate) struct Ended {
    program: &'static str,
    /// `None` after a signal.
    pub(crate) code: Option<i32>,
    /// The start of its output, in one line.
    pub(crate) output: String,
}

impl Ended {
    pub(crate) fn success(self) -> Result<(), Error> {
        let how = match self.code {
            Some(0) => return Ok(()),
            Some(code) => format!("exit code {code}"),
            None => "killed".to_owned(),
        };
        Err(Error::Program { program: self.program, output: format!("{how}: {}", self.output) })
    }
}

pub(crate) fn find(program: &str) -> Result<PathBuf, Error> {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain(["/usr/sbin", "/sbin", "/usr/bin"].map(PathBuf::from));
    for dir in dirs {
        let file = dir.join(program);
        if file.is_file() {
            return Ok(file);
        }
    }

    let package = match NEEDED.iter().find(|(name, _)| *name == program) {
        Some((_, package)) => package,
        None => program,
    };
    Err(Error::Unsupported(format!("{program} is missing; install {package}")))
}

/// Runs a program, and returns its exit code and the start of its output. `image` becomes its standard input, which it
/// can open as [`STDIN_IMAGE_PATH`].
pub(crate) fn run(
    program: &'static str,
    arguments: &[impl AsRef<OsStr>],
    image: Option<&File>,
) -> Result<Ended, Error> {
    let path = find(program)?;
    let output = output_file().context("collect the output of", &path)?;
    let input = match image {
        Some(image) => duplicate_as_stdio(image, &path)?,
        None => Stdio::null(),
    };
    let mut child = Command::new(&path)
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(input)
        .stdout(duplicate_as_stdio(&output, &path)?)
        .stderr(duplicate_as_stdio(&output, &path)?)
        .spawn()
        .context("run", &path)?;

    let has_ended = sys::wait_until(limits::PROGRAM_TIME, || {
        let status = child.try_wait().context("wait for", &path)?;
        Ok(status.is_some())
    })?;
    if !has_ended {
        child.kill().and_then(|()| child.wait()).context("kill", &path)?;
        return Err(Error::Program { program, output: format!("timed out after {}", limits::PROGRAM_TIME) });
    }

    let code = child.wait().context("wait for", &path)?.code();
    let mut text = [0; limits::PROGRAM_OUTPUT_BYTES];
    output.read_exact_at(&mut text, 0).context("read the output of", &path)?;
    Ok(Ended { program, code, output: one_line(&text) })
}

/// Duplicates a file as a standard stream of `program`.
fn duplicate_as_stdio(file: &File, program: &Path) -> Result<Stdio, Error> {
    file.try_clone().map(Stdio::from).context("run", program)
}

/// Joins the output of a program into one line, without the progress lines of `e2fsck`.
fn one_line(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output).replace(STDIN_IMAGE_PATH, "image").replace('\0', "");
    let lines = text.lines().filter(|line| !line.starts_with("Pass ") && !line.starts_with("e2fsck 1."));
    let words: Vec<&str> = lines.flat_map(str::split_whitespace).collect();
    words.join(" ")
}

/// A file in memory that cannot grow: a check of a damaged file system can print millions of lines.
fn output_file() -> io::Result<File> {
    let file =
        File::from(rustix::fs::memfd_create("output", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    file.set_len(1 << 20)?;
    rustix::fs::fcntl_add_seals(&file, SealFlags::GROW)?;
    Ok(file)
}
