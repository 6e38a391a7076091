//! Moves that meet a broken link, a writer that is faster than the link, sleep, and microVMs.

use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused, text};
use holdfast_testkit::{Hosts, Outcome, PLAIN_HOST, Traffic, VolumeSite, build_busybox, net::Direction};
use serde_json::Value;

const APP: &str = "files";

/// Deploys a web server of the files in its volume on the last host. `settings` are top-level keys of the manifest, and
/// `process` those of its process.
fn deploy(cluster: &VolumeCluster, settings: &str, process: &str) -> Outcome {
    deploy_with(cluster, settings, process, "")
}

/// Like [`deploy`], with a shell command that runs before the web server.
fn deploy_with(cluster: &VolumeCluster, settings: &str, process: &str, before: &str) -> Outcome {
    let image = build_busybox(&cluster.layout())?;
    cluster.hosts.deploy(&format!(
        "app = '{APP}'
image = '{image}'
deploy.stable = '100ms'
routes = [{{ host = '{PLAIN_HOST}', process = 'web', http.redirect = false }}]
{settings}

[processes.web]
memory = '64Mi'
ports = [8080]
command = ['sh', '-c', 'echo started >> /data/starts; {before} httpd -f -p 8080 -h /data & trap exit TERM; wait']
placement.prefer.db = 'yes'
{process}

[[volumes]]
name = 'data'
process = 'web'
path = '/data'
size = '64Mi'
"
    ))
}

fn page(cluster: &VolumeCluster, path: &str) -> Outcome<String> {
    let response = cluster.hosts.get(&cluster.hosts.target(0, 80), path)?;
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// Waits until the newest move is as `is_reached` wants it.
fn wait_move(cluster: &VolumeCluster, what: &str, is_reached: impl Fn(&Value) -> bool) -> Outcome<Value> {
    cluster.hosts.wait(what, || {
        let moves = cluster.hosts.json(&["move"]).ok()?;
        moves.as_array()?.last().filter(|row| is_reached(row)).cloned()
    })
}

/// The subvolumes in the pool of a host.
fn subvolumes(cluster: &VolumeCluster, host: usize) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(cluster.hosts.data(host).join("agent/pool/mnt")) else {
        return Vec::new();
    };
    entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn interrupted_copy_goes_on_and_a_cancelled_one_leaves_nothing() -> Outcome {
    let cluster = VolumeCluster::new(2)?;
    deploy(&cluster, "", "")?;
    let fill = "head -c 12000000 /dev/urandom > /data/big && sha256sum /data/big";
    let checksum = cluster.run(&["exec", "web", "--", "sh", "-c", fill])?;
    let is_copying = |row: &Value| text(row, "progress").contains("MiB of");

    cluster.run(&["move", "--to", "h0", "--rate", "2Mi", "--yes", "--no-wait"])?;
    wait_move(&cluster, "the copy", is_copying)?;
    cluster.run(&["move", "--cancel"])?;
    cluster.hosts.wait("both hosts to remove what the move has made", || {
        let has_rounds = subvolumes(&cluster, 1).iter().any(|name| name.contains("round"));
        (subvolumes(&cluster, 0).is_empty() && !has_rounds).then_some(())
    })?;
    assert_eq!(page(&cluster, "/starts")?, "started\n");

    cluster.run(&["move", "--to", "h0", "--rate", "2Mi", "--yes", "--no-wait"])?;
    wait_move(&cluster, "the second copy", is_copying)?;
    cluster.hosts.cut(1, Traffic::Overlay, Direction::Both);
    wait_move(&cluster, "the interruption", |row| text(row, "progress").contains("interrupted"))?;
    assert_contains(&cluster.run(&["status"])?, &["Moving data from h1 to h0: the copy is interrupted"]);
    cluster.hosts.heal();

    cluster.run(&["move", "--wait"])?;
    assert_eq!(cluster.row(APP, "data")?["node"], "h0");
    assert_eq!(cluster.run(&["exec", "web", "--", "sha256sum", "/data/big"])?, checksum);
    Ok(())
}

#[test]
fn move_asks_if_the_app_writes_faster_than_the_link_carries() -> Outcome {
    let cluster = VolumeCluster::new(2)?;
    let writer = "while dd if=/dev/urandom of=/data/hot bs=1M count=3 conv=notrunc,fsync; do sleep 0.2; done";
    deploy_with(&cluster, "", "", &format!("({writer}) >/dev/null 2>&1 &"))?;
    cluster.hosts.wait("the first write", || (page(&cluster, "/hot").ok()?.len() > 1 << 20).then_some(()))?;

    let output = cluster.hosts.cli(&["move", "--to", "h0", "--rate", "1Mi", "--max-pause", "2s", "--yes"])?;
    assert_refused(&output, &["would have to stop for about", "holdfast move --max-pause"]);
    assert_eq!(page(&cluster, "/starts")?, "started\n");

    let advice = output.stderr.split_once("holdfast move --max-pause ").expect("it is advised").1;
    let max_pause = advice.split([' ', ';']).next().expect("a time");
    cluster.run(&["move", "--max-pause", max_pause])?;
    assert_eq!(cluster.row(APP, "data")?["node"], "h0");
    Ok(())
}

#[test]
fn sleeping_app_moves_and_then_sleeps_and_wakes_on_its_new_host() -> Outcome {
    let cluster = VolumeCluster::new(2)?;
    deploy(&cluster, "sleep_after = '1s'", "")?;
    let is_asleep = || cluster.running(APP).is_empty().then_some(());
    cluster.hosts.wait("the app to sleep", is_asleep)?;

    cluster.run(&["move", "--to", "h0", "--yes"])?;
    cluster.hosts.wait("the app to sleep again", is_asleep)?;
    assert!(page(&cluster, "/starts")?.lines().count() >= 3);
    assert!(cluster.hosts.instances(APP)?.iter().all(|row| row["node"] == "h0"));
    Ok(())
}

#[test]
fn microvm_moves_and_its_volume_keeps_the_mark_of_guests() -> Outcome {
    let cluster = VolumeCluster::with(|binary, dir| {
        let mut hosts = Hosts::new(binary, dir, 2)?;
        hosts.allow_microvms(0);
        hosts.allow_microvms(1);
        VolumeSite::start_on(hosts)
    })?;
    deploy(&cluster, "", "runtime = 'microvm'")?;

    cluster.run(&["move", "--to", "h0", "--yes"])?;
    assert_eq!(page(&cluster, "/starts")?, "started\nstarted\n");
    let row = cluster.row(APP, "data")?;
    assert_eq!((&row["node"], &row["is_guest_written"]), (&"h0".into(), &true.into()));

    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("Linux");
    assert!(!mounts.contains(text(&row, "id")), "the host has mounted what a guest wrote");
    Ok(())
}
