//! The manual in `docs`: its links work, and its lists of pages are complete. None of this needs mdBook.

use crate::tidy::none;
use holdfast_tidy::{Source, anchors, links, root, sources};
use std::collections::BTreeMap;

const SUMMARY: &str = "docs/SUMMARY.md";
const INTERNALS: &str = "docs/internals/README.md";

fn documents() -> Vec<Source> {
    sources(&[".md"]).expect("readable documents")
}

/// The pages whose path begins with `prefix`, and which `index` does not link to exactly once.
fn not_listed_once(index: &str, prefix: &str) -> Vec<String> {
    let documents = documents();
    let text = &documents.iter().find(|source| source.path == index).expect("the index").text;
    let listed = links(index, text);
    let mut offenders = Vec::new();
    for page in documents.iter().filter(|page| page.path.starts_with(prefix) && page.path != index) {
        let count = listed.iter().filter(|link| link.path == page.path).count();
        if count != 1 {
            offenders.push(format!("{}: listed {count} times", page.path));
        }
    }
    offenders
}

#[test]
fn links_lead_to_existing_headings() {
    let documents = documents();
    let headings: BTreeMap<&str, Vec<String>> =
        documents.iter().map(|source| (source.path.as_str(), anchors(&source.text))).collect();
    let mut offenders = Vec::new();
    for source in &documents {
        for link in links(&source.path, &source.text) {
            let Some(anchor) = link.anchor else { continue };
            if !headings.get(link.path.as_str()).is_some_and(|known| known.contains(&anchor)) {
                offenders.push(format!("{}: {}#{anchor}", source.path, link.path));
            }
        }
    }
    none(&offenders, "these links name headings that do not exist");
}

#[test]
fn links_of_the_manual_work_in_the_built_book() {
    let mut offenders = Vec::new();
    for source in documents().iter().filter(|source| source.path.starts_with("docs/")) {
        for link in links(&source.path, &source.text) {
            if !link.path.starts_with("docs/") || link.path == SUMMARY || !root().join(&link.path).is_file() {
                offenders.push(format!("{}: {}", source.path, link.path));
            }
        }
    }
    none(
        &offenders,
        "the book has only the files in docs; link to one of them, or name the path in backquotes",
    );
}

#[test]
fn every_page_is_in_the_summary() {
    none(&not_listed_once(SUMMARY, "docs/"), "docs/SUMMARY.md lists each page once");
}

#[test]
fn every_page_of_the_internals_is_in_their_index() {
    let offenders = not_listed_once(INTERNALS, "docs/internals/");
    none(&offenders, "docs/internals/README.md lists each page once, under its topic");
}
