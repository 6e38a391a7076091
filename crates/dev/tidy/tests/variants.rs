//! The lists in `.config/variants` take only variants out of continuous integration.

use crate::tidy::none;
use holdfast_tidy::{root, sources};
use std::fs;

/// Parts of the names of tests that always stay: crashes in a promotion, and the formats of earlier releases.
const ALWAYS_KEPT: [&str; 3] = ["::failover_crashes::", "::fm_p", "compat::"];

/// The full names of the tests in all lists.
#[derive(Default)]
struct Lists {
    variants: Vec<String>,
    /// The tests that stand for the variants in continuous integration.
    kept: Vec<String>,
}

fn read_lists() -> Lists {
    let mut lists = Lists::default();
    for entry in fs::read_dir(root().join(".config/variants")).unwrap() {
        for line in fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
            if let Some(test) = line.strip_prefix("# CI keeps ") {
                lists.kept.push(test.to_owned());
            } else if !line.is_empty() && !line.starts_with('#') {
                let (_package, test) = line.split_once(' ').expect("a package and a test");
                lists.variants.push(test.to_owned());
            }
        }
    }
    lists
}

fn function_of(test: &str) -> &str {
    test.rsplit_once("::").map_or(test, |(_module, function)| function)
}

#[test]
fn lists_name_tests_that_exist() {
    let lists = read_lists();
    let code = sources(&[".rs"]).unwrap();

    let mut offenders = Vec::new();
    for test in lists.variants.into_iter().chain(lists.kept) {
        // A macro declares some tests, so the name need not follow `fn`.
        if !code.iter().any(|source| source.text.contains(function_of(&test))) {
            offenders.push(test);
        }
    }
    none(&offenders, "these tests of .config/variants do not exist");
}

#[test]
fn each_list_has_an_area_that_runs_it() {
    let page = fs::read_to_string(root().join("docs/design/long-runs.md")).unwrap();
    for entry in fs::read_dir(root().join(".config/variants")).unwrap() {
        let path = entry.unwrap().path();
        let heading = format!("## Area `{}`", path.file_stem().unwrap().display());
        assert!(page.contains(&heading), "long-runs.md lacks the heading {heading}");
    }
}

#[test]
fn no_variant_is_a_test_that_has_to_stay() {
    let lists = read_lists();

    let mut offenders = Vec::new();
    for test in lists.variants {
        if lists.kept.contains(&test) || ALWAYS_KEPT.iter().any(|part| test.contains(part)) {
            offenders.push(test);
        }
    }
    none(&offenders, "continuous integration has to run these; take them out of .config/variants");
}

#[test]
fn each_row_of_the_failure_model_keeps_a_test() {
    let lists = read_lists();
    let variants: Vec<&str> = lists.variants.iter().map(|test| function_of(test)).collect();
    let model = fs::read_to_string(root().join("docs/design/failure-model.md")).unwrap();
    let page = fs::read_to_string(root().join("docs/design/failure-tests.md")).unwrap();

    let mut sections = Vec::new();
    for row in model.lines() {
        let Some(cells) = row.strip_prefix("| ") else { continue };
        let (code, _) = cells.split_once(" |").expect("a row has cells");
        if code != "Row" {
            let heading = format!("{code}: ");
            let section = page.split("\n### ").find(|section| section.starts_with(&heading));
            sections.push(section.unwrap_or_else(|| panic!("failure-tests.md has no tests of row {code}")));
        }
    }
    assert!(sections.len() > 40, "the rows are not found");

    let mut offenders = Vec::new();
    for section in sections {
        let tests: Vec<&str> = section.split('`').filter(|word| word.starts_with("fm_")).collect();
        if !tests.is_empty() && tests.iter().all(|test| variants.contains(test)) {
            offenders.push(section.to_owned());
        }
    }
    none(&offenders, "all tests of these rows are in .config/variants");
}
