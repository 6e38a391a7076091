//! A host with a full disk.

use super::*;
use holdfast_types::volume::Mount;
use std::{fs, io::Write};

#[tokio::test]
async fn fm_j1_full_disk_blocks_only_new_instances_and_recovers() {
    let mut host = Host::new();
    host.small_disk = Some(SmallDisk::mount(host.data()));
    let old = web();
    let new = web();
    host.start_instances(&[&old]).await;
    let pid = host.pid(old.id);
    let ballast = host.data().join("ballast");
    let room = holdfast_agent_host::disk_pressure::space(&host.data()).expect("it is mounted").free;
    std::fs::write(&ballast, vec![1; room as usize - (1 << 20)]).expect("written");
    host.control.wait_lease("the disk is full", |lease| lease.pressure == Some(Reason::DiskFull)).await;
    let mut with_volume = web();
    with_volume.spec.volumes = vec![Mount::new(VolumeId::from_u128(1), "/data")];
    host.control.declare(&[&old, &new, &with_volume]);
    // The instance is accepted, because it can run nowhere else.
    host.control.wait_blocked(with_volume.id, Reason::VolumeUnavailable).await;
    host.control.wait_blocked(new.id, Reason::DiskFull).await;
    assert!(fetch(&old, "/").await.is_ok(), "running instances are unaffected");
    std::fs::remove_file(&ballast).expect("removed");
    host.control.wait_ready(new.id).await;
    assert_eq!(host.pid(old.id), pid);
    let leases = host.control.leases.lock();
    assert_eq!(leases.last().expect("there are leases").pressure, None);
}

#[tokio::test]
async fn fm_j1_full_disk_prunes_logs_and_keeps_volumes_and_reports() {
    let mut host = Host::new();
    let image = host.dir.path().join("disk.img");
    let data = host.data();
    let script = r#"mkdir "$1" && mkfs.ext4 -q -m 0 -b 4096 "$0" 384M && mount -o loop "$0" "$1""#;
    let made = std::process::Command::new("sh").args(["-c", script]).args([&image, &data]).output();
    host.small_disk = Some(SmallDisk(data.clone()));
    assert!(made.as_ref().is_ok_and(|made| made.status.success()), "{made:?}");
    let pool = holdfast_volume_pool::Pool::open(&host.paths().pool);
    let volume = VolumeId::from_u128(1);
    pool.create(volume, ByteSize::from_mib(32)).expect("created");
    let in_volume = pool.mount(volume).expect("mounted").join("file");
    let old_log = host.paths().logs.join("env/instance");
    fs::create_dir_all(&old_log).expect("a directory");
    fs::write(old_log.join("origin.json"), "{}").expect("written");
    fs::write(old_log.join("00000001"), vec![1; 9 << 20]).expect("written");

    let old = web();
    let new = web();
    host.start_instances(&[&old]).await;
    let reserve = || fs::metadata(data.join("reserve")).map_or(0, |file| file.len());
    wait_until("room is reserved", || reserve() > 0).await;
    let whole_reserve = reserve();
    assert!(exists(&old_log), "logs stay while there is space");

    let ballast = data.join("ballast");
    fill(&ballast);
    host.control.wait_lease("the disk is full", |lease| lease.pressure == Some(Reason::DiskFull)).await;
    assert!(!exists(&old_log), "old logs go first");
    fill(&ballast);
    host.control.declare(&[&old, &new]);
    // The plan and a report are stored.
    host.control.wait_blocked(new.id, Reason::DiskFull).await;
    assert!(reserve() < whole_reserve, "the disk was really full");
    fill(&ballast);
    let written = fill(&in_volume);
    assert!(written > 24 << 20, "a volume has all of its room: {written}");

    fs::remove_file(&ballast).expect("removed");
    host.control.wait_ready(new.id).await;
    wait_until("the reserve is whole again", || reserve() == whole_reserve).await;
    assert_eq!(fs::metadata(&in_volume).expect("kept").len(), written);
    host.kill_agent().await;
    holdfast_volume_pool::release(&host.paths().pool).expect("released");
}

#[tokio::test]
async fn greedy_instance_fills_only_its_share_and_is_named() {
    let mut host = Host::new();
    host.small_disk = Some(SmallDisk::mount(host.data()));
    let mut greedy = script(
        "busybox fallocate -l 4194304 /tmp/allocated; \
         while :; do head -c 1048576 /dev/zero >> /tmp/written 2>/dev/null || sleep 0.05; done",
    );
    greedy.spec.memory = ByteSize::from_mib(64);
    greedy.spec.stop_grace = DurationMs::from_ms(100);
    greedy.spec.pids_limit = Some(4_194_304);
    host.start_instances(&[&greedy]).await;
    // The next agent takes over the limits.
    host.kill_agent().await;
    host.start_agent().await;
    host.control.leases.lock().clear();
    let is_named = |lease: &Lease| {
        lease
            .notes
            .get(&greedy.id)
            .is_some_and(|notes| notes[0].kind == holdfast_types::NoteKind::ScratchFull)
    };
    host.control.wait_lease("it is named", is_named).await;
    let own = host.paths().instance(greedy.id);
    rustix::fs::syncfs(fs::File::open(&own.disk).expect("it is mounted")).expect("all of it has room");
    let space = holdfast_agent_host::disk_pressure::space(&host.data()).expect("it is mounted");
    assert!(space.free > space.total / 3, "{space:?}");

    let number = |path: PathBuf| -> u64 {
        fs::read_to_string(path).expect("readable").trim().parse().expect("a number")
    };
    let cgroups = holdfast_agent_host::cgroup::Cgroups::detect(host.paths().name).expect("control groups");
    let all = cgroups.pids_group().expect("process ids are counted");
    assert!(number(all.join(greedy.id.to_string()).join("pids.max")) < number(all.join("pids.max")));
    assert!(number(all.join("pids.max")) < number("/proc/sys/kernel/pid_max".into()));

    let mut other = script("head -c 1048576 /dev/zero > /tmp/upload && echo written; exec sleep 1000");
    other.spec.env_id = EnvId::from_u128(77);
    host.control.declare(&[&greedy, &other]);
    host.wait_output(other.id, "written").await;
    host.control.declare(&[&greedy.stopped(), &other]);
    host.control.wait_collected(greedy.id).await;
    let is_kept = |lease: &Lease| lease.layers.iter().any(|layer| layer.instance == greedy.id);
    host.control.wait_lease("its layer is kept", is_kept).await;

    fill(&host.data().join("filler"));
    host.control.leases.lock().clear();
    host.control.wait_lease("its layer goes when the disk is short", |lease| !is_kept(lease)).await;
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

#[tokio::test]
async fn running_container_leaves_one_mount_on_the_host() {
    let mut host = Host::new();
    let app = web();
    host.start_instances(&[&app]).await;
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo").expect("readable");
    assert_eq!(mounts.lines().filter(|line| line.contains(&app.id.to_string())).count(), 1, "{mounts}");
}
