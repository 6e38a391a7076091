//! The time of `holdfast volumes backup` for a volume with 4 GiB of data, of which 10 MB have changed since the last
//! backup. Writes `next_backup.json`. `HOLDFAST_BENCH_MIB` sets another amount of data.
//!
//! With `HOLDFAST_BEFORE=PROGRAM`, that older build is measured too.

use holdfast_testkit::{Platform, Programs, Role, bench, program, wait_for};
use serde_json::json;
use std::{
    env,
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const MIB: u64 = 1 << 20;
const DATA_MIB: u64 = 4096;
/// Each round overwrites so many pieces, which are spread evenly over the data.
const PIECES: u64 = 100;
const PIECE_BYTES: u64 = 100_000;
const ROUNDS: u64 = 5;
const PROOF_TIMEOUT: Duration = Duration::from_secs(1800);

const IMAGE: Programs<'static> = Programs {
    programs: &["/usr/bin/sleep"],
    data: &[],
    files: &[],
    config: &["--config.env=PATH=/usr/bin"],
};

/// A manifest that version 1.0 reads too.
fn manifest(layout: &Path, data_mib: u64) -> String {
    format!(
        "schema = 1
        app = 'files'
        image.ref = 'oci:{}:idle'
        deploy.stable = '1s'

        [processes.idle]
        memory = '32Mi'
        command = ['sleep', 'infinity']

        [[volumes]]
        name = 'data'
        process = 'idle'
        path = '/data'
        size = '{}Mi'
        backup = {{ every = '1d', keep = 7 }}
        ",
        layout.display(),
        data_mib + data_mib / 16 + 64
    )
}

/// Bytes that do not compress.
fn noise(bytes: u64) -> io::Take<File> {
    File::open("/dev/urandom").expect("the kernel has it").take(bytes)
}

/// Where the host has mounted the files of the only volume.
fn data_dir(platform: &Platform) -> PathBuf {
    let mut mounts = fs::read_dir(platform.data(Role::Agent).join("pool/volumes")).expect("a pool");
    mounts.next().expect("a mounted volume").expect("its name").path().join("data")
}

fn change(path: &Path, round: u64) {
    let file = File::options().write(true).open(path).expect("the file exists");
    let stride = file.metadata().expect("its size").len() / PIECES;
    for index in 0..PIECES {
        let mut piece = Vec::new();
        noise(PIECE_BYTES).read_to_end(&mut piece).expect("random bytes");
        file.write_all_at(&piece, index * stride + round * stride / (ROUNDS + 1)).expect("written");
    }
    file.sync_all().expect("synced");
}

fn back_up(platform: &Platform) -> Duration {
    let start = Instant::now();
    platform.run(&["volumes", "backup", "data", "--app", "files"]);
    start.elapsed()
}

fn has_proof(platform: &Platform) -> Option<()> {
    let volume = platform.json(&["volumes", "show", "data", "--app", "files"]);
    volume["backups"].as_array()?.iter().find(|backup| backup["proof"].is_object()).map(drop)
}

/// The seconds of each round, in rising order.
fn measure(program: &Path, layout: &Path, data_mib: u64) -> Vec<f64> {
    let dir = tempfile::tempdir().expect("a directory");
    let store = dir.path().join("store");
    fs::create_dir(&store).expect("a directory for backups");
    let mut platform = Platform::new(program, dir.path()).expect("a platform");
    platform.start().expect("server, agent and edge");
    platform.run(&["volumes", "store", "set", &store.to_string_lossy()]);
    platform.apply(&manifest(layout, data_mib)).expect("holdfast starts").success();

    let path = data_dir(&platform).join("file");
    let mut file = File::create(&path).expect("a file in the volume");
    io::copy(&mut noise(data_mib * MIB), &mut file).expect("written");
    drop(file);

    // The first backup is verified at once, and later backups would wait for that.
    back_up(&platform);
    wait_for("a proof", PROOF_TIMEOUT, || has_proof(&platform)).expect("the first backup is proven");

    let mut seconds = Vec::new();
    for round in 0..ROUNDS {
        change(&path, round);
        seconds.push(back_up(&platform).as_millis() as f64 / 1000.0);
    }
    platform.stop().expect("it ends");
    seconds.sort_by(f64::total_cmp);
    seconds
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !env::args().any(|argument| argument == "--bench") {
        return;
    }
    bench::isolate();
    let data_mib =
        env::var("HOLDFAST_BENCH_MIB").map_or(DATA_MIB, |text| text.parse().expect("a number of MiB"));
    let dir = tempfile::tempdir().expect("a directory");
    let layout = dir.path().join("image");
    IMAGE.build(&layout, "idle").expect("an image");

    let seconds = measure(&program(), &layout, data_mib);
    let median = seconds[seconds.len() / 2];
    let mut report = json!({
        "what": "a backup after 10 MB have changed",
        "data_mib": data_mib,
        "seconds": seconds,
        "median_seconds": median,
    });

    if let Some(before) = env::var_os("HOLDFAST_BEFORE") {
        let seconds = measure(Path::new(&before), &layout, data_mib);
        let median_before = seconds[seconds.len() / 2];
        report["seconds_before"] = json!(seconds);
        report["median_seconds_before"] = json!(median_before);
        report["ratio"] = json!((median / median_before * 1000.0).round() / 1000.0);
    }
    bench::report("next_backup", &report);
}
