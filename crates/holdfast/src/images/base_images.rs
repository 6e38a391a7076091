//! The images that a Dockerfile reads. A builder takes them from its own store if it can, and that store also has the
//! private images that the user has built.

use holdfast_compose::{Instruction, possible_readings};
use std::collections::{BTreeMap, BTreeSet};

/// The longest name that is expanded, in bytes. A longer name stays as it is written.
const NAME_BYTES_MAX: usize = 1024;
/// The prefix that Podman and Buildah give to the images that are built here.
const LOCALHOST: &str = "localhost/";

/// The names after `FROM`, `--from=` and a mount's `from=`, without the stages of the build itself. The arguments in the
/// names after `FROM` are replaced by their values.
pub(super) fn names(dockerfile: &str, args: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for instructions in possible_readings(dockerfile) {
        names.extend(names_in(&instructions, args));
    }
    names.remove("");
    names
}

/// Returns the names of the images that a Dockerfile's `instructions` use, without the names of its own stages. `args`
/// are the build arguments.
fn names_in(instructions: &[Instruction], args: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut arg_values = BTreeMap::new();

    // A name in `finished_stages`, such as the built-in `scratch`, does not refer to an image. The current stage
    // is not in that set, because a stage cannot refer to itself.
    let mut finished_stages = BTreeSet::from(["scratch".to_owned()]);
    let mut current_stage = None;
    let mut stage_count = 0;
    let mut may_be_in_heredoc = false;

    for Instruction { keyword, flags, arguments, may_open_heredoc, .. } in instructions {
        match (keyword.as_str(), arguments.as_slice()) {
            // Only arguments before the first stage can be used in `FROM`.
            ("ARG", _) if stage_count == 0 => {
                for word in arguments {
                    declare_argument(word, args, &mut arg_values);
                }
            }
            ("FROM", [image, after @ ..]) => {
                // This `FROM` ends the previous stage, whose name can be used from now on.
                if let Some(previous_stage) = current_stage.take() {
                    finished_stages.insert(previous_stage);
                }
                let name = expand(image, &arg_values);
                if !finished_stages.contains(&name) {
                    names.insert(name);
                }

                // After a heredoc may have been opened, this `FROM` may be plain text. Do not record its stage then,
                // because a stage hides the image of the same name. The first `FROM` always starts a stage.
                let is_real_stage = stage_count == 0 || !may_be_in_heredoc;
                if is_real_stage {
                    stage_count += 1;
                    // A builder expands a name with variables or quotes, so that only a plain one is known.
                    current_stage = stage_name(after).filter(|name| !is_unclear(name));
                }
            }
            ("COPY" | "ADD" | "RUN" | "ONBUILD COPY" | "ONBUILD ADD" | "ONBUILD RUN", _) => {
                for name in sources(flags) {
                    let is_stage_index = name.parse::<u32>().is_ok_and(|index| index < stage_count);
                    let is_stage = is_stage_index || finished_stages.contains(&name);
                    if !is_stage {
                        names.insert(name);
                    }
                }
            }
            _ => {}
        }
        may_be_in_heredoc |= may_open_heredoc;
    }
    names
}

/// Records the value of `NAME` or `NAME=default`. An argument that is declared again without a default keeps its value.
pub(super) fn declare_argument(
    word: &str,
    args: &BTreeMap<String, String>,
    values: &mut BTreeMap<String, String>,
) {
    let (name, default) = match word.split_once('=') {
        Some((name, default)) => (name, Some(expand(default, values))),
        None => (word, None),
    };
    if let Some(value) = args.get(name).cloned().or(default) {
        values.insert(name.to_owned(), value);
    }
}

/// The name of a stage, from the words after its image.
pub(super) fn stage_name(words: &[String]) -> Option<String> {
    match words {
        [keyword, name] if keyword.eq_ignore_ascii_case("AS") => Some(name.clone()),
        _ => None,
    }
}

/// The values of `--from=` and of a mount's `from=`.
fn sources(flags: &[String]) -> Vec<String> {
    let mut sources = Vec::new();
    for option in flags.iter().flat_map(|flag| flag.split(',')) {
        let option = option.replace(['"', '\'', '\\'], "").to_ascii_lowercase();
        if let Some((_, name)) = option.split_once("from=") {
            sources.push(name.to_owned());
        }
    }
    sources
}

/// Replaces `$NAME`, `${NAME}` and `${NAME:-default}`. A word with any other form stays as it is written.
pub(super) fn expand(word: &str, values: &BTreeMap<String, String>) -> String {
    let mut expanded = String::new();
    let mut rest = word.trim_matches('"');
    while let Some((before, after_sign)) = rest.split_once('$') {
        let (expression, after) = split_expression(after_sign);
        let (name, default) = expression.split_once(":-").unwrap_or((expression, ""));
        if name.is_empty() || !name.chars().all(is_name_char) {
            return word.to_owned();
        }

        let value = match values.get(name) {
            Some(value) if !value.is_empty() => value,
            _ => default,
        };
        expanded.push_str(before);
        expanded.push_str(value);
        if expanded.len() > NAME_BYTES_MAX {
            return word.to_owned();
        }
        rest = after;
    }
    expanded + rest
}

/// Splits the text after a `$` into the expression, without its braces, and what follows it.
fn split_expression(text: &str) -> (&str, &str) {
    if let Some(inner) = text.strip_prefix('{')
        && let Some(parts) = inner.split_once('}')
    {
        return parts;
    }
    let end = text.find(|letter| !is_name_char(letter)).unwrap_or(text.len());
    text.split_at(end)
}

const fn is_name_char(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Whether a name may mean an image that only this machine has. `listing` has a line for each image in the builder's
/// store, with its id, its name without the tag, and its digest in a registry or `<none>`.
pub(super) fn may_be_private(name: &str, listing: &str) -> bool {
    let name = name.strip_prefix("docker://").unwrap_or(name);
    if is_unclear(name) || name.starts_with("containers-storage:") || name.starts_with("sha256:") {
        return true;
    }

    let without_digest = name.split('@').next().unwrap_or(name);
    let repository = match without_digest.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => without_digest,
    };

    listing.lines().any(|line| {
        let [id, stored, digest] = line.split_whitespace().collect::<Vec<_>>()[..] else { return false };
        let is_id = id.starts_with(name) || name.starts_with(id);
        let is_built_here = stored.starts_with(LOCALHOST) || digest == "<none>";
        // Podman also finds `localhost/team/shop` by the name `shop`.
        let is_named = format!("/{}", short(stored)).ends_with(&format!("/{}", short(repository)));
        // Holdfast's own builds are named after their apps, and no base image has their tags.
        let is_namesake = stored.starts_with("localhost/holdfast/") && !has_build_tag(name);
        is_id || (is_built_here && is_named && !is_namesake)
    })
}

/// Whether a builder may make another name of this one.
fn is_unclear(name: &str) -> bool {
    name.contains(['$', '\\', '"', '\'', '['])
}

/// Whether a name ends like those that Holdfast gives to its builds.
fn has_build_tag(name: &str) -> bool {
    name.rsplit_once(':')
        .is_some_and(|(_, tag)| tag.len() == 12 && tag.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// A repository as Docker lists it.
fn short(repository: &str) -> &str {
    repository.trim_start_matches("index.").trim_start_matches("docker.io/").trim_start_matches("library/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_images_that_a_dockerfile_reads() {
        let dockerfile = "ARG V=1 BASE\nFROM --platform=$BUILDPLATFORM node:${V} AS build\nFROM \\\n# why\n $BASE\n\
                          COPY --from=build /a /a\nCOPY --from=0 /a /a\nCOPY --from=tools /b /b\nRUN --mount=type=bind,from=data true\n\
                          FROM scratch";
        let args = BTreeMap::from([("BASE".to_owned(), "shop:2".to_owned())]);
        assert_eq!(Vec::from_iter(names(dockerfile, &args)), ["data", "node:1", "shop:2", "tools"]);
    }

    #[test]
    fn stage_and_quoted_text_hide_no_image() {
        for dockerfile in [
            "FROM scratch AS tools\nCOPY --from=tools /a /a",
            "ARG BASE=tools NOTE=\"not BASE=scratch\"\nFROM $BASE",
            "FROM scratch\nCOPY --exclude=\"a b\" --from=tools /a /a",
            "FROM scratch\nRUN python3 <<EOF\nprint(1)\nEOF\nFROM tools",
        ] {
            assert_eq!(Vec::from_iter(names(dockerfile, &BTreeMap::new())), ["tools"], "{dockerfile}");
        }
    }

    #[test]
    fn stage_with_a_variable_in_its_name_hides_no_image() {
        let dockerfile = "FROM scratch AS $name\nFROM scratch\nCOPY --from=$name /a /a";
        assert_eq!(Vec::from_iter(names(dockerfile, &BTreeMap::new())), ["$name"]);
    }

    #[test]
    fn image_is_found_however_a_builder_may_spell_it() {
        for dockerfile in [
            "# how to escape `x`\nFROM scratch\nCOPY \\\n --from=tools /a /a",
            "# a comment\n# escape=`\nFROM scratch\nCOPY \\\n --from=tools /a /a",
            "# escape=`\nFROM scratch\nCOPY `\n --from=tools /a /a",
            "FROM scratch\nLABEL a=b\\\\\nCOPY --from=tools /a /a",
            "FROM scratch\nLABEL a=b\\\u{a0}\nCOPY --from=tools /a /a",
            "FROM scratch AS first\nONBUILD COPY --from=tools /a /a\nFROM first",
            "FROM scratch\nCOPY --fr\\om=tools /a /a",
            "ARG BASE=tools\nARG BASE\nFROM $BASE",
            "FROM scratch not-as tools\nFROM tools",
        ] {
            assert_eq!(Vec::from_iter(names(dockerfile, &BTreeMap::new())), ["tools"], "{dockerfile}");
        }
    }

    #[test]
    fn images_that_were_built_here_are_private() {
        let listing = "0123456789ab localhost/shop sha256:1\nba9876543210 docker.io/library/node sha256:2\n\
                       aaaaaaaaaaaa tools <none>\nbbbbbbbbbbbb localhost/holdfast/nginx sha256:3";
        for name in [
            "shop:2",
            "localhost/shop",
            "docker://localhost/shop",
            "tools",
            "01",
            "$OTHER",
            "localhost/holdfast/nginx:0123456789ab",
        ] {
            assert!(may_be_private(name, listing), "{name}");
        }
        for name in ["node:22", "nginx:stable"] {
            assert!(!may_be_private(name, listing), "{name}");
        }
    }
}
