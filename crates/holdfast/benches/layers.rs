//! What the search for data in a layer adds to a deploy with default settings, for a layer without files and with 100,000.
//! Writes `layers.json`. The ratios need a build that does not search, such as version 1.1, in `HOLDFAST_BEFORE`.

use holdfast_testkit::{Platform, bench, build_busybox, program};
use serde_json::{Map, json};
use std::{
    path::{Path, PathBuf},
    time::Instant,
};

const ROUNDS: usize = 3;
const FILES_PER_FOLDER: usize = 1000;

fn manifest(image: &str, release: usize) -> String {
    format!(
        "app = 'shop'\nimage = '{image}'\n[processes.web]\nmemory = '1Gi'\nports = [8080]\nenv.RELEASE = '{release}'\n\
         command = ['httpd', '-f', '-p', '8080']\n"
    )
}

fn start(program: &Path, dir: &Path, image: &str) -> Platform {
    let mut platform = Platform::new(program, dir).expect("a platform");
    platform.start().expect("server, agent and edge");
    platform.run_with_input(&["apply", "-f", "-", "--yes"], &manifest(image, 0));
    platform
}

/// Writes files into the layer, and returns the seconds of the next deploy. The search must look at each of these files,
/// because their folders do not say what they are. They are code, so nothing is adopted.
fn deploy_seconds(platform: &Platform, files: usize, manifest: &str) -> f64 {
    let script = format!(
        "for d in $(seq {}); do mkdir -p /srv/$d && cd /srv/$d || exit; \
         for f in $(seq {FILES_PER_FOLDER}); do echo $f > $f.js || exit; done; done; sync",
        files / FILES_PER_FOLDER
    );
    platform.run(&["exec", "--app", "shop", "web", "--", "sh", "-c", &script]);

    let began = Instant::now();
    platform.run_with_input(&["apply", "-f", "-", "--yes"], manifest);
    began.elapsed().as_secs_f64()
}

fn main() {
    // Do nothing under `cargo test --benches`.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    bench::isolate();

    let dir = tempfile::tempdir_in("/var/tmp").expect("a directory");
    let image = build_busybox(&dir.path().join("image")).expect("an image");
    let programs = [Some(program()), std::env::var_os("HOLDFAST_BEFORE").map(PathBuf::from)];
    let mut platforms = Vec::new();
    for (nth, program) in programs.iter().flatten().enumerate() {
        platforms.push(start(program, &dir.path().join(nth.to_string()), &image));
    }

    let mut report = Map::new();
    for files in [0, 100_000] {
        let mut seconds = vec![Vec::new(); platforms.len()];
        for round in 1..=ROUNDS {
            for (platform, times) in platforms.iter().zip(&mut seconds) {
                times.push(deploy_seconds(platform, files, &manifest(&image, files + round)));
            }
        }

        seconds.iter_mut().for_each(|times| times.sort_by(f64::total_cmp));
        let own = seconds[0][ROUNDS / 2];
        let before = seconds.get(1).map(|times| times[ROUNDS / 2]);
        let row =
            json!({ "seconds": own, "seconds before": before, "ratio": before.map(|before| own / before) });
        report.insert(format!("{files} files"), row);
    }

    for platform in &mut platforms {
        platform.stop().expect("it stops");
    }
    bench::report("layers", &report.into());
}
