//! The disks in which builds keep their caches.

use super::{Host, MIB};
use holdfast_volume_pool::cache_disk;
use std::{
    fs,
    io::Read as _,
    process::{Command, Stdio},
};

#[test]
fn cache_is_kept_although_a_namespace_has_copied_its_mount() {
    let host = Host::new();
    let image = host.disk().join("cache");
    let mount_point = host.disk().join("mount");
    cache_disk::create(&image, 16 * MIB, &host.disk()).unwrap();
    let folder = cache_disk::mount(&image, &mount_point).unwrap();
    fs::write(folder.join("layer"), "kept").unwrap();

    // The process prints a line once it has its namespace, and ends with its input.
    let mut service = Command::new("unshare")
        .args(["--mount", "--propagation=private", "sh", "-c", "echo; read line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    service.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let released = cache_disk::release(&image, &mount_point);
    service.wait().unwrap();
    released.unwrap();

    let folder = cache_disk::mount(&image, &mount_point).unwrap();
    assert_eq!(fs::read_to_string(folder.join("layer")).unwrap(), "kept");
    cache_disk::release(&image, &mount_point).unwrap();
}
