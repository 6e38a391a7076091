//! Single-file bind mounts, as with `docker run -v FILE:FILE` or Kubernetes' `subPath`. Needs root.

use crate::config::config_server::ConfigServer;
use crate::support::{CliExt, line_with, run};
use holdfast_golden::assert_wording;
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    process::Command,
};

/// Runs a script in its own mount namespace. Returns the exit code and both output streams.
fn unshare(script: &str) -> (i32, String) {
    let output = run(Command::new("unshare").args(["-m", "sh", "-c", script]));
    (output.code, output.combined())
}

/// `config render shop/prod --to FILE` as a line for a shell.
fn render(server: &ConfigServer, to: &Path, more: &str) -> String {
    server.shell_line(&format!("config render shop/prod --format json --once --to {} {more}", to.display()))
}

#[test]
fn fm_cfg13_unreplaceable_file_is_written_in_place_safely() {
    let server = ConfigServer::new();
    for line in ["namespaces create shop", "namespaces create shop/prod", "set shop/prod a=1"] {
        server.owner(&format!("config {line}")).success();
    }
    mounted(&server);
    in_read_only_directory(&server);
    on_a_full_disk(&server);
}

/// A host file that is bind-mounted over a container's file.
fn mounted(server: &ConfigServer) {
    let host = server.path("host.json");
    let app = server.path("app.json");
    let marker = server.path("notified");
    fs::write(&host, "what was there before, and is longer than all values").expect("written");
    fs::set_permissions(&host, fs::Permissions::from_mode(0o640)).expect("set");
    fs::write(&app, "").expect("written");
    let before = fs::metadata(&host).expect("there");
    let mount = format!("mount --bind {} {}", host.display(), app.display());
    let notify = format!("--command 'cp {} {}'", app.display(), marker.display());
    let (code, output) = unshare(&format!("{mount} && {}", render(server, &app, &notify)));
    assert_eq!(code, 0, "{output}");
    assert_wording!("mounted file", line_with(&output, &format!("note: {}", app.display())));
    let text = fs::read_to_string(&host).expect("read");
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&text).expect("JSON"),
        serde_json::json!({ "a": 1 })
    );
    assert_eq!(fs::read_to_string(marker).expect("the command has run"), text);
    let after = fs::metadata(&host).expect("there");
    assert_eq!((after.ino(), after.mode()), (before.ino(), before.mode()));
    for left in fs::read_dir(server.path("")).expect("listed") {
        let left = left.expect("listed").file_name();
        assert!(!left.to_string_lossy().starts_with('.'), "{left:?} is left over");
    }
    // A read-only mount.
    server.owner("config set shop/prod a=2").success();
    let only = format!("{mount} && mount -o remount,bind,ro {}", app.display());
    let (code, output) = unshare(&format!("{only} && {}", render(server, &app, "")));
    assert!(code != 0 && output.contains("Read-only"), "{output}");
    assert_eq!(fs::read_to_string(&host).expect("read"), text);
}

/// A `--read-only` container with one writable file.
fn in_read_only_directory(server: &ConfigServer) {
    let dir = server.path("etc");
    let file = server.path("etc/app.json");
    fs::create_dir(&dir).expect("made");
    fs::write(&file, "old").expect("written");
    let at = dir.display();
    let to = file.display();
    let mount = format!("mount --bind {at} {at} && mount --bind {to} {to} && mount -o remount,bind,ro {at}");
    let (code, output) =
        unshare(&format!("{mount} && {}", render(server, &file, "--command 'echo reloaded-ok'")));
    assert!(code == 0 && output.contains("reloaded-ok"), "{code}: {output}");
    assert_wording!("read-only directory", line_with(&output, &format!("note: {to}")));
    assert!(fs::read_to_string(&file).expect("read").contains("\"a\""));
}

fn on_a_full_disk(server: &ConfigServer) {
    let disk = server.path("disk");
    let app = server.path("app.json");
    let copy = server.path("copy");
    fs::create_dir(&disk).expect("made");
    server.owner(&format!("config set shop/prod b={}", "x".repeat(90_000))).success();
    let full = disk.join("app.json");
    let disk = disk.display();
    let render = render(server, &app, "");
    let full = full.display();
    let app = app.display();
    let copy_to = copy.display();
    let (code, output) = unshare(&format!(
        "mount -t tmpfs -o size=64k none {disk} && echo old > {full} && mount --bind {full} {app} && \
         {{ {render}; code=$?; cp {full} {copy_to}; exit $code; }}"
    ));
    assert!(code != 0 && output.contains("No space left"), "{output}");
    assert_eq!(fs::read_to_string(copy).expect("copied"), "old\n");
}
