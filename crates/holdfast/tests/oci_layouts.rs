//! `oci:PATH` is read by the server, which may run as root: it must not leak files to the caller.

use crate::loopback::{LoopbackCluster, shop};
use crate::support::error_line;
use holdfast_golden::assert_wording;
use holdfast_testkit::Cli;
use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

/// Runs `apply --plan` for a manifest with this image.
fn plan(cluster: &LoopbackCluster, token: &str, image: &str) -> Cli {
    shop::write_manifest(cluster, image, "64Mi");
    cluster.cli(0, &["apply", "--plan", "--token", token])
}

#[track_caller]
fn refused(output: Cli) -> String {
    assert_ne!(output.code, 0, "{output:?}");
    output.stderr
}

#[test]
fn developer_can_use_only_world_accessible_layouts() {
    let cluster = LoopbackCluster::of(1);
    let image = shop::image(&cluster);
    let created = cluster.run_json(0, &["tokens", "create", "dev", "--role", "developer", "--json"]);
    let developer = created["result"]["secret"].as_str().expect("its secret").to_owned();
    fs::set_permissions(cluster.dir(), Permissions::from_mode(0o700)).expect("set");
    plan(&cluster, cluster.token(), &image).executed().expect("the owner may use any path");
    let none = image.replace("image:v1", "none");
    for image in [&image, &none] {
        let output = refused(plan(&cluster, &developer, image));
        assert_wording!("closed directory", error_line(&output));
        assert!(!output.contains("sha256"), "{output}");
    }
    fs::set_permissions(cluster.dir(), Permissions::from_mode(0o755)).expect("set");
    // Common tools create the index with this mode.
    let index = cluster.dir().join("image/index.json");
    fs::set_permissions(&index, Permissions::from_mode(0o600)).expect("set");
    plan(&cluster, &developer, &image).executed().expect("open to all");
    // A link could lead into a closed directory below the layout.
    fs::rename(cluster.dir().join("image/blobs"), cluster.dir().join("image/moved")).expect("moved");
    symlink("moved", cluster.dir().join("image/blobs")).expect("a link");
    assert_wording!("directory behind a link", error_line(&refused(plan(&cluster, &developer, &image))));
}

#[test]
fn reads_only_files_belonging_to_layout() {
    let cluster = LoopbackCluster::of(1);
    let image = shop::image(&cluster);
    let try_it = |image: &str| refused(plan(&cluster, cluster.token(), image));
    plan(&cluster, cluster.token(), &image).executed().expect("a valid layout");
    // Paths through `/proc` could reach another process's root or open files.
    let elsewhere = format!("oci:/proc/{}/root{}", std::process::id(), image.trim_start_matches("oci:"));
    let output = try_it(&elsewhere);
    assert!(output.contains("cannot be reached"), "{output}");
    let blobs = cluster.dir().join("image/blobs/sha256");
    let index = fs::read_to_string(cluster.dir().join("image/index.json")).expect("an index");
    let index: serde_json::Value = serde_json::from_str(&index).expect("JSON");
    let digest = index["manifests"][0]["digest"].as_str().expect("a digest").trim_start_matches("sha256:");
    let blob = blobs.join(digest);
    // A link within the layout is fine.
    fs::rename(&blob, blobs.join("moved")).expect("moved");
    symlink("moved", &blob).expect("a link");
    plan(&cluster, cluster.token(), &image).executed().expect("it stays inside");
    let secret = cluster.dir().join("secret");
    fs::write(&secret, "hunter2").expect("written");
    for to in [secret.as_path(), Path::new("../../../secret")] {
        fs::remove_file(&blob).expect("removed");
        symlink(to, &blob).expect("a link");
        let output = try_it(&image);
        assert_wording!("link out of the layout", error_line(&output));
        // The link target's SHA-256 must not leak: it would reveal a short secret.
        assert!(!output.contains("f52fbd32b2b3b86f"), "{output}");
    }
    fs::remove_file(&blob).expect("removed");
    let made = std::process::Command::new("mkfifo").arg(&blob).status().expect("mkfifo");
    assert!(made.success());
    assert_wording!("pipe as a blob", error_line(&try_it(&image)));
}
