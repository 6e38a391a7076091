//! Invalid input is rejected with a reason, and no data is lost.

use crate::volumes::volume_cluster::{VolumeCluster, assert_refused, text};
use holdfast_testkit::{Database, Outcome, VolumeSite};

const APP: &str = "sqlite";

#[test]
fn rejects_invalid_manifests_sizes_and_deletions() -> Outcome {
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    numbers.query("select writefile('/data/ballast', randomblob(17 << 20))")?;
    let before = cluster.row(APP, "data")?;
    let manifest = cluster.manifest(Database::Sqlite, "1");
    numbers.take();
    let with = |name: &str, process: &str, path: &str| {
        let volume =
            format!("name = \"{name}\"\nprocess = \"{process}\"\npath = \"{path}\"\nsize = \"16Mi\"");
        let manifest = format!("{manifest}[[volumes]]\n{volume}\n[processes.job]\nmemory = \"32Mi\"\n");
        cluster.hosts.apply(&manifest, &[])
    };

    assert_refused(&with("inner", "db", "/data/inner")?, &["one volume cannot be in another"]);
    assert_refused(&with("data", "job", "/data")?, &["or share it"]);
    cluster.hosts.wait("the volume's usage to be reported", || {
        cluster.run(&["volumes", "list"]).ok().filter(|listed| listed.contains(" MiB ("))
    })?;
    assert_refused(&cluster.hosts.apply(&manifest.replace("32Mi", "16Mi"), &[])?, &["are used", "shrink"]);
    assert_refused(&cluster.volumes(APP, &["grow", "data", "--size", "16Mi"])?, &["shrink"]);
    assert_refused(&cluster.volumes(APP, &["grow", "data", "--size", "1Ti"])?, &["room"]);
    assert_refused(&cluster.volumes(APP, &["create", "huge", "--size", "1Ti"])?, &["room"]);
    assert_refused(&cluster.volumes(APP, &["restore", "data", "--explain"])?, &["no proven"]);
    assert_refused(&cluster.volumes(APP, &["delete", "data", "--force", "--explain"])?, &["detach"]);
    assert_refused(
        &cluster.hosts.cli(&["apps", "delete", APP, "--reason", "a test", "--explain"])?,
        &["volume"],
    );
    numbers.check()?;
    assert_eq!(numbers.take().failed, 0);

    // A release without the volume detaches it and keeps its data.
    let (without, _) = manifest.split_once("[[volumes]]").expect("it has a volume");
    let command = r#"command = ["nc", "-ll", "-p", "5000", "-e", "true"]"#;
    cluster.hosts.deploy(&without.replace("env.RELEASE = \"1\"", command))?;
    cluster.wait_state(APP, "data", "detached")?;
    assert_refused(&cluster.volumes(APP, &["delete", "data", "--explain"])?, &["no proven", "--force"]);
    cluster.hosts.deploy(&manifest)?;
    let after = cluster.wait_state(APP, "data", "in_use")?;
    assert_eq!((&after["id"], &after["size"]), (&before["id"], &before["size"]));
    numbers.wait_written(20)?;
    numbers.check().map(drop)
}

#[test]
fn foreign_backup_requires_key_and_explicit_opt_in() -> Outcome {
    let other = VolumeCluster::new(1)?;
    other.set_store("of the other cluster")?;
    other.deploy(Database::Sqlite)?.query("create table theirs as select 'of the other cluster'")?;
    let backup = other.backup(APP)?;
    let cluster = VolumeCluster::new(1)?;
    let numbers = cluster.deploy(Database::Sqlite)?;
    let before = cluster.row(APP, "data")?;
    numbers.take();
    let source = ["--repository", text(&backup, "repository")];
    let assert_fails = |why: &str| {
        let failure = cluster.confirm(APP, &[&["restore", "data"], &source[..]].concat()).expect_err(why);
        assert!(failure.0.contains(why), "{failure}");
    };

    assert_fails("wrong password");
    cluster.set_store("of the other cluster")?;
    assert_fails("was made by cluster");
    assert_eq!(cluster.row(APP, "data")?["id"], before["id"]);
    numbers.check()?;
    assert_eq!(numbers.take().failed, 0, "the app is unaffected");

    // Former passwords are tried too.
    cluster.set_store(VolumeSite::PASSWORD)?;
    cluster.restore(APP, &[&source[..], &["--foreign"]].concat())?;
    assert_eq!(numbers.query("select * from theirs")?, ["of the other cluster"]);
    Ok(())
}
