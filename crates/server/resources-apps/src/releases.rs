//! Releases of an environment.

use holdfast_api::{Page, ReleaseRow, ReleaseState as ApiState};
use holdfast_domain::{
    DeployFailure, State,
    state::{Environment, ReleaseState},
};
use holdfast_server_http::{Order, Read, Result, lookup::EnvironmentRef, page};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::ReleaseId;

/// `GET …/releases`: those that are kept, newest first.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<Page<ReleaseRow>> {
    let rows = env.record.releases.iter().filter_map(|id| row(&read.state, &env.record, *id));
    // By number: ids created in the same millisecond are not in order.
    let rows = rows.map(|row| (format!("{:020}", row.number), row));
    Ok(page(rows, &read.query, Order::Descending))
}

/// The numbers of an environment's kept releases, as in `3, 12 to 40`.
pub(crate) fn kept_numbers(state: &State, env: &Environment) -> String {
    let kept = env.releases.iter().filter_map(|id| state.releases.get(id));
    let numbers: Vec<u32> = kept.map(|release| release.number).collect();
    let mut ranges = Vec::new();
    for range in numbers.chunk_by(|one, next| one + 1 == *next) {
        match range {
            [first, .., last] => ranges.push(format!("{first} to {last}")),
            _ => ranges.extend(range.iter().map(u32::to_string)),
        }
    }
    ranges.join(", ")
}

/// Describes a release for the API. Returns `None` if it is no longer stored.
pub(crate) fn row(state: &State, env: &Environment, id: ReleaseId) -> Option<ReleaseRow> {
    let release = state.releases.get(&id)?;
    let target = env.target().and_then(|deploy| state.deploys.get(&deploy)).map(|deploy| deploy.release);
    let release_state = match release.state {
        ReleaseState::Created => ApiState::Created,
        ReleaseState::Available => ApiState::Available,
        ReleaseState::Promoted => ApiState::Promoted,
        ReleaseState::Superseded => ApiState::Superseded,
        ReleaseState::RolledBack => ApiState::RolledBack,
    };

    // An image counts as changed unless the previous release ran the same image for the same workload.
    let images = release.images.by_workload(&release.manifest);
    let previous_id = env.releases.iter().take_while(|other| **other != id).last();
    let previous = previous_id.and_then(|id| state.releases.get(id));
    let mut changed_images = Vec::new();
    for (name, image) in &images {
        let is_unchanged = previous.is_some_and(|previous| {
            previous.manifest.workload(name).is_some() && previous.image_of(name) == image
        });
        if !is_unchanged {
            changed_images.push(name.clone());
        }
    }

    Some(ReleaseRow {
        id,
        number: u64::from(release.number),
        image: release.images.main().clone(),
        changed_images,
        images,
        has_only_own_images: !release.manifest.runs_app_image(),
        created: release.created,
        author: name_of(state, release.author),
        commit: release.commit.clone(),
        state: release_state,
        failure: release.failure.as_ref().map(DeployFailure::description),
        current: target == Some(id),
    })
}
