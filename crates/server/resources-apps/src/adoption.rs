//! Data that apps have written outside of volumes: what a deploy does about it, and the command that adopts it.

use crate::{instances, routes::ports};
use holdfast_api::{AdoptRequest, ApplyRequest};
use holdfast_domain::{
    Command, Event, Feature, Rejection,
    adopted_data::{DataChange, DataCommand, DataEvent, DataRefusal, EnvData, Obstacle},
    volumes::Rooms,
};
use holdfast_server_http::{Http, Result, Write, lookup::EnvironmentRef, submission::would_be_refused};
use holdfast_types::{
    OrgId,
    image::Pins,
    layer::{DataKind, DataPath},
    manifest::EnvLabel,
};
use std::collections::BTreeSet;

/// `POST …/adopt`
pub(crate) async fn adopt(write: Write<AdoptRequest>, env: EnvironmentRef) -> Result<Command> {
    let rooms = Rooms::of(&write.http.core.heartbeats().snapshot());
    let ports = ports::now(&write.http);
    Ok(Command::Data(DataCommand::Adopt { env: env.id, process: write.body.process, rooms, ports }))
}

/// Lets an apply adopt the data of the instances that it replaces, except at the paths `disposable`.
pub(crate) fn with_adoption(http: &Http, apply: Command, disposable: BTreeSet<String>) -> Command {
    let rooms = Rooms::of(&http.core.heartbeats().snapshot());
    Command::Data(DataCommand::Apply { apply: Box::new(apply), disposable, rooms })
}

/// Refuses a deploy that would replace an instance with data while an upgrade is not finalised. The log cannot have that data
/// yet, so it is known only from the notes of the agents.
pub(crate) fn check_before_finalising(
    http: &Http,
    org: OrgId,
    request: &ApplyRequest,
    images: &Pins,
) -> Result<()> {
    let state = http.core.state();
    let label = EnvLabel { app: request.manifest.app.clone(), env: request.env.clone() };
    let env = state.env_of(org, &label).filter(|env| !state.is_preview(*env));
    let Some(env) = env.filter(|_| !state.supports(Feature::V1_2)) else { return Ok(()) };
    let Ok(draft) = state.draft(org, &request.env, &request.manifest, images, ports::now(http).edges) else {
        return Ok(());
    };

    let observed = http.core.heartbeats().snapshot();
    for (id, instance) in state.instances_of(env).filter(|(_, instance)| instance.is_live()) {
        let process = &instance.process;
        let found = instances::notes(&observed, id, instance).iter().flat_map(|note| &note.data);
        let accepted = request.allow_ephemeral.iter().map(String::as_str);
        let data: Vec<DataPath> = found.filter_map(|data| data.without(accepted.clone())).collect();

        let is_replaced = draft.manifest.processes.contains_key(process)
            && !state.releases[&instance.release].has_same_spec(
                &state,
                &draft.manifest,
                &draft.images,
                process,
            );
        if is_replaced && !data.is_empty() {
            let refusal = DataRefusal::cannot_adopt(process, &data, Obstacle::NotFinalised);
            return Err(would_be_refused(&Rejection::Data(refusal)));
        }
    }
    Ok(())
}

/// What the events of a planned apply would add to the adoptions and the disposable paths of its environment.
pub(crate) fn planned(events: &[Event]) -> EnvData {
    let mut data = EnvData::default();
    for event in events {
        if let Event::Data(DataEvent {
            change: change @ (DataChange::Adopted(_) | DataChange::Disposable(_)),
            ..
        }) = event
        {
            data.change(change);
        }
    }
    data
}

/// Says for each planned adoption what it does with the files of a running app.
pub(crate) fn warnings(planned: &EnvData) -> impl Iterator<Item = String> {
    planned.adopted.iter().filter(|adopted| !adopted.sources.is_empty()).map(|adopted| {
        let what = match adopted.data.kind {
            DataKind::Database => "has a database",
            DataKind::Uploads => "has uploads",
            DataKind::ImageVolume | DataKind::Declared => "keeps data",
        };
        format!(
            "{} {what} in {}, outside a volume; it stops for a moment, and volume {} gets these files",
            adopted.process, adopted.data, adopted.volume.name
        )
    })
}
