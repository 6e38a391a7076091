//! Which project an app is deployed from, so that two folders with one name do not replace each other's app.

use holdfast_api::ApplyRequest;
use holdfast_domain::{Command, State};
use holdfast_server_http::Caller;
use holdfast_types::{OrgId, project::ProjectId};

/// The command of an apply that also records its project.
pub(crate) fn with_project(apply: Command, project: Option<ProjectId>) -> Command {
    match project {
        Some(project) => Command::FromProject { apply: Box::new(apply), project },
        None => apply,
    }
}

/// Whether the request's environment was deployed from elsewhere. For an environment without a release, the other
/// environments of the app decide, as far as the caller may deploy to them.
pub(crate) fn is_of_other(state: &State, caller: &Caller, org: OrgId, request: &ApplyRequest) -> bool {
    let Some(project) = &request.project else { return false };
    let Some(app) = state.app_names.get(&(org, request.manifest.app.clone())) else { return false };
    let mut siblings = Vec::new();
    for (_, id) in state.env_names.iter().filter(|((owner, _), _)| owner == app) {
        let Some(env) = state.envs.get(id).filter(|env| !env.releases.is_empty()) else { continue };
        let is_same = env.project.as_ref().is_some_and(|known| known.is_same(project));
        if env.name == request.env {
            return !is_same;
        }
        if caller.reaches(state, state.env_scope(*id)) {
            siblings.push(is_same);
        }
    }
    !siblings.is_empty() && !siblings.contains(&true)
}
