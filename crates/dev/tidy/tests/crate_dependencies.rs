//! Dependencies between crates: a golden file makes new ones visible in review, and layering rules forbid
//! some entirely.
//!
//! After an intended change: `UPDATE_GOLDEN=1 cargo test -p holdfast-tidy crates_use`.

use holdfast_tidy::root;
use std::{
    collections::BTreeMap,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

/// The workspace crates that each crate may use. `agent` and `edge` never depend on `domain` or `log`: they
/// only follow plans, and cannot use policy code by mistake.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    // Each crate that uses rustls may use it.
    ("tls", &[]),
    // Small, because every microVM has it in memory.
    ("guest", &["archive"]),
    ("archive", &[]),
    ("dump", &[]),
    ("domain", &["types"]),
    ("api", &["types"]),
    ("dockerfile", &["types"]),
    ("compose", &["types", "dockerfile"]),
    ("os", &["types"]),
    ("egress", &["types", "os"]),
    // The server pins images, the agent fetches what was pinned.
    ("oci", &["types", "egress"]),
    ("git", &["types", "api", "egress"]),
    ("acme", &["types", "egress"]),
    ("manifest", &["types", "api", "compose", "oci"]),
    ("formats", &["types", "api"]),
    ("client", &["types", "api", "formats", "os"]),
    ("log", &["types", "os"]),
    // Handles log entries as opaque bytes.
    ("backup", &["types", "os", "log", "backup-store"]),
    ("backup-store", &["types"]),
    ("restic", &["types", "os", "backup-store"]),
    ("volume-pool", &["types"]),
    // All that the simulator runs of a server. It opens no socket.
    ("server-core", &["types", "domain", "api", "os", "log", "backup"]),
    (
        "server-storage",
        &[
            "types",
            "domain",
            "api",
            "os",
            "egress",
            "oci",
            "log",
            "backup",
            "restic",
            "backup-store",
            "server-core",
        ],
    ),
    ("server-services", &["types", "domain", "api", "os", "egress", "acme", "server-core"]),
    ("server-cluster", &["types", "domain", "api", "os", "egress", "log", "server-core", "server-storage"]),
    (
        "server-http",
        &[
            "types",
            "domain",
            "api",
            "os",
            "egress",
            "oci",
            "log",
            "server-core",
            "server-storage",
            "server-services",
            "server-cluster",
        ],
    ),
    ("resources-apps", BELOW_HANDLERS),
    ("resources-config", BELOW_HANDLERS),
    ("resources-org", BELOW_HANDLERS),
    // Acts on nodes say what they mean for instances and volumes.
    (
        "resources-cluster",
        &[
            "types",
            "domain",
            "api",
            "os",
            "log",
            "server-core",
            "server-storage",
            "server-services",
            "server-cluster",
            "server-http",
            "resources-apps",
        ],
    ),
    (
        "server",
        &[
            "types",
            "domain",
            "api",
            "os",
            "egress",
            "oci",
            "acme",
            "log",
            "backup",
            "restic",
            "server-core",
            "server-storage",
            "server-services",
            "server-cluster",
            "server-http",
            "resources-apps",
            "resources-cluster",
            "resources-config",
            "resources-org",
        ],
    ),
    // Pages use API responses and the server's browser sessions.
    ("console", &["types", "domain", "api", "os", "compose", "manifest", "server-core", "server-http"]),
    ("agent-host", &["types", "api", "os", "volume-pool", "guest"]),
    ("agent-images", &["types", "os", "egress", "oci", "agent-host"]),
    ("agent-network", &["types", "api", "os", "guest", "agent-host"]),
    ("agent-logs", &["types", "api", "os", "egress", "agent-host"]),
    (
        "agent",
        &[
            "types",
            "api",
            "os",
            "egress",
            "oci",
            "client",
            "volume-pool",
            "restic",
            "guest",
            "dump",
            "agent-host",
            "agent-images",
            "agent-network",
            "agent-logs",
        ],
    ),
    ("edge", &["types", "api", "os"]),
    (
        "holdfast",
        &[
            "types",
            "domain",
            "api",
            "formats",
            "os",
            "egress",
            "oci",
            "log",
            "backup",
            "server",
            "console",
            "agent",
            "edge",
            "client",
            "acme",
            "archive",
            "dockerfile",
            "compose",
            "manifest",
            "git",
            "dump",
        ],
    ),
    ("sim", &["types", "domain", "api", "os", "oci", "log", "backup", "server-core", "agent", "edge"]),
    // These drive the binary as a user does. They only need digests and failpoint names.
    ("testkit", &["types", "os"]),
    ("demo", &["testkit"]),
    ("tidy", &[]),
    ("golden", &[]),
];

/// What a crate of handlers may use.
const BELOW_HANDLERS: &[&str] = &[
    "types",
    "domain",
    "api",
    "formats",
    "os",
    "egress",
    "oci",
    "git",
    "acme",
    "restic",
    "backup-store",
    "server-core",
    "server-storage",
    "server-services",
    "server-cluster",
    "server-http",
];

/// Crates of ours that only tests use. The tests of every crate may use `golden`.
const TESTS_MAY_USE: &[(&str, &[&str])] = &[
    ("acme", &["testkit"]),
    ("agent", &["testkit"]),
    ("agent-host", &["testkit"]),
    ("agent-images", &["testkit"]),
    ("agent-logs", &["testkit"]),
    ("agent-network", &["testkit"]),
    ("holdfast", &["testkit"]),
    ("log", &["testkit"]),
    ("oci", &["testkit"]),
    ("server", &["console", "formats", "manifest"]),
];

const GOLDEN: &str = "crates/dev/tidy/golden/crate_edges.txt";

type Edges = BTreeMap<String, Vec<String>>;

/// The folder of each crate, by the name of that folder.
fn crate_folders() -> BTreeMap<String, PathBuf> {
    let mut crates = BTreeMap::new();
    let mut unvisited = vec![root().join("crates")];
    while let Some(folder) = unvisited.pop() {
        if folder.join("Cargo.toml").exists() {
            let name = folder.file_name().expect("a name").to_string_lossy().into_owned();
            crates.insert(name, folder);
            continue;
        }

        for entry in fs::read_dir(folder).expect("a group of crates") {
            unvisited.push(entry.expect("a readable folder").path());
        }
    }
    crates
}

/// Reads one section of every crate's manifest and keeps the dependencies that are ours.
fn edges(section: &str) -> Edges {
    let crates = crate_folders();

    let mut edges = Edges::new();
    for (name, folder) in &crates {
        let text = fs::read_to_string(folder.join("Cargo.toml")).expect("a manifest");
        let manifest: toml::Table = text.parse().expect("a sound Cargo.toml");

        let mut ours = Vec::new();
        if let Some(toml::Value::Table(dependencies)) = manifest.get(section) {
            for package in dependencies.keys() {
                let dependency = package.trim_start_matches("holdfast-");
                let is_free_for_tests = section != "dependencies" && dependency == "golden";
                if package.starts_with("holdfast") && crates.contains_key(dependency) && !is_free_for_tests {
                    ours.push(dependency.to_owned());
                }
            }
        }

        ours.sort();
        edges.insert(name.clone(), ours);
    }
    edges
}

fn rendered() -> String {
    let mut text = String::from("# crate: the crates of ours it uses (tests: those only its tests use)\n");
    let tests = edges("dev-dependencies");
    for (name, used) in edges("dependencies") {
        let _ = write!(text, "{name}: {}", used.join(" "));
        let only: Vec<&String> = tests[&name].iter().filter(|other| !used.contains(other)).collect();
        if !only.is_empty() {
            let _ =
                write!(text, " (tests: {})", only.iter().map(|s| s.as_str()).collect::<Vec<_>>().join(" "));
        }
        text = text.trim_end().to_owned() + "\n";
    }
    text
}

#[test]
fn crate_dependencies_match_declared_edges() {
    holdfast_golden::assert_file(root().join(GOLDEN), &rendered());
}

#[test]
fn edges_obey_the_layers() {
    let allowed = |table: &[(&str, &[&str])], name: &str, other: &str| {
        other == "tls" || table.iter().any(|(user, used)| *user == name && used.contains(&other))
    };
    for (name, used) in edges("dependencies") {
        assert!(MAY_USE.iter().any(|(known, _)| *known == name), "crate {name} has no layer");
        for other in used {
            assert!(allowed(MAY_USE, &name, &other), "{name} must not use {other}");
        }
    }
    for (name, used) in edges("dev-dependencies") {
        for other in used {
            let fine = allowed(MAY_USE, &name, &other) || allowed(TESTS_MAY_USE, &name, &other);
            assert!(fine, "tests of {name} must not use {other}");
        }
    }
}

/// The groups of crates that each group may use. The program and the tools for development may use any.
const GROUP_MAY_USE: [(&str, &[&str]); 4] = [
    ("model", &["model"]),
    ("libs", &["model", "libs"]),
    ("server", &["model", "libs", "server"]),
    ("host", &["model", "libs", "host"]),
];

#[test]
fn folders_of_crates_import_one_way() {
    let folders = crate_folders();
    for (name, dependencies) in edges("dependencies") {
        let group = group_of(&folders[&name]);
        let Some((_, allowed_groups)) = GROUP_MAY_USE.iter().find(|(user, _)| *user == group) else {
            continue;
        };

        for dependency in dependencies {
            let other_group = group_of(&folders[&dependency]);
            assert!(
                allowed_groups.contains(&other_group),
                "{group}/{name} must not use {other_group}/{dependency}"
            );
        }
    }
}

fn group_of(crate_folder: &Path) -> &str {
    let group = crate_folder.parent().expect("a crate is in a folder");
    group.file_name().and_then(|name| name.to_str()).expect("a name")
}
