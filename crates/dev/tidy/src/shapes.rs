//! The variants and fields of the types that serde reads, as the source declares them.
//!
//! The result has each type under its name alone, so that a type can move to another module.

use crate::{functions::blank_text, tree::Source};
use std::collections::{BTreeMap, BTreeSet};

/// The members of each type by its name: `.field`, `::Variant` or `::Variant.field`. Namesakes share an entry.
pub type Shapes = BTreeMap<String, BTreeSet<String>>;

/// A struct, an enum or an alias.
struct Declaration<'a> {
    name: &'a str,
    path: &'a str,
    /// All tokens of the file.
    tokens: &'a [&'a str],
    /// The index of the keyword among those tokens.
    start: usize,
}

/// The shapes of the types named in `roots`, and of all types in `sources` that they contain.
pub fn shapes(sources: &[Source], roots: &[&str]) -> Shapes {
    let texts: Vec<String> = sources.iter().map(|source| blank_text(&source.text)).collect();
    let files: Vec<Vec<&str>> = texts.iter().map(|text| tokens(text)).collect();
    let mut all = Vec::new();
    for (source, tokens) in sources.iter().zip(&files) {
        all.extend(declarations(&source.path, tokens));
    }

    let mut shapes = Shapes::new();
    let mut seen = BTreeSet::new();
    let mut pending: Vec<&Declaration> = all.iter().filter(|found| roots.contains(&found.name)).collect();
    while let Some(declaration) = pending.pop() {
        if !seen.insert((declaration.path, declaration.start)) {
            continue;
        }
        let members = shapes.entry(declaration.name.to_owned()).or_default();
        for at in read_members(declaration, members) {
            pending.extend(resolve(&all, declaration, at));
        }
    }
    shapes
}

/// Splits code into words, `::` and single signs.
fn tokens(code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let word_bytes = rest.find(|sign: char| !sign.is_alphanumeric() && sign != '_').unwrap_or(rest.len());
        let bytes = if rest.starts_with("::") { 2 } else { word_bytes.max(first.len_utf8()) };
        tokens.push(&rest[..bytes]);
        rest = rest[bytes..].trim_start();
    }
    tokens
}

/// The public aliases of a file, and the types that serde reads member by member.
fn declarations<'a>(path: &'a str, tokens: &'a [&'a str]) -> Vec<Declaration<'a>> {
    let mut found = Vec::new();
    let mut is_derived = false;
    let mut is_text = false;
    for (start, pair) in tokens.windows(2).enumerate() {
        let declaration = Declaration { name: pair[1], path, tokens, start };
        match pair {
            ["Deserialize", _] | ["named_enum", "!"] => is_derived = true,
            ["try_from", _] => is_text = true,
            [";" | "}", _] => {
                is_derived = false;
                is_text = false;
            }
            // The fields behind a text may change, whereas a new variant means a new text.
            ["struct", _] if is_text => {}
            ["struct" | "enum", _] if is_derived => found.push(declaration),
            ["type", _] if tokens[..start].ends_with(&["pub"]) => found.push(declaration),
            _ => {}
        }
    }
    found
}

/// Adds the members of a declaration. Returns the indexes of the tokens that name the types of those members.
fn read_members(declaration: &Declaration, members: &mut BTreeSet<String>) -> Vec<usize> {
    let Declaration { tokens, start, .. } = *declaration;
    let mut types = Vec::new();
    let mut variant = String::new();
    let mut depth = 0;
    for (at, &token) in tokens.iter().enumerate().skip(start + 2) {
        let is_capitalised = token.starts_with(char::is_uppercase);
        match token {
            "}" if depth == 1 => break,
            ";" if depth == 0 => break,
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" => depth -= 1,
            _ if is_capitalised && depth == 1 && tokens[start] == "enum" => {
                variant = format!("::{token}");
                members.insert(variant.clone());
            }
            _ if is_capitalised => types.push(at),
            _ if tokens.get(at + 1) == Some(&":") => {
                members.insert(format!("{variant}.{token}"));
            }
            _ => {}
        }
    }
    types
}

/// The type that `user` names at a token. Among namesakes it is the one in the named module, or else the nearest.
fn resolve<'a>(all: &'a [Declaration<'a>], user: &Declaration, at: usize) -> Option<&'a Declaration<'a>> {
    let folder =
        module_of(user.tokens, at).map(|module| format!("/{}/", module.trim_start_matches("holdfast_")));
    all.iter().filter(|found| found.name == user.tokens[at]).max_by_key(|found| {
        let is_in_module =
            folder.as_ref().is_some_and(|folder| found.path.replace(".rs", "/").contains(folder));
        let shared =
            found.path.split(['/', '.']).zip(user.path.split(['/', '.'])).take_while(|(a, b)| a == b);
        (is_in_module, shared.count())
    })
}

/// The module that stands before a name, either at this token or where the file imports the name.
fn module_of<'a>(tokens: &[&'a str], at: usize) -> Option<&'a str> {
    let first = tokens.iter().position(|token| *token == tokens[at])?;
    for mention in [at, first] {
        if let [.., module, "::"] = tokens[..mention] {
            return Some(module);
        }
    }

    // Rustfmt puts the types of a group before its nested groups.
    let brace = tokens[..first].iter().rposition(|token| ["{", "}"].contains(token))?;
    if let [.., module, "::"] = tokens[..brace] { Some(module) } else { None }
}
