//! The variables that an app checks when it is built or started, with a library such as t3-env, Zod or envalid.

use crate::{
    source::{Source, lines},
    syntax::is_variable_name,
};

/// The files in which projects keep such a schema, without their endings.
const STEMS: &str =
    "env src/env app/env lib/env src/lib/env src/libs/Env src/config/env config/env server/env env.config";
const ENDINGS: [&str; 3] = ["ts", "js", "mjs"];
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

/// The variables of the first schema that the project has.
pub(super) fn declared_variables(source: &Source<'_>) -> Vec<Declared> {
    for stem in STEMS.split(' ') {
        for ending in ENDINGS {
            let variables = parse(&source.text(&format!("{stem}.{ending}")).unwrap_or_default());
            if !variables.is_empty() {
                return variables;
            }
        }
    }
    Vec::new()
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
