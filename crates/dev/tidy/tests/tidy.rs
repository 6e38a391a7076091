//! Project conventions, checked across the whole repository. Each failure lists every offender.

use holdfast_tidy::{
    Claim, EMPTY_NAMES, FILE_LINES, FUNCTION_LINES, MARKERS, Source, claims, functions, root, shown_rust,
    sources,
};

/// Each is one `match` with a line per event. Split, it would no longer be checked for completeness.
const TABLES: [&str; 1] = ["crates/model/domain/src/event.rs::describe"];

fn rust() -> Vec<Source> {
    sources(&[".rs"]).expect("readable sources")
}

pub fn none(offenders: &[String], rule: &str) {
    assert!(offenders.is_empty(), "{rule}:\n  {}", offenders.join("\n  "));
}

#[test]
fn files_are_short() {
    let offenders: Vec<String> = rust()
        .iter()
        .filter(|source| source.text.lines().count() > FILE_LINES)
        .map(|source| format!("{}: {} lines", source.path, source.text.lines().count()))
        .collect();
    none(&offenders, &format!("a file has at most {FILE_LINES} lines; split these by what they are about"));
}

#[test]
fn functions_are_short() {
    let mut offenders = Vec::new();
    for source in rust() {
        for function in functions(&source.text).iter().filter(|function| function.lines > FUNCTION_LINES) {
            let name = format!("{}::{}", source.path, function.name);
            if !TABLES.contains(&name.as_str()) {
                offenders.push(format!("{name} (line {}): {} lines", function.line, function.lines));
            }
        }
    }
    none(&offenders, &format!("a function has at most {FUNCTION_LINES} lines"));
}

#[test]
fn libraries_without_a_test_build_contain_no_tests() {
    let mut offenders = Vec::new();
    for source in rust().into_iter().filter(|source| source.text.contains("#[cfg(test)]")) {
        let Some((folder, _)) = source.path.split_once("/src/") else { continue };
        let manifest = std::fs::read_to_string(holdfast_tidy::root().join(folder).join("Cargo.toml"));
        let manifest: toml::Table = manifest.expect("a manifest").parse().expect("a sound Cargo.toml");
        if manifest.get("lib").and_then(|lib| lib.get("test")?.as_bool()) == Some(false) {
            offenders.push(source.path);
        }
    }
    none(&offenders, "these tests would never run; move them to the integration tests");
}

#[test]
fn assertions_hold_in_every_build() {
    let macros = ["!", "_eq!", "_ne!"].map(|suffix| format!("debug_assert{suffix}"));
    let has_one = |source: &Source| macros.iter().any(|name| source.text.contains(name));
    let offenders: Vec<String> = rust().into_iter().filter(has_one).map(|source| source.path).collect();
    none(&offenders, "debug assertions are off, also in tests; use `assert!`");
}

#[test]
fn one_binding_per_line() {
    let mut offenders = Vec::new();
    for source in rust() {
        for (index, line) in holdfast_tidy::blank_text(&source.text).lines().enumerate() {
            let values = line.trim_start().strip_prefix("let (").and_then(|rest| rest.split_once(") = ("));
            if values.is_some_and(|(_, values)| after_closing_parenthesis(values) == Some(";")) {
                offenders.push(format!("{}:{}", source.path, index + 1));
            }
        }
    }
    none(&offenders, "these lines pack several bindings into a tuple; write one `let` for each");
}

/// What follows the parenthesis that closes one which was opened before `text`.
fn after_closing_parenthesis(text: &str) -> Option<&str> {
    let mut depth = 1;
    let end = text.find(|c| {
        depth += i32::from(c == '(') - i32::from(c == ')');
        depth == 0
    })?;
    Some(&text[end + 1..])
}

#[test]
fn module_names_are_not_generic() {
    let mut offenders = Vec::new();
    for source in rust() {
        let parts = source.path.split('/').map(|part| part.trim_end_matches(".rs"));
        offenders.extend(
            parts.filter(|part| EMPTY_NAMES.contains(part)).map(|part| format!("{}: {part}", source.path)),
        );
        let inline = source.text.lines().filter_map(|line| {
            let line = line.trim_start();
            let line = line.strip_prefix("pub ").unwrap_or(line);
            line.strip_prefix("mod ")?.split([' ', ';', '{']).next()
        });
        offenders.extend(
            inline
                .filter(|name| EMPTY_NAMES.contains(name))
                .map(|name| format!("{}: mod {name}", source.path)),
        );
    }
    none(&offenders, "a module is named after what is in it");
}

#[test]
fn every_integration_test_is_in_the_one_executable() {
    let code = rust();
    let mut offenders = Vec::new();
    for source in &code {
        let Some((package, file)) = source.path.split_once("/tests/") else { continue };
        let Some(main) = code.iter().find(|main| main.path == format!("{package}/tests/main.rs")) else {
            continue;
        };
        let module = file.split(['/', '.']).next().unwrap_or_default();
        if module != "main" && !main.text.contains(&format!("mod {module};")) {
            offenders.push(source.path.clone());
        }
    }
    none(&offenders, "these never run; add a `mod` line to tests/main.rs");
}

#[test]
fn sources_have_no_leftover_markers() {
    let mut offenders = Vec::new();
    for source in sources(&[".rs", ".md", ".toml", ".sh"]).expect("readable sources") {
        for (number, line) in source.text.lines().enumerate() {
            if MARKERS.iter().any(|marker| line.contains(marker)) {
                offenders.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    none(&offenders, "what is left to do is an issue, not a marker");
}

#[test]
fn documents_reference_only_existing_items() {
    let code = rust();
    let has_test = |name: &str, text: &str| text.contains(&format!("fn {name}("));
    let mut offenders = Vec::new();
    for source in sources(&[".md"]).expect("readable documents") {
        for claim in claims(&source.path, &source.text) {
            let there = match &claim {
                Claim::Path(path) => root().join(path).exists(),
                Claim::Test(name) => code.iter().any(|file| has_test(name, &file.text)),
                Claim::TestIn(path, name) => {
                    code.iter().any(|file| file.path == *path && has_test(name, &file.text))
                }
            };
            if !there {
                offenders.push(format!("{}: {claim:?}", source.path));
            }
        }
    }
    none(&offenders, "documents name files and tests that are not there");
}

#[test]
fn rust_in_documents_is_compiled() {
    let code = rust();
    let mut offenders = Vec::new();
    for source in sources(&[".md"]).expect("readable documents") {
        let is_built = |shown: &&str| code.iter().any(|file| file.text.contains(*shown));
        let others = shown_rust(&source.text).into_iter().filter(|shown| !is_built(shown));
        offenders
            .extend(others.map(|shown| format!("{}: {}", source.path, shown.lines().next().unwrap_or(""))));
    }
    none(&offenders, "what a document shows in Rust stands in a file that is built, an example say");
}
