//! A host with a full disk.

use super::*;
use holdfast_types::{ByteSize, VolumeId, plan::Reason};
use std::{fs, io::Write};

#[tokio::test]
async fn fm_j1_full_disk_blocks_only_new_instances_and_recovers() {
    let mut host = Host::new();
    host.small_disk = Some(SmallDisk::mount(host.data()));
    let numbers = [number(), number()];
    let [old, new] = numbers.map(|number| (InstanceId::from_u128(number), Desired::Running, web(number)));
    host.start_agent().await;
    host.control.declare(1, std::slice::from_ref(&old));
    host.control.wait_ready(old.0).await;
    let pid = host.pid(old.0);
    let ballast = host.data().join("ballast");
    let room = crate::host::disk_pressure::space(&host.data()).expect("it is mounted").free;
    std::fs::write(&ballast, vec![1; room as usize - (1 << 20)]).expect("written");
    let control = Arc::clone(&host.control);
    wait_until("the lease says so", || {
        let leases = control.leases.lock();
        leases.last().is_some_and(|lease| lease.pressure == Some(Reason::DiskFull))
    })
    .await;
    let (its_number, bound) = new_id();
    let mount =
        holdfast_types::volume::Mount { volume: VolumeId::from_u128(1), path: "/data".into(), owner: None };
    let with_volume = (bound, Desired::Running, InstanceSpec { volumes: vec![mount], ..web(its_number) });
    host.control.declare(2, &[old.clone(), new.clone(), with_volume]);
    let lacks = |change: &Change| matches!(change, Change::Waiting { reason: Reason::VolumeUnavailable, .. });
    host.control.wait_for(bound, "accepted, because it can run nowhere else", lacks).await;
    let waits = |change: &Change| matches!(change, Change::Waiting { reason: Reason::DiskFull, .. });
    host.control.wait_for(new.0, "waiting for space", waits).await;
    assert!(fetch(&old.2, "/").await.is_ok(), "what runs runs on");
    std::fs::remove_file(&ballast).expect("removed");
    host.control.wait_ready(new.0).await;
    assert_eq!(host.pid(old.0), pid);
    let leases = control.leases.lock();
    assert_eq!(leases.last().expect("there are leases").pressure, None);
}

#[tokio::test]
async fn fm_j1_full_disk_prunes_logs_and_keeps_volumes_and_reports() {
    let mut host = Host::new();
    let (image, data) = (host.dir.path().join("disk.img"), host.data());
    let script = r#"mkdir "$1" && mkfs.ext4 -q -m 0 -b 4096 "$0" 384M && mount -o loop "$0" "$1""#;
    let made = std::process::Command::new("sh").args(["-c", script]).args([&image, &data]).output();
    host.small_disk = Some(SmallDisk(data.clone()));
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    let (pool, volume) = (holdfast_pool::Pool::open(&host.paths().pool), VolumeId::from_u128(1));
    pool.create(volume, ByteSize::from_mib(32)).expect("created");
    let in_volume = pool.mount(volume).expect("mounted").join("file");
    let old_log = host.paths().logs.join("env/instance");
    fs::create_dir_all(&old_log).expect("a directory");
    fs::write(old_log.join("origin.json"), "{}").expect("written");
    fs::write(old_log.join("00000001"), vec![1; 9 << 20]).expect("written");

    let numbers = [number(), number()];
    let [old, new] = numbers.map(|number| (InstanceId::from_u128(number), Desired::Running, web(number)));
    host.start_agent().await;
    host.control.declare(1, std::slice::from_ref(&old));
    host.control.wait_ready(old.0).await;
    let reserve = || fs::metadata(data.join("reserve")).map_or(0, |file| file.len());
    wait_until("room is reserved", || reserve() > 0).await;
    let whole_reserve = reserve();
    assert!(exists(&old_log), "logs stay while there is space");

    let ballast = data.join("ballast");
    fill(&ballast);
    let pressure = || host.control.leases.lock().last().and_then(|lease| lease.pressure);
    wait_until("the lease says so", || pressure() == Some(Reason::DiskFull)).await;
    assert!(!exists(&old_log), "old logs go first");
    fill(&ballast);
    host.control.declare(2, &[old.clone(), new.clone()]);
    let waits = |change: &Change| matches!(change, Change::Waiting { reason: Reason::DiskFull, .. });
    host.control.wait_for(new.0, "the plan and a report are stored", waits).await;
    assert!(reserve() < whole_reserve, "the disk was really full");
    fill(&ballast);
    let written = fill(&in_volume);
    assert!(written > 24 << 20, "a volume has all of its room: {written}");

    fs::remove_file(&ballast).expect("removed");
    host.control.wait_ready(new.0).await;
    wait_until("the reserve is whole again", || reserve() == whole_reserve).await;
    assert_eq!(fs::metadata(&in_volume).expect("kept").len(), written);
    host.kill_agent().await;
    holdfast_pool::release(&host.paths().pool).expect("released");
}

/// Appends to a file until its file system is full, and returns its length.
fn fill(path: &Path) -> u64 {
    let mut file = fs::File::options().create(true).append(true).open(path).expect("a file");
    for piece in [1 << 20, 4096] {
        while file.write_all(&vec![1; piece]).is_ok() {}
        file.sync_all().expect("what was accepted is written");
    }
    file.metadata().expect("known").len()
}
