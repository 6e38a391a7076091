//! Makes a Dockerfile that Docker builds fit for Buildah and Podman.
//!
//! What has an exact equivalent is rewritten in the copy that the builder gets. Anything else that the builder would
//! fail on is refused before the first step, with its line and a replacement. A Dockerfile that needs neither stays as it
//! is, byte for byte.

mod step;

mod chmod;
mod exclude;
#[cfg(feature = "roles")]
mod image_ids;
mod mounts;
mod scripts;

#[cfg(feature = "roles")]
pub(super) use image_ids::with_image_ids;
pub(super) use step::{Unsupported, Version};

use super::{
    built_stages::BuiltStages,
    mount_flag::{Mount, MountType},
};
use crate::manifest::Build;
use holdfast_compose::Instruction;
use std::path::Path;
use step::Step;

/// The instructions in whose arguments the builder expands variables, and not a shell.
const EXPANDING: [&str; 10] =
    ["ADD", "ARG", "COPY", "ENV", "EXPOSE", "FROM", "LABEL", "USER", "VOLUME", "WORKDIR"];

/// The flags that only newer versions of Buildah know.
const NEWER_FLAGS: [NewerFlag; 6] = [
    NewerFlag { name: "--network", since: 30, replacement: "remove the flag" },
    NewerFlag {
        name: "--checksum",
        since: 33,
        replacement: "remove the flag, and check the file with RUN sha256sum -c",
    },
    NewerFlag { name: "--start-interval", since: 37, replacement: "remove the flag" },
    NewerFlag {
        name: "--exclude",
        since: 38,
        replacement: "remove the flag, and name the files in .dockerignore",
    },
    NewerFlag { name: "--parents", since: 40, replacement: "write one COPY for each folder" },
    NewerFlag { name: "--link", since: 41, replacement: "remove the flag" },
];

struct NewerFlag {
    name: &'static str,
    /// The minor number of the first version that has it.
    since: u32,
    replacement: &'static str,
}

/// How Buildah runs the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Isolation {
    /// Each step has a container, as on a user's machine.
    Container,
    /// All steps share the builder's network, as on the cluster.
    Chroot,
}

/// A Dockerfile for Buildah.
#[derive(Debug, Default)]
pub(super) struct Adapted {
    pub(super) dockerfile: String,
    /// The stage to build, as the Dockerfile spells it.
    pub(super) target: Option<String>,
    pub(super) unsupported: Vec<Unsupported>,
    /// Where a step gets something else than it asks for.
    pub(super) notes: Vec<String>,
    /// The first version whose cache notices each change of the files that the steps mount, if they mount any.
    pub(super) cache_since: Option<Version>,
}

/// Adapts the stages of a Dockerfile that are built. `context` is the folder with the files of the build.
pub(super) fn adapt(dockerfile: &str, build: &Build, context: &Path, isolation: Isolation) -> Adapted {
    let stages = BuiltStages::read(dockerfile, build);
    let lines: Vec<&str> = dockerfile.split_inclusive('\n').collect();
    let target =
        build.target.as_ref().map(|name| stages.stage_before(lines.len(), name).unwrap_or(name).to_owned());
    let mut adapted = Adapted { target, ..Adapted::default() };

    let mut steps = Vec::new();
    for instruction in &stages.instructions {
        let mut step = Step::new(instruction, &lines);
        for flag in std::mem::take(&mut step.flags) {
            let kept = adapt_flag(&mut step, &flag, &stages, context, isolation);
            step.flags.extend(kept);
        }
        adapt_arguments(&mut step, &stages);

        for mount in instruction.flags.iter().filter_map(|flag| Mount::parse(flag)) {
            if mount.kind() == MountType::Bind {
                let since = if mount.get("from").is_some() { Version::minor(44) } else { Version::minor(43) };
                adapted.cache_since = adapted.cache_since.max(Some(since));
            }
        }
        adapted.unsupported.append(&mut step.unsupported);
        adapted.notes.append(&mut step.notes);
        steps.push(step);
    }
    adapted.dockerfile = step::join(&lines, &steps);
    adapted
}

/// Buildah would take the name of a stage in another case for that of an image.
fn declared_name<'a>(step: &Step<'_>, name: &'a str, stages: &'a BuiltStages) -> &'a str {
    stages.stage_before(step.original.lines.start, name).unwrap_or(name)
}

/// The flag that Buildah gets in place of `flag`; none if it gets none.
fn adapt_flag(
    step: &mut Step<'_>,
    flag: &str,
    stages: &BuiltStages,
    context: &Path,
    isolation: Isolation,
) -> Option<String> {
    if let Some(original) = Mount::parse(flag) {
        let mut mount = original.clone();
        if let Some(source) = original.get("from")
            && declared_name(step, source, stages) != source
        {
            mount.set("from", declared_name(step, source, stages));
        }
        mounts::adapt(step, &mut mount);
        return Some(if mount == original { flag.to_owned() } else { mount.to_string() });
    }

    let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
    match (name, value) {
        ("--from", _) => return Some(format!("--from={}", declared_name(step, value, stages))),
        ("--chmod", _) => return Some(format!("--chmod={}", chmod::adapt(step, value, context))),
        // These are the defaults.
        ("--security", "sandbox") | ("--network", "default") | ("--keep-git-dir" | "--link", "false") => {
            return None;
        }
        ("--network", "none") if isolation == Isolation::Chroot => {
            step.note("has --network=none, but on the cluster each step has the network of its build");
            return None;
        }
        ("--security" | "--device", _) => {
            step.refuse(flag, "remove the flag, because no step gets privileges or devices", None);
        }
        ("--exclude", _) => {
            let further = exclude::below_sources(step, value);
            step.flags.extend(further);
        }
        ("--keep-git-dir", _) => step.refuse(flag, "fetch the repository with RUN git clone", None),
        ("--unpack", _) => {
            step.refuse(flag, "remove the flag; COPY keeps an archive, and RUN tar -xf unpacks one", None)
        }
        _ => {}
    }

    if let Some(newer) = NEWER_FLAGS.iter().find(|newer| newer.name == name) {
        step.refuse(name, newer.replacement, Some(Version::minor(newer.since)));
    }
    Some(flag.to_owned())
}

fn adapt_arguments(step: &mut Step<'_>, stages: &BuiltStages) {
    let Instruction { keyword, arguments, argument_text, .. } = step.original;
    if !step.heredoc.is_empty() {
        let replacement = "put the text into a file of the project, and COPY that";
        step.refuse("heredocs", replacement, Some(Version::minor(33)));
    }
    if EXPANDING.contains(&keyword.as_str())
        && let Some(with_colon) = substitution_without_colon(argument_text)
    {
        let what = format!("${{{}…}}", with_colon.replace(':', ""));
        step.refuse(&what, &format!("write ${{{with_colon}…}}, which takes an empty value as not set"), None);
    }

    match (keyword.as_str(), arguments.first()) {
        ("FROM", Some(base)) => {
            step.argument_text = argument_text.replacen(base, declared_name(step, base, stages), 1);
        }
        ("ADD", Some(source)) => check_repository(step, source),
        ("RUN", _) => scripts::adapt(step),
        _ => {}
    }
}

/// Finds a substitution such as `${NAME-default}`, and returns its start with a colon, as in `NAME:-`.
fn substitution_without_colon(text: &str) -> Option<String> {
    let mut quote = None;
    let mut letters = text.char_indices();
    while let Some((index, letter)) = letters.next() {
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (Some('\''), _) => {}
            (None, '"' | '\'') => quote = Some(letter),
            (_, '\\') => _ = letters.next(),
            (_, '$') => {
                let Some(inner) = text[index..].strip_prefix("${") else { continue };
                let rest =
                    inner.trim_start_matches(|letter: char| letter.is_ascii_alphanumeric() || letter == '_');
                if rest.starts_with(['-', '+', '?']) {
                    return Some(format!("{}:{}", &inner[..inner.len() - rest.len()], &rest[..1]));
                }
            }
            _ => {}
        }
    }
    None
}

/// Checks a source of `ADD` that may be a Git repository.
fn check_repository(step: &mut Step<'_>, source: &str) {
    if source.starts_with("git@") || source.starts_with("ssh://") {
        step.refuse("ADD over SSH", "write the https:// URL of the repository, or make it a submodule", None);
    } else if source.contains("://") && (source.ends_with(".git") || source.contains(".git#")) {
        step.refuse("ADD of a Git repository", "fetch it with RUN git clone", Some(Version::minor(38)));
    }
}

#[cfg(test)]
mod tests;
