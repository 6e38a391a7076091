//! Volumes of guests, and the operator's requirement. The app is a shell behind a route, because `exec` needs a
//! server that can write.

use super::{in_microvm, is_guest};
use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, text};
use holdfast_testkit::{
    Failure, Outcome, Stamp, build_busybox,
    microvm::{first_qemu, is_emulated},
};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    net::TcpStream,
    thread,
    time::Duration,
};

const APP: &str = "shop";
const PORT: u16 = 5000;
/// How long a script may be silent.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two looks at the host's mounts.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);
/// What `/data/log` has after the restore of the snapshot.
const LOG: &str = "container\nguest\n";

/// Deploys a container that writes a line to its volume, and returns its manifest.
fn deploy_container(cluster: &VolumeCluster) -> Outcome<String> {
    let image = build_busybox(&cluster.layout())?;
    let is_guest = is_guest();
    let manifest = format!(
        "app = '{APP}'
image = '{image}'
deploy.stable = '200ms'
routes = [{{ listen = {PORT}, process = 'web' }}]

[processes.web]
memory = '64Mi'
ports = [{PORT}]
command = ['nc', '-ll', '-p', '{PORT}', '-e', 'sh']

[[volumes]]
name = 'data'
process = 'web'
path = '/data'
size = '32Mi'
snapshot.before = ['sh', '-c', 'echo before >> /data/commands']
snapshot.after = ['sh', '-c', 'echo after >> /data/commands']
backup = {{ every = '1d', keep = 2, verify = ['sh', '-c', '{is_guest} && grep container /data/log'] }}
"
    );
    cluster.hosts.deploy(&manifest)?;
    wait_output(cluster, "echo container > /data/log", "")?;
    Ok(manifest)
}

/// Runs a script in the instance, and returns its output if it succeeds.
fn sh(cluster: &VolumeCluster, script: &str) -> Outcome<String> {
    let host = cluster.hosts.host(0);
    let output = host.inside(|| TcpStream::connect((host.address(), PORT))).and_then(|mut stream| {
        stream.set_read_timeout(Some(SCRIPT_TIMEOUT))?;
        stream.write_all(format!("({script}) 2>&1 && echo ok; exit\n").as_bytes())?;
        io::read_to_string(stream)
    });
    let output = output.map_err(|error| Failure::new(script, error))?;
    output.strip_suffix("ok\n").map(str::to_owned).ok_or_else(|| Failure::new(script, &output))
}

/// Repeats a script until it succeeds with this output.
fn wait_output(cluster: &VolumeCluster, script: &str, expected: &str) -> Outcome {
    let mut last = Ok(String::new());
    let waited = cluster.hosts.wait(&format!("{expected:?} from {script}"), || {
        last = sh(cluster, script);
        last.as_ref().is_ok_and(|output| output == expected).then_some(())
    });
    waited.map_err(|failure| Failure(format!("{failure}\nlast: {last:?}\n{}", cluster.report(APP))))
}

fn qemu(cluster: &VolumeCluster) -> Option<Stamp> {
    first_qemu(&cluster.hosts.running(0))
}

/// The host's mounts and loop devices of volumes, their snapshots and their copies.
fn host_uses(cluster: &VolumeCluster) -> Vec<String> {
    let pool = cluster.hosts.data(0).join("agent/pool").display().to_string();
    let images = format!("{pool}/mnt/");
    let mount_points = format!("{pool}/volumes/");
    let devices = fs::read_dir("/sys/block").expect("Linux").flatten();
    let files = devices.filter_map(|device| fs::read_to_string(device.path().join("loop/backing_file")).ok());
    let table = fs::read_to_string("/proc/self/mountinfo").expect("Linux");
    let mounts = table.lines().filter(|line| line.contains(&mount_points)).map(str::to_owned);
    files.filter(|file| file.starts_with(&images)).chain(mounts).collect()
}

#[test]
fn volume_moves_to_a_guest_and_back_only_with_trust() -> Outcome {
    let cluster = VolumeCluster::with_microvms()?;
    let container = deploy_container(&cluster)?;
    assert_eq!(host_uses(&cluster).len(), 2, "a loop device and a mount");
    cluster.hosts.deploy(&in_microvm(&container))?;
    wait_output(&cluster, &format!("{} && cat /data/log", is_guest()), "container\n")?;

    let mut uses = BTreeSet::new();
    thread::scope(|scope| {
        let steps = scope.spawn(|| {
            restores_a_snapshot(&cluster)?;
            grows_and_outlasts_a_full_host(&cluster)?;
            copies_files(&cluster)?;
            verifies_and_restores_a_backup(&cluster)?;
            assert_refused(&cluster.hosts.apply(&container, &[])?, &["volumes trust data"]);
            wait_output(&cluster, &is_guest(), "")
        });
        while !steps.is_finished() {
            uses.extend(host_uses(&cluster));
            thread::sleep(WATCH_INTERVAL);
        }
        steps.join().expect("no panic")
    })?;
    assert!(uses.is_empty(), "the host has opened what a guest wrote: {uses:?}");

    cluster.confirm(APP, &["trust", "data", "--reason", "a test"])?;
    cluster.hosts.deploy(&container)?;
    let script = format!("! {} && cat /data/log /data/files/note", is_guest());
    wait_output(&cluster, &script, &format!("{LOG}copied\n"))
}

/// The snapshot has what was not synced yet, and lies between the two commands.
fn restores_a_snapshot(cluster: &VolumeCluster) -> Outcome {
    sh(cluster, "echo guest >> /data/log")?;
    let snapshot = cluster.snapshot(APP)?;
    wait_output(cluster, "tail -n 2 /data/commands", "before\nafter\n")?;
    sh(cluster, "echo lost >> /data/log")?;
    cluster.restore(APP, &["--snapshot", &snapshot["number"].to_string()])?;
    wait_output(cluster, "cat /data/log", LOG)?;
    // A scheduled backup adds one of each.
    sh(cluster, "cd /data; test $(grep -c before commands) -gt $(grep -c after commands)").map(drop)
}

/// The second half is row J1 of the failure model.
fn grows_and_outlasts_a_full_host(cluster: &VolumeCluster) -> Outcome {
    let before = qemu(cluster).expect("it runs");
    let allocate = "rm -f /data/large; fallocate -l 48M /data/large && rm /data/large";
    assert_contains(&sh(cluster, allocate).expect_err("a hard limit").0, &["No space left"]);
    cluster.volumes(APP, &["grow", "data", "--size", "96Mi"])?.executed()?;
    wait_output(cluster, allocate, "")?;

    let is_full = || Some(cluster.run(&["nodes", "list"]).ok()?.contains("disk_full"));
    cluster.hosts.wait("the node to report that its disk is full", || {
        cluster.hosts.disk(0).fill().ok()?;
        is_full()?.then_some(())
    })?;
    cluster.hosts.disk(0).fill()?;
    let write = |path: &str| format!("dd if=/dev/zero of={path} bs=1M count=16 conv=fsync");
    sh(cluster, &format!("! {}", write("/large")))?;
    sh(cluster, &format!("{} && rm /data/large", write("/data/large")))?;
    cluster.hosts.disk(0).empty()?;
    cluster.hosts.wait("the node to have room", || (!is_full()?).then_some(()))?;
    assert_eq!(qemu(cluster), Some(before), "it was never restarted");
    Ok(())
}

fn copies_files(cluster: &VolumeCluster) -> Outcome {
    let dir = cluster.hosts.dir();
    let scale = |replicas: &str| {
        cluster
            .hosts
            .wait("the server to take a write", || cluster.run(&["scale", replicas, "--app", APP]).ok())
    };
    // The server was on the full disk too.
    scale("web=1")?;
    cluster.volumes(APP, &["copy-out", "data", "out"])?.executed()?;
    assert_eq!(fs::read_to_string(dir.join("out/log")).expect("a copy"), LOG);

    fs::create_dir(dir.join("in")).and_then(|()| fs::write(dir.join("in/note"), "copied\n")).expect("a file");
    scale("web=0")?;
    let copy_in = || cluster.volumes(APP, &["copy-in", "in", "data:files"]).ok()?.executed().ok();
    cluster.hosts.wait("the volume to be free for a copy", copy_in)?;
    scale("web=1")?;
    wait_output(cluster, "cat /data/files/note", "copied\n")
}

fn verifies_and_restores_a_backup(cluster: &VolumeCluster) -> Outcome {
    let good = cluster.proven_backup(APP)?;
    assert_eq!(good["proof"]["with_command"], true, "{good}");
    sh(cluster, "echo lost > /data/log")?;
    cluster.backup(APP)?;
    assert_refused(&cluster.volumes(APP, &["verify", "data"])?, &["is bad"]);
    cluster.restore(APP, &["--backup", text(&good, "id")])?;
    wait_output(cluster, "cat /data/log", LOG)
}

#[test]
fn requirement_covers_new_instances_and_verifications() -> Outcome {
    let cluster = VolumeCluster::with_microvms()?;
    deploy_container(&cluster)?;
    let require = |flags: &[&str]| cluster.hosts.run(&[&["microvms", "require"], flags].concat());
    require(&["--allow-emulation"])?;
    assert_contains(&cluster.run(&["microvms", "list"])?, &["in containers"]);
    // The verification's command succeeds only in a guest.
    cluster.proven_backup(APP)?;

    require(&[])?;
    cluster.run(&["restart", "--app", APP, "--no-wait"])?;
    if is_emulated() {
        let status = || cluster.hosts.cli(&["status", "--app", APP]).ok();
        cluster
            .hosts
            .wait("the reason", || status().filter(|status| status.stdout.contains("only emulates")))?;
        sh(&cluster, &format!("! {}", is_guest()))?;
        require(&["--allow-emulation"])?;
    }
    wait_output(&cluster, &format!("{} && cat /data/log", is_guest()), "container\n")
}
