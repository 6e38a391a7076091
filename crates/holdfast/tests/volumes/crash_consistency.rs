//! Databases are killed at random moments of snapshots and backups. `KILLS=200` is the long run.

use crate::volumes::volume_cluster::{VolumeCluster, number, text};
use holdfast_testkit::{Database, Failure, Numbers, Outcome};
use std::{
    hash::{BuildHasher as _, RandomState},
    thread,
    time::{Duration, Instant},
};

const DATABASES: [Database; 3] = [Database::Postgres, Database::Mariadb, Database::Sqlite];

#[test]
fn restore_has_all_writes_acknowledged_before_freeze() -> Outcome {
    let kills = std::env::var("KILLS").map_or(6, |text| text.parse::<usize>().expect("KILLS is a number"));
    let cluster = VolumeCluster::without_disk()?;
    let clients: Vec<Numbers> = DATABASES.iter().map(|each| cluster.deploy(*each)).collect::<Outcome<_>>()?;
    let cluster = &cluster;
    thread::scope(|scope| {
        let start = |(database, numbers)| {
            scope.spawn(move || kill_often(cluster, Database::name(database), numbers, kills.div_ceil(3)))
        };
        let threads: Vec<_> = DATABASES.into_iter().zip(&clients).map(start).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
    })
}

/// Each round runs on the copy that the previous round restored.
fn kill_often(cluster: &VolumeCluster, app: &str, numbers: &Numbers, rounds: usize) -> Outcome {
    let mut spans = [Duration::from_millis(200); 2];
    for round in 0..rounds {
        let kind = ["snapshot", "backup"][round % 2];
        let span = &mut spans[round % 2];
        // The freeze is at the beginning, so early moments are more likely.
        let share = (RandomState::new().hash_one(round) % 1000) as f64 / 1000.0;
        let delay = span.mul_f64(share * share);
        let what = format!("{app}, round {round}, killed {delay:?} into a {kind}");
        *span = kill_once(cluster, app, numbers, kind, delay)
            .map_err(|failure| Failure(format!("{what}: {failure}\n{}", cluster.report(app))))?;
        println!("{what} of {span:?}");
    }
    Ok(())
}

/// Returns how long the snapshot or the backup took.
fn kill_once(
    cluster: &VolumeCluster,
    app: &str,
    numbers: &Numbers,
    kind: &str,
    delay: Duration,
) -> Outcome<Duration> {
    let (copy, took) = thread::scope(|scope| {
        let killer = scope.spawn(|| {
            thread::sleep(delay);
            cluster.kill(app)
        });
        let began = Instant::now();
        let copy = if kind == "backup" { cluster.backup(app) } else { cluster.snapshot(app) };
        let took = began.elapsed();
        killer.join().expect("no panic").and(copy).map(|copy| (copy, took))
    })?;
    numbers.wait_written(3)?;
    numbers.check()?;

    let old = cluster.row(app, "data")?;
    let source = if kind == "backup" { text(&copy, "id").into() } else { copy["number"].to_string() };
    cluster.restore(app, &[&format!("--{kind}"), &source])?;
    let lost = numbers.check_restored(number(&copy, "at"), u64::MAX)?;
    assert!(lost > 0, "{app} has numbers from after the {kind}, so it does not run on the copy");
    cluster.confirm(app, &["delete", text(&old, "id"), "--force", "--purge", "--reason", "a test"])?;
    numbers.wait_written(3)?;
    Ok(took)
}
