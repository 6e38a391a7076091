//! The overhead of a volume: PostgreSQL on it, compared with the same layers mounted by hand and with the
//! host's file system; and how long a snapshot blocks a writer, on a fresh volume and after many random
//! writes. Needs root and PostgreSQL. `HOLDFAST_BENCH_QUICK=1` runs a short version. Writes `volumes.json`.

use holdfast_types::{ByteSize, VolumeId};
use holdfast_volume_pool::{Pool, Snapshot};
use std::{
    env,
    fs::{self, File},
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

const BLOCK: u64 = 4096;

struct Scale {
    runs: usize,
    seconds: u32,
    volume_mib: u64,
    random_writes: u64,
    snapshots: usize,
}

/// A temporary directory. Dropping it stops its databases and unmounts its file systems.
struct WorkDir(tempfile::TempDir);

impl WorkDir {
    fn run(&self, script: &str) -> String {
        let ended = self.shell(script).output().expect("a shell");
        assert!(ended.status.success(), "{script}: {}", String::from_utf8_lossy(&ended.stderr));
        String::from_utf8_lossy(&ended.stdout).into_owned()
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        let prelude =
            r#"pg() { runuser -u postgres -- "$(ls -d /usr/lib/postgresql/*/bin | tail -n1)/$@"; }"#;
        shell.args(["-ec", &format!("{prelude}\n{script}")]).current_dir(self.0.path());
        shell
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let stop = "for at in volume hand host; do pg pg_ctl -D $at/db -m immediate stop || true; done
            umount -l volume hand hand-pool";
        let _ = self.shell(stop).output();
        let _ = holdfast_volume_pool::release(&self.0.path().join("pool"));
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Transactions per second on a volume, on the hand-mounted layers, and on the host.
fn pgbench(work_dir: &WorkDir, pool: &Pool, scale: &Scale) -> [f64; 3] {
    let id = VolumeId::from_u128(1);
    pool.create(id, ByteSize::from_mib(1024)).expect("a volume");
    let data = pool.mount(id).expect("mounted");
    work_dir.run(&format!(
        "mkdir volume hand hand-pool host && mount --bind {} volume
        attach() {{ at=$(losetup -f --show -b 4096 --direct-io=on $1); mount -o $3 $at $2; losetup -d $at; }}
        fallocate -l 1536M hand.img && mkfs.btrfs -q -K --mixed hand.img
        attach hand.img hand-pool noatime,nodatacow,nodiscard
        truncate -s 1G hand-pool/image && mkfs.ext4 -q -m 0 -E lazy_journal_init=1 hand-pool/image
        attach hand-pool/image hand noinit_itable",
        data.display()
    ));
    let targets = ["volume", "hand", "host"];
    let with_server = |at: &str, script: &str| {
        work_dir.run(&format!(
            r#"pg pg_ctl -D {at}/db -l {at}/log -w -o "-h '' -k $PWD/{at}" start >/dev/null
            pg pgbench -h $PWD/{at} {script} postgres
            pg pg_ctl -D {at}/db -w stop"#
        ))
    };
    for at in targets {
        work_dir.run(&format!("chown postgres {at} && pg initdb --no-sync -D {at}/db && sync -f {at}"));
        with_server(at, "-i -q -s 4");
    }
    let mut rates = [const { Vec::new() }; 3];
    for _ in 0..scale.runs {
        for (at, rates) in targets.into_iter().zip(&mut rates) {
            let output = with_server(at, &format!("-n -c 4 -T {}", scale.seconds));
            let rate = output.split("tps = ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
            rates.push(rate.expect("pgbench prints its rate"));
        }
    }
    rates.map(median)
}

/// Block numbers below `blocks`, scattered.
fn scattered(blocks: u64) -> impl Iterator<Item = u64> {
    (1u64..).map(move |count| (count.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20) % blocks)
}

/// The median and longest snapshot pause in milliseconds, while a writer syncs every 16 blocks.
fn pauses(pool: &Pool, id: VolumeId, file: &File, blocks: u64, scale: &Scale) -> (f64, f64) {
    let is_over = AtomicBool::new(false);
    let pauses: Result<Vec<f64>, holdfast_volume_pool::Error> = std::thread::scope(|scope| {
        scope.spawn(|| {
            for (count, block) in
                scattered(blocks).enumerate().take_while(|_| !is_over.load(Ordering::Relaxed))
            {
                file.write_all_at(&[2; BLOCK as usize], block * BLOCK).expect("written");
                if count % 16 == 0 {
                    file.sync_data().expect("synced");
                }
            }
        });
        let snapshot = |_| {
            std::thread::sleep(Duration::from_millis(200));
            Ok(pool.snapshot(id, Snapshot::Backup)?.pause.as_secs_f64() * 1000.0)
        };
        let pauses = (0..scale.snapshots).map(snapshot).collect();
        is_over.store(true, Ordering::Relaxed);
        pauses
    });
    let pauses = pauses.expect("snapshots");
    (median(pauses.clone()), pauses.into_iter().fold(0.0, f64::max))
}

/// The pauses of a volume that is three quarters full: fresh, and after random writes under a snapshot.
fn snapshots(pool: &Pool, scale: &Scale) -> [(f64, f64); 2] {
    let id = VolumeId::from_u128(2);
    let mib = scale.volume_mib * 3 / 4;
    pool.create(id, ByteSize::from_mib(scale.volume_mib)).expect("a volume");
    let file = File::create(pool.mount(id).expect("mounted").join("file")).expect("a file");
    let piece = vec![1; 1 << 20];
    let blocks = (mib << 20) / BLOCK;
    (0..mib).for_each(|index| file.write_all_at(&piece, index << 20).expect("written"));
    file.sync_all().expect("synced");
    let fresh = pauses(pool, id, &file, blocks, scale);
    for (count, block) in (0..scale.random_writes).zip(scattered(blocks)) {
        file.write_all_at(&[3; BLOCK as usize], block * BLOCK).expect("written");
        // Otherwise the page cache would merge them into a few large writes.
        if count % 2000 == 0 {
            file.sync_data().expect("synced");
        }
    }
    [fresh, pauses(pool, id, &file, blocks, scale)]
}

fn main() {
    let scale = match env::var_os("HOLDFAST_BENCH_QUICK") {
        Some(_) => Scale { runs: 3, seconds: 2, volume_mib: 256, random_writes: 20_000, snapshots: 7 },
        None => Scale { runs: 5, seconds: 10, volume_mib: 2048, random_writes: 200_000, snapshots: 21 },
    };
    // Not below `target`, which PostgreSQL's user may be unable to reach.
    let work_dir =
        WorkDir(tempfile::Builder::new().prefix("holdfast-volumes-").tempdir_in("/var/tmp").expect("made"));
    fs::set_permissions(work_dir.0.path(), fs::Permissions::from_mode(0o755)).expect("opened");
    let pool = Pool::open(&work_dir.0.path().join("pool"));
    let [volume, hand, host] = pgbench(&work_dir, &pool, &scale);
    let to_hand = volume / hand;
    let to_host = volume / host;
    println!(
        "pgbench on a volume {volume:.0} /s: {to_hand:.2} of by hand (target 0.95), {to_host:.2} of the host"
    );
    let [fresh, aged] = snapshots(&pool, &scale);
    for (name, (median, worst)) in [("fresh", fresh), ("after random writes", aged)] {
        println!(
            "snapshot pause, {name}: median {median:.1} ms (target 50), worst {worst:.1} ms (target 200)"
        );
    }
    let json = serde_json::json!({
        "pgbench_volume_per_s": volume, "pgbench_by_hand_per_s": hand, "pgbench_host_per_s": host,
        "ratio_volume_to_by_hand": to_hand, "ratio_volume_to_host": to_host,
        "snapshot_volume_mib": scale.volume_mib, "random_writes": scale.random_writes,
        "pause_fresh_median_ms": fresh.0, "pause_fresh_worst_ms": fresh.1,
        "pause_aged_median_ms": aged.0, "pause_aged_worst_ms": aged.1,
    });
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    fs::create_dir_all(&dir).expect("a directory");
    fs::write(dir.join("volumes.json"), format!("{json:#}\n")).expect("written");
}
