//! Orgs.

use holdfast_api::{OrgRequest, OrgRow, Page};
use holdfast_domain::{AccessCommand, Command};
use holdfast_server_http::{Permission, Read, Result, Write};
use holdfast_types::RoleScope;

/// `GET /v1/orgs`: those in which the caller has a role; all of them for those who read the cluster.
pub(crate) async fn list(read: Read, (): ()) -> Result<Page<OrgRow>> {
    let state = &read.state;
    let caller = &read.caller;
    let sees_all = caller.may(state, Permission::ReadServer, &RoleScope::Cluster);
    let seen = state
        .org_names
        .iter()
        .filter(|(name, _)| sees_all || caller.reaches_into(state, &RoleScope::Org((*name).clone())));

    let mut rows = Vec::new();
    for (name, id) in seen {
        let requires_second_factor = state.second_factor_orgs.contains(id);
        let row = OrgRow { id: *id, name: name.clone(), created: id.time(), requires_second_factor };
        rows.push((name.to_string(), row));
    }
    Ok(read.page(rows))
}

/// `POST /v1/orgs`
pub(crate) async fn create(write: Write<OrgRequest>, (): ()) -> Result<Command> {
    Ok(Command::Access(AccessCommand::CreateOrg { name: write.body.name }))
}
