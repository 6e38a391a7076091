//! Error codes and the pages under `docs/errors` match one to one, and agree in content.

#![allow(clippy::disallowed_methods, reason = "a test reads the project's files")]

use holdfast_api::{Code, Problem};
use std::{collections::BTreeSet, fs, path::PathBuf};

fn pages() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../docs/errors")
}

#[test]
fn every_code_has_a_page_and_every_page_a_code() {
    let found: BTreeSet<String> = fs::read_dir(pages())
        .expect("there are pages")
        .map(|page| page.expect("is listed").file_name().to_string_lossy().into_owned())
        .collect();
    let wanted: BTreeSet<String> = Code::ALL.iter().map(|code| format!("{code}.md")).collect();
    assert_eq!(found, wanted);
}

#[test]
fn error_page_matches_code_and_gives_remedy() {
    for code in Code::ALL {
        let page = fs::read_to_string(pages().join(format!("{code}.md"))).expect("the page is there");
        let problem = Problem::new(*code, "");
        let title = code.title();
        let outcome = problem.outcome.to_string().replace('_', " ");
        let exit = problem.exit_code();
        let status = code.status();
        let head = format!(
            "# `{code}`: {title}\n\nStatus {status}, exit {exit}, outcome: {outcome}, unless the answer says otherwise.\n"
        );
        assert!(page.starts_with(&head), "docs/errors/{code}.md begins with:\n{head}");
        let mut rest = &page[head.len()..];
        for heading in ["What it means", "Why", "What to do"] {
            let at = rest.find(&format!("\n## {heading}\n\n")).unwrap_or_else(|| panic!("{code}: {heading}"));
            rest = &rest[at + heading.len() + 6..];
            let text = rest.split("\n## ").next().unwrap_or_default().trim();
            assert!(text.len() > 20, "{code}: {heading} says something");
        }
        assert_eq!(problem.kind, format!("docs/errors/{code}.md"), "the problem links its page");
    }
}

#[test]
fn error_index_lists_every_code() {
    const MARKER: &str = "<!-- The rest of this page is generated. UPDATE_GOLDEN=1 writes it again. -->\n";
    let path = pages().join("../reference/errors.md");
    let old = fs::read_to_string(&path).expect("the index is there");
    let (prose, _) = old.split_once(MARKER).expect("the marker");
    let mut codes = Code::ALL.to_vec();
    codes.sort_by_key(|code| code.as_str());

    let mut page =
        format!("{prose}{MARKER}\n| code | meaning | exit code | HTTP status |\n|---|---|---|---|\n");
    for code in codes {
        let exit = Problem::new(code, "").exit_code();
        page +=
            &format!("| [`{code}`](../errors/{code}.md) | {} | {exit} | {} |\n", code.title(), code.status());
    }
    holdfast_golden::assert_file(&path, &page);
}
