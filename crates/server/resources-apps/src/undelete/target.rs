//! Finds the deleted environments or the volume that a user has named.

use holdfast_api::Code;
use holdfast_domain::{Feature, State, undelete::KeptId};
use holdfast_server_http::{Caller, Result, refused, submission::would_be_refused};
use holdfast_types::{OrgId, short_id};

/// The candidates that a refusal names.
const LISTED_CANDIDATES_MAX: usize = 8;

/// What an org keeps, as far as the caller has the permission of the called operation on its name.
pub(super) fn visible(state: &State, caller: &Caller, org: OrgId) -> Vec<KeptId> {
    let mut ids = Vec::new();
    for (id, kept) in &state.kept {
        let scope = state.env_of_kept(*id).and_then(|env| state.env_scope(env));
        if kept.org == org && caller.reaches(state, scope) {
            ids.push(*id);
        }
    }
    ids
}

/// What `target` names: `APP`, `APP/ENV`, `APP/ENV/VOLUME`, or an id, whole or as tables show it.
///
/// # Errors
/// Nothing of that name is kept, it was deleted more than once, or the caller got its role only after the deletion.
pub(super) fn find(state: &State, caller: &Caller, org: OrgId, target: &str) -> Result<Vec<KeptId>> {
    state.require(Feature::V1_1).map_err(|rejection| would_be_refused(&rejection))?;

    let mut ids = visible(state, caller, org);
    ids.retain(|id| is_named(state, *id, target));
    // The name of a deleted app does not stand for the environments that were deleted before it.
    if !target.contains('/') && ids.iter().any(|id| was_deleted_with_app(state, *id)) {
        ids.retain(|id| was_deleted_with_app(state, *id));
    }

    if ids.is_empty() {
        let detail = format!("no deleted app, environment or volume {target:.200} is kept");
        return Err(refused(Code::NotFound, detail).with_hint("holdfast undelete"));
    }
    check_unambiguous(state, &ids)?;

    if let Some(id) = ids.iter().find(|id| !state.operates_kept(caller.actor(), **id)) {
        let detail = format!("you got your role on {} only after that was deleted", state.kept_label(*id));
        return Err(refused(Code::Forbidden, detail).with_hint("ask an owner, admin or operator of the org"));
    }
    Ok(ids)
}

fn is_named(state: &State, id: KeptId, target: &str) -> bool {
    let label = state.kept_label(id);
    let is_of_app = matches!(id, KeptId::Env(_)) && label.split('/').next() == Some(target);
    is_of_app || label == target || id.to_string() == target || short_id(id) == target
}

fn was_deleted_with_app(state: &State, id: KeptId) -> bool {
    state.kept[&id].env.as_ref().is_some_and(|env| env.with_app)
}

/// Fails if two of these had the same name. Only the user knows which of them has the data that is wanted.
fn check_unambiguous(state: &State, ids: &[KeptId]) -> Result<()> {
    for id in ids {
        let label = state.kept_label(*id);
        let namesakes: Vec<&KeptId> = ids.iter().filter(|other| state.kept_label(**other) == label).collect();
        if namesakes.len() == 1 {
            continue;
        }

        let mut candidates = Vec::new();
        for other in namesakes.into_iter().take(LISTED_CANDIDATES_MAX) {
            candidates.push(format!("{other}, deleted at {}", state.kept[other].deleted));
        }
        let detail =
            format!("{label} was deleted more than once; name one by its id: {}", candidates.join("; "));
        return Err(refused(Code::Conflict, detail).with_hint("holdfast undelete"));
    }
    Ok(())
}
