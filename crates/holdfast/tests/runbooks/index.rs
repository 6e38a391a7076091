//! Checks across all runbooks.

use crate::runbooks::page::{Placeholders, folder, steps, substitute};
use std::{fs, path::Path};

#[test]
fn placeholders_are_replaced_as_whole_words() {
    let words: Placeholders<'_> = &[("NODE", "two"), ("DATA", "/d"), ("HOST:PORT", "h:1")];
    assert_eq!(substitute("x NODE --data-dir DATA DATA.older", words), "x two --data-dir /d /d.older");
    assert_eq!(
        substitute("NODES --peer HOST:PORT DATA/log METADATA", words),
        "NODES --peer h:1 /d/log METADATA"
    );
}

/// Every runbook has a test. `Page` itself checks that each step is run.
#[test]
fn every_runbook_has_a_test() {
    let walks = [
        "audit.rs",
        "certificates.rs",
        "members.rs",
        "machine_lost.rs",
        "majority.rs",
        "database.rs",
        "disks.rs",
        "restores.rs",
        "hosts.rs",
        "configuration.rs",
        "../cluster/scheduler.rs",
        "../hosts/drain.rs",
        "../hosts/edges.rs",
        "../hosts/host_loss.rs",
        "../hosts/partitions.rs",
        "../tasks.rs",
        "../volumes/damage.rs",
        "../volumes/full_disk.rs",
        "../volumes/host_loss.rs",
    ];
    let folder_here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/runbooks");
    let code: String = walks.map(|name| fs::read_to_string(folder_here.join(name)).expect("a test")).concat();
    for entry in fs::read_dir(folder()).expect("pages").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(name) = name.strip_suffix(".md").filter(|name| *name != "README") else { continue };
        assert!(code.contains(&format!("Page::read(\"{name}\")")), "{name} has no test");
        let text = fs::read_to_string(entry.path()).expect("text");
        assert!(!steps(&text).is_empty(), "{name} has no command");
        let index = fs::read_to_string(folder().join("README.md")).expect("an index");
        assert!(index.contains(&format!("]({name}.md)")), "the index has no link to {name}");
    }
}
