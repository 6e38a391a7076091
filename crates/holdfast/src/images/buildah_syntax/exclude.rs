//! `COPY --exclude`. Docker matches its pattern below each source, and Buildah 1.43 below the root of the context or stage.

use super::step::Step;
use crate::images::build_context::Ignored;
use std::path::{Component, Path, PathBuf};

/// The further flags with which Buildah excludes what Docker does: the pattern once below each source. The original flag
/// stays, because newer versions of Buildah do the same by themselves.
pub(super) fn below_sources(step: &mut Step<'_>, value: &str) -> Vec<String> {
    let value = value.trim_matches(['"', '\'']);
    let pattern = value.trim_start_matches('!');
    let negation = if pattern == value { "" } else { "!" };
    let sources = step.original.arguments.split_last().map_or(&[][..], |(_, sources)| sources);
    let sources: Vec<PathBuf> = sources.iter().map(|source| relative(source)).collect();
    if pattern.starts_with("**/") || sources.iter().all(|source| source.as_os_str().is_empty()) {
        return Vec::new();
    }

    if !has_equivalent(&sources, pattern) {
        let replacement = "begin the pattern with **/, or name the files in .dockerignore";
        step.refuse("--exclude for these sources", replacement, None);
        return Vec::new();
    }
    let pattern = relative(pattern);
    sources.iter().map(|source| format!("--exclude={negation}{}", source.join(&pattern).display())).collect()
}

/// Whether each source is a plain path that the flags of the others, and the pattern itself, do not touch.
fn has_equivalent(sources: &[PathBuf], pattern: &str) -> bool {
    let at_root = Ignored::parse(pattern);
    let is_plain =
        |source: &PathBuf| !source.to_string_lossy().contains(['*', '?', '[', '$', ' ', '"', '\\']);
    let is_nested =
        |source: &PathBuf| sources.iter().any(|other| other != source && source.starts_with(other));

    !pattern.contains(' ')
        && sources
            .iter()
            .all(|source| is_plain(source) && !is_nested(source) && !at_root.excludes_file(source))
}

fn relative(path: &str) -> PathBuf {
    Path::new(path)
        .components()
        .filter(|part| !matches!(part, Component::RootDir | Component::CurDir))
        .collect()
}
