//! A first deploy waits for the values of an `env_file` that its commit lacks. Without them, an app starts with the
//! passwords that are built into it.

use holdfast_api::{builds::CommitApply, git::LACKS_VALUES, shell::quoted};
use holdfast_domain::{State, secrets::Recipients};
use holdfast_types::{EnvId, Name, manifest::Manifest};
use std::collections::{BTreeMap, BTreeSet};

/// One question for each file whose values some process of a first deploy would lack.
pub(super) fn questions(state: &State, env: EnvId, apply: &CommitApply) -> Vec<String> {
    let Some(record) = state.envs.get(&env).filter(|record| record.promoted.is_empty()) else {
        return Vec::new();
    };
    let manifest = &apply.request.manifest;

    let mut lacking = BTreeMap::<&str, Vec<&str>>::new();
    for (process, path) in &apply.missing_env_files {
        if !gets_variables(state, env, manifest, process) {
            lacking.entry(path).or_default().push(process.as_str());
        }
    }

    let mut questions = Vec::new();
    for (path, processes) in lacking {
        let mut command = format!("holdfast secrets set --from {} --env {}", quoted(path), record.name);
        if !has_one_image(manifest) {
            command.extend(processes.iter().flat_map(|process| [" --process ", process]));
        }
        questions.push(format!(
            "{} {LACKS_VALUES} {path}, which is not in the repository (it goes on by itself after: {command})",
            processes.join(", ")
        ));
    }
    questions
}

/// Whether the questions of a push that waits include one of those.
pub(super) fn is_awaited_in(questions: &str) -> bool {
    questions.contains(LACKS_VALUES)
}

fn gets_variables(state: &State, env: EnvId, manifest: &Manifest, process: &Name) -> bool {
    let current = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current());
    let mut variables =
        current.iter().flat_map(|it| it.values.values()).filter_map(|it| it.variable.as_ref());
    variables.any(|variable| match &variable.recipients {
        Recipients::App(_) => has_one_image(manifest),
        Recipients::Only(chosen) => chosen.contains(process),
        Recipients::Builds => false,
    })
}

fn has_one_image(manifest: &Manifest) -> bool {
    let images =
        manifest.app_workloads().map(|(_, it)| it.image.as_ref().unwrap_or(&manifest.image.reference));
    images.collect::<BTreeSet<_>>().len() <= 1
}
