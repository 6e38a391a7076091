//! Binaries and tests are built from the same libraries and features.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
};

/// Every library that programs are built from, with its features.
fn libraries(edges: &str) -> BTreeMap<String, BTreeSet<String>> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--workspace", "--locked", "--offline", "--prefix", "none", "--format", "{p} {f}"]);
    let output = cargo.args(["--edges", edges]).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let output = output.expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        let mut words = line.trim_end_matches(" (*)").splitn(3, ' ');
        if let (Some(name), Some(version)) = (words.next(), words.next()) {
            found
                .entry(format!("{name} {version}"))
                .or_default()
                .insert(words.next().unwrap_or("").to_owned());
        }
    }
    found
}

#[test]
fn cargo_build_and_cargo_test_share_artifacts() {
    let programs = libraries("normal,build");
    let tests = libraries("normal,build,dev");
    assert!(programs.len() > 100, "{programs:?}");

    // The build script of a library for tests may have a copy of its own, with other features.
    let twice: Vec<String> = programs
        .iter()
        .filter(|(name, features)| !tests.get(*name).is_some_and(|of_tests| features.is_subset(of_tests)))
        .map(|(name, features)| format!("{name}: {features:?}, for tests {:?}", tests.get(name)))
        .collect();
    assert!(
        twice.is_empty(),
        "built twice, and all that uses them; name the features in crates/dev/tidy/Cargo.toml:\n{}",
        twice.join("\n")
    );
}
