//! The ignore rules that a template adds to the default ones.
//!
//! They stand in a comment of the Dockerfile, so that they also reach a build from a manifest that has only its text.

/// The start of the comment. The rules follow it, separated by spaces.
const COMMENT: &str = "# Without a .dockerignore, the build also gets these ignore rules:";

/// The comment that carries the rules, which must have no white space. It is empty if there are none.
pub(crate) fn ignore_comment(rules: &[String]) -> String {
    if rules.is_empty() { String::new() } else { format!("{COMMENT} {}\n\n", rules.join(" ")) }
}

/// The rules in the comment of a generated Dockerfile, as lines of an ignore file.
pub(crate) fn added_rules(dockerfile: &str) -> String {
    let rules = dockerfile.lines().find_map(|line| line.strip_prefix(COMMENT)).unwrap_or_default();
    rules.split_whitespace().flat_map(|rule| [rule, "\n"]).collect()
}
