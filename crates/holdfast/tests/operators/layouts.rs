//! `oci:PATH` is a path on the server's machine, where the server may be root: what it gives away to those who name one.

use crate::operators::{cut::image, scene::Scene};
use holdfast_testkit::Cli;
use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::Path,
};

/// Asks what an image would change.
fn plan(scene: &Scene, token: &str, image: &str) -> Cli {
    let text = format!(
        "schema = 1\napp = \"shop\"\n[image]\nref = \"{image}\"\n[processes.web]\nmemory = \"64Mi\"\n"
    );
    fs::write(scene.dir().join("holdfast.toml"), text).expect("written");
    scene.cli(&["apply", "--plan", "--token", token, "--server", &scene.url(0)])
}

fn refused(said: Cli, why: &str) -> String {
    assert!(said.code != 0 && said.stderr.contains(why), "{why}: {said:?}");
    said.stderr
}

#[test]
fn a_developer_names_only_layouts_that_every_user_of_the_servers_machine_can_enter() {
    let scene = Scene::of(1);
    let image = image(scene.dir());
    let create = ["tokens", "create", "dev", "--role", "developer", "--json", "--server", &scene.url(0)];
    let made = scene.cli(&create).executed().expect("a token").stdout;
    let made: serde_json::Value = serde_json::from_str(&made).expect("JSON");
    let developer = made["result"]["secret"].as_str().expect("its secret").to_owned();
    fs::set_permissions(scene.dir(), Permissions::from_mode(0o700)).expect("set");
    plan(&scene, scene.token(), &image).executed().expect("an operator names any");
    let none = image.replace("image:v1", "none");
    for image in [&image, &none] {
        let said =
            refused(plan(&scene, &developer, image), "that every user of the server's machine can enter");
        assert!(!said.contains("sha256"), "{said}");
    }
    fs::set_permissions(scene.dir(), Permissions::from_mode(0o755)).expect("set");
    // As common tools leave it.
    let index = scene.dir().join("image/index.json");
    fs::set_permissions(&index, Permissions::from_mode(0o600)).expect("set");
    plan(&scene, &developer, &image).executed().expect("open to all");
}

#[test]
fn nothing_but_files_of_a_layout_is_read_for_it() {
    let scene = Scene::of(1);
    let image = image(scene.dir());
    let try_it = |image: &str, why: &str| refused(plan(&scene, scene.token(), image), why);
    plan(&scene, scene.token(), &image).executed().expect("sound");
    // By a process that has another root, or a file open.
    let elsewhere = format!("oci:/proc/{}/root{}", std::process::id(), image.trim_start_matches("oci:"));
    try_it(&elsewhere, "cannot be reached");
    let blobs = scene.dir().join("image/blobs/sha256");
    let index = fs::read_to_string(scene.dir().join("image/index.json")).expect("an index");
    let index: serde_json::Value = serde_json::from_str(&index).expect("JSON");
    let digest = index["manifests"][0]["digest"].as_str().expect("a digest").trim_start_matches("sha256:");
    let blob = blobs.join(digest);
    // A link within the layout is fine.
    fs::rename(&blob, blobs.join("moved")).expect("moved");
    symlink("moved", &blob).expect("a link");
    plan(&scene, scene.token(), &image).executed().expect("it stays inside");
    let secret = scene.dir().join("secret");
    fs::write(&secret, "hunter2").expect("written");
    for to in [secret.as_path(), Path::new("../../../secret")] {
        fs::remove_file(&blob).expect("removed");
        symlink(to, &blob).expect("a link");
        let said = try_it(&image, "is a link that leads out of it");
        // SHA-256 of what it leads to, which tells a short secret.
        assert!(!said.contains("f52fbd32b2b3b86f"), "{said}");
    }
    fs::remove_file(&blob).expect("removed");
    let made = std::process::Command::new("mkfifo").arg(&blob).status().expect("mkfifo");
    assert!(made.success());
    try_it(&image, "is no regular file");
}
