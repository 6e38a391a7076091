//! Memory caps: proposals from the graphs, and what plans and the list of problems say about a lack of room.
//!
//! Invariant: an answer names only processes that its caller may read, and never how much a host has free.

use crate::manifest_diff;
use holdfast_api::{
    Code, Fault,
    graphs::GraphRange,
    memory_caps::{
        FitCapsRequest, MemoryFault, MemoryReport, ProcessMemory, SetCapsRequest, UnusedMemory, with_unused,
    },
    operation::Permission,
};
use holdfast_domain::{
    Command, State,
    memory_caps::{
        Cap, CapCommand, Shortage, ShortageKind, run_waiting_for_room, shortage, waiting_for_room,
    },
    plan::Observed,
    state::{Instance, Release},
};
use holdfast_server_http::{Caller, Http, Read, Result, Write, lookup::EnvironmentRef, refused};
use holdfast_server_storage::graphs::{Frame, Key, Series};
use holdfast_types::{
    ByteSize, DurationMs, EnvId, Name, OrgId,
    manifest::EnvLabel,
    memory_caps::{CapState, OBSERVATION_MIN, Resize, fitted, is_near},
};
use std::{cmp::Reverse, collections::BTreeMap};

/// The processes that a message about a lack of room names.
const UNUSED_NAMED_MAX: usize = 3;
/// How long a default that was given back stays in the list of problems.
const RESTORED_LISTED: DurationMs = DurationMs::from_secs(24 * 3600);
/// How long such a process gets no proposal. It may have been killed between two samples, so its peak is not known.
const RESTORED_KEPT: DurationMs = DurationMs::from_secs(7 * 24 * 3600);

/// `GET …/memory`
pub(crate) async fn report(read: Read, org: OrgId) -> Result<MemoryReport> {
    let _turn = read.http.graph_turns.take(&read.caller, &read.state).await?;
    let envs = visible(&read.state, &read.caller, org);
    let ids = envs.values().copied().collect();
    let now = read.http.core.now();
    let needs = read.http.graphs.with_store(move |store| store.needs(&ids, now)).await;
    let needs = needs
        .map_err(|error| refused(Code::Unavailable, format!("the server cannot read its graphs: {error}")))?;
    let (hosts, _) = read.http.core.observed();
    let mut processes = Vec::new();
    for (label, id) in envs {
        let Some(release) = manifest_diff::target(&read.state, &read.state.envs[&id]) else { continue };
        processes.extend(rows(&read, &hosts, &label, release, &needs));
    }
    Ok(MemoryReport { processes })
}

/// `POST …/memory`
pub(crate) async fn set(write: Write<SetCapsRequest>, env: EnvironmentRef) -> Result<Command> {
    // A host would not apply such a cap. A program that sizes itself may need less when it starts again.
    for (id, instance) in write.state.replicas_of(env.id).filter(|(_, it)| it.is_live()) {
        let Some(Some(cap)) = write.body.caps.get(&instance.process) else { continue };
        let Some(usage) = write.http.core.heartbeats().usage(instance.node, id) else { continue };
        let release = write.state.releases.get(&instance.release);
        let is_live =
            release.is_some_and(|it| it.resize(&instance.process, instance.microvm) == Resize::Live);
        if is_live && *cap < instance.cap && is_near(usage.memory_needed_bytes, cap.bytes()) {
            let used = holdfast_api::rounded_size(ByteSize::from_bytes(usage.memory_needed_bytes));
            let detail =
                format!("{} uses {used} now, which is too much for a cap of {cap}", instance.process);
            return Err(refused(Code::Conflict, detail).with_hint("see what would fit with: holdfast memory"));
        }
    }
    Ok(Command::Cap(CapCommand::Set { env: env.id, caps: write.body.caps }))
}

/// `POST …/memory/fit`
pub(crate) async fn fit(write: Write<FitCapsRequest>, env: EnvironmentRef) -> Result<Command> {
    Ok(Command::Cap(CapCommand::Fit { env: env.id, caps: write.body.caps }))
}

/// The warning of a plan that has too little room.
pub(crate) fn warning(Shortage { process, memory, kind }: &Shortage, unused: &[UnusedMemory]) -> String {
    let message = match kind {
        ShortageKind::Replica => {
            format!("no host has {memory} of free memory for {process}, so the deploy waits for room")
        }
        ShortageKind::RollingDeploy => {
            format!(
                "this leaves no host with the {memory} of free memory that {process} needs for its next deploy or restart"
            )
        }
    };
    format!(
        "{}. To lower default caps to what apps use, run: holdfast memory fit",
        with_unused(message, unused)
    )
}

/// The processes of an org that wait for room, or have outgrown a fitted cap.
pub(crate) fn problems(read: &Read, org: OrgId) -> Vec<Fault> {
    let now = read.http.core.now();
    let mut faults = Vec::new();
    let mut most_unused = None;
    for (env, id) in visible(&read.state, &read.caller, org) {
        let waiting = waiting_for_room(&read.state, id).or_else(|| run_waiting_for_room(&read.state, id));
        if let Some(Shortage { process, memory, .. }) = waiting {
            let unused = most_unused.get_or_insert_with(|| unused(&read.http, &read.caller, org)).clone();
            faults.push(Fault::Memory {
                env: env.clone(),
                process,
                state: MemoryFault::NoRoom { needed: memory, unused },
            });
        }
        for (process, cap) in &read.state.envs[&id].caps {
            let state = match cap.state {
                CapState::Reached => MemoryFault::CapReached(cap.size),
                CapState::Restored if now.since(cap.since) < RESTORED_LISTED => {
                    MemoryFault::CapRestored(cap.size)
                }
                _ => continue,
            };
            faults.push(Fault::Memory { env: env.clone(), process: process.clone(), state });
        }
    }
    faults
}

/// The processes that reserve most and use least, by the last leases.
pub(crate) fn unused(http: &Http, caller: &Caller, org: OrgId) -> Vec<UnusedMemory> {
    let state = http.core.state();
    let mut all = Vec::new();
    for (env, id) in visible(&state, caller, org) {
        let mut sums = BTreeMap::<&Name, [u64; 2]>::new();
        for (id, instance) in state.replicas_of(id).filter(|(_, it)| it.is_live()) {
            let Some(usage) = http.core.heartbeats().usage(instance.node, id) else { continue };
            let [reserved, used] = sums.entry(&instance.process).or_default();
            *reserved += instance.memory.bytes();
            *used += usage.memory_needed_bytes.min(instance.memory.bytes());
        }
        for (process, sums) in sums.into_iter().filter(|(_, [reserved, used])| *used < reserved / 2) {
            let [reserved, used] = sums.map(ByteSize::from_bytes);
            all.push(UnusedMemory { env: env.clone(), process: process.clone(), reserved, used });
        }
    }
    all.sort_by_key(|it| Reverse(it.reserved.bytes() - it.used.bytes()));
    all.truncate(UNUSED_NAMED_MAX);
    all
}

/// The environments of an org that a caller may read.
pub(crate) fn visible(state: &State, caller: &Caller, org: OrgId) -> BTreeMap<EnvLabel, EnvId> {
    let readable = state.env_names.iter().filter_map(|((app, env), id)| {
        let app = state.apps.get(app).filter(|app| app.org == org)?;
        let may_read = caller.may(state, Permission::Read, &state.env_scope(*id)?);
        may_read.then(|| (EnvLabel { app: app.name.clone(), env: env.clone() }, *id))
    });
    readable.collect()
}

/// The processes of the release that an environment is to run.
fn rows(
    read: &Read,
    hosts: &Observed,
    label: &EnvLabel,
    release: &Release,
    needs: &Frame,
) -> Vec<ProcessMemory> {
    let state = &read.state;
    let id = release.env;
    let env = &state.envs[&id];
    let may_deploy =
        state.env_scope(id).is_some_and(|scope| read.caller.may(state, Permission::Deploy, &scope));
    let shortage = waiting_for_room(state, id).or_else(|| shortage(state, id));
    let mut rows = Vec::new();
    for (name, process) in &release.manifest.processes {
        let replicas = state.replicas_of(id).map(|(_, it)| it.as_ref());
        let placed: Vec<&Instance> = replicas.filter(|it| it.process == *name && it.holds_memory()).collect();
        let own = env.own_cap(name, process);
        let cap = env.cap_of(name, process);
        let resize = release.resize(name, process.microvm(state.required_microvm(id)));
        let need = needs.get(&Key { owner: id.as_u128(), series: Series::Need(name.clone()) });
        // An instance that was killed at its cap has had no last measurement.
        let reached = own.filter(|own| own.state == CapState::Reached).map(|own| own.size);
        let peak = need.map(|row| ByteSize::from_bytes(row.peaks[0])).max(reached);
        let observed = DurationMs::from_ms(need.map_or(0, |row| row.samples) * GraphRange::Hour.step_ms());
        let is_known = observed >= OBSERVATION_MIN && !own.is_some_and(|own| was_outgrown(read, own));
        let lower = peak.map(|peak| fitted(peak, resize)).filter(|lower| is_known && *lower < cap);
        let is_chosen = process.memory.is_some() || own.is_some_and(|own| own.state == CapState::Manual);
        let is_starting = |it: &Instance| resize == Resize::Replace && it.is_live() && !it.was_ready;
        let is_unapplied = state
            .replicas_of(id)
            .any(|(id, it)| it.process == *name && it.is_live() && hosts.applies_cap(id, it) == Some(false));
        rows.push(ProcessMemory {
            env: label.clone(),
            process: name.clone(),
            instances: placed.iter().filter(|it| it.is_live()).count() as u32,
            cap,
            reserved: ByteSize::from_bytes(placed.iter().map(|it| it.memory.bytes()).sum()),
            may_sleep: placed.iter().any(|it| it.may_sleep()),
            is_declared: process.memory.is_some(),
            state: own.map(|own| own.state),
            peak,
            observed,
            proposal: lower.filter(|_| !is_chosen && may_deploy),
            advice: lower.filter(|_| is_chosen),
            resize,
            is_changing: is_unapplied
                || placed.iter().any(|it| it.cap != cap || it.awaits_cap() || is_starting(it)),
            lacks_room: shortage.as_ref().is_some_and(|it| it.process == *name),
        });
    }
    rows
}

fn was_outgrown(read: &Read, cap: &Cap) -> bool {
    match cap.state {
        CapState::Reached => true,
        CapState::Restored => read.http.core.now().since(cap.since) < RESTORED_KEPT,
        CapState::Manual | CapState::Fitted => false,
    }
}
