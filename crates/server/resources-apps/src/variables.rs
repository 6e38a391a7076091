//! Variables that users set without a manifest: which processes get them, and what plans say about them.

use holdfast_api::{Code, Difference, SecretText, VariableOptions};
use holdfast_domain::{
    State,
    secrets::{OwnImage, Recipients, Undo, Variable, Workloads},
    state::Release,
};
use holdfast_server_http::{Result, refused};
use holdfast_types::{EnvId, Name, SecretKey, image::Pins, limits, manifest::Manifest};
use std::collections::{BTreeMap, BTreeSet};

/// The processes and tasks that a request may name for its variables.
const RECIPIENTS_MAX: usize = limits::SECRETS;

/// The release that an environment runs or is deploying.
pub(crate) fn target(state: &State, env: EnvId) -> Option<&Release> {
    let record = state.envs.get(&env)?;
    state.release_of(record.target().or(record.latest)).map(|release| &**release)
}

/// The processes and tasks among which a user has to choose; none if they all run one image.
pub(crate) fn process_choices(state: &State, env: EnvId) -> Vec<Name> {
    match target(state, env).map(Release::workloads) {
        Some(workloads) if !workloads.has_one_image() => workloads.names().into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Decides which of the values of a request become variables, and for which processes.
///
/// # Errors
/// Fails if a named process does not exist, or if a plain variable has the name of a secret. Also fails if a plain
/// variable names no processes in an app with several images.
pub(crate) fn choose(
    state: &State,
    env: Option<EnvId>,
    values: &BTreeMap<SecretKey, SecretText>,
    options: Option<&VariableOptions>,
) -> Result<BTreeMap<SecretKey, Variable>> {
    let Some(options) = options else { return Ok(BTreeMap::new()) };
    let has_runtime_options = options.plain || !options.processes.is_empty();
    if options.build_only && has_runtime_options {
        return Err(refused(
            Code::InvalidRequest,
            "a secret for builds only is not plain, and has no processes",
        ));
    }
    let workloads = env.and_then(|env| target(state, env)).map(Release::workloads);
    check_processes(workloads, &options.processes)?;

    let current = env.and_then(|env| state.secrets.bundles.get(&env)?.current());
    let is_deployed_from_git = env.is_some_and(|env| state.git.contains_key(&env));
    let mut variables = BTreeMap::new();
    for name in values.keys() {
        let stored = current.and_then(|current| current.values.get(name));
        if options.plain && stored.is_some_and(|value| !value.is_plain()) {
            let detail = format!(
                "{name} is a secret, and everyone who may read the environment would see it as a variable; if you want \
                 that, first remove it: holdfast secrets unset {name}"
            );
            return Err(refused(Code::Conflict, detail).with_hint(format!("holdfast secrets set {name}")));
        }

        let earlier = stored.and_then(|value| value.variable.as_ref());
        let recipients = match recipients(name, options, workloads, earlier) {
            Ok(Some(recipients)) => recipients,
            Ok(None) => continue,
            // With Git, the value may be meant only for the repository's Compose file, so it needs no process.
            Err(_) if is_deployed_from_git => Recipients::Only(BTreeSet::new()),
            Err(error) => return Err(error),
        };
        variables.insert(name.clone(), Variable { is_plain: options.plain, recipients });
    }
    Ok(variables)
}

/// The warning for new plain variables of an environment that is deployed from Git.
pub(crate) fn needs_build(
    state: &State,
    env: EnvId,
    variables: &BTreeMap<SecretKey, Variable>,
) -> Vec<String> {
    let is_built = state.git.contains_key(&env) && target(state, env).is_some();
    if !is_built || !variables.values().any(|variable| variable.is_plain) {
        return Vec::new();
    }
    let warning = "builds, and ${NAME} in a Compose file, get the new values with the next push, or with: holdfast git deploy";
    vec![warning.to_owned()]
}

fn check_processes(workloads: Option<Workloads<'_>>, chosen: &BTreeSet<Name>) -> Result<()> {
    if chosen.len() > RECIPIENTS_MAX {
        let detail = format!("too many processes: {} (maximum {RECIPIENTS_MAX})", chosen.len());
        return Err(refused(Code::InvalidRequest, detail));
    }

    // Before the first deploy, any name may be right.
    let Some(available) = workloads.map(|workloads| workloads.names()) else { return Ok(()) };
    let Some(unknown) = chosen.difference(&available).next() else { return Ok(()) };
    let detail = format!("no process or task {unknown} in this environment; available: {}", list(&available));
    Err(refused(Code::NoSuchProcess, detail))
}

/// Chooses the processes that get one value as a variable.
///
/// Returns `None` if the value is to be an ordinary secret, which goes wherever the manifest sends it.
fn recipients(
    name: &SecretKey,
    options: &VariableOptions,
    workloads: Option<Workloads<'_>>,
    earlier: Option<&Variable>,
) -> Result<Option<Recipients>> {
    if !options.processes.is_empty() {
        return Ok(Some(Recipients::Only(options.processes.clone())));
    }
    if options.build_only || earlier.is_some_and(|variable| variable.recipients == Recipients::Builds) {
        return Ok(Some(Recipients::Builds));
    }

    // A variable that is set again keeps its recipients, unless none of them exists any more.
    if let Some(earlier) = earlier {
        let has_lost_all = workloads.is_some_and(|workloads| workloads.recipients(name, earlier).is_empty());
        if !has_lost_all {
            return Ok(Some(earlier.recipients.clone()));
        }
    }

    // Before the first deploy no processes are known, so the value goes to the app as a whole.
    let Some(workloads) = workloads else { return Ok(Some(Recipients::App(OwnImage::default()))) };
    let no_process = Recipients::Only(BTreeSet::new());
    let is_placed_by_manifest = workloads.places(name);
    if is_placed_by_manifest {
        // The manifest already says where the value goes, so no further process gets it.
        let is_variable = options.plain || earlier.is_some();
        return Ok(if is_variable { Some(no_process) } else { None });
    }
    if workloads.has_one_image() {
        return Ok(Some(Recipients::App(workloads.own_image())));
    }
    if options.plain {
        let detail = format!(
            "this app has several images, so choose the processes that get {name}; available: {}",
            list(&workloads.names())
        );
        let hint = "the same command with --process NAME for each of them";
        return Err(refused(Code::InvalidRequest, detail).with_hint(hint));
    }

    // A secret that the manifest requires is left to the manifest. Any other is stored without recipients for now,
    // because the next manifest may refer to it.
    let is_required = workloads.manifest.secrets.required.contains(name);
    Ok(if is_required { None } else { Some(no_process) })
}

/// Returns warnings about the stored variables, for a manifest that is about to be deployed.
///
/// A variable gets a warning if it overrides a value that is new in the manifest, or if no process would get it.
pub(crate) fn warnings(state: &State, env: Option<EnvId>, manifest: &Manifest, images: &Pins) -> Vec<String> {
    let Some(env) = env else { return Vec::new() };
    let Some(current) = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current()) else {
        return Vec::new();
    };
    let secret_names = manifest.secret_names();
    let workloads = Workloads { manifest, images, secret_names: &secret_names };
    let deployed = state.envs.get(&env).and_then(|record| crate::manifest_diff::target(state, record));

    let mut warnings = Vec::new();
    for (name, value) in &current.values {
        let Some(variable) = &value.variable else { continue };
        let command = if variable.is_plain { "vars" } else { "secrets" };
        let recipients = workloads.recipients(name, variable);

        let overridden =
            list(recipients.iter().filter(|process| has_new_value(manifest, deployed, process, name)));
        if !overridden.is_empty() {
            warnings.push(format!(
                "{name} was set with `holdfast {command} set` and overrides the manifest's value in {overridden}; to use \
                 the manifest's value: holdfast {command} unset {name}"
            ));
            continue;
        }

        // A variable without recipients may still be used by a build, by a Compose file in Git, or by the manifest.
        let may_be_interpolated = variable.is_plain && state.git.contains_key(&env);
        let is_in_manifest = workloads.places(name) || manifest.secrets.required.contains(name);
        let has_other_use = value.is_for_builds() || may_be_interpolated || is_in_manifest;
        if recipients.is_empty() && !has_other_use {
            warnings.push(format!(
                "no process gets the variable {name}; after this deploy, set it again with `holdfast {command} set` and \
                 choose processes with --process"
            ));
        }
    }
    warnings
}

/// Whether a manifest gives a process a value of its own for a variable, which the deployed release did not.
fn has_new_value(
    manifest: &Manifest,
    deployed: Option<&Release>,
    process: &Name,
    variable: &SecretKey,
) -> bool {
    let new_value = manifest.workload(process).and_then(|workload| workload.env.get(variable.as_str()));
    let old_value =
        deployed.and_then(|release| release.manifest.workload(process)?.env.get(variable.as_str()));
    let reference = format!("${{secrets.{variable}}}");
    new_value != old_value && new_value.is_some_and(|text| *text != reference)
}

/// The lines of a rollback's plan for the values that it undoes.
pub(crate) fn undone(undo: &Undo) -> Vec<Difference> {
    let restored = undo.restored.keys().map(|name| undone_value(name, Some("(the earlier value)")));
    let removed = undo.removed.iter().map(|name| undone_value(name, None));
    restored.chain(removed).collect()
}

fn undone_value(name: &SecretKey, after: Option<&str>) -> Difference {
    Difference {
        path: format!("secrets.{name}"),
        before: Some("(of the deploy that did not succeed)".to_owned()),
        after: after.map(str::to_owned),
    }
}

fn list<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}
