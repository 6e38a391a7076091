//! Nothing is added to the events, plans, backups or roles of a release unless the gate of features lists it.

use holdfast_tidy::{Shapes, Source, root, shapes, sources};
use std::fs;

const GATE: &str = "crates/model/domain/src/feature_gates.rs";

/// Types that have another name in Rust than they had in that release, with the old name first.
const RENAMED: [(&str, &str); 0] = [];

/// The folders that declare stored types.
const FOLDERS: [&str; 3] =
    ["crates/model/types/src/", "crates/model/domain/src/", "crates/server/backup/src/"];
/// The outermost stored types. Both apps and backups have a `Manifest`.
const ROOTS: [&str; 6] = ["Envelope", "NodePlan", "EdgePlan", "OverlayPlan", "InstallerPlan", "Manifest"];

fn present_shapes() -> Shapes {
    let mut code = sources(&[".rs"]).expect("readable sources");
    code.retain(|source| FOLDERS.iter().any(|folder| source.path.starts_with(folder)));
    shapes(&code, &ROOTS)
}

fn to_text(shapes: &Shapes) -> String {
    let mut text = String::new();
    for (name, members) in shapes {
        if !members.is_empty() {
            let members: Vec<&str> = members.iter().map(String::as_str).collect();
            text += &format!("{name} {}\n", members.join(" "));
        }
    }
    text
}

/// The changes to frozen types that the text of the gate does not list. New types are free to change.
fn unlisted_changes(frozen: &str, present: &Shapes, gate: &str) -> Vec<String> {
    let mut changes = Vec::new();
    for line in frozen.lines() {
        let (name, old_members) = line.split_once(' ').expect("a name and members");
        let old_members: Vec<&str> = old_members.split(' ').collect();
        let name = RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| *new);
        let members = present.get(name).cloned().unwrap_or_default();

        for member in &old_members {
            if !members.contains(*member) {
                changes.push(format!("{name}{member} is gone"));
            }
        }
        for member in &members {
            // The item of a new variant also stands for its fields.
            let variant = member.split_once('.').map_or("", |(variant, _)| variant);
            let is_in_new_variant = !variant.is_empty() && !old_members.contains(&variant);
            let is_listed = gate.contains(&format!("//! - `{name}{member}`"));
            if !old_members.contains(&member.as_str()) && !is_in_new_variant && !is_listed {
                changes.push(format!("{name}{member} is new"));
            }
        }
    }
    changes
}

#[test]
fn gate_lists_all_that_each_release_lacks() {
    let gate = fs::read_to_string(root().join(GATE)).unwrap();
    let present = present_shapes();
    for release in fs::read_dir(root().join("compat")).unwrap() {
        let release = release.unwrap();
        // A line has the name of a type, and then its members.
        let frozen = fs::read_to_string(release.path().join("shapes.txt")).unwrap();

        // The items after a release's heading count for it, and so do those of later releases.
        let heading = format!("//! # What version {} lacks", release.file_name().display());
        let (_, items) = gate.split_once(&heading).expect(&heading);
        let changes = unlisted_changes(&frozen, &present, items).join("\n");
        assert!(
            changes.is_empty(),
            "see \"Formats\" in ARCHITECTURE.md, and \"{heading}\" in {GATE}:\n{changes}"
        );
    }
}

/// `scripts/freeze-formats.sh` copies this file.
#[test]
fn shapes_match_the_golden_file() {
    holdfast_golden::assert_file(
        concat!(env!("CARGO_MANIFEST_DIR"), "/golden/shapes.txt"),
        &to_text(&present_shapes()),
    );
}

fn shapes_of_event(code: &str) -> Shapes {
    let namesake = "#[derive(Deserialize)] struct Route { is_cached: bool }";
    let files = [("src/a.rs", code), ("src/state.rs", namesake)];
    shapes(&files.map(|(path, text)| Source { path: path.into(), text: text.into() }), &["Event"])
}

#[test]
fn change_deep_inside_an_event_is_noticed() {
    let old = "#[derive(Deserialize)] enum Event { Set { to: Vec<a::Route> }, Cache }
        #[derive(Deserialize)] struct Route { #[serde(default)] pub(crate) role: Role, port: u16 }
        #[derive(Deserialize)] struct Cache { port: u16 }
        named_enum! { pub enum Role { Owner = \"owner\" } }";
    let frozen = to_text(&shapes_of_event(old));
    let new = old.replace("port", "login").replace("Owner", "Guest, Owner");
    let new = shapes_of_event(&new.replace("Set {", "Moved { to: u8 }, Set { by: u8,"));

    assert_eq!(
        unlisted_changes(&frozen, &new, ""),
        [
            "Event::Moved is new",
            "Event::Set.by is new",
            "Role::Guest is new",
            "Route.port is gone",
            "Route.login is new"
        ]
    );
    let gate = "//! - `Event::Moved`\n//! - `Role::Guest`\n//! - `Route.login`";
    assert_eq!(unlisted_changes(&frozen, &new, gate), ["Event::Set.by is new", "Route.port is gone"]);
}
