//! What agents send and ask about their volumes. A node reaches only its own.

use super::{backup_store, repositories};
use axum::{extract::State, http::StatusCode};
use futures_util::future::join_all;
use holdfast_api::{Code, NodeBackupStore, VolumeReports};
use holdfast_domain::{Command, volumes::VolumeCommand};
use holdfast_server_http::{
    Caller, Http, RawRequest, Read, Result, missing, node_roles, refused, submission,
};
use holdfast_types::{
    limits,
    volume::{DesiredVolume, RepositoryName},
};

/// `POST /v1/node/volumes`: durable when it is answered. A report that is refused does not hold up the others.
pub(crate) async fn report(
    State(http): State<Http>,
    caller: Caller,
    request: RawRequest,
) -> Result<StatusCode> {
    let node = caller.node()?;
    let VolumeReports { volumes } = request.json()?;
    node_roles::check_agent(&http, node)?;
    if volumes.len() > limits::REPORT_BATCH {
        let detail =
            format!("too many volumes in one report: {} (maximum {})", volumes.len(), limits::REPORT_BATCH);
        return Err(refused(Code::TooMany, detail));
    }
    let decisions = volumes.into_iter().map(|(volume, mut report)| {
        // Otherwise a restore would give this node the password and the data of another volume.
        report
            .backups
            .retain(|it| RepositoryName::of(&it.repository).is_some_and(|name| name.volume == volume));
        let command = Command::Volume(VolumeCommand::Report { node, volume, report: Box::new(report) });
        submission::decide(&http, caller.actor(), None, command)
    });
    join_all(decisions).await.into_iter().try_for_each(|decided| decided.map(drop))?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /v1/node/volumes/{volume}/backup-store`. A fenced volume has none, since nothing may write its repository.
pub(crate) async fn backup_store(read: Read, (): ()) -> Result<NodeBackupStore> {
    let node = read.caller.node()?;
    let text = &read.path["volume"];
    let volume = text.parse().ok().and_then(|id| Some((id, read.state.volumes.get(id)?)));
    let volume =
        volume.filter(|(_, volume)| volume.node == node && volume.planned() == DesiredVolume::Active);
    let (id, volume) = volume.ok_or_else(|| missing(format_args!("active volume {text}, on this node,")))?;
    let store = match backup_store::open(&read.http, &read.state, volume.org).await? {
        Some(store) => Some(repositories::access(&read.state, &store, id, volume).await?),
        None => None,
    };
    Ok(NodeBackupStore { store })
}
