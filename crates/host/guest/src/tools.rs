//! What the agent runs in a microVM of its own for a volume that a guest has written. The volume is the first one.

use crate::{
    init::disks,
    shared::archive::{self, Owners},
};
use std::{
    fs::File,
    io::{self, BufWriter, Write},
    os::fd::AsFd,
    path::Path,
    process::Command,
};

/// The exit code after an error. `check` has those of `e2fsck` too, which are lower.
pub const FAILED: i32 = 100;

/// Runs `idle`, `pack PATH`, `unpack PATH`, `unpack-with-owners PATH` or `check`, and returns the exit code. Archives
/// are on the standard streams.
///
/// # Errors
/// The volume cannot be read or written, or the archive is invalid.
pub fn run(words: &[&str]) -> io::Result<i32> {
    match *words {
        ["idle"] => loop {
            std::thread::park();
        },
        ["pack", path] => {
            let mut to =
                BufWriter::with_capacity(64 << 10, File::from(io::stdout().as_fd().try_clone_to_owned()?));
            let top = mount()?;
            archive::pack(&top, path.as_ref(), &mut to)?;
            to.flush()?;
            Ok(0)
        }
        ["unpack", path] => unpack(path, Owners::Directory),
        ["unpack-with-owners", path] => unpack(path, Owners::Archive),
        ["check"] => match e2fsck(&["-p", "-E", "journal_only"])? {
            0 | 1 => e2fsck(&["-f", "-n"]),
            code => Ok(code),
        },
        _ => Err(io::Error::other("this program is a part of the microVMs of Holdfast; its agent starts it")),
    }
}

/// Mounts the volume, and opens the directory that instances get.
fn mount() -> io::Result<File> {
    let disk = disks::mount_volume(0, Path::new("/tmp"))?;
    disks::open_data(&disk)
}

fn unpack(path: &str, owners: Owners) -> io::Result<i32> {
    let top = mount()?;
    let unpacked = archive::unpack(&mut io::stdin().lock(), &top, path.as_ref(), owners);
    // The freeze brings all to the disk, after a failure too.
    let frozen = disks::freeze(&top);
    unpacked.and(frozen)?;
    Ok(0)
}

fn e2fsck(options: &[&str]) -> io::Result<i32> {
    let mut command = Command::new("/e2fsck");
    let status = command.args(options).arg(disks::device("volume0")?).stdout(io::stderr()).status()?;
    Ok(status.code().unwrap_or(FAILED))
}
