//! Containers in user namespaces: whose ids they have on the host, and what would break without care.

use super::{
    conformance::{Fixture, app, with_volume},
    *,
};
use crate::WithoutUserNamespaces;
use holdfast_agent_host::user_namespace::RANGE_IDS;
use holdfast_types::manifest::File;
use std::os::unix::fs::{MetadataExt, chown};

const LARGE: u32 = 1_000_650_000;

/// The real user id of an instance's first process on the host.
fn user_on_host(host: &Host, id: InstanceId) -> u32 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", host.pid(id))).expect("it runs");
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).expect("a line of ids");
    ids.split_whitespace().next().and_then(|id| id.parse().ok()).expect("an id")
}

fn sleeper(env: u128, user: &str) -> Instance {
    let mut app = app("echo up > /dev/stdout; exec sleep 1000");
    app.spec.env_id = EnvId::from_u128(env);
    app.spec.user = Some(user.into());
    app
}

#[tokio::test]
async fn each_environment_has_its_own_ids_also_after_a_power_cut() {
    let mut host = Host::new();
    let apps = [sleeper(1, "0"), sleeper(1, "70000"), sleeper(2, "0")];
    host.start_instances(&apps.each_ref()).await;
    let before = apps.each_ref().map(|app| user_on_host(&host, app.id));
    let [root, user, other_root] = before;
    assert_eq!(user, root + 70_000);
    assert!(root.min(other_root) > 0 && root.abs_diff(other_root) >= RANGE_IDS, "{before:?}");
    for app in &apps {
        host.wait_output(app.id, "F up").await;
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("proc is mounted");
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let is_staged = |point: &str| {
        apps.iter().any(|app| {
            Path::new(point).starts_with(host.paths().instance(app.id).staged_mounts)
                || Path::new(point) == host.paths().exposed_root(app.id)
        })
    };
    assert!(!points.any(is_staged), "{mounts}");

    host.kill_agent().await;
    for app in &apps {
        host.cut_power(app.id);
        std::fs::write(host.paths().instance(app.id).log, "").expect("a fresh log");
    }
    host.start_agent().await;
    for app in &apps {
        host.wait_output(app.id, "F up").await;
    }
    assert_eq!(apps.each_ref().map(|app| user_on_host(&host, app.id)), before);
}

#[tokio::test]
async fn what_the_agent_provides_has_the_usual_owners() {
    let fixture = Fixture::new(None).await;
    std::fs::create_dir(fixture.host.dir.path().join("config")).expect("a directory");
    let mut app = sleeper(1, "web");
    app.spec.files = vec![File { path: "/opt/new/file".into(), content: "text".into(), executable: false }];
    let id = fixture.start(&app).await;
    let paths = "/ /bin/busybox /tmp /etc/hosts /run/config /opt/new /opt/new/file";
    let owners = fixture.output(id, &format!("echo $(stat -c %u:%g {paths}) > /dev/stdout")).await;
    assert_eq!(owners, "0:0 0:0 0:0 0:0 0:0 0:0 70:71\n");
    let may_ping = "set -- $(cat /proc/sys/net/ipv4/ping_group_range); test $1 = 0 -a $2 -ge 65535";
    fixture.output(id, may_ping).await;
    // Only the app's limit is certain. runc 1.1.5 now and then gives a command of `exec` a higher one (runc's issue 4195).
    let limits = fixture.output(id, "echo $(grep 'open files' /proc/1/limits)").await;
    assert!(limits.starts_with("Max open files 1024 "), "{limits}");
    assert_eq!(std::fs::metadata("/dev/null").expect("it exists").uid(), 0, "only pipes get a new owner");
}

#[tokio::test]
async fn volumes_and_layers_keep_their_ids_on_disk() {
    let fixture = Fixture::new(None).await;
    let seed = fixture.host.dir.path().join("image/data");
    std::fs::create_dir(&seed).expect("a directory");
    std::fs::write(seed.join("seed"), "").expect("written");
    for path in [seed.join("seed"), seed.clone()] {
        chown(path, Some(LARGE), Some(71)).expect("the test runs as root");
    }
    let mut app = with_volume(app("busybox chown 2000000000 /tmp; exec sleep 1000"));
    app.spec.variables.insert("PUID".into(), "1234567".into());
    let id = fixture.start(&app).await;
    let script =
        "cd /data; touch root chosen; busybox chown $PUID:70000 chosen; stat -c %u seed; rm /bin/tail";
    assert_eq!(fixture.output(id, script).await, format!("{LARGE}\n"));
    fixture.output(id, "busybox chown 2000000000 /tmp").await;
    let owner =
        |path: PathBuf| std::fs::symlink_metadata(path).map(|it| (it.uid(), it.gid())).expect("it exists");
    let on_disk = ["seed", "root", "chosen"].map(|name| owner(fixture.volume().join(name)));
    assert_eq!(on_disk, [(LARGE, 71), (0, 0), (1_234_567, 70_000)]);
    assert_eq!(owner(fixture.host.dir.path().join("image/bin/tail")), (0, 0));
}

#[tokio::test]
async fn block_devices_of_the_host_are_hidden() {
    let fixture = Fixture::new(None).await;
    let id = fixture.start(&app("exec sleep 1000")).await;
    assert!(std::fs::read_dir("/sys/devices/virtual/block").expect("loop devices").next().is_some());
    let list =
        "busybox find /sys/block /sys/class/block /sys/dev/block /sys/devices/virtual/block -mindepth 1";
    assert_eq!(fixture.output(id, list).await, "");
    assert_eq!(fixture.output(id, "cat /proc/partitions /proc/diskstats").await, "");
}

#[tokio::test]
async fn host_without_user_namespaces_says_so_and_runs_containers_only_if_allowed() {
    let mut host = Host::new();
    // This file system has no idmapped mounts.
    let images = host.paths().images;
    std::fs::create_dir_all(&images).expect("a directory");
    rustix::mount::mount("ramfs", &images, "ramfs", rustix::mount::MountFlags::empty(), None)
        .expect("mounted");
    host.small_disk = Some(SmallDisk(images));
    let says = |is_allowed| {
        move |lease: &Lease| lease.no_user_namespaces.as_ref().is_some_and(|it| it.is_allowed == is_allowed)
    };
    let app = sleeper(1, "0");
    host.start_agent().await;
    host.control.declare(&[&app]);
    host.control.wait_blocked(app.id, Reason::RuntimeFailed).await;
    host.control.wait_lease("it refuses", says(false)).await;
    assert!(!exists(&host.paths().instance(app.id).bundle.join("pid")));

    host.stop_agent().await;
    host.without_user_namespaces = WithoutUserNamespaces::Allow;
    host.start_agent().await;
    host.control.wait_ready(app.id).await;
    host.control.wait_lease("it is allowed", says(true)).await;
    assert_eq!(user_on_host(&host, app.id), 0);
}

#[tokio::test]
async fn containers_start_under_a_strict_umask() {
    let mut host = Host::new();
    host.add_image();
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let app = sleeper(1, "70000");
    host.start_instances(&[&app]).await;
    host.wait_output(app.id, "F up").await;
}

#[tokio::test]
async fn permission_to_do_without_changes_nothing_on_a_host_that_has_them() {
    let mut host = Host::new();
    host.without_user_namespaces = WithoutUserNamespaces::Allow;
    let app = sleeper(1, "0");
    host.start_instances(&[&app]).await;
    assert_ne!(user_on_host(&host, app.id), 0);
    host.control.wait_lease("it has them", |lease| lease.no_user_namespaces.is_none()).await;
}
