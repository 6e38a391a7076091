//! Dependencies between crates: a golden file makes new ones visible in review, and layering rules forbid
//! some entirely.
//!
//! After an intended change: `UPDATE_GOLDEN=1 cargo test -p holdfast-tidy crates_use`.

use holdfast_tidy::root;
use std::{collections::BTreeMap, fmt::Write, fs};

/// The workspace crates that each crate may use. `agent` and `edge` never depend on `domain` or `log`: they
/// only follow plans, and cannot use policy code by mistake.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    // Small, because every microVM has it in memory.
    ("guest", &["archive"]),
    ("archive", &[]),
    ("dump", &[]),
    ("domain", &["types"]),
    ("api", &["types"]),
    ("dockerfile", &[]),
    ("compose", &["types", "dockerfile"]),
    ("rt", &["types"]),
    ("egress", &["types", "rt"]),
    // The server pins images, the agent fetches what was pinned.
    ("oci", &["types", "egress"]),
    ("git", &["types", "api", "egress"]),
    ("acme", &["types", "egress"]),
    ("manifest", &["types", "api", "compose", "oci"]),
    ("formats", &["types", "api"]),
    ("client", &["types", "api", "formats", "rt"]),
    ("log", &["types", "rt"]),
    // Handles log entries as opaque bytes.
    ("backup", &["types", "rt", "log", "store"]),
    ("store", &["types"]),
    ("restic", &["types", "rt", "store"]),
    ("pool", &["types"]),
    // All that the simulator runs of a server. It opens no socket.
    ("server-core", &["types", "domain", "api", "rt", "log", "backup"]),
    (
        "server-storage",
        &["types", "domain", "api", "rt", "egress", "oci", "log", "backup", "restic", "store", "server-core"],
    ),
    ("server-services", &["types", "domain", "api", "rt", "egress", "acme", "server-core"]),
    ("server-cluster", &["types", "domain", "api", "rt", "egress", "log", "server-core", "server-storage"]),
    (
        "server-http",
        &[
            "types",
            "domain",
            "api",
            "rt",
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
            "rt",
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
            "rt",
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
    ("console", &["types", "domain", "api", "rt", "compose", "manifest", "server-core", "server-http"]),
    ("agent-host", &["types", "api", "rt", "pool", "guest"]),
    ("agent-images", &["types", "rt", "egress", "oci", "agent-host"]),
    ("agent-network", &["types", "api", "rt", "guest", "agent-host"]),
    ("agent-logs", &["types", "api", "rt", "egress", "agent-host"]),
    (
        "agent",
        &[
            "types",
            "api",
            "rt",
            "egress",
            "oci",
            "client",
            "pool",
            "restic",
            "guest",
            "dump",
            "agent-host",
            "agent-images",
            "agent-network",
            "agent-logs",
        ],
    ),
    ("edge", &["types", "api", "rt"]),
    (
        "holdfast",
        &[
            "types",
            "domain",
            "api",
            "formats",
            "rt",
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
    ("sim", &["types", "domain", "api", "rt", "oci", "log", "backup", "server-core", "agent", "edge"]),
    // These drive the binary as a user does. They only need digests and failpoint names.
    ("testkit", &["types", "rt"]),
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
    "rt",
    "egress",
    "oci",
    "git",
    "acme",
    "restic",
    "store",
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

const GOLDEN: &str = "crates/tidy/golden/crate_edges.txt";

type Edges = BTreeMap<String, Vec<String>>;

/// Reads one section of every crate's manifest and keeps the dependencies that are ours.
fn edges(section: &str) -> Edges {
    let mut all = Edges::new();
    for entry in fs::read_dir(root().join("crates")).expect("the crates") {
        let path = entry.expect("a readable folder").path();
        let Ok(text) = fs::read_to_string(path.join("Cargo.toml")) else { continue };
        let manifest: toml::Table = text.parse().expect("a sound Cargo.toml");
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let used = manifest.get(section).and_then(toml::Value::as_table);
        let mut ours: Vec<String> = used
            .into_iter()
            .flat_map(toml::Table::keys)
            .map(|key| key.trim_start_matches("holdfast-").to_owned())
            .filter(|key| root().join("crates").join(key).is_dir())
            .filter(|key| section == "dependencies" || key != "golden")
            .collect();
        ours.sort();
        all.insert(name, ours);
    }
    all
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
        table.iter().any(|(user, used)| *user == name && used.contains(&other))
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
