//! What the agent runs in a microVM of its own for a volume that a guest has written. The volume is the first one.

use crate::{
    init::disks,
    shared::{
        archive::{self, Owners},
        layer::{Layer, Version},
    },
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
/// are on the standard streams. With `layer pack|list last|previous PATH`, the disk is the layer of a guest.
///
/// # Errors
/// The volume cannot be read or written, or the archive is invalid.
pub fn run(words: &[&str]) -> io::Result<i32> {
    match *words {
        ["idle"] => loop {
            std::thread::park();
        },
        ["pack", path] => write_output(|to| archive::pack(&mount()?, path.as_ref(), to)),
        ["layer", action @ ("pack" | "list"), version, path] => {
            let version = if version == "previous" { Version::BeforeReset } else { Version::Last };
            disks::Disk::layer("volume0", Path::new("/tmp"))?;
            let layer = Layer::open(Path::new("/tmp"))?;
            write_output(|to| match action {
                "list" => to.write_all(layer.list(version, path.as_ref())?.as_bytes()),
                _ => layer.pack(version, path.as_ref(), to),
            })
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

fn write_output(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<i32> {
    let mut to = BufWriter::with_capacity(64 << 10, File::from(io::stdout().as_fd().try_clone_to_owned()?));
    write(&mut to)?;
    to.flush()?;
    Ok(0)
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
