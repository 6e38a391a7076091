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
/// How long a process gets no proposal after it got its default cap back. It may have been killed between two samples,
/// so its peak is not known.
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
    // A host would not lower a running instance's cap to near what it uses. An instance that is replaced for a new cap
    // is not checked, because a program that sizes itself may need less when it starts again.
    for (id, instance) in write.state.replicas_of(env.id).filter(|(_, instance)| instance.is_live()) {
        let Some(Some(cap)) = write.body.caps.get(&instance.process) else { continue };
        let Some(usage) = write.http.core.heartbeats().usage(instance.node, id) else { continue };

        let release = write.state.releases.get(&instance.release);
        let is_resized_live = release
            .is_some_and(|release| release.resize(&instance.process, instance.microvm) == Resize::Live);
        let is_too_low = *cap < instance.cap && is_near(usage.memory_needed_bytes, cap.bytes());
        if is_resized_live && is_too_low {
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

/// Lists the memory problems of an org: processes that wait for free memory, and processes that have hit their cap.
pub(crate) fn problems(read: &Read, org: OrgId) -> Vec<Fault> {
    let now = read.http.core.now();
    let mut faults = Vec::new();

    // The org's unused memory is computed at most once, and only if a process is waiting.
    let mut cached_unused = None;
    for (env, id) in visible(&read.state, &read.caller, org) {
        let waiting = waiting_for_room(&read.state, id).or_else(|| run_waiting_for_room(&read.state, id));
        if let Some(Shortage { process, memory, .. }) = waiting {
            let unused = cached_unused.get_or_insert_with(|| unused(&read.http, &read.caller, org)).clone();
            faults.push(Fault::Memory {
                env: env.clone(),
                process,
                state: MemoryFault::NoRoom { needed: memory, unused },
            });
        }

        for (process, cap) in &read.state.envs[&id].caps {
            let fault = match cap.state {
                CapState::Reached => MemoryFault::CapReached(cap.size),
                CapState::Restored if now.since(cap.since) < RESTORED_LISTED => {
                    MemoryFault::CapRestored(cap.size)
                }
                _ => continue,
            };
            faults.push(Fault::Memory { env: env.clone(), process: process.clone(), state: fault });
        }
    }
    faults
}

/// Finds the processes that use less than half of what they reserve, by the last leases. The most wasteful come first.
pub(crate) fn unused(http: &Http, caller: &Caller, org: OrgId) -> Vec<UnusedMemory> {
    let state = http.core.state();
    let mut wasteful = Vec::new();
    for (env, env_id) in visible(&state, caller, org) {
        let mut totals = BTreeMap::<&Name, MemoryTotal>::new();
        for (id, instance) in state.replicas_of(env_id).filter(|(_, instance)| instance.is_live()) {
            let Some(usage) = http.core.heartbeats().usage(instance.node, id) else { continue };
            let total = totals.entry(&instance.process).or_default();
            total.has_reached_cap |=
                instance.kill_at_cap().is_some() || is_near(usage.memory_peak_bytes, instance.cap.bytes());
            total.reserved_bytes += instance.memory.bytes();
            total.used_bytes += usage.memory_needed_bytes.min(instance.memory.bytes());
        }

        for (process, total) in totals {
            if !total.has_reached_cap && total.used_bytes < total.reserved_bytes / 2 {
                let reserved = ByteSize::from_bytes(total.reserved_bytes);
                let used = ByteSize::from_bytes(total.used_bytes);
                wasteful.push(UnusedMemory { env: env.clone(), process: process.clone(), reserved, used });
            }
        }
    }

    wasteful.sort_by_key(|memory| Reverse(memory.reserved.bytes() - memory.used.bytes()));
    wasteful.truncate(UNUSED_NAMED_MAX);
    wasteful
}

/// The memory of all instances of a process.
#[derive(Default)]
struct MemoryTotal {
    reserved_bytes: u64,
    used_bytes: u64,
    /// Whether an instance has needed all of its cap, however little it uses now.
    has_reached_cap: bool,
}

/// The environments of an org that a caller may read.
pub(crate) fn visible(state: &State, caller: &Caller, org: OrgId) -> BTreeMap<EnvLabel, EnvId> {
    let mut envs = BTreeMap::new();
    for ((app_id, env), id) in &state.env_names {
        if let Some(app) = state.apps.get(app_id)
            && app.org == org
            && let Some(scope) = state.env_scope(*id)
            && caller.may(state, Permission::Read, &scope)
        {
            envs.insert(EnvLabel { app: app.name.clone(), env: env.clone() }, *id);
        }
    }
    envs
}

/// Describes the memory of each process of a release: its cap, its measured peak, and a lower cap if one would do.
fn rows(
    read: &Read,
    hosts: &Observed,
    label: &EnvLabel,
    release: &Release,
    needs: &Frame,
) -> Vec<ProcessMemory> {
    let state = &read.state;
    let env_id = release.env;
    let env = &state.envs[&env_id];
    let may_deploy =
        state.env_scope(env_id).is_some_and(|scope| read.caller.may(state, Permission::Deploy, &scope));
    let shortage = waiting_for_room(state, env_id).or_else(|| shortage(state, env_id));

    let mut rows = Vec::new();
    for (name, process) in &release.manifest.processes {
        let own_cap = env.own_cap(name, process);
        let cap = env.cap_of(name, process);
        let resize = release.resize(name, process.microvm(state.required_microvm(env_id)));

        // A cap that was reached counts as a peak too.
        let samples = needs.get(&Key { owner: env_id.as_u128(), series: Series::Need(name.clone()) });
        let measured_peak = samples.map(|row| ByteSize::from_bytes(row.peaks[0]));
        let reached_cap = own_cap.filter(|own| own.state == CapState::Reached).map(|own| own.size);
        let peak = measured_peak.max(reached_cap).max(cap_of_last_kill(read, env_id, name));
        let observed_for =
            DurationMs::from_ms(samples.map_or(0, |row| row.samples) * GraphRange::Hour.step_ms());

        // A lower cap is suggested only if the process was observed for long enough, and has not hit its cap lately.
        let is_peak_reliable =
            observed_for >= OBSERVATION_MIN && own_cap.is_none_or(|own| !was_hit_lately(read, own));
        let cap_for_peak = peak.map(|peak| fitted(peak, resize));
        let lower_cap = cap_for_peak.filter(|size| is_peak_reliable && *size < cap);

        // If a user has chosen the current cap, the lower one is mere advice. Otherwise it is proposed as a change.
        let is_user_chosen =
            process.memory.is_some() || own_cap.is_some_and(|own| own.state == CapState::Manual);
        let advice = if is_user_chosen { lower_cap } else { None };
        let proposal = if may_deploy && !is_user_chosen { lower_cap } else { None };

        let placed: Vec<&Instance> = state
            .replicas_of(env_id)
            .map(|(_, instance)| instance.as_ref())
            .filter(|instance| instance.process == *name && instance.holds_memory())
            .collect();

        // The cap is still changing if a host has not applied it yet, or if an instance does not run with it yet. With
        // `Resize::Replace`, a new cap comes with new instances, so one that is still starting counts too.
        let host_lags = state.replicas_of(env_id).any(|(id, instance)| {
            let is_live_replica = instance.process == *name && instance.is_live();
            is_live_replica && hosts.applies_cap(id, instance) == Some(false)
        });
        let instance_lags = placed.iter().any(|instance| {
            let is_starting = resize == Resize::Replace && instance.is_live() && !instance.was_ready;
            instance.cap != cap || instance.awaits_cap() || is_starting
        });

        rows.push(ProcessMemory {
            env: label.clone(),
            process: name.clone(),
            instances: placed.iter().filter(|instance| instance.is_live()).count() as u32,
            cap,
            reserved: ByteSize::from_bytes(placed.iter().map(|instance| instance.memory.bytes()).sum()),
            may_sleep: placed.iter().any(|instance| instance.may_sleep()),
            is_declared: process.memory.is_some(),
            state: own_cap.map(|own| own.state),
            peak,
            observed: observed_for,
            proposal,
            advice,
            resize,
            is_changing: host_lags || instance_lags,
            lacks_room: shortage.as_ref().is_some_and(|shortage| shortage.process == *name),
        });
    }
    rows
}

/// The highest cap at which the log shows a present instance of a process killed within the time of the graphs.
///
/// The graphs get each kill too, but only with their next frame, which a leader that dies does not store.
fn cap_of_last_kill(read: &Read, env: EnvId, process: &Name) -> Option<ByteSize> {
    let week = DurationMs::from_ms(GraphRange::Week.step_ms() * GraphRange::Week.points());
    let now = read.http.core.now();

    let mut highest = None;
    for (_, instance) in read.state.replicas_of(env) {
        let was_killed = instance.kill_at_cap().is_some_and(|kill| now.since(kill.at) < week);
        if instance.process == *process && was_killed {
            highest = highest.max(Some(instance.cap));
        }
    }
    highest
}

fn was_hit_lately(read: &Read, cap: &Cap) -> bool {
    match cap.state {
        CapState::Reached => true,
        CapState::Restored => read.http.core.now().since(cap.since) < RESTORED_KEPT,
        CapState::Manual | CapState::Fitted => false,
    }
}
