//! A first backup, a backup after 1 % has changed, and a restore of 1 GiB, compared with `restic`.
//!
//! Each timing includes opening the repository. Half of each block is random and half is text. Changes are 8
//! KiB blocks at random offsets, as in a database. We sync a restored image, so `restic`'s is synced too.

use holdfast_os::{Clock, SimRandom, SystemClock};
use holdfast_restic::{Repository, Source};
use holdfast_types::{VolumeId, volume::BackupStore};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    process::Command,
    time::Instant,
};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

const SIZE: u64 = 1 << 30;
const BLOCK: u64 = 8 << 10;
const RUNS: usize = 3;
const PASSWORD: &str = "only for this benchmark";
const ROWS: [(&str, f64); 3] = [("first_backup", 1.0), ("backup_after_1_percent", 1.5), ("restore", 1.5)];

fn write_blocks(image: &File, random: &SimRandom, blocks: impl Iterator<Item = u64>) {
    let mut bytes = b"a row of a table, and more text ".repeat(BLOCK as usize / 32);
    for block in blocks {
        let half = bytes[..BLOCK as usize / 2].chunks_mut(8);
        half.for_each(|word| word.copy_from_slice(&random.u64().to_le_bytes()));
        image.write_all_at(&bytes, block * BLOCK).expect("writes");
    }
    image.sync_all().expect("syncs");
}

fn seconds(work: impl FnOnce()) -> f64 {
    let begun = Instant::now();
    work();
    begun.elapsed().as_secs_f64()
}

fn restic(dir: &Path, arguments: &[&str]) {
    let mut command = Command::new("restic");
    command.args(["--quiet", "--repo", "theirs", "--cache-dir", "cache"]).args(arguments).current_dir(dir);
    let ran = command.env("RESTIC_PASSWORD", PASSWORD).output().expect("restic is installed");
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}

/// Our times and restic's for each row, and the time of a first backup of the same data in an image of 100
/// GiB.
fn run(dir: &Path, runtime: &Handle) -> ([[f64; 2]; 3], f64) {
    let image = dir.join("image");
    let random = SimRandom::new(1);
    let file = File::create(&image).expect("creates");
    let store = BackupStore { url: String::new(), password: PASSWORD.into(), variables: Default::default() };
    let open = |name: &str| {
        let url = dir.join(name).display().to_string();
        Repository::open_or_init(&url, &store, runtime.clone(), CancellationToken::new()).expect("opens")
    };
    let back_up = |name| {
        let volume = VolumeId::from_u128(1);
        let at = SystemClock.now();
        let source = Source {
            wal: None,
            image: &image,
            cluster: "bench",
            volume,
            label: "bench",
            at,
            rate: None,
            is_guest_written: false,
        };
        seconds(|| drop(open(name).back_up(&source, &|_, _| ()).expect("backs up")))
    };
    let both = || [back_up("ours"), seconds(|| restic(dir, &["backup", "image"]))];
    open("ours");
    restic(dir, &["init"]);

    write_blocks(&file, &random, 0..SIZE / BLOCK);
    let first = both();
    write_blocks(&file, &random, (0..SIZE / BLOCK / 100).map(|_| random.below(SIZE / BLOCK)));
    let second = both();
    let ours = seconds(|| {
        let repository = open("ours");
        let latest = repository.find("latest", None).expect("finds");
        repository.restore(&latest, &dir.join("restored"), &|_, _| ()).expect("restores");
    });
    fs::remove_file(dir.join("restored")).expect("removes");
    let theirs = seconds(|| {
        restic(dir, &["restore", "latest", "--target", "target"]);
        File::open(dir.join("target/image")).and_then(|file| file.sync_all()).expect("syncs");
    });
    fs::remove_dir_all(dir.join("target")).expect("removes");
    file.set_len(100 * SIZE).expect("grows");
    ([first, second, [ours, theirs]], back_up("sparse"))
}

fn median(times: impl Iterator<Item = f64>) -> f64 {
    let mut times: Vec<_> = times.collect();
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

fn main() {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    fs::create_dir_all(&target).expect("creates");
    let target = target.canonicalize().expect("exists");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dir = || tempfile::Builder::new().prefix("backups-").tempdir_in(&target).expect("a directory");
    let runs: Vec<_> = (0..RUNS).map(|_| run(dir().path(), runtime.handle())).collect();
    let sparse = median(runs.iter().map(|run| run.1));
    let mut json = serde_json::json!({ "bytes": SIZE, "runs": RUNS, "first_backup_in_100_gib_s": sparse });
    for (row, (name, wanted)) in ROWS.into_iter().enumerate() {
        let [ours, theirs] = [0, 1].map(|who| median(runs.iter().map(|run| run.0[row][who])));
        let ratio = theirs / ours;
        println!(
            "{name:<24}{ours:>6.2} s, restic {theirs:>6.2} s: {ratio:.2} times its speed, target {wanted:.1}"
        );
        json[format!("{name}_s")] = ours.into();
        json[format!("{name}_restic_s")] = theirs.into();
        json[format!("ratio_{name}_to_restic")] = ratio.into();
    }
    println!("first backup of the same data in an image of 100 GiB: {sparse:.2} s");
    fs::write(target.join("volume_backups.json"), format!("{json:#}\n")).expect("writes");
}
