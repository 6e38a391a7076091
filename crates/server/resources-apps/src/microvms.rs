//! The requirement of microVMs, and what a plan says about them. The path that sets one names no org: none sets its own.

use crate::manifest_diff;
use holdfast_api::{MicrovmsRequest, MicrovmsRow, Page};
use holdfast_domain::{
    Command, State,
    microvms::{MicrovmCommand, placed_before},
    plan::Observed,
};
use holdfast_server_core::LISTED_NAMES_MAX;
use holdfast_server_http::{Read, Result, Write};
use holdfast_types::{
    ByteSize, EnvId, Name, NodeId, OrgId,
    manifest::{EnvLabel, Manifest, Process, Runtime},
    microvm::{MicroVm, host_memory},
};
use std::sync::Arc;

/// `GET …/microvms`: the org, then its environments, also those that do not exist.
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<MicrovmsRow>> {
    let mut rows = Vec::new();
    for ((owner, env), requirement) in &read.state.microvms {
        if *owner != org {
            continue;
        }
        let key = format!("{org}/{}", env.as_ref().map(EnvLabel::to_string).unwrap_or_default());
        let allow_emulation = requirement.microvm.allow_emulation;
        let placed_before = placed_before(&read.state, org, env.as_ref());
        rows.push((key, MicrovmsRow { env: env.clone(), allow_emulation, placed_before }));
    }
    Ok(read.page(rows))
}

/// `POST /v1/microvms`
pub(crate) async fn set(write: Write<MicrovmsRequest>, (): ()) -> Result<Command> {
    let org = write.caller.org(&write.state, write.body.org.as_str())?;
    let MicrovmsRequest { env, required, allow_emulation, .. } = write.body;
    Ok(Command::Microvm(MicrovmCommand {
        org,
        env,
        required: required.then_some(MicroVm { allow_emulation }),
    }))
}

/// What the microVM of a process takes besides its `memory`.
pub(crate) fn overhead(process: &Process) -> ByteSize {
    ByteSize::from_bytes(host_memory(process.cap()).bytes() - process.cap().bytes())
}

/// Returns the warnings about microVMs for a manifest that is about to be deployed. `env_id` is `None` for a new
/// environment.
pub(crate) fn warnings(
    state: &State,
    observed: &Observed,
    (org, env_name, env_id): (OrgId, &Name, Option<EnvId>),
    manifest: &Manifest,
) -> Vec<String> {
    let label = EnvLabel { app: manifest.app.clone(), env: env_name.clone() };
    let required = state.required_microvm_in(org, label);
    let env = env_id.and_then(|id| state.envs.get(&id)).map(Arc::as_ref);
    let current = env.and_then(|env| manifest_diff::target(state, env));
    let counts = state.replicas(env, manifest);

    let mut warnings = Vec::new();
    if required.is_some() && manifest.workloads().any(|(_, process)| process.runtime == Runtime::Container) {
        warnings.push("an operator requires microVMs here, so every new instance runs in one".to_owned());
    }

    for (name, process) in manifest.workloads() {
        let Some(microvm) = process.microvm(required) else { continue };

        // The memory is mentioned only when it changes.
        let memory = process.cap();
        let total = process.host_memory(required);
        let old_process = current.and_then(|release| release.manifest.workload(name));
        if old_process.is_none_or(|old| old.host_memory(required) != total) {
            warnings.push(format!(
                "{name} runs in a microVM: each instance takes {total} of its node, {memory} for the app and {} for the \
                 guest and QEMU",
                overhead(process)
            ));
        }

        // Warn about each volume that containers could use so far, or that is new.
        let mut volume_nodes = Vec::<NodeId>::new();
        for declared in manifest.volumes_of(name) {
            let volume = &declared.name;
            let mut is_new_to_microvm = false;
            for replica in 0..declared.count(&counts) {
                match env_id.and_then(|id| state.volumes.named(id, volume, replica)) {
                    Some((_, existing)) => {
                        volume_nodes.push(existing.node);
                        // A volume needs trust if a microVM has had it and no operator has trusted it since.
                        let was_in_microvm = existing.needs_trust();
                        is_new_to_microvm |= !was_in_microvm;
                    }
                    None => is_new_to_microvm = true,
                }
            }
            if is_new_to_microvm {
                warnings.push(format!(
                    "volume {volume} goes to a microVM: no container gets it back unless an operator runs holdfast \
                     volumes trust {volume}, or restores a snapshot from before"
                ));
            }
        }

        if let Some(reasons) = why_no_node(state, observed, microvm, &volume_nodes) {
            warnings.push(format!("no node can run {name} in a microVM, so it waits for one: {reasons}"));
        }
    }
    warnings
}

/// Says why each possible node cannot run a microVM; none if one can. A process with volumes can run only on their
/// nodes.
fn why_no_node(
    state: &State,
    observed: &Observed,
    microvm: MicroVm,
    volume_nodes: &[NodeId],
) -> Option<String> {
    // Only the leader gets the reports of nodes.
    if observed.nodes.is_empty() {
        return None;
    }

    let mut reasons = Vec::new();
    for (id, node) in &state.nodes {
        let is_possible =
            if volume_nodes.is_empty() { node.takes_instances() } else { volume_nodes.contains(id) };
        if is_possible {
            let obstacle = observed.microvm_obstacle(*id, microvm)?;
            reasons.push(format!("{} {obstacle}", node.name));
        }
    }
    reasons.truncate(LISTED_NAMES_MAX);
    if reasons.is_empty() { None } else { Some(reasons.join("; ")) }
}
