//! The log's overhead over the raw disk: acknowledged appends per second from 1 and 64 writers, compared with
//! the same entries written without consensus or threads, and with plain writes of the same size plus
//! `fdatasync`. Reports medians of five interleaved runs, so that background noise affects all alike.
//!
//! On PostgreSQL, 64 writers are compared with 64 clients of `pgbench` that commit one row each in the same database.
//! With the argument `postgres`, only that is measured.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a benchmark measures the real clock, disk and threads"
)]

use holdfast_log::{
    Batch, Log,
    cluster::{
        self, Alone, ClusterLog, Member,
        postgres::{Target, copy_to},
    },
    wal::{Options, RawEntry, Wal},
};
use holdfast_os::{Disk, RealDisk, ThreadSpawner};
use holdfast_testkit::Postgres;
use holdfast_types::{EventId, NodeId, Term};
use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

const RUNS: usize = 5;
const RUN: Duration = Duration::from_secs(1);
/// The size of a typical event. Its record adds a header and padding; the raw write has the record's size.
const EVENT: usize = 200;
const RECORD: usize = (101 + 4 + EVENT).next_multiple_of(8);

/// Bare sequential writes into reserved space, each followed by `fdatasync`, per second.
fn raw(dir: &Path) -> f64 {
    let path = dir.join("raw");
    let file = RealDisk.create(&path).expect("creates");
    file.allocate(64 << 20).expect("allocates");
    file.sync_data().expect("syncs");
    let bytes = [7; RECORD];
    let begun = Instant::now();
    let mut count = 0_u64;
    while begun.elapsed() < RUN {
        file.write_at(count * RECORD as u64, &bytes).expect("writes");
        file.sync_data().expect("syncs");
        count += 1;
    }
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    RealDisk.remove(&path).expect("removes");
    rate
}

/// Entries per second written directly to the WAL, `together` per sync.
fn bare(dir: &Path, together: usize) -> f64 {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let node = NodeId::from_u128(1);
    Wal::create(&disk, dir, "bench", node).expect("creates");
    let mut wal = Wal::open(disk, dir, Options::default()).expect("opens").0;
    let event = bytes::Bytes::from(vec![7; EVENT]);
    let entries = vec![RawEntry::batch(Term::new(1), node, &[event]); together];
    let begun = Instant::now();
    while begun.elapsed() < RUN {
        wal.append(&entries).expect("appends");
        wal.commit();
    }
    let rate = wal.head().event.get() as f64 / begun.elapsed().as_secs_f64();
    drop(wal);
    fs::remove_dir_all(dir).expect("removes");
    rate
}

/// Opens a single-member cluster log, and waits until it accepts writes.
fn open_cluster(dir: &Path, postgres: Option<Target>) -> ClusterLog {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    Wal::create(&disk, dir, "bench", NodeId::from_u128(1)).expect("creates");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    if let Some(target) = &postgres {
        runtime.block_on(copy_to(dir, Member::default(), None, target, || Ok(()))).expect("copies");
    }
    let fatal = Box::new(|error: &holdfast_os::DiskError| panic!("{error}"));
    let options = cluster::Options { postgres, ..cluster::Options::default() };
    let opened = ClusterLog::open(disk, dir, options, &ThreadSpawner, Arc::new(Alone), fatal);
    let log = opened.expect("opens").0;
    let mut authority = log.authority();
    runtime.block_on(authority.wait_for(Option::is_some)).expect("consensus runs");
    log
}

/// Appends per second, each writer waiting for its answer before its next append.
fn appends(dir: &Path, writers: usize, log: Arc<ClusterLog>) -> f64 {
    let event = bytes::Bytes::from(vec![7; EVENT]);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let begun = Instant::now();
    let next = Arc::new(Mutex::new(EventId::ZERO));
    let count: u64 = runtime.block_on(async {
        let tasks: Vec<_> = (0..writers)
            .map(|_| {
                let log = Arc::clone(&log);
                let next = Arc::clone(&next);
                let event = event.clone();
                tokio::spawn(async move {
                    let mut count = 0;
                    while begun.elapsed() < RUN {
                        let future = {
                            let mut next = next.lock().expect("no writer panics");
                            let future = log.append(*next, Batch::new(vec![event.clone()]));
                            *next = next.next();
                            future
                        };
                        future.await.expect("is appended");
                        count += 1;
                    }
                    count
                })
            })
            .collect();
        let mut sum = 0;
        for task in tasks {
            sum += task.await.expect("no writer panics");
        }
        sum
    });
    let rate = count as f64 / begun.elapsed().as_secs_f64();
    assert_eq!(log.head().event.get(), count, "everything counted is durable");
    log.close();
    fs::remove_dir_all(dir.join("log")).expect("removes");
    rate
}

/// Commits per second of `clients` that each insert one event's bytes per transaction.
fn single_rows(database: &Postgres, clients: usize) -> f64 {
    database.sql("CREATE TABLE peer (index bigserial PRIMARY KEY, entry bytea NOT NULL)").expect("a table");
    let script = database.data().join("insert.sql");
    fs::write(&script, format!("INSERT INTO peer (entry) VALUES ('{}');", "x".repeat(EVENT)))
        .expect("writes");
    let mut command = database.command("pgbench");
    // pgbench's time includes the logins, which its rate does not. The superuser needs no password.
    command.args([
        "--no-vacuum",
        "--protocol=prepared",
        "--jobs=2",
        "--time=2",
        &format!("--client={clients}"),
    ]);
    command.arg("--file").arg(script).arg(format!("postgres://postgres@{}/holdfast", database.address()));
    let output = holdfast_testkit::image::run(&mut command).expect("pgbench runs");
    let rate = output.lines().find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok());
    rate.expect("pgbench prints its rate")
}

/// Measures the log on PostgreSQL, and writes the figures to `report`.
fn on_postgres(dir: &Path, report: &Path) {
    let database = Postgres::primary(None, &std::env::temp_dir()).expect("PostgreSQL starts");
    let target = Target::parse(&database.url()).expect("a URL");
    let mut rates = [const { Vec::new() }; 2];
    for _ in 0..RUNS {
        database.new_schema().expect("a schema");
        rates[0].push(appends(dir, 64, Arc::new(open_cluster(&dir.join("log"), Some(target.clone())))));
        rates[1].push(single_rows(&database, 64));
    }
    let [own, peer] = rates.map(median);
    let ratio = own / peer;
    println!("pgbench, 64 clients with one row each  {peer:>10.0} /s");
    println!("log on PostgreSQL, 64 writers          {own:>10.0} /s   {ratio:.2} times pgbench");
    let json = format!(
        "{{\"postgres_64_writers_per_s\":{own:.0},\"pgbench_64_clients_per_s\":{peer:.0},\
         \"ratio_64_writers_to_pgbench\":{ratio:.2}}}\n"
    );
    fs::write(report, json).expect("writes");
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}

fn main() {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    fs::create_dir_all(&target).expect("creates");
    let dir = tempfile::Builder::new().prefix("append-").tempdir_in(&target).expect("a directory");
    on_postgres(dir.path(), &target.join("log_append_postgres.json"));
    if std::env::args().any(|argument| argument == "postgres") {
        return;
    }
    let mut rates = [const { Vec::new() }; 5];
    let log = dir.path().join("log");
    for _ in 0..RUNS {
        rates[0].push(raw(dir.path()));
        rates[1].push(bare(&log, 1));
        rates[2].push(bare(&log, 64));
        rates[3].push(appends(dir.path(), 1, Arc::new(open_cluster(&log, None))));
        rates[4].push(appends(dir.path(), 64, Arc::new(open_cluster(&log, None))));
    }
    let [raw, one, many, cluster_one, cluster_many] = rates.map(median);
    let single = one / raw;
    let group = many / one;
    println!("bare write and fdatasync of {RECORD} bytes  {raw:>10.0} /s");
    println!("log, one entry with each sync          {one:>10.0} /s   {single:.2} of the bare disk");
    println!("log, 64 entries with each sync         {many:>10.0} /s   {group:.1} times one");
    let through_one = cluster_one / one;
    let through_many = cluster_many / many;
    println!(
        "cluster of one, 1 writer               {cluster_one:>10.0} /s   {through_one:.2} of the bare log"
    );
    println!(
        "cluster of one, 64 writers             {cluster_many:>10.0} /s   {through_many:.2} of the bare log"
    );
    let json = format!(
        "{{\"record_bytes\":{RECORD},\"runs\":{RUNS},\"raw_fdatasync_per_s\":{raw:.0},\
         \"append_1_writer_per_s\":{one:.0},\"append_64_writers_per_s\":{many:.0},\
         \"cluster_1_writer_per_s\":{cluster_one:.0},\"cluster_64_writers_per_s\":{cluster_many:.0},\
         \"ratio_cluster_1_writer_to_log\":{through_one:.3},\
         \"ratio_cluster_64_writers_to_log\":{through_many:.3},\
         \"ratio_1_writer_to_raw\":{single:.3},\"ratio_64_writers_to_1\":{group:.2}}}\n"
    );
    fs::write(target.join("log_append.json"), json).expect("writes");
}
