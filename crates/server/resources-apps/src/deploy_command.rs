//! Checks a manifest and makes the command that deploys it, for every operation that starts a deploy.

use crate::{adoption, routes::ports};
use holdfast_api::{ApplyRequest, Code, HIDDEN_FILE, Problem};
use holdfast_domain::{Command, DeployCommand, Ports, State, secrets::SecretsCommand, state::Environment};
use holdfast_server_http::{Http, Result, refused, submission};
use holdfast_types::{
    EnvId, Name, OrgId,
    image::Pins,
    limits,
    manifest::{Manifest, RouteUrls},
};
use std::{collections::BTreeSet, sync::Arc};

/// The command that applies a changed copy of an environment's manifest, with these images.
///
/// Routes that a failed deploy or a rollback has kept closed stay so, because the user has seen no plan.
pub(crate) async fn derived_command(
    http: &Http,
    org: OrgId,
    mut request: ApplyRequest,
    images: Pins,
) -> Result<Command> {
    let state = http.core.state();
    let Some(env) = existing_env_id(&state, org, &request) else {
        let apply = Command::Deploy(command(http, org, request, images).await);
        return Ok(adoption::with_adoption(http, apply, BTreeSet::new()));
    };
    if !state.routes_kept_closed(env).is_empty() {
        request.manifest = state.with_kept_restrictions(env, &request.manifest);
    }

    adoption::check_before_finalising(http, org, &request, &images)?;
    let apply = Box::new(command(http, org, request, images).await);
    Ok(adoption::with_adoption(
        http,
        Command::Secrets(SecretsCommand::ApplyDerived { env, apply }),
        BTreeSet::new(),
    ))
}

/// The command that applies a manifest with these images.
pub(crate) async fn command(http: &Http, org: OrgId, request: ApplyRequest, images: Pins) -> DeployCommand {
    let ApplyRequest { env, manifest, take_ports, .. } = request;
    let ports = Ports { confirmed: take_ports, ..ports::for_manifest(http, &manifest).await.1 };
    DeployCommand::Apply { org, env, manifest: Box::new(manifest), images, ports }
}

/// The URLs that the processes of a manifest would have in an environment.
pub(crate) fn route_urls(http: &Http, org: OrgId, env: &Name, manifest: &Manifest) -> Result<RouteUrls> {
    check(manifest)?;
    Ok(http.core.state().route_urls(org, env, manifest, ports::now(http).edges))
}

/// Refuses volumes that cannot work by what the leases of nodes say.
pub(crate) fn check_volumes(http: &Http, org: OrgId, request: &ApplyRequest) -> Result<()> {
    if request.manifest.volumes.is_empty() {
        return Ok(());
    }
    let state = http.core.state();
    let (observed, _) = http.core.observed();
    holdfast_domain::plan::check_volumes(&state, &observed, org, &request.env, &request.manifest)
        .map_err(|rejection| submission::would_be_refused(&rejection))
}

/// Validates a manifest by itself, before a registry is asked.
pub(crate) fn check(manifest: &Manifest) -> Result<()> {
    let errors = manifest.errors();
    if let Some(first) = errors.first() {
        let all: Vec<String> = errors.iter().take(limits::MANIFEST_ERRORS).map(ToString::to_string).collect();
        return Err(Problem::new(Code::InvalidManifest, all.join("\n")).with_path(first.path.clone()).into());
    }

    for (name, workload) in manifest.workloads() {
        if let Some(file) = workload.files.iter().find(|file| *file.content == *HIDDEN_FILE) {
            let detail = format!(
                "the content of the file {} was hidden from the user who copied this manifest",
                file.path
            );
            let problem =
                Problem::new(Code::InvalidManifest, detail).with_hint("put the file's real content there");
            return Err(problem.with_path(format!("{}.files", manifest.workload_path(name))).into());
        }
    }

    let size = serde_json::to_vec(manifest).map_or(usize::MAX, |bytes| bytes.len());
    // JSON includes the defaults that a manifest file may omit, so it can be longer.
    if size > 2 * limits::MANIFEST_BYTES {
        let detail = format!("manifest too large: {size} bytes (maximum {})", 2 * limits::MANIFEST_BYTES);
        return Err(refused(Code::InvalidManifest, detail));
    }
    Ok(())
}

pub(crate) fn existing_env<'a>(
    state: &'a State,
    org: OrgId,
    request: &ApplyRequest,
) -> Option<&'a Arc<Environment>> {
    state.envs.get(&existing_env_id(state, org, request)?)
}

pub(crate) fn existing_env_id(state: &State, org: OrgId, request: &ApplyRequest) -> Option<EnvId> {
    let app = state.app_names.get(&(org, request.manifest.app.clone()))?;
    state.env_names.get(&(*app, request.env.clone())).copied()
}
