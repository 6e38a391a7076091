//! Keeps the SQLite databases of an app in a volume.
//!
//! Apps compute the paths of their databases in many ways, and all open them with `sqlite3.connect`. So the image has a
//! hook there, which replaces the file by a link into the volume. SQLite follows the link, also for its journal.

use crate::{sqlite::DIRECTORY, syntax::write_file};

/// Python loads this module when it starts. It has no single quotes.
///
/// The first loop restores the links, because many apps create their tables anew if they do not find the file. The lock
/// keeps two workers from copying the project's file over a database that is in use.
const HOOK: &str = r#"import fcntl, os, shutil, sqlite3
VOLUME = "DIRECTORY"
def mount_of(path):
    return path if os.path.ismount(path) else mount_of(os.path.dirname(path))
def keep(path):
    if not path.startswith("/app/") or os.path.islink(path) or mount_of(path) != mount_of("/app"):
        return
    target = VOLUME + path[len("/app"):]
    lock = os.open(VOLUME, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        if os.path.isfile(path) and not os.path.exists(target):
            os.rename(shutil.copyfile(path, target + "-new"), target)
        os.symlink(target, path + "-link")
        os.rename(path + "-link", path)
    finally:
        os.close(lock)
def connect(database, *arguments, _connect=sqlite3.connect, **options):
    name = os.fsdecode(database)
    path = name[len("file:"):].split("?")[0] if name.startswith("file:") else name
    if path not in ("", ":memory:") and "mode=memory" not in name:
        keep(os.path.abspath(path))
    return _connect(database, *arguments, **options)
if os.path.ismount(VOLUME):
    for folder, _, names in os.walk(VOLUME):
        for name in names:
            if not name.endswith(("-wal", "-shm", "-journal", "-new")):
                keep("/app" + os.path.join(folder, name)[len(VOLUME):])
    sqlite3.connect = sqlite3.dbapi2.connect = connect"#;

/// The instruction that installs the hook into the virtual environment.
pub(super) fn hook_instruction() -> String {
    let path = "$(echo /opt/venv/lib/python3*/site-packages)/sitecustomize.py";
    let comment =
        format!("# If {DIRECTORY} is a volume, this module keeps the app's SQLite databases there.");
    format!("{comment}\n{}", write_file(path, &HOOK.replace("DIRECTORY", DIRECTORY)))
}

/// This test needs Python, and root for its mount.
#[cfg(test)]
mod live {
    use super::HOOK;
    use std::process::Command;

    /// Three deploys of an app that makes its tables if it finds no file, and adds a row. Each has a new image, in which
    /// `seed.db` has one row.
    const DEPLOYS: &str = r#"set -e; ROOT=$(mktemp -d); trap 'umount "$ROOT/volume"; rm -r "$ROOT"' EXIT; cd "$ROOT"
        mkdir volume hook; mount -t tmpfs volume volume
        printf '%s\n' "$1" | sed "s|/app|$ROOT/app|g; s|VOLUME_PATH|$ROOT/volume|" > hook/sitecustomize.py
        for deploy in 1 2 3; do
            rm -rf app; mkdir -p app/instance
            python3 -c 'import sqlite3; sqlite3.connect("app/seed.db").executescript("create table t(a); insert into t values(0)")'
            (cd app && PYTHONPATH="$ROOT/hook" python3 -c "$2")
        done"#;
    const APP: &str = r#"import os, pathlib, sqlite3
for path, name in [("instance/a.db", pathlib.Path("instance/a.db")), ("b.db", "file:b.db?mode=rwc"), ("seed.db", "seed.db")]:
    is_new = not os.path.exists(path)
    connection = sqlite3.connect(name, uri=True)
    connection.execute("pragma journal_mode=wal")
    if is_new:
        connection.executescript("drop table if exists t; create table t(a)")
    connection.executescript("insert into t values(1)")
    print(connection.execute("select count(*) from t").fetchone()[0], end=" ", flush=True)
sqlite3.connect(":memory:")
os._exit(0)"#;

    #[test]
    fn rows_outlive_the_image() {
        let hook = HOOK.replace("DIRECTORY", "VOLUME_PATH");
        let arguments = ["--mount", "sh", "-c", DEPLOYS, "sh", &hook, APP];
        let output = Command::new("unshare").args(arguments).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "1 1 2 2 2 3 3 3 4 ", "{errors}");
    }
}
