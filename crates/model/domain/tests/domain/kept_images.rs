//! Which images an apply keeps although their tags may have moved.

use crate::{
    sim_cluster::{SimCluster, manifest, name},
    split_data::serve,
};
use holdfast_types::{
    ByteSize, DurationMs,
    manifest::{Manifest, Process, PullPolicy, Volume},
};

const DAY: DurationMs = DurationMs::from_secs(86_400);

/// The app's `web` and a ready-made `wiki` have volumes. `worker` has the image of `wiki`, and `cache` another one.
fn shop() -> Manifest {
    let mut shop = manifest("shop", "1", &["web", "wiki", "worker", "cache"].map(|it| (it, 1, 64)), None);
    for (process_name, image) in [("wiki", "wiki:5"), ("worker", "wiki:5"), ("cache", "cache:8")] {
        process(&mut shop, process_name).image = Some(image.to_owned());
    }
    for owner in ["web", "wiki"] {
        shop.volumes.push(Volume::new(name(owner), name(owner), "/data".to_owned(), ByteSize::from_mib(64)));
    }
    shop
}

fn process<'a>(manifest: &'a mut Manifest, text: &str) -> &'a mut Process {
    manifest.processes.get_mut(&name(text)).expect("declared")
}

fn kept(sim: &SimCluster, manifest: &Manifest) -> Vec<String> {
    let env = &sim.state.envs[&sim.env("shop", "prod")];
    sim.state.kept_images(env, manifest, sim.now).iter().map(|kept| kept.workload.to_string()).collect()
}

#[test]
fn image_with_a_volume_is_kept_until_its_reference_changes() {
    let mut sim = SimCluster::new();
    serve(&mut sim, shop());
    assert_eq!(kept(&sim, &shop()), ["wiki", "worker"]);

    let mut next = shop();
    next.volumes.clear();
    assert_eq!(kept(&sim, &next), ["wiki", "worker"], "only the release that serves names the volume");

    let mut next = shop();
    let worker = next.processes.remove(&name("worker")).expect("declared");
    next.processes.insert(name("jobs"), worker);
    assert_eq!(kept(&sim, &next), ["jobs", "wiki"]);

    process(&mut next, "wiki").image = Some("wiki:6".to_owned());
    assert!(kept(&sim, &next).is_empty());
}

#[test]
fn pull_policy_holds_for_all_with_the_reference() {
    let mut sim = SimCluster::new();
    serve(&mut sim, shop());

    let mut next = shop();
    process(&mut next, "wiki").pull = Some(PullPolicy::Always);
    process(&mut next, "web").pull = Some(PullPolicy::Missing);
    process(&mut next, "cache").pull = Some(PullPolicy::After(DAY));
    assert_eq!(kept(&sim, &next), ["cache", "web"]);

    // A later release with the same image does not make that image younger.
    sim.wait(DAY);
    serve(&mut sim, next.clone());
    assert_eq!(kept(&sim, &next), ["web"]);
}
