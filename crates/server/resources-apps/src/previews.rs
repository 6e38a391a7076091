//! What an apply has to do with previews.

use holdfast_api::{ApplyRequest, Difference};
use holdfast_domain::{Command, State, previews::PreviewCommand};
use holdfast_server_http::{Caller, Result};
use holdfast_types::{DurationMs, EnvId, OrgId, manifest::EnvLabel};

/// Fails unless the caller may apply to this name. What a role on previews may do there is decided with the command.
pub(crate) fn must_apply(state: &State, caller: &Caller, org: OrgId, request: &ApplyRequest) -> Result<()> {
    let scope = state.named_env_scope(org, &request.manifest.app, &request.env);
    if caller.reaches(state, scope.as_ref().and_then(|scope| state.as_preview(scope))) {
        return Ok(());
    }
    caller.must_reach(state, scope)
}

/// Has a preview generate the passwords of its routes, because it gets no secret of another environment. A value
/// that comes with the apply is left out: that of a Compose file is usually production's.
pub(crate) fn generate_route_passwords(state: &State, org: OrgId, request: &mut ApplyRequest) {
    let label = EnvLabel { app: request.manifest.app.clone(), env: request.env.clone() };
    if request.expires.is_none() && !state.env_of(org, &label).is_some_and(|env| state.is_preview(env)) {
        return;
    }
    for name in request.manifest.route_passwords() {
        request.secrets.remove(&name);
        request.manifest.secrets.required.remove(&name);
        request.manifest.secrets.generate.insert(name);
    }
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
