//! The test app. Its image is empty and never runs.

use crate::loopback::{LoopbackCluster, name};
use holdfast_api::routes;
use holdfast_testkit::cluster::wait_some;
use holdfast_types::InstanceId;
use std::process::Command;

/// Builds the image in the cluster's directory, and returns its reference.
pub fn image(cluster: &LoopbackCluster) -> String {
    let layout = cluster.dir().join("image").display().to_string();
    for arguments in [["init", "--layout", &layout], ["new", "--image", &format!("{layout}:v1")]] {
        holdfast_testkit::image::run(Command::new("umoci").args(arguments))
            .expect("an image (make setup brings umoci)");
    }
    format!("oci:{layout}:v1")
}

/// Writes the manifest where the command line finds it.
pub fn write_manifest(cluster: &LoopbackCluster, image: &str, memory: &str) {
    let text = format!(
        "schema = 1\napp = \"shop\"\n[image]\nref = \"{image}\"\n[processes.web]\nmemory = \"{memory}\"\n\
         [deploy]\nstable = \"200ms\"\n"
    );
    std::fs::write(cluster.dir().join("holdfast.toml"), text).expect("written");
}

/// Builds the image and applies the manifest. Returns the image.
pub fn apply(cluster: &LoopbackCluster) -> String {
    let image = image(cluster);
    write_manifest(cluster, &image, "64Mi");
    cluster.run(0, &["apply", "--yes", "--no-wait"]);
    image
}

/// Waits until its instance is placed.
pub fn instance(cluster: &LoopbackCluster) -> InstanceId {
    let org = name("main");
    let app = name("shop");
    let env = name("prod");
    wait_some("an instance to be placed", || {
        let rows = cluster.block(cluster.client(0).rows(routes::INSTANCES, &[&org, &app, &env])).ok()?;
        Some(rows.first()?.id)
    })
}
