//! The ignore rules that a template adds to the default ones.
//!
//! They stand in a comment of the Dockerfile, so that they also reach a build from a manifest that has only its text.

/// The start of the comment. The rules follow it, separated by spaces.
const COMMENT: &str = "# Without a .dockerignore, the build also gets these ignore rules:";

/// The comment that carries the rules, which must have no white space. It is empty if there are none.
pub(crate) fn ignore_comment(rules: &[String]) -> String {
    if rules.is_empty() { String::new() } else { format!("{COMMENT} {}\n\n", rules.join(" ")) }
}

/// The rules of an ignore file in `directory`, as rules for the context that this directory is in.
pub fn ignore_rules_below(directory: &str, rules: &str) -> String {
    let mut text = String::new();
    for line in rules.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
        text += &format!("{sign}{directory}/{}\n", pattern.trim_start_matches("./").trim_start_matches('/'));
    }
    text
}

/// The rules in the comment of a generated Dockerfile, as lines of an ignore file.
pub(crate) fn added_rules(dockerfile: &str) -> String {
    let rules = dockerfile.lines().find_map(|line| line.strip_prefix(COMMENT)).unwrap_or_default();
    rules.split_whitespace().flat_map(|rule| [rule, "\n"]).collect()
}
