//! Untrusted directories, such as a repository checkout in CI: symlinks must not leak secrets or overwrite
//! outside files.

use crate::config::config_server::{ConfigServer, OWNER};
use crate::support::{CliExt, error_line, run};
use holdfast_api::Code;
use holdfast_golden::assert_wording;
use holdfast_testkit::Cli;
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

/// A secret in the CI job's environment.
const STOLEN: &str = "hunter2-of-the-pipeline";

/// A folder with these files.
fn folder(server: &ConfigServer, name: &str, files: &[(&str, &str)]) -> PathBuf {
    let dir = server.path(name);
    for (path, text) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("made");
        fs::write(path, text).expect("written");
    }
    dir
}

fn keys(server: &ConfigServer) -> Vec<String> {
    let rows = server.json("config list shop --json");
    let key = |row: &serde_json::Value| row["key"].as_str().expect("a key").to_owned();
    rows.as_array().expect("rows").iter().map(key).collect()
}

fn import(server: &ConfigServer, from: &Path, flags: &[&str]) -> Cli {
    let mut command = server.command(OWNER, "config import shop --yes");
    run(command.arg(from).args(flags).env("CI_SECRET", STOLEN))
}

#[test]
fn import_rejects_symlink_outside_folder() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let outside = server.file("outside", STOLEN);
    let config = "[http]\n\textraheader = AUTHORIZATION: basic hunter2-of-the-pipeline\n";
    let about = r#"{"holdfast_config": 1, "values": {".git/config": {"kind": "text"}}}"#;
    type Plant = fn(&Path, &str);
    let plants: [(&str, Plant, &str); 6] = [
        ("environ", |dir, _| symlink("/proc/self/environ", dir.join("x")).expect("a link"), "/environ"),
        ("absolute", |dir, to| symlink(to, dir.join("x")).expect("a link"), "outside"),
        ("relative", |dir, _| symlink("../outside", dir.join("x")).expect("a link"), "outside"),
        ("above", |dir, _| symlink("..", dir.join("x")).expect("a link"), "leads out of the directory, to "),
        (
            "round",
            |dir, _| {
                symlink("y", dir.join("x")).expect("a link");
                symlink("../outside", dir.join(".y")).expect("a link");
                symlink(".y", dir.join("y")).expect("a link");
            },
            "outside",
        ),
        (
            "git",
            |dir, _| symlink(".git/config", dir.join("x")).expect("a link"),
            ".git, where credentials are",
        ),
    ];
    for (name, plant, why) in plants {
        let dir = folder(&server, name, &[("db/pool", "20"), (".git/config", config)]);
        plant(&dir, &outside);
        let refused = import(&server, &dir, &[]).exits(2).stderr;
        let at = format!("{}/x", dir.display());
        assert!(refused.contains(&at) && refused.contains(why), "{name}: {refused}");
        assert!(!refused.contains(STOLEN), "{name}: {refused}");
        assert_eq!(keys(&server), Vec::<String>::new(), "{name}");
    }
    // `@about.json` lists the files of a directory, but may not list any under `.git`.
    let dir = folder(&server, "described", &[("@about.json", about), (".git/config", config)]);
    let refused = import(&server, &dir, &[]).exits(2).stderr;
    assert!(refused.contains("credentials") && !refused.contains(STOLEN), "{refused}");
    fs::remove_file(dir.join("@about.json")).expect("removed");
    symlink("/proc/self/environ", dir.join("@about.json")).expect("a link");
    let refused = import(&server, &dir, &[]).exits(2).stderr;
    assert!(!refused.contains(STOLEN), "{refused}");
    assert_wording!("description behind a link", error_line(&refused));
    // With `--skip --delete`, keys under the skipped link are kept.
    server.owner("config set shop x/kept=1 gone=1").success();
    import(&server, &server.path("above"), &["--skip", "--delete"]).success();
    assert_eq!(keys(&server), ["db/pool", "x/kept"]);
}

#[test]
fn import_follows_symlinks_within_folder() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let files = [("..2026_11/pool", "20"), ("..2026_11/tls/name", "shop"), ("prod/size", "1")];
    let dir = folder(&server, "mounted", &files);
    for (to, name) in [
        ("..2026_11", "..data"),
        ("..data/pool", "pool"),
        ("..data/tls", "tls"),
        ("prod", "staging"),
        (".", "round"),
    ] {
        symlink(to, dir.join(name)).expect("a link");
    }
    symlink(dir.join("prod/size"), dir.join("size")).expect("a link");
    // The directory that the user names may itself be a symlink.
    symlink(&dir, server.path("named")).expect("a link");
    import(&server, &server.path("named"), &[]).success();
    assert_eq!(keys(&server), ["pool", "prod/size", "size", "staging/size", "tls/name"]);
    // So may a named file, unless it points into `/proc`.
    let file = server.file("real.json", r#"{"pool": 21}"#);
    symlink(&file, server.path("link.json")).expect("a link");
    import(&server, &server.path("link.json"), &[]).success();
    assert_eq!(server.stdout("config get shop pool"), "21");
    symlink("/proc/self/environ", server.path("a.env")).expect("a link");
    let refused = import(&server, &server.path("a.env"), &[]).exits(2).stderr;
    assert!(!refused.contains(STOLEN), "{refused}");
    assert_wording!("named link into proc", error_line(&refused));
}

#[test]
fn pipes_and_sockets_are_refused_without_waiting() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    let dir = folder(&server, "special", &[("a", "1")]);
    run(std::process::Command::new("mkfifo").arg(dir.join("pipe"))).success();
    let _socket = std::os::unix::net::UnixListener::bind(dir.join("socket")).expect("a socket");
    import(&server, &dir, &[]).fails(2, &["error: 2 ", "pipe"]).has_code(Code::InvalidValue);
    import(&server, &dir, &["--skip"]).success();
    assert_eq!(keys(&server), ["a"]);
}

#[test]
fn export_never_writes_through_symlink() {
    let server = ConfigServer::with_namespaces(&["shop"]);
    server.owner("config set shop db/pool=20 motd=hello").success();
    let victim = server.file("victim", "mine");
    fs::create_dir(server.path("home")).expect("made");
    fs::write(server.path("home/pool"), "mine").expect("written");
    let dir = server.path("export");
    let replace = format!("config export shop {} --replace", dir.display());
    server.owner(&replace).success();
    let mine = || {
        assert_eq!(fs::read_to_string(&victim).expect("there"), "mine");
        assert_eq!(fs::read_to_string(server.path("home/pool")).expect("there"), "mine");
    };
    // Replace a file, then a directory, with a symlink, as a later commit could.
    fs::remove_file(dir.join("motd")).expect("removed");
    symlink(&victim, dir.join("motd")).expect("a link");
    assert_wording!("export through a link", server.owner(&replace).fails(1, &["motd"]).error());
    mine();
    fs::remove_file(dir.join("motd")).expect("removed");
    fs::remove_dir_all(dir.join("db")).expect("removed");
    symlink("../home", dir.join("db")).expect("a link");
    server.owner(&replace).exits(1);
    mine();
    // Stale files of the previous export are not deleted through the symlink either.
    server.owner("config unset shop db/pool").success();
    server.owner(&replace).exits(1);
    mine();
    // Single-file output, with symlinks at both the target and its temporary file.
    let file = server.path("export/values.json");
    symlink(&victim, &file).expect("a link");
    symlink(&victim, server.path("export/values.json.new")).expect("a link");
    let render = |to: &Path| format!("config render shop --format json --to {} --once", to.display());
    for line in [format!("config export shop {} --replace", file.display()), render(&file)] {
        let output = server.owner(&line);
        assert!(
            output.code != 0 && output.stderr.contains("leads out of the directory"),
            "{line}: {output:?}"
        );
        mine();
    }
    let own = server.path("export/own.json");
    symlink("target.json", &own).expect("a link");
    fs::write(server.path("export/target.json"), "{}").expect("written");
    server.owner(&render(&own)).success();
    let text = fs::read_to_string(server.path("export/target.json")).expect("there");
    assert!(text.contains("hello") && fs::read_link(&own).is_ok(), "{text}");
}
