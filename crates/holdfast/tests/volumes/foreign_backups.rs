//! A backup of another cluster is restored only with its password and on request.

use crate::volumes::volume_cluster::{VolumeCluster, text};
use holdfast_testkit::{Database, Outcome, VolumeSite};

const APP: &str = "sqlite";

/// Gives another password to a store in which backups are scheduled.
fn replace_password(cluster: &VolumeCluster, password: &str) -> Outcome {
    std::fs::write(cluster.password(), password).expect("written");
    let [store, file] = [cluster.store(), cluster.password()].map(|path| path.display().to_string());
    let set =
        ["volumes", "store", "set", &store, "--password-file", &file, "--replace", "--reason", "a test"];

    let explained = cluster.hosts.cli(&[&set[..], &["--explain", "--json"]].concat())?.executed()?.json()?;
    let mut confirmed = [&set[..], &["--confirm", text(&explained, "token")]].concat();
    for each in explained["overrides"].as_array().into_iter().flatten() {
        confirmed.extend(["--acknowledge", text(each, "type_this")]);
    }
    cluster.run(&confirmed).map(drop)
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
    replace_password(&cluster, "of the other cluster")?;
    assert_fails("was made by cluster");
    assert_eq!(cluster.row(APP, "data")?["id"], before["id"]);
    numbers.check()?;
    assert_eq!(numbers.take().failed, 0, "the app is unaffected");

    // Former passwords are tried too.
    replace_password(&cluster, VolumeSite::PASSWORD)?;
    cluster.restore(APP, &[&source[..], &["--foreign"]].concat())?;
    assert_eq!(numbers.query("select * from theirs")?, ["of the other cluster"]);
    Ok(())
}
