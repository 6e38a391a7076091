//! Checks that an image contains the program of an instance.
//!
//! An init reports a missing program only in the log, and the instance seems to crash. So the program is looked up before,
//! like the runtime does. Its interpreter and loader are checked too, because the kernel reports the same *No such file or
//! directory* if they are missing.

use super::open_to_read as open;
use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// A program cannot be run in an instance.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, thiserror::Error)]
pub enum Unrunnable {
    /// The file does not exist.
    #[error("{program:?} is not in the image")]
    Missing { program: String },
    /// The program is not in the search path.
    #[error("{program:?} is not in the image's PATH ({path}); use its absolute path")]
    NotInPath { program: String, path: String },
    /// The program is a directory or has no execute permission.
    #[error(
        "{program:?} is in the image but not an executable file; run chmod +x on it where the image is built"
    )]
    NotExecutable { program: String },
    /// The interpreter of a script is missing.
    #[error("{program:?} begins with \"#!{interpreter}\", which is not in the image")]
    NoInterpreter { program: String, interpreter: String },
    /// A script with Windows line endings.
    #[error("the first line of {program:?} ends with a carriage return; save it with Unix line endings")]
    CarriageReturn { program: String },
    /// A program for another C library.
    #[error(
        "{program:?} needs {loader}, which is not in the image: it was built for another C library or distribution"
    )]
    NoLoader { program: String, loader: String },
    /// A program for another processor.
    #[error(
        "{program:?} is built for {built}, and this host has {host}; build the image for the host's platform"
    )]
    OtherProcessor { program: String, built: String, host: String },
}

impl Unrunnable {
    /// The one that an error holds.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// What a shell exits with for such a program.
    pub fn exit_code(&self) -> u8 {
        if matches!(self, Self::Missing { .. } | Self::NotInPath { .. }) { 127 } else { 126 }
    }
}

/// Looks up a program in the root file system of an instance, and checks that it can be started.
pub fn check(root: &Path, program: &str, cwd: &Path, path: &str) -> Result<(), Unrunnable> {
    let program = program.to_owned();
    let file = if program.contains('/') {
        let Ok(file) = open(root, &cwd.join(&program)) else { return Err(Unrunnable::Missing { program }) };
        file
    } else {
        let mut candidates: Vec<File> =
            path.split(':').filter_map(|dir| open(root, &cwd.join(dir).join(&program)).ok()).collect();
        if candidates.is_empty() {
            return Err(Unrunnable::NotInPath { program, path: path.to_owned() });
        }
        let best = candidates.iter().position(is_executable).unwrap_or(0);
        candidates.swap_remove(best)
    };
    if !is_executable(&file) {
        return Err(Unrunnable::NotExecutable { program });
    }

    let mut start = Vec::new();
    // If it cannot be read, the kernel will report the error.
    let _ = (&file).take(4096).read_to_end(&mut start);
    if let Some(line) = start.strip_prefix(b"#!") {
        return script(root, program, line);
    }
    if start.starts_with(b"\x7fELF") { elf(root, program, &file, &start) } else { Ok(()) }
}

fn is_executable(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

fn script(root: &Path, program: String, line: &[u8]) -> Result<(), Unrunnable> {
    let line = line.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let text = String::from_utf8_lossy(line);
    let Some(interpreter) = text.split_whitespace().next() else { return Ok(()) };
    if open(root, Path::new(interpreter)).is_err() {
        return Err(Unrunnable::NoInterpreter { program, interpreter: interpreter.to_owned() });
    }
    if line.ends_with(b"\r") { Err(Unrunnable::CarriageReturn { program }) } else { Ok(()) }
}

/// The numbers of processors in `elf.h`.
const PROCESSORS: [(u16, &str); 7] = [
    (62, "x86-64"),
    (3, "x86"),
    (183, "arm64"),
    (40, "arm"),
    (243, "riscv64"),
    (21, "ppc64le"),
    (22, "s390x"),
];

/// Checks the header of a 64-bit program in this host's byte order. Others are not checked.
fn elf(root: &Path, program: String, file: &File, start: &[u8]) -> Result<(), Unrunnable> {
    let host_machines: &[u64] = if cfg!(target_arch = "x86_64") { &[62, 3] } else { &[183, 40] };
    let machine = number_at(start, 18, 2).unwrap_or_default();
    if !host_machines.contains(&machine) && !has_binfmt_handlers() {
        let host = if cfg!(target_arch = "x86_64") { "x86-64" } else { "arm64" };
        return Err(Unrunnable::OtherProcessor {
            program,
            built: processor_name(machine),
            host: host.into(),
        });
    }

    match missing_loader(root, file, start) {
        Some(loader) => Err(Unrunnable::NoLoader { program, loader: loader.display().to_string() }),
        None => Ok(()),
    }
}

/// Returns the path of the dynamic loader that a 64-bit ELF program needs, if the image at `root` lacks it. `start` holds
/// the first bytes of `file`.
fn missing_loader(root: &Path, file: &File, start: &[u8]) -> Option<PathBuf> {
    // The type of the program header that names the loader. This and all offsets below are from elf(5).
    const PT_INTERP: [u8; 4] = 3_u32.to_le_bytes();

    const CLASS_OFFSET: usize = 4;
    const CLASS_64_BIT: u8 = 2;

    let is_64_bit = start.get(CLASS_OFFSET) == Some(&CLASS_64_BIT);
    if !is_64_bit {
        return None;
    }

    // `number_at` takes the offset of a field, and then its width in bytes.
    let table_offset = number_at(start, 32, 8)?;
    let header_size = number_at(start, 54, 2)?;
    let header_count = number_at(start, 56, 2)?;

    for index in 0..header_count.min(64) {
        let mut header = [0; 56];
        let offset = table_offset.saturating_add(index * header_size);
        file.read_exact_at(&mut header, offset).ok()?;
        if header[..4] != PT_INTERP {
            continue;
        }

        let name_offset = number_at(&header, 8, 8)?;
        let name_size = number_at(&header, 32, 8)?;
        let mut name = vec![0; name_size.min(4096) as usize];
        if file.read_exact_at(&mut name, name_offset).is_ok() {
            let loader = PathBuf::from(String::from_utf8_lossy(&name).trim_end_matches('\0'));
            if open(root, &loader).is_err() {
                return Some(loader);
            }
        }
    }
    None
}

/// Reads a little-endian number of `length` bytes.
fn number_at(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    let field = bytes.get(offset..offset + length)?;
    Some(field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn processor_name(machine: u64) -> String {
    match PROCESSORS.iter().find(|(number, _)| u64::from(*number) == machine) {
        Some((_, name)) => (*name).to_owned(),
        None => format!("processor type {machine}"),
    }
}

/// Whether this host can run programs for other processors, for example with `qemu-user`.
fn has_binfmt_handlers() -> bool {
    let Ok(entries) = std::fs::read_dir("/proc/sys/fs/binfmt_misc") else { return false };
    entries.flatten().any(|entry| entry.file_name() != "register" && entry.file_name() != "status")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_golden::assert_wording;

    const PATH: &str = "/bin:/usr/bin";

    fn put(root: &Path, path: &str, mode: u32, bytes: &[u8]) {
        let file = root.join(path);
        std::fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        std::fs::write(&file, bytes).expect("written");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).expect("its mode");
    }

    #[test]
    fn relative_link_is_followed_while_other_files_are_renamed() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        put(root, "usr/tool", 0o755, b"");
        put(root, "bin/0", 0o644, b"");
        std::os::unix::fs::symlink("../usr/tool", root.join("bin/tool")).expect("a link");
        let numbered = |number: u32| root.join(format!("bin/{number}"));
        std::thread::scope(|scope| {
            let renames =
                scope.spawn(|| (0..50).try_for_each(|it| std::fs::rename(numbered(it), numbered(it + 1))));
            while !renames.is_finished() {
                assert_eq!(check(root, "tool", Path::new("/"), PATH), Ok(()));
            }
        });
    }

    #[test]
    fn program_lookup_matches_runtime() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        put(root, "usr/bin/tool", 0o755, b"#!/usr/bin/tool\n");
        put(root, "bin/tool", 0o644, b"not this one");
        put(root, "app/run", 0o755, b"#!/usr/bin/tool -x\n");
        std::os::unix::fs::symlink("/usr/bin/tool", root.join("bin/link")).expect("a link");
        let check = |program: &str| check(root, program, Path::new("/app"), PATH);
        for good in ["tool", "/usr/bin/tool", "link", "./run", "/app/run", "../app/run"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        assert!(matches!(check("run"), Err(Unrunnable::NotInPath { .. })));
        assert!(matches!(check("/bin/none"), Err(Unrunnable::Missing { .. })));
        assert!(matches!(check("/bin/tool"), Err(Unrunnable::NotExecutable { .. })));
        assert!(matches!(check("/app"), Err(Unrunnable::NotExecutable { .. })));
    }

    #[test]
    fn interpreters_and_loaders_are_checked() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let check = |program: &str| {
            check(root, program, Path::new("/"), PATH).map_err(|error| error.to_string()).expect_err("unfit")
        };
        put(root, "a", 0o755, b"#!/bin/bash -e\n");
        assert!(check("/a").contains("\"#!/bin/bash\""), "{}", check("/a"));
        put(root, "bin/sh", 0o755, b"");
        put(root, "b", 0o755, b"#!/bin/sh\r\necho\r\n");
        assert_wording!("script with Windows line ends", check("/b"));
        // This test is a program that has a loader.
        let own = std::fs::read(std::env::current_exe().expect("a path")).expect("read");
        put(root, "c", 0o755, &own);
        assert!(check("/c").contains("needs /lib"), "{}", check("/c"));
        let mut other = own[..4096].to_vec();
        other[18..20].copy_from_slice(&22_u16.to_le_bytes());
        put(root, "d", 0o755, &other);
        if !has_binfmt_handlers() {
            assert!(check("/d").contains("s390x"), "{}", check("/d"));
        }
    }
}
