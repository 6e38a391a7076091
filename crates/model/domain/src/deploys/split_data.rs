//! Keeps a process from getting a second replica whose volume would start empty, so that clients reach either set of data.
//!
//! A volume with `per_replica` allows that. So does data that is split already, as version 1.1 allowed.

use crate::{decide::Rejection, feature_gates::Feature, state::State};
use holdfast_types::{EnvId, Name, manifest::Manifest};
use std::collections::BTreeMap;

/// Rejects numbers of instances that would split the data of a process.
pub(super) fn check(
    state: &State,
    env: EnvId,
    manifest: &Manifest,
    counts: &BTreeMap<Name, u32>,
) -> Result<(), Rejection> {
    for (process, count) in counts {
        let Some(volume) = split_volume(state, env, manifest, process, *count) else { continue };
        let process = process.clone();
        let volume = volume.clone();
        let adopted = state.envs.get(&env).and_then(|env| env.data.of_volume(&volume));
        return Err(match adopted.filter(|adopted| adopted.declared_by.is_none()) {
            Some(adopted) => Rejection::SplitAdoptedData { process, volume, data: adopted.data.to_string() },
            None => Rejection::SplitData { process, volume },
        });
    }
    Ok(())
}

impl State {
    /// The processes that a rollback to a manifest takes back to one instance: they were scaled by hand since, and that
    /// manifest would split their data. A rollback is not refused for it.
    pub fn scaled_back_by_rollback(&self, env: EnvId, manifest: &Manifest) -> Vec<Name> {
        let mut processes = Vec::new();
        for (process, count) in self.replicas(self.envs.get(&env).map(AsRef::as_ref), manifest) {
            let is_scaled_by_hand = manifest.processes[&process].replicas <= 1;
            if is_scaled_by_hand && split_volume(self, env, manifest, &process, count).is_some() {
                processes.push(process);
            }
        }
        processes
    }
}

/// The first volume whose data this number of instances would newly split.
fn split_volume<'a>(
    state: &State,
    env: EnvId,
    manifest: &'a Manifest,
    process: &'a Name,
    count: u32,
) -> Option<&'a Name> {
    if count <= 1 || !state.supports(Feature::V1_2) || has_several_with_volumes(state, env, process) {
        return None;
    }

    // The volumes of further replicas are kept after scaling down, and scaling up is the way back to their data.
    let mut names = manifest.single_volumes_of(process).map(|volume| &volume.name);
    names.find(|name| state.volumes.named(env, name, 1).is_none())
}

/// Whether a process is deployed with several instances that each have their own volume.
fn has_several_with_volumes(state: &State, env: EnvId, process: &Name) -> bool {
    let Some(env) = state.envs.get(&env) else { return false };
    let Some(release) = state.release_of(state.placed_for(env)) else { return false };
    let has_several = state.scale_of(env).get(process).is_some_and(|count| *count > 1);
    has_several && release.manifest.volumes_of(process).next().is_some()
}
