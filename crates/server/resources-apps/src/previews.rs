//! What an apply has to do with previews.

use holdfast_api::{ApplyRequest, Difference};
use holdfast_domain::{
    Command, State,
    copies::{CopyKind, CopyTerms},
    previews::PreviewCommand,
};
use holdfast_server_http::{Caller, Result, submission::would_be_refused};
use holdfast_types::{DurationMs, EnvId, OrgId, manifest::EnvLabel};

/// Fails unless the caller may apply to this name. What a role on previews may do there is decided with the command.
pub(crate) fn must_apply(state: &State, caller: &Caller, org: OrgId, request: &ApplyRequest) -> Result<()> {
    let scope = state.named_env_scope(org, &request.manifest.app, &request.env);
    if caller.reaches(state, scope.as_ref().and_then(|scope| state.as_preview(scope))) {
        return Ok(());
    }
    caller.must_reach(state, scope)
}

/// Gives an apply to a preview the terms of a copy. Returns a note if that has closed some of its routes.
pub(crate) fn restrict(state: &State, org: OrgId, request: &mut ApplyRequest) -> Result<Option<String>> {
    let label = EnvLabel { app: request.manifest.app.clone(), env: request.env.clone() };
    if request.expires.is_none() && !state.env_of(org, &label).is_some_and(|env| state.is_preview(env)) {
        return Ok(None);
    }

    let CopyTerms { manifest, own_secrets, note, .. } = state
        .copy_terms(CopyKind::Preview(org, &request.env), &request.manifest)
        .map_err(|rejection| would_be_refused(&rejection))?;
    request.manifest = manifest;
    request.secrets.retain(|name, _| !own_secrets.contains(name));
    Ok(note)
}

/// The command of an apply that may create or renew a preview.
pub(crate) fn with_expiry(apply: Command, expires: Option<DurationMs>) -> Command {
    match expires {
        Some(lifetime) => Command::Preview(PreviewCommand::Apply { apply: Box::new(apply), lifetime }),
        None => apply,
    }
}

/// What the plan of an apply says: a renewal is always a change, and an apply without one is warned of the expiry.
pub(crate) fn plan(
    state: &State,
    env: Option<EnvId>,
    expires: Option<DurationMs>,
) -> (Option<Difference>, Option<String>) {
    let before = env.and_then(|env| state.expires(env));
    let Some(lifetime) = expires else {
        return (None, before.map(|at| format!("this is a preview: it is deleted with its volumes at {at}")));
    };
    let before = before.map(|at| at.to_string());
    let after = Some(format!("in {lifetime}"));
    (Some(Difference { path: "expires".to_owned(), before, after }), None)
}
