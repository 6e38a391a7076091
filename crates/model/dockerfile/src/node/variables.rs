//! The variables that an app reads, and those that it checks with a library such as t3-env, Zod or envalid.

use crate::{code_files::File, source::lines, syntax::is_variable_name};

/// The texts by which a file shows that it checks the variables.
const CHECKS: [&str; 5] = ["arse(process.env", "arse(Bun.env", "createEnv(", "cleanEnv(", "defineEnv("];
/// The modules whose variables SvelteKit compiles into the app.
const COMPILED_MODULES: [&str; 2] = ["$env/static/private", "$env/static/public"];
/// The beginnings of the rules that demand a value unless they say otherwise: those of Zod, TypeBox and envalid.
const RULES: [&str; 10] = ["z.", "t.", "Type.", "str(", "num(", "url(", "bool(", "port(", "host(", "email("];
/// The texts by which a rule accepts a missing value.
const OPTIONAL_SIGNS: [&str; 8] =
    ["ptional", "default(", "default:", "nullish", "catch(", "coerce.boolean", "coerce.string", "preprocess"];

/// One entry of a schema.
pub(super) struct Declared {
    pub name: String,
    pub is_required: bool,
}

/// A place at which code reads a variable.
pub(super) struct Read {
    pub name: String,
    pub has_default: bool,
}

/// The variables that the code reads as `process.env.NAME` or `env.NAME`.
pub(super) fn reads(code: &[File]) -> Vec<Read> {
    let mut reads = Vec::new();
    for line in code.iter().flat_map(|file| lines(&file.text)) {
        for rest in line.split("env.").skip(1) {
            let end =
                rest.find(|char: char| !char.is_ascii_alphanumeric() && char != '_').unwrap_or(rest.len());
            let (name, after) = rest.split_at(end);

            // A variable that is tested or compared is an option too.
            let after = after.trim_start();
            let has_default =
                line.contains("if (") || after.starts_with(['|', '?', '&', '=']) || after.starts_with("!=");
            if is_variable_name(name) {
                reads.push(Read { name: name.to_owned(), has_default });
            }
        }
    }
    reads
}

/// The variables that a SvelteKit app imports, and without which its build fails.
pub(super) fn compiled_variables(code: &[File]) -> Vec<String> {
    let mut names = Vec::new();
    for statement in code.iter().flat_map(|file| file.text.split("import ")) {
        let Some((list, rest)) = statement.strip_prefix('{').and_then(|it| it.split_once('}')) else {
            continue;
        };
        let module = rest.split(['"', '\'']).nth(1).unwrap_or_default();
        if COMPILED_MODULES.contains(&module) {
            // An entry may go on with `as` and another name.
            names.extend(
                list.split(',').filter_map(|entry| entry.split_whitespace().next()).map(str::to_owned),
            );
        }
    }
    names
}

/// The entries of the schemas that the app checks its variables with.
pub(super) fn declared_variables(code: &[File]) -> Vec<Declared> {
    let schemas = code.iter().filter(|file| CHECKS.iter().any(|check| file.text.contains(check)));
    schemas.flat_map(|file| parse(&file.text)).collect()
}

fn parse(code: &str) -> Vec<Declared> {
    // A rule may go on in the following lines, up to the next entry.
    let mut entries: Vec<(&str, String)> = Vec::new();
    for line in lines(code).filter(|line| !line.starts_with(['*', '/'])) {
        match line.split_once(':') {
            Some((name, rule)) if is_variable_name(name) => entries.push((name, rule.trim().to_owned())),
            _ => {
                if let Some((_, rule)) = entries.last_mut() {
                    *rule += line;
                }
            }
        }
    }

    let mut variables = Vec::new();
    for (name, rule) in entries {
        if RULES.iter().any(|start| rule.starts_with(start)) {
            let is_required = !OPTIONAL_SIGNS.iter().any(|sign| rule.contains(sign));
            variables.push(Declared { name: name.to_owned(), is_required });
        }
    }
    variables
}
