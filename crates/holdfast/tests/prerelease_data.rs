//! The data directories of earlier, unreleased builds are refused, and stay as they are.

use crate::support::{CliExt, PROGRAM, isolated, run, temp_dir};
use holdfast_golden::assert_wording;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// The file `format` of a log. It has the version number of today's logs.
const LOG_FORMAT: &[u8] =
    b"holdfast log\nversion 1\ncluster old\nnode nod_0000000000000000000000000C\nchecksum 0\n";
const PLAN: &[u8] = b"HFSLOT\0\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0{}";
const IDENTITY: &[u8] = b"server = \"http://127.0.0.1:7070\"\nnode = \"nod_0000000000000000000000000C\"\n";

/// Every file below a directory with its content, and every directory without any.
fn tree(dir: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut entries = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("the directory can be listed") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            entries.extend(tree(&path));
        }
        entries.insert(path.clone(), fs::read(&path).ok());
    }
    entries
}

#[test]
fn directory_of_an_earlier_build_is_refused_untouched() {
    for (command, file, content) in [
        ("server", "log/format", LOG_FORMAT),
        ("up", "log/format", LOG_FORMAT),
        ("cluster init --name one --peer 127.0.0.1:7071", "log/format", LOG_FORMAT),
        ("cluster recover --reason lost", "log/format", LOG_FORMAT),
        ("cluster fence --explain", "log/format", LOG_FORMAT),
        ("log verify", "log/format", LOG_FORMAT),
        ("agent", "plan", PLAN),
        ("agent", "node.toml", IDENTITY),
        ("edge", "edge-plan", PLAN),
        ("up", "agent/plan", PLAN),
        ("up", "edge/edge-plan", PLAN),
    ] {
        let dir = temp_dir();
        let data_dir = dir.path().join("data");
        let path = data_dir.join(file);
        fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        fs::write(&path, content).expect("written");
        let before = tree(&data_dir);

        let mut program = isolated(PROGRAM, dir.path());
        let output = run(program.args(command.split(' ')).arg("--data-dir").arg(&data_dir));

        assert_eq!(output.code, 1, "{command}: {output:?}");
        output.stderr_has(&[&path.display().to_string(), "--data-dir"]);
        assert_wording!(file, output.error());
        assert_eq!(tree(&data_dir), before, "{command}");
    }
}
