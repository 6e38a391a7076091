//! The images that a Dockerfile reads. A builder takes them from its own store if it can, and that store also has the
//! private images that the user has built.

use holdfast_compose::{Instruction, read_dockerfile};
use std::collections::{BTreeMap, BTreeSet};

/// The longest name that is expanded, in bytes. A longer name stays as it is written.
const NAME_BYTES_MAX: usize = 1024;
/// The prefix that Podman and Buildah give to the images that are built here.
const LOCALHOST: &str = "localhost/";

/// The names after `FROM`, `--from=` and a mount's `from=`, without the stages of the build itself. The arguments in the
/// names after `FROM` are replaced by their values.
pub(super) fn names(dockerfile: &str, args: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut stages = BTreeSet::from(["scratch".to_owned()]);
    let mut values = BTreeMap::new();
    let mut has_stage = false;
    // Within a stage its own name still means an image.
    let mut current_stage = None;
    let mut has_heredoc = false;
    for Instruction { keyword, flags, arguments, may_open_heredoc } in read_dockerfile(dockerfile) {
        match (keyword.as_str(), arguments.as_slice()) {
            ("ARG", _) if !has_stage => {
                for word in &arguments {
                    let (name, default) = word.split_once('=').unwrap_or((word, ""));
                    let value = args.get(name).cloned().unwrap_or_else(|| expand(default, &values));
                    values.insert(name.to_owned(), value);
                }
            }
            ("FROM", [image, after @ ..]) => {
                has_stage = true;
                stages.extend(current_stage.take());
                names.extend(Some(expand(image, &values)).filter(|name| !stages.contains(name)));
                // A line in a heredoc only looks like the start of a stage.
                current_stage = if has_heredoc { None } else { after.get(1).cloned() };
            }
            ("COPY" | "ADD" | "RUN", _) => {
                for option in flags.iter().flat_map(|flag| flag.split(',')) {
                    let option = option.replace(['"', '\''], "").to_ascii_lowercase();
                    let name = option.split_once("from=").map(|(_, name)| name.to_owned());
                    names.extend(name.filter(|name| !stages.contains(name)));
                }
            }
            _ => {}
        }
        has_heredoc |= may_open_heredoc;
    }
    names
}

/// Replaces `$NAME`, `${NAME}` and `${NAME:-default}`. A word with any other form stays as it is written.
fn expand(word: &str, values: &BTreeMap<String, String>) -> String {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let mut done = String::new();
    let mut rest = word.trim_matches('"');
    while let Some((before, after)) = rest.split_once('$') {
        let braced = after.strip_prefix('{').and_then(|inner| inner.split_once('}'));
        let (expression, after) = braced
            .unwrap_or_else(|| after.split_at(after.find(|letter| !is_name(letter)).unwrap_or(after.len())));
        let (name, default) = expression.split_once(":-").unwrap_or((expression, ""));
        if name.is_empty() || !name.chars().all(is_name) {
            return word.to_owned();
        }
        done.push_str(before);
        done.push_str(
            values.get(name).map(String::as_str).filter(|value| !value.is_empty()).unwrap_or(default),
        );
        if done.len() > NAME_BYTES_MAX {
            return word.to_owned();
        }
        rest = after;
    }
    done + rest
}

/// Whether a name may mean an image that only this machine has. `listing` has a line for each image in the builder's
/// store, with its id, its name without the tag, and its digest in a registry or `<none>`.
pub(super) fn may_be_private(name: &str, listing: &str) -> bool {
    let is_unclear = name.contains(['$', '\\', '"', '\'', '[']);
    if is_unclear || name.starts_with("containers-storage:") || name.starts_with("sha256:") {
        return true;
    }
    let without_digest = name.split('@').next().unwrap_or(name);
    let repository = match without_digest.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => without_digest,
    };
    listing.lines().any(|line| {
        let [id, stored, digest] = line.split_whitespace().collect::<Vec<_>>()[..] else { return false };
        // A smaller number is the index of a stage.
        let is_id = name.len() > 2 && (id.starts_with(name) || name.starts_with(id));
        let is_built_here = stored.starts_with(LOCALHOST) || digest == "<none>";
        // Podman also finds `localhost/team/shop` by the name `shop`.
        let is_named = format!("/{}", short(stored)).ends_with(&format!("/{}", short(repository)));
        // Holdfast's own builds are named after their apps, and no base image has their tags.
        let is_namesake = stored.starts_with("localhost/holdfast/") && !has_build_tag(name);
        is_id || (is_built_here && is_named && !is_namesake)
    })
}

/// Whether a name ends like those that Holdfast gives to its builds.
fn has_build_tag(name: &str) -> bool {
    name.rsplit_once(':')
        .is_some_and(|(_, tag)| tag.len() == 12 && tag.bytes().all(|it| it.is_ascii_hexdigit()))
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
                          COPY --from=build /a /a\nCOPY --from=tools /b /b\nRUN --mount=type=bind,from=data true\n\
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
    fn images_that_were_built_here_are_private() {
        let listing = "0123456789ab localhost/shop sha256:1\nba9876543210 docker.io/library/node sha256:2\n\
                       aaaaaaaaaaaa tools <none>\nbbbbbbbbbbbb localhost/holdfast/nginx sha256:3";
        for name in
            ["shop:2", "localhost/shop", "tools", "0123", "$OTHER", "localhost/holdfast/nginx:0123456789ab"]
        {
            assert!(may_be_private(name, listing), "{name}");
        }
        for name in ["node:22", "nginx:stable", "0"] {
            assert!(!may_be_private(name, listing), "{name}");
        }
    }
}
