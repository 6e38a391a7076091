//! Finds the imports between the top-level modules of a crate, and the circles that they form.
//!
//! An import is a path that begins with `crate::`, or with enough `super::` to reach the crate's root, in a `use`
//! item or anywhere else. A name that the root re-exports counts as an import of the module that it comes from.
//! Comments and modules under `#[cfg(test)]` are left out, because they do not shape the program.

use crate::{functions::blank_text, tree::Source};
use std::collections::{BTreeMap, BTreeSet};

/// For each top-level module, the modules that it imports, with the paths by which it imports them.
pub type Imports = BTreeMap<String, BTreeMap<String, BTreeSet<String>>>;

/// Finds the imports between the top-level modules of the crate in `folder`, such as `crates/server/log/src/`.
pub fn imports(sources: &[Source], folder: &str) -> Imports {
    // Collect the code of each module, leaving out tests.
    let mut files = BTreeMap::new();
    let mut test_modules = Vec::new();
    for source in sources {
        let Some(module) = source.path.strip_prefix(folder).and_then(module_path) else { continue };
        let (code, test_module_names) = without_tests(&source.text);
        for name in test_module_names {
            let mut test_module = module.clone();
            test_module.push(name);
            test_modules.push(test_module);
        }
        files.entry(module).or_insert_with(String::new).push_str(&code);
    }
    files.retain(|module, _| !test_modules.iter().any(|test| module.starts_with(test)));

    // The crate's root is the module with the empty path.
    let root = files.remove(&Vec::new()).unwrap_or_default();
    let modules: BTreeSet<&String> = files.keys().map(|module| &module[0]).collect();
    let exported = exported_names(&root);

    let mut imports = Imports::new();
    for (module, code) in &files {
        let from = &module[0];
        for path in paths_from_root(code, module.len()) {
            // A path starts with the name of a module, or with a name that the root re-exports from a module.
            let first = &path[0];
            let Some(to) = modules.get(first).copied().or_else(|| exported.get(first)) else { continue };
            if to != from && modules.contains(to) {
                let targets = imports.entry(from.clone()).or_default();
                targets.entry(to.clone()).or_default().insert(path.join("::"));
            }
        }
    }
    imports
}

/// Each largest set of modules in which every module imports every other, directly or through others.
pub fn circles(imports: &Imports) -> BTreeSet<BTreeSet<&str>> {
    let reachable: BTreeMap<&str, BTreeSet<&str>> =
        imports.keys().map(|module| (module.as_str(), reachable_from(imports, module))).collect();
    let reaches = |from: &str, to: &str| reachable.get(from).is_some_and(|targets| targets.contains(to));
    reachable
        .iter()
        .filter(|(module, targets)| targets.contains(*module))
        .map(|(module, targets)| targets.iter().copied().filter(|other| reaches(other, module)).collect())
        .collect()
}

fn reachable_from<'a>(imports: &'a Imports, start: &str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        for target in imports.get(module).into_iter().flat_map(BTreeMap::keys) {
            if reached.insert(target.as_str()) {
                pending.push(target);
            }
        }
    }
    reached
}

/// The module of a file: `["a", "b"]` for `a/b.rs` and `a/b/mod.rs`. Files in `bin/` are crates of their own.
fn module_path(file: &str) -> Option<Vec<String>> {
    let mut parts: Vec<&str> = file.strip_suffix(".rs")?.split('/').collect();
    if matches!(parts[..], ["lib" | "main"] | [.., "mod"]) {
        parts.pop();
    }
    (parts.first() != Some(&"bin")).then(|| parts.into_iter().map(str::to_owned).collect())
}

/// The code without comments, strings and inline test modules, and the names of the test modules that it declares.
fn without_tests(text: &str) -> (String, Vec<String>) {
    let blank = blank_text(text);
    let mut code = String::new();
    let mut declared = Vec::new();
    let mut lines = blank.lines();
    while let Some(line) = lines.next() {
        if line != "#[cfg(test)]" {
            code.push_str(line);
            code.push('\n');
            continue;
        }
        let item = lines.find(|line| !line.starts_with("#[")).unwrap_or_default();
        if let Some(name) = item.split_once("mod ").and_then(|(_, rest)| rest.strip_suffix(';')) {
            declared.push(name.to_owned());
        } else if item.ends_with('{') {
            // In formatted code, an item at the margin ends with a brace at the margin.
            lines.find(|line| line.starts_with('}'));
        }
    }
    (code, declared)
}

/// The names that the `use` items of a crate's root bring in, each with the first segment of its path.
fn exported_names(root: &str) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    for (at, _) in word_indices(root, "use ") {
        let tree = root[at + "use ".len()..].trim_start_matches("crate::").trim_start_matches("self::");
        for leaf in leaves(tree).0 {
            if let Some(name) = leaf.alias.or_else(|| leaf.path.last().cloned()) {
                names.insert(name, leaf.path[0].clone());
            }
        }
    }
    names
}

/// Every path in `code` that starts at the crate's root, without that start. The code's module is `depth` levels down.
fn paths_from_root(code: &str, depth: usize) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in word_indices(code, &prefix) {
            paths.extend(leaves(&code[at + prefix.len()..]).0.into_iter().map(|leaf| leaf.path));
        }
    }
    paths
}

/// Where `word` stands in `code` without continuing a name or a path.
fn word_indices<'a>(code: &'a str, word: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    code.match_indices(word).filter(|(at, _)| !code[..*at].ends_with(|c| is_name_char(c) || c == ':'))
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// One path of a `use` tree. The path has at least one segment.
struct Leaf {
    path: Vec<String>,
    alias: Option<String>,
}

/// Parses the `use` tree at the start of `text`, such as `a::{b, c as d}`. Returns its paths and the remaining text.
fn leaves(text: &str) -> (Vec<Leaf>, &str) {
    let text = text.trim_start();

    // A group in braces is a list of trees.
    if let Some(mut rest) = text.strip_prefix('{') {
        let mut all = Vec::new();
        loop {
            let (item_leaves, after) = leaves(rest);
            all.extend(item_leaves);
            match after.trim_start().strip_prefix(',') {
                Some(next) => rest = next,
                None => return (all, after.trim_start().strip_prefix('}').unwrap_or(after)),
            }
        }
    }

    let (name, after_name) = split_name(text);
    if name.is_empty() {
        return (Vec::new(), text.strip_prefix('*').unwrap_or(text));
    }
    let (mut children, rest) = match after_name.strip_prefix("::") {
        Some(subtree) => leaves(subtree),
        None => (Vec::new(), after_name),
    };

    // A name without children is a leaf, which may have an alias.
    if children.is_empty() {
        let (alias, rest) = match rest.strip_prefix(" as ") {
            Some(after_as) => split_name(after_as),
            None => ("", rest),
        };
        let alias = if alias.is_empty() { None } else { Some(alias.to_owned()) };
        return (vec![Leaf { path: vec![name.to_owned()], alias }], rest);
    }

    for leaf in &mut children {
        leaf.path.retain(|segment| segment != "self");
        leaf.path.insert(0, name.to_owned());
    }
    (children, rest)
}

fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_name_char(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circles_in(files: &[(&str, &str)]) -> Vec<String> {
        let source =
            |(path, text): &(&str, &str)| Source { path: format!("src/{path}"), text: (*text).into() };
        let imports = imports(&files.iter().map(source).collect::<Vec<_>>(), "src/");
        circles(&imports).into_iter().map(|circle| Vec::from_iter(circle).join(" ")).collect()
    }

    #[test]
    fn finds_a_circle_through_every_kind_of_path() {
        let files = [
            ("lib.rs", "pub use d::{inner::Thing as Renamed};"),
            ("a.rs", "use crate::{e::{self, *}, b::{x, y}};"),
            ("b/deep.rs", "fn f() { super::super::c::g() }"),
            ("c/mod.rs", "use super::Renamed;"),
            ("d.rs", "const N: u8 = crate::a::N;"),
            ("e.rs", ""),
        ];
        assert_eq!(circles_in(&files), ["a b c d"]);
    }

    #[test]
    fn comments_tests_and_siblings_make_no_circle() {
        let files = [
            ("a.rs", "use crate::b::B;"),
            (
                "b/mod.rs",
                "/// See [`crate::a`].\n#[cfg(test)]\nmod checks;\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}",
            ),
            ("b/checks.rs", "use crate::a;"),
            ("b/c.rs", "use super::a;"),
        ];
        assert_eq!(circles_in(&files), [""; 0]);
    }
}
