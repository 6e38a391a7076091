//! A volume that several processes mount.

use crate::volumes::volume_cluster::{VolumeCluster, assert_contains, assert_refused};
use holdfast_testkit::{Database, Outcome};

const APP: &str = "shop";
/// Each snapshot and backup notes where its command ran, and needs what the worker wrote.
const POLICY: &str = r#"snapshot.before = ["sh", "-c", "echo $ROLE > /data/flushed"]
backup = { every = "1d", keep = 2, verify = ["sh", "-c", "grep web /data/flushed && grep picture /data/out/converted"] }"#;
const SHARED: &str = r#"mounts = [
    { process = "web", path = "/data" },
    { process = "worker", path = "/in", read_only = true },
    { process = "worker", path = "/out", subdir = "out" },
]"#;
const EXCLUSIVE: &str = "process = \"web\"\npath = \"/data\"";

/// `web` takes an upload, and the worker converts it once it has seen that it cannot write to `/in`.
fn manifest(cluster: &VolumeCluster, replicas: u32, users: &str) -> String {
    let layout = cluster.layout();
    let web =
        "test -e /data/upload || echo picture > /data/upload; echo $HOSTNAME >> /data/starts; exec sleep 1d";
    let worker = "while sleep 0.1; do touch /in/written || cp /in/upload /out/converted; done";
    format!(
        r#"app = "{APP}"
image.ref = "oci:{}:sqlite"
deploy.stable = "200ms"

[processes.web]
memory = "32Mi"
replicas = {replicas}
command = ["sh", "-c", "{web}"]
env.ROLE = "web"

[processes.worker]
memory = "32Mi"
command = ["sh", "-c", "{worker}"]
depends_on = ["web"]

[[volumes]]
name = "data"
size = "32Mi"
{POLICY}
{users}
"#,
        layout.display()
    )
}

/// A file of the volume, as each instance with `/data` reads it.
fn read(cluster: &VolumeCluster, file: &str) -> Vec<String> {
    let each = cluster.running(APP).into_iter().map(|(_, running)| running.main().pid);
    each.filter_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/root/data/{file}")).ok()).collect()
}

#[test]
fn web_and_worker_share_a_volume_through_deploys_and_a_restore() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    Database::Sqlite.build(&cluster.layout())?;
    cluster.hosts.deploy(&manifest(&cluster, 1, EXCLUSIVE))?;
    let id = cluster.row(APP, "data")?["id"].clone();

    cluster.hosts.deploy(&manifest(&cluster, 2, SHARED))?;
    let converted = || (read(&cluster, "out/converted") == ["picture\n"; 2]).then_some(());
    cluster.hosts.wait("both of web to see what the worker wrote", converted)?;
    assert!(read(&cluster, "written").is_empty(), "the worker wrote to its read-only mount");
    let shown = cluster.volumes(APP, &["show", "data"])?.stdout;
    assert_contains(&shown, &["shared: /data in web, /in in worker (read-only), out at /out in worker"]);

    // A run is the last to start with the volume, and `backup.verify` must not be started as one.
    cluster.hosts.run(&["run", "web", "--app", APP, "--", "sh", "-c", "test -e /data/upload"])?;
    cluster.proven_backup(APP)?;
    cluster.restore(APP, &[])?;
    cluster.hosts.wait("all to run with the restored volume", || {
        (cluster.running(APP).len() == 3 && read(&cluster, "starts").first()?.lines().count() == 5)
            .then_some(())
    })?;
    let restored = cluster.row(APP, "data")?["id"].clone();
    assert_ne!(restored, id);

    cluster.hosts.deploy(&manifest(&cluster, 1, EXCLUSIVE))?;
    assert_eq!(
        (read(&cluster, "upload"), &cluster.row(APP, "data")?["id"]),
        (vec!["picture\n".into()], &restored)
    );
    Ok(())
}

#[test]
fn verify_command_that_reaches_no_result_finds_no_damage() -> Outcome {
    let cluster = VolumeCluster::without_disk()?;
    Database::Sqlite.build(&cluster.layout())?;
    let with_command = |command: &str| {
        let policy =
            format!("backup = {{ every = '1d', keep = 2, verify_timeout = '1s', verify = {command} }}");
        manifest(&cluster, 1, EXCLUSIVE).replace(POLICY, &policy)
    };

    cluster.hosts.deploy(&with_command("['no-such-program']"))?;
    cluster.backup(APP)?;
    assert_refused(&cluster.volumes(APP, &["verify", "data"])?, &["could not run", "is not in the image"]);

    cluster.hosts.deploy(&with_command("['sleep', '1000']"))?;
    assert_refused(&cluster.volumes(APP, &["verify", "data"])?, &["could not run", "did not end within 1s"]);

    let row = cluster.row(APP, "data")?;
    assert_eq!(row["newest_copy"]["copy"]["backup"], row["backups"][0]["id"], "{row}");
    assert!(row["backups"][0]["id"].is_string(), "{row}");

    cluster.confirm(APP, &["restore", "data"])?;
    let is_replaced = || (cluster.row(APP, "data").ok()?["id"] != row["id"]).then_some(());
    cluster.hosts.wait("the restored volume", is_replaced)?;
    cluster.wait_state(APP, "data", "in_use").map(drop)
}
