//! Apps.

pub(crate) mod delete;
pub(crate) mod deleted_volumes;

use holdfast_api::{AppRow, Page};
use holdfast_server_http::{Read, Result, lookup::AppRef, missing};
use holdfast_types::{AppId, OrgId, RoleScope};

/// `GET …/apps`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<AppRow>> {
    // By name: a deleted app has none, even if its instances are still running.
    let of_org = read.state.app_names.iter().filter(|((of, _), _)| *of == org);
    Ok(read.page(of_org.filter_map(|((_, name), id)| Some((name.to_string(), row(&read, *id)?)))))
}

/// `GET …/apps/{app}`
pub(crate) async fn show(read: Read, app: AppRef) -> Result<AppRow> {
    row(&read, app.id).ok_or_else(|| missing(format_args!("app {}", app.name)))
}

/// An app with the environments that the caller may read; none if it has no role on any part of the app.
fn row(Read { state, caller, .. }: &Read, id: AppId) -> Option<AppRow> {
    let app = state.apps.get(&id)?;
    let org = state.orgs.get(&app.org)?.name.clone();
    caller.reaches_into(state, &RoleScope::App(org.clone(), app.name.clone())).then_some(())?;
    let envs = state
        .env_names
        .iter()
        .filter(|((of, _), env)| *of == id && caller.reaches(state, state.env_scope(**env)));
    let envs = envs.map(|((_, name), _)| name.clone()).collect();
    Some(AppRow { id, org, name: app.name.clone(), created: id.time(), envs })
}
