//! Disk and memory of a week of graphs: 1,000 instances in 300 apps on 50 hosts, each app with a busy route and a volume,
//! and every instance replaced once an hour. Writes `target/bench/graphs.json`.
//!
//! The clock is synthetic, and skips the fine frames that would have expired by the end. The same files remain.

use holdfast_api::graphs::GraphRange;
use holdfast_server::graphs::{Frame, FrameStore, Key, Row, Selection, Series};
use holdfast_types::{EnvId, InstanceId, Name, RouteId, Timestamp, VolumeId};
use std::{fs, os::unix::fs::MetadataExt as _, path::Path, time::Instant};

const INSTANCES: u64 = 1000;
const APPS: u64 = 300;
const HOSTS: u64 = 50;
const END_MS: u64 = 1_800_000_000_000;
const DISK_TARGET_MB: f64 = 200.0;
const MEMORY_TARGET_MB: f64 = 30.0;

/// An id as long as real ones.
fn id(number: u64) -> u128 {
    u128::from(END_MS) << 80 | u128::from(number)
}

/// `weight`: the frames of the finest tier that it stands for, so that its numbers are as long as their sums.
fn frame(now_ms: u64, weight: u64) -> Frame {
    let row = |peaks: [u64; 2], sums: &[u64]| Row {
        samples: weight,
        peaks,
        sums: sums.iter().map(|value| value * weight).collect(),
    };
    let usage = row([300 << 20, 512 << 20], &[250]);
    let web = "web".parse::<Name>().expect("a name");
    let mut frame = Frame::new();
    let mut put = |owner: u64, series: Series, row: Row| {
        frame.insert(Key { owner: id(owner), series }, row);
    };
    for number in 0..INSTANCES {
        let generation = (now_ms + number * 3600) / 3_600_000;
        let instance = InstanceId::from_u128(id(generation * INSTANCES + number));
        put(number % APPS, Series::Instance(instance), usage.clone());
    }
    for app in 0..APPS {
        put(app, Series::Process(web.clone()), usage.clone());
        put(app, Series::Route(RouteId::from_u128(id(app))), row([0; 2], &[50_000; 17]));
        put(app, Series::Volume(VolumeId::from_u128(id(app))), row([5 << 30, 10 << 30], &[]));
    }
    for host in 0..HOSTS {
        put(APPS + host, Series::Host, row([20 << 30, 32 << 30], &[4000, 8000]));
    }
    frame
}

fn status_mb(field: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux");
    let kib = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
    kib.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") * 1024.0 / 1e6
}

fn main() {
    let target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/bench");
    fs::create_dir_all(&target).expect("creates");
    let dir = tempfile::Builder::new().prefix("graphs-").tempdir_in(&target).expect("a directory");
    let store = FrameStore::new(dir.path().to_owned());
    let before_mb = status_mb("VmRSS:");
    let span_ms = |range: GraphRange| range.points() * range.step_ms();
    let mut now_ms = END_MS - span_ms(GraphRange::Week);
    while now_ms < END_MS {
        let tier = GraphRange::ALL.into_iter().find(|tier| END_MS - now_ms <= span_ms(*tier));
        // At least two frames for each hour, so that its coarse frame has both generations of instances.
        let step_ms = tier.expect("within the week").step_ms().min(1_800_000);
        now_ms += step_ms;
        let frame = frame(now_ms - 1, step_ms / GraphRange::Hour.step_ms());
        store.append(frame, Timestamp::from_ms(now_ms)).expect("stored");
    }
    let app = Selection::Env(EnvId::from_u128(id(0)), vec![RouteId::from_u128(id(0))]);
    let [hour_ms, _, week_ms] = GraphRange::ALL.map(|range| {
        let started = Instant::now();
        let table = store.read(&app, range, Timestamp::from_ms(END_MS)).expect("readable");
        assert_eq!(table.series.values().flatten().flatten().count() as u64, 2 * range.points(), "no gaps");
        started.elapsed().as_secs_f64() * 1000.0
    });
    let files = fs::read_dir(dir.path()).expect("listed").flatten();
    let blocks: u64 = files.map(|file| file.metadata().expect("a file").blocks()).sum();
    let disk_mb = blocks as f64 * 512.0 / 1e6;
    let memory_mb = status_mb("VmHWM:") - before_mb;
    let json = format!(
        "{{\"instances\": {INSTANCES}, \"disk_mb\": {disk_mb:.1}, \"peak_memory_mb\": {memory_mb:.1}, \"read_hour_ms\": {hour_ms:.1}, \"read_week_ms\": {week_ms:.1}}}\n"
    );
    print!("{json}");
    fs::write(target.join("graphs.json"), json).expect("writes");
    assert!(disk_mb < DISK_TARGET_MB && memory_mb < MEMORY_TARGET_MB, "a target is missed");
}
