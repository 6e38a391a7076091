//! Pools on real disks, with the real kernel and programs. They need root.

mod cache_disk;
mod changes;
mod crashes;
mod damage;
mod full_disk;
mod guests;
mod lifecycle;
mod moves;
mod plain;

use holdfast_types::{ByteSize, VolumeId};
use holdfast_volume_pool::{Error, Image, Pool, Snapshot};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
};

const MIB: u64 = 1 << 20;
const A: VolumeId = VolumeId::from_u128(1);
const B: VolumeId = VolumeId::from_u128(2);
const SMALL: ByteSize = ByteSize::from_mib(16);

/// A directory for a pool. Dropping it unmounts everything below it.
struct Host(tempfile::TempDir);

impl Host {
    fn new() -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        fs::create_dir(host.disk()).unwrap();
        host
    }

    /// A host with its own ext4 file system. The image is in memory, where flushes are cheap.
    fn with_disk(mib: u64) -> Self {
        let host = Self::new();
        fs::create_dir(host.0.path().join("memory")).unwrap();
        host.run("mount -t tmpfs tmpfs memory");
        host.run(&format!("mkfs.ext4 -q -m 0 -b 4096 -J size=4 memory/disk.img {mib}M"));
        host.run("mount -o loop memory/disk.img disk");
        host
    }

    fn disk(&self) -> PathBuf {
        self.0.path().join("disk")
    }

    fn dir(&self) -> PathBuf {
        self.disk().join("pool")
    }

    fn open(&self) -> Pool {
        Pool::open(&self.dir())
    }

    fn reboot(&self) -> Pool {
        holdfast_volume_pool::release(&self.dir()).unwrap();
        self.open()
    }

    fn run(&self, script: &str) -> String {
        let ended = Command::new("sh").args(["-c", script]).current_dir(self.0.path()).output().unwrap();
        assert!(ended.status.success(), "{script}: {}", String::from_utf8_lossy(&ended.stderr));
        String::from_utf8(ended.stdout).unwrap()
    }

    /// The number of loop devices on a file.
    fn devices(&self, file: &Path) -> usize {
        self.run(&format!("losetup -j {}", file.display())).lines().count()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = holdfast_volume_pool::release(&self.dir());
        for name in ["disk", "memory"] {
            let _ = rustix::mount::unmount(self.0.path().join(name), rustix::mount::UnmountFlags::DETACH);
        }
    }
}

/// A host whose pool has the mounted volume `A`, and the directory of its data.
fn host_with_volume() -> (Host, Pool, PathBuf) {
    let host = Host::new();
    let pool = host.open();
    pool.create(A, SMALL).unwrap();
    let data = pool.mount(A).unwrap();
    (host, pool, data)
}

fn write_synced(dir: &Path, name: &str, text: &str) {
    let mut file = File::create(dir.join(name)).unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.sync_all().unwrap();
    File::open(dir).unwrap().sync_all().unwrap();
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).unwrap()
}

/// Copies an image as a restore does, with holes for zeros.
fn copy(pool: &Pool, from: &Path, to: Image) {
    let bytes = fs::read(from).unwrap();
    let fill = |file: &File| {
        let blocks = bytes.chunks(4096).zip(0..).filter(|(block, _)| *block != [0; 4096]);
        blocks.into_iter().try_for_each(|(block, index)| file.write_all_at(block, index * 4096))
    };
    pool.create_filled(to, ByteSize::from_bytes(bytes.len() as u64), fill).unwrap().unwrap();
}

/// Whether a mounted file system was frozen. It is thawed afterwards.
fn was_frozen(dir: &Path) -> bool {
    Command::new("fsfreeze").arg("--unfreeze").arg(dir).output().unwrap().status.success()
}
