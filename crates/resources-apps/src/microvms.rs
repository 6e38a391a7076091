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
    let own = read.state.microvms.iter().filter(|((of, _), _)| *of == org);
    Ok(read.page(own.map(|((_, env), requirement)| {
        let key = format!("{org}/{}", env.as_ref().map(EnvLabel::to_string).unwrap_or_default());
        let allow_emulation = requirement.microvm.allow_emulation;
        let placed_before = placed_before(&read.state, org, env.as_ref());
        (key, MicrovmsRow { env: env.clone(), allow_emulation, placed_before })
    })))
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

/// Warnings before a manifest is deployed to an environment. `id` is that environment, if it exists.
pub(crate) fn warnings(
    state: &State,
    observed: &Observed,
    (org, env_name, id): (OrgId, &Name, Option<EnvId>),
    manifest: &Manifest,
) -> Vec<String> {
    let required =
        state.required_microvm_in(org, EnvLabel { app: manifest.app.clone(), env: env_name.clone() });
    let env = id.and_then(|id| state.envs.get(&id)).map(Arc::as_ref);
    let now = env.and_then(|env| manifest_diff::target(state, env));
    let counts = state.replicas(env, manifest);
    let mut warnings = Vec::new();
    if required.is_some() && manifest.workloads().any(|(_, it)| it.runtime == Runtime::Container) {
        warnings.push("an operator requires microVMs here, so every new instance runs in one".to_owned());
    }
    for (name, process) in manifest.workloads() {
        let Some(microvm) = process.microvm(required) else { continue };
        let memory = process.cap();
        let all = process.host_memory(required);
        if now.and_then(|now| now.manifest.workload(name)).is_none_or(|old| old.host_memory(required) != all)
        {
            warnings.push(format!(
                "{name} runs in a microVM: each instance takes {all} of its node, {memory} for the app and {} for the \
                 guest and QEMU",
                overhead(process)
            ));
        }
        let mut bound = Vec::<NodeId>::new();
        for declared in manifest.volumes_of(name) {
            let volume = &declared.name;
            let wanted = declared.count(&counts);
            let existing =
                (0..wanted).filter_map(|replica| Some(state.volumes.named(id?, volume, replica)?.1));
            bound.extend(existing.clone().map(|it| it.node));
            if existing.filter(|it| it.needs_trust()).count() < wanted as usize {
                warnings.push(format!(
                    "volume {volume} goes to a microVM: no container gets it back unless an operator runs holdfast \
                     volumes trust {volume}, or restores a snapshot from before"
                ));
            }
        }
        let nodes = state
            .nodes
            .iter()
            .filter(|(at, node)| if bound.is_empty() { node.takes_instances() } else { bound.contains(*at) });
        let reasons: Option<Vec<String>> = nodes
            .map(|(at, node)| Some(format!("{} {}", node.name, observed.microvm_obstacle(*at, microvm)?)))
            .collect();
        // Only the leader has leases.
        if let Some(mut reasons) = reasons.filter(|it| !it.is_empty() && !observed.nodes.is_empty()) {
            reasons.truncate(LISTED_NAMES_MAX);
            let reasons = reasons.join("; ");
            warnings.push(format!("no node can run {name} in a microVM, so it waits for one: {reasons}"));
        }
    }
    warnings
}
