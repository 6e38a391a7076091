//! Files that are mounted one by one, as `docker run -v FILE:FILE` and `subPath` of Kubernetes do it. Needs root.

use crate::config::scene::{OWNER, Scene};
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    process::Command,
};

/// Runs a script in a mount namespace of its own. What it said on both streams.
fn apart(script: &str) -> (i32, String) {
    let output = Command::new("unshare").args(["-m", "sh", "-c", script]).output().expect("unshare runs");
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap_or(-1), String::from_utf8(said).expect("text"))
}

/// `config render shop/prod --to FILE` as a line for a shell.
fn render(scene: &Scene, to: &Path, more: &str) -> String {
    let words = ["config", "render", "shop/prod", "--format", "json", "--once", "--to"];
    format!("{} {} {} {more}", scene.line(&words), to.display(), scene.server())
}

/// A server, and what is rendered of it.
fn values() -> Scene {
    let scene = Scene::new();
    for line in ["namespaces create shop", "namespaces create shop/prod", "set shop/prod a=1"] {
        scene.owner(&format!("config {line}")).done();
    }
    scene
}

#[test]
fn fm_cfg13_a_file_that_cannot_be_replaced_is_written_in_place_and_its_text_is_not_lost() {
    let scene = values();
    mounted(&scene);
    in_a_closed_directory(&scene);
    on_a_full_disk(&scene);
}

/// The file of a host, mounted onto one of a container.
fn mounted(scene: &Scene) {
    let (host, app, told) = (scene.path("host.json"), scene.path("app.json"), scene.path("told"));
    fs::write(&host, "what was there before, and is longer than all values").expect("written");
    fs::set_permissions(&host, fs::Permissions::from_mode(0o640)).expect("set");
    fs::write(&app, "").expect("written");
    let before = fs::metadata(&host).expect("there");
    let mount = format!("mount --bind {} {}", host.display(), app.display());
    let tells = format!("--command 'cp {} {}'", app.display(), told.display());
    let (code, said) = apart(&format!("{mount} && {}", render(scene, &app, &tells)));
    assert_eq!(code, 0, "{said}");
    assert!(said.contains("written in place") && said.contains("mount its directory"), "{said}");
    let text = fs::read_to_string(&host).expect("read");
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&text).expect("JSON"),
        serde_json::json!({ "a": 1 })
    );
    assert_eq!(fs::read_to_string(told).expect("its reader was told"), text);
    let after = fs::metadata(&host).expect("there");
    assert_eq!((after.ino(), after.mode()), (before.ino(), before.mode()));
    for left in fs::read_dir(scene.path("")).expect("listed") {
        let left = left.expect("listed").file_name();
        assert!(!left.to_string_lossy().starts_with('.'), "{left:?} is left over");
    }
    // One that is mounted to be read only.
    scene.owner("config set shop/prod a=2").done();
    let only = format!("{mount} && mount -o remount,bind,ro {}", app.display());
    let (code, said) = apart(&format!("{only} && {}", render(scene, &app, "")));
    assert!(code != 0 && said.contains("Read-only"), "{said}");
    assert_eq!(fs::read_to_string(&host).expect("read"), text);
}

/// A container that is started with `--read-only`, and one file in it that is not.
fn in_a_closed_directory(scene: &Scene) {
    let (dir, file) = (scene.path("etc"), scene.path("etc/app.json"));
    fs::create_dir(&dir).expect("made");
    fs::write(&file, "old").expect("written");
    let (at, to) = (dir.display(), file.display());
    let mount = format!("mount --bind {at} {at} && mount --bind {to} {to} && mount -o remount,bind,ro {at}");
    let (code, said) = apart(&format!("{mount} && {}", render(scene, &file, "--command 'echo told'")));
    assert!(code == 0 && said.contains("written in place") && said.contains("told"), "{code}: {said}");
    assert!(fs::read_to_string(&file).expect("read").contains("\"a\""));
}

fn on_a_full_disk(scene: &Scene) {
    let (disk, app, copy) = (scene.path("disk"), scene.path("app.json"), scene.path("copy"));
    fs::create_dir(&disk).expect("made");
    let large = format!("b={}", "x".repeat(90_000));
    scene.run(OWNER, &["config", "set", "shop/prod", &large], b"").done();
    let (disk, full, render) = (disk.display(), disk.join("app.json"), render(scene, &app, ""));
    let (full, app, copy_to) = (full.display(), app.display(), copy.display());
    let (code, said) = apart(&format!(
        "mount -t tmpfs -o size=64k none {disk} && echo old > {full} && mount --bind {full} {app} && \
         {{ {render}; code=$?; cp {full} {copy_to}; exit $code; }}"
    ));
    assert!(code != 0 && said.contains("No space left"), "{said}");
    assert_eq!(fs::read_to_string(copy).expect("copied"), "old\n");
}
