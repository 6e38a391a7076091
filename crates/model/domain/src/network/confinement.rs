//! What the firewall of a node closes to previews, and between the processes of one environment.

use crate::{event::Envelope, feature_gates::Feature, state::State};
use holdfast_types::{EnvId, InstanceId, Name, NodeId, network::Confinement, plan::InstancePlan};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// The pairs of an environment's processes that do not reach each other. While two releases have instances, a pair
    /// that either of them connects stays connected.
    pub(crate) fn separated_processes(&self, env: EnvId) -> BTreeSet<(Name, Name)> {
        let deploys = self.envs.get(&env).into_iter().flat_map(|env| [env.latest, env.serving]);
        let releases = deploys.filter_map(|id| self.release_of(id));
        let by_release: Vec<_> =
            releases.map(|it| (&it.manifest, it.manifest.separated_workloads())).collect();

        let mut pairs: BTreeSet<_> = by_release.iter().flat_map(|(_, pairs)| pairs).cloned().collect();
        for (manifest, separated) in &by_release {
            pairs.retain(|pair| {
                let has_both = manifest.workload(&pair.0).is_some() && manifest.workload(&pair.1).is_some();
                !has_both || separated.contains(pair)
            });
        }
        pairs
    }

    /// Notes that the previews of version 1.1 are confined from now on.
    pub(crate) fn confine_previews(&mut self, envelope: &Envelope) {
        if self.supports(Feature::V1_2) {
            let previews: Vec<EnvId> = self.previews.keys().copied().collect();
            self.touch_service_plans(envelope, &previews);
        }
    }
}

/// The confinement of the `planned` instances of a node.
pub(crate) fn confinement(
    state: &State,
    node: NodeId,
    planned: &BTreeMap<InstanceId, InstancePlan>,
) -> Confinement {
    let mut confinement = Confinement::default();
    if !state.supports(Feature::V1_2) {
        return confinement;
    }

    // A build has an environment of its own in the plan.
    for (id, _) in state.instances_on(node).filter(|(_, instance)| state.is_preview(instance.env)) {
        confinement.public_only.extend(planned.get(&id).map(|planned| planned.spec.env_id));
    }

    let separated = state.envs_on(node).map(|env| (env, state.separated_processes(env)));
    confinement.separated = separated.filter(|(_, pairs)| !pairs.is_empty()).collect();
    confinement
}
