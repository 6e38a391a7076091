//! Imports go one way, inside a crate too.

use holdfast_tidy::{circles, imports, sources};
use std::collections::BTreeSet;

/// These modules of the domain contain every resource, and every resource needs them.
const DOMAIN_AGGREGATES: [&str; 3] = ["state", "event", "decide"];

#[test]
fn modules_form_no_circles() {
    let code = sources(&[".rs"]).expect("readable sources");
    let crates: BTreeSet<&str> =
        code.iter().filter_map(|source| Some(source.path.split_once("/src/")?.0)).collect();
    let mut report = Vec::new();
    for name in crates {
        let mut imports = imports(&code, &format!("{name}/src/"));
        if name == "crates/model/domain" {
            for targets in imports.values_mut() {
                targets.retain(|target, _| !DOMAIN_AGGREGATES.contains(&target.as_str()));
            }
        }
        for circle in circles(&imports) {
            report.push(format!("{name}: {circle:?}"));
            for module in &circle {
                let inside = imports[*module].iter().filter(|(target, _)| circle.contains(target.as_str()));
                report
                    .extend(inside.map(|(target, paths)| format!("  {module} imports {target}: {paths:?}")));
            }
        }
    }
    assert!(
        report.is_empty(),
        "these modules import each other; move what both need to the lower one:\n{}",
        report.join("\n")
    );
}
