//! Applies that would put an app on an empty volume or database, and leave its data behind.

use crate::deploy_command::existing_env_id;
use holdfast_api::{ApplyRequest, Code, EmptyStart};
use holdfast_domain::{State, volumes::LeftBehind};
use holdfast_server_http::{Result, refused};
use holdfast_types::OrgId;

/// The empty starts that a request has not agreed to.
pub(crate) fn find(state: &State, org: OrgId, request: &ApplyRequest) -> Vec<EmptyStart> {
    let Some(env) = existing_env_id(state, org, request) else { return Vec::new() };

    let mut found = Vec::new();
    for LeftBehind { empty, with_data, can_rename } in state.left_behind(env, &request.manifest) {
        if !request.start_empty.contains(&empty) {
            let is_database = request.manifest.databases().any(|(name, _)| *name == empty);
            found.push(EmptyStart { name: empty, is_database, left_behind: with_data, can_rename });
        }
    }
    found
}

/// Refuses a request with such a start.
pub(crate) fn check(state: &State, org: OrgId, request: &ApplyRequest) -> Result<()> {
    match find(state, org, request).first() {
        Some(empty) => Err(refused(Code::ConfirmationRequired, empty.problem()).with_hint(empty.hint())),
        None => Ok(()),
    }
}
