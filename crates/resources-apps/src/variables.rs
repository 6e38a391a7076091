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
    let found = state.envs.get(&env)?;
    state.release_of(found.target().or(found.latest)).map(|release| &**release)
}

/// The processes and tasks among which a user has to choose; none if they all run one image.
pub(crate) fn process_choices(state: &State, env: EnvId) -> Vec<Name> {
    let workloads = target(state, env).map(Release::workloads).filter(|it| !it.has_one_image());
    workloads.into_iter().flat_map(|it| it.names()).collect()
}

/// Decides which of the values of a request become variables, and for which processes.
///
/// # Errors
/// A named process does not exist, a plain variable has the name of a secret, or the app has several images and a plain
/// variable has no processes.
pub(crate) fn choose(
    state: &State,
    env: Option<EnvId>,
    values: &BTreeMap<SecretKey, SecretText>,
    options: Option<&VariableOptions>,
) -> Result<BTreeMap<SecretKey, Variable>> {
    let mut variables = BTreeMap::new();
    let Some(options) = options else { return Ok(variables) };
    if options.build_only && (options.plain || !options.processes.is_empty()) {
        return Err(refused(
            Code::InvalidRequest,
            "a secret for builds only is not plain, and has no processes",
        ));
    }
    let workloads = env.and_then(|env| target(state, env)).map(Release::workloads);
    check_processes(workloads, &options.processes)?;
    let current = env.and_then(|env| state.secrets.bundles.get(&env)?.current());
    for name in values.keys() {
        let known = current.and_then(|current| current.values.get(name));
        if options.plain && known.is_some_and(|value| !value.is_plain()) {
            let detail = format!(
                "{name} is a secret, and everyone who may read the environment would see it as a variable; if you want \
                 that, first remove it: holdfast secrets unset {name}"
            );
            return Err(refused(Code::Conflict, detail).with_hint(format!("holdfast secrets set {name}")));
        }
        let earlier = known.and_then(|value| value.variable.as_ref());
        let recipients = match recipients(name, options, workloads, earlier) {
            // The Compose file in the repository may be the only place that uses it.
            Err(_) if env.is_some_and(|env| state.git.contains_key(&env)) => {
                Some(Recipients::Only(BTreeSet::new()))
            }
            chosen => chosen?,
        };
        variables.extend(
            recipients.map(|recipients| (name.clone(), Variable { is_plain: options.plain, recipients })),
        );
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
    let warning = "builds, and ${NAME} in a Compose file, get the new values with the next push, or with: holdfast git deploy";
    Vec::from_iter((is_built && variables.values().any(|it| it.is_plain)).then(|| warning.to_owned()))
}

fn check_processes(workloads: Option<Workloads<'_>>, chosen: &BTreeSet<Name>) -> Result<()> {
    if chosen.len() > RECIPIENTS_MAX {
        let detail = format!("too many processes: {} (maximum {RECIPIENTS_MAX})", chosen.len());
        return Err(refused(Code::InvalidRequest, detail));
    }
    // Before the first deploy, any name may be right.
    let Some(known) = workloads.map(|it| it.names()) else { return Ok(()) };
    let Some(unknown) = chosen.difference(&known).next() else { return Ok(()) };
    let detail = format!("no process or task {unknown} in this environment; available: {}", list(&known));
    Err(refused(Code::NoSuchProcess, detail))
}

/// Who gets one value as a variable; `None` leaves a secret to the manifest.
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
    let is_used = |variable: &&Variable| workloads.is_none_or(|it| !it.recipients(name, variable).is_empty());
    if let Some(earlier) = earlier.filter(is_used) {
        return Ok(Some(earlier.recipients.clone()));
    }
    let Some(workloads) = workloads else { return Ok(Some(Recipients::App(OwnImage::default()))) };
    if workloads.places(name) {
        return Ok((options.plain || earlier.is_some()).then(|| Recipients::Only(BTreeSet::new())));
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
    // The secret is stored, because the next manifest may refer to it.
    Ok((!workloads.manifest.secrets.required.contains(name)).then(|| Recipients::Only(BTreeSet::new())))
}

/// Says which new values of a manifest are overridden by variables, and which variables no process would get.
pub(crate) fn warnings(state: &State, env: Option<EnvId>, manifest: &Manifest, images: &Pins) -> Vec<String> {
    let Some(current) = env.and_then(|env| state.secrets.bundles.get(&env)?.current()) else {
        return Vec::new();
    };
    let secret_names = manifest.secret_names();
    let workloads = Workloads { manifest, images, secret_names: &secret_names };
    let deployed = env.and_then(|env| crate::manifest_diff::target(state, state.envs.get(&env)?));
    let mut warnings = Vec::new();
    for (name, value) in &current.values {
        let Some(variable) = &value.variable else { continue };
        let command = if variable.is_plain { "vars" } else { "secrets" };
        let recipients = workloads.recipients(name, variable);
        let reference = format!("${{secrets.{name}}}");
        let is_overridden = |process: &&Name| {
            let declared = manifest.workload(process).and_then(|it| it.env.get(name.as_str()));
            let earlier = deployed.and_then(|it| it.manifest.workload(process)?.env.get(name.as_str()));
            declared != earlier && declared.is_some_and(|text| *text != reference)
        };
        let overridden = list(recipients.iter().filter(is_overridden));
        let may_be_interpolated = variable.is_plain && env.is_some_and(|env| state.git.contains_key(&env));
        if !overridden.is_empty() {
            warnings.push(format!(
                "{name} was set with `holdfast {command} set` and overrides the manifest's value in {overridden}; to use \
                 the manifest's value: holdfast {command} unset {name}"
            ));
        } else if recipients.is_empty()
            && !value.is_for_builds()
            && !may_be_interpolated
            && !workloads.places(name)
            && !manifest.secrets.required.contains(name)
        {
            warnings.push(format!(
                "no process gets the variable {name}; after this deploy, set it again with `holdfast {command} set` and \
                 choose processes with --process"
            ));
        }
    }
    warnings
}

/// The lines of a rollback's plan for the values that it undoes.
pub(crate) fn undone(undo: &Undo) -> Vec<Difference> {
    let change = |name: &SecretKey, after: Option<&str>| Difference {
        path: format!("secrets.{name}"),
        before: Some("(of the deploy that did not succeed)".to_owned()),
        after: after.map(str::to_owned),
    };
    let restored = undo.restored.keys().map(|name| change(name, Some("(the earlier value)")));
    restored.chain(undo.removed.iter().map(|name| change(name, None))).collect()
}

fn list<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    names.into_iter().map(Name::as_str).collect::<Vec<_>>().join(", ")
}
