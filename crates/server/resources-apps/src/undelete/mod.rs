//! Lists, brings back and purges what is kept after a deletion.

mod target;

use crate::{apps::deleted_volumes, routes::ports};
use holdfast_api::{DeletedRow, Page, PurgeRequest, UndeleteRequest};
use holdfast_domain::{
    Command, State,
    undelete::{Kept, KeptId, TakenRoutes, UndeleteCommand},
};
use holdfast_server_http::{ActionPreview, Credential, GuardedAction, Read, Result, Write, purge_access};
use holdfast_types::{ByteSize, OrgId};
use serde_json::json;

/// `GET …/deleted`
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<DeletedRow>> {
    let state = &read.state;
    let mut rows = Vec::new();
    for id in target::visible(state, &read.caller, org) {
        let Some(row) = row(state, id, &state.kept[&id]) else { continue };
        rows.push((format!("{} {id}", row.label()), row));
    }
    Ok(read.page(rows))
}

fn row(state: &State, id: KeptId, kept: &Kept) -> Option<DeletedRow> {
    let env = state.envs.get(&state.env_of_kept(id)?)?;
    let release = kept.env.as_ref().and_then(|env| state.releases.get(&env.release?));
    let volume = match id {
        KeptId::Volume(volume) => Some(state.volumes.get(volume)?.short_name()),
        KeptId::Env(_) => None,
    };
    let bytes = state.volumes_of_kept(id).iter().map(|(_, volume)| volume.size.bytes()).sum();

    Some(DeletedRow {
        id: id.to_string(),
        app: state.apps.get(&env.app)?.name.clone(),
        env: env.name.clone(),
        volume,
        release: release.map(|release| release.number),
        size: ByteSize::from_bytes(bytes),
        deleted: kept.deleted,
        kept_until: kept.lifetime.expires(),
    })
}

/// `POST …/undelete`
pub(crate) async fn undelete(write: Write<UndeleteRequest>, org: OrgId) -> Result<Command> {
    let Write { http, caller, state, body, .. } = write;
    let ids = target::find(&state, &caller, org, &body.target)?;

    if let Some(name) = &body.name {
        for id in &ids {
            if let KeptId::Env(env) = id {
                let app = &state.apps[&state.envs[env].app].name;
                caller.must_reach(&state, state.named_env_scope(org, app, name))?;
            }
        }
    }

    let taken_routes = if body.skip_taken_routes { TakenRoutes::Skip } else { TakenRoutes::Refuse };
    let ports = ports::now(&http);
    Ok(Command::Undelete(UndeleteCommand::BringBack { ids, name: body.name, taken_routes, ports }))
}

/// `POST …/purge`
pub(crate) async fn purge(write: Write<PurgeRequest>, org: OrgId) -> Result<GuardedAction> {
    let state = &write.state;
    let ids = target::find(state, &write.caller, org, &write.body.target)?;

    for env in ids.iter().filter_map(|id| state.env_of_kept(*id)) {
        match write.caller.by {
            // This operation admits a session only just after its login.
            Credential::Session { .. } => purge_access::check_after_login(&write.http, &write.caller, env)?,
            Credential::Token(_) => purge_access::check(&write.http, &write.caller, env)?,
        }
    }

    let name = format!("{} {}", purge_access::ACT, write.body.target);
    let preview = explain_purge(state, &ids);
    Ok(GuardedAction::new(name, Ok(preview), move |confirmed| {
        Command::Undelete(UndeleteCommand::Purge { ids, confirmed })
    }))
}

fn explain_purge(state: &State, ids: &[KeptId]) -> ActionPreview {
    let mut shown = ActionPreview::default();
    let mut volumes = Vec::new();
    for id in ids {
        let label = state.kept_label(*id);
        shown
            .will
            .push(format!("This purges {label} ({id}), which was deleted at {}.", state.kept[id].deleted));
        shown.irreversible.push(match id {
            KeptId::Env(_) => {
                format!("{label} loses its releases, variables and secrets, and cannot be brought back.")
            }
            KeptId::Volume(_) => format!("{label} cannot be brought back."),
        });
        volumes.extend(state.volumes_of_kept(*id));
    }

    shown.touches.push("Nothing that is in use is affected. Backups stay.".to_owned());
    shown.state = json!({ "purged": ids.iter().map(KeptId::to_string).collect::<Vec<_>>() });
    deleted_volumes::explain_purge(&volumes, &mut shown);
    shown
}
