//! Decisions about data outside of volumes.

pub(crate) use super::choice::Adopter;
use super::{AdoptedVolume, DataChange, DataCommand, DataEvent, DataRefusal, renames};
use crate::{
    decide::{Command, Context, Decision, Rejection, applied, at_most, conflict, dispatch, done, missing},
    deploys::{DeployCommand, decide::check_process},
    environments::find_env,
    event::Event,
    feature_gates::Feature,
    routes::ports::Ports,
    state::{Release, State},
    volumes::{Rooms, VolumeEvent},
};
use holdfast_types::{
    EnvId, Name,
    layer::{DataKind, listed},
    manifest::Volume,
    shell::quoted,
};
use std::{collections::BTreeSet, sync::Arc};

/// The disposable paths that one environment remembers.
const DISPOSABLE_MAX: usize = 256;

/// Decides a command about data outside of volumes.
pub(crate) fn decide(state: &State, command: &DataCommand, context: &Context) -> Result<Decision, Rejection> {
    match command {
        DataCommand::Apply { apply, disposable, rooms } => {
            let decision = dispatch(state, apply, context)?;
            complete_apply(state, decision, disposable, rooms, context)
        }
        DataCommand::Adopt { env, process, rooms, ports } => {
            adopt(state, *env, process.as_ref(), rooms, ports, context)
        }
        DataCommand::Undo { env, volume, ports } => undo(state, *env, volume, ports, context),
        DataCommand::Redo { env, volume, ports } => redo(state, *env, volume, ports, context),
        DataCommand::Keep { env, process, rooms } => {
            let release = target(state, *env)?;
            check_process(Some(&release.manifest), process)?;
            Ok(done(Adopter { state, release, process }.adopt_found(rooms, context)?, "adopted"))
        }
        DataCommand::LeaveBehind { env, process } => leave_behind(state, *env, process),
        DataCommand::Return { env, volume } => {
            let adopted = find_env(state, *env)?.data.of_volume(volume);
            if !adopted.is_some_and(|adopted| adopted.is_left_behind) {
                return Ok(Decision::default());
            }
            Ok(done(vec![event(*env, DataChange::Returned(volume.clone()))], "returned"))
        }
    }
}

fn event(env: EnvId, change: DataChange) -> Event {
    Event::Data(DataEvent { env, change })
}

/// The release that an environment runs or is deploying.
fn target(state: &State, env: EnvId) -> Result<&Arc<Release>, Rejection> {
    let release = state.release_of(find_env(state, env)?.target());
    release.ok_or_else(|| {
        conflict(format!("environment {}", state.env_label(env)), "not deployed yet", "have data")
    })
}

/// What these events adopt, as clauses for the summary of their command.
pub fn describe_adoptions(events: &[Event]) -> Vec<String> {
    let mut clauses = Vec::new();
    for event in events {
        let Event::Data(DataEvent { change, .. }) = event else { continue };
        match change {
            DataChange::Adopted(adopted) => clauses.push(format!(
                "volume {} keeps {} of {}",
                adopted.volume.name, adopted.data, adopted.process
            )),
            DataChange::ProcessRenamed { from, to } => clauses.push(format!("{to} gets the data of {from}")),
            _ => {}
        }
    }
    clauses
}

/// Adds to the decision of an apply what keeps the data of its processes.
fn complete_apply(
    state: &State,
    mut decision: Decision,
    disposable: &BTreeSet<String>,
    rooms: &Rooms,
    context: &Context,
) -> Result<Decision, Rejection> {
    let Some(env) = decision.done.env.filter(|_| state.supports(Feature::V1_2)) else { return Ok(decision) };
    let mut after = applied(state, &decision.events, context);
    let mut events = accept_loss(&after, env, disposable)?;
    after = applied(&after, &events, context);

    if let Some(old) = state.envs.get(&env).and_then(|env| state.release_of(env.serving)) {
        let renamed =
            renames::follow(&after, env, &old.manifest, &target(&after, env)?.manifest, context.now);
        let renamed = unless_preview(&after, env, renamed)?;
        after = applied(&after, &renamed, context);
        events.extend(renamed);
    }

    let names: Vec<Name> = target(&after, env)?.manifest.processes.keys().cloned().collect();
    for process in &names {
        let adopter = Adopter { state: &after, release: target(&after, env)?, process };
        let of_image = unless_preview(&after, env, adopter.adopt_image_volumes(rooms, context))?;
        after = applied(&after, &of_image, context);
        events.extend(of_image);

        let adopter = Adopter { state: &after, release: target(&after, env)?, process };
        if replaces_holder(adopter, context) {
            let of_found = unless_preview(&after, env, adopter.adopt_found(rooms, context))?;
            after = applied(&after, &of_found, context);
            events.extend(of_found);
        }
    }

    for clause in describe_adoptions(&events) {
        decision.done.summary += &format!("; {clause}");
    }
    decision.events.extend(events);
    Ok(decision)
}

/// The data of a preview is not meant to last, so it stops no deploy.
fn unless_preview(
    state: &State,
    env: EnvId,
    events: Result<Vec<Event>, DataRefusal>,
) -> Result<Vec<Event>, Rejection> {
    match events {
        Err(_) if state.is_preview(env) => Ok(Vec::new()),
        other => Ok(other?),
    }
}

/// The event that makes these paths disposable, unless they are.
fn accept_loss(state: &State, env: EnvId, paths: &BTreeSet<String>) -> Result<Vec<Event>, Rejection> {
    let known = &find_env(state, env)?.data.disposable;
    let mut new = BTreeSet::new();
    for path in paths.iter().map(|path| path.trim_end_matches('/')) {
        if Volume::path_problem(path).is_some() {
            let why = "must be the absolute path of a file or a directory of the app";
            return Err(Rejection::Invalid { what: format!("the ephemeral path {path:?}"), why });
        }
        if !known.contains(path) {
            new.insert(path.to_owned());
        }
    }

    if new.is_empty() {
        return Ok(Vec::new());
    }
    at_most("disposable paths of an environment", known.len() + new.len(), DISPOSABLE_MAX)?;
    Ok(vec![event(env, DataChange::Disposable(new))])
}

/// Whether the release replaces a running instance with data, or gives it company.
fn replaces_holder(adopter: Adopter<'_>, context: &Context) -> bool {
    let Adopter { state, release, process } = adopter;
    let env = &state.envs[&release.env];
    let Some(deploy) = env.rolling.and_then(|id| state.deploys.get(&id)) else { return false };
    let is_scaled = deploy.scale.get(process) != env.scale.get(process);

    let holders = adopter.holders(context.now);
    let mut running =
        holders.iter().filter(|holder| holder.is_present).filter_map(|it| state.instances.get(&it.id));
    running.any(|instance| {
        let is_kept = state
            .releases
            .get(&instance.release)
            .is_some_and(|old| old.has_same_spec(state, &release.manifest, &release.images, process));
        is_scaled || !is_kept || state.lacks_adopted_volume(instance)
    })
}

/// Adopts data at the request of a user.
fn adopt(
    state: &State,
    env: EnvId,
    only: Option<&Name>,
    rooms: &Rooms,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    state.require(Feature::V1_2)?;
    let manifest = &target(state, env)?.manifest;
    if let Some(process) = only {
        check_process(Some(manifest), process)?;
    }

    let mut after = state.clone();
    let mut events = Vec::new();
    let mut adopters = Vec::new();
    for process in manifest.processes.keys().filter(|name| only.is_none_or(|only| only == *name)) {
        let adopted =
            Adopter { state: &after, release: target(&after, env)?, process }.adopt_found(rooms, context)?;
        if !adopted.is_empty() {
            after = applied(&after, &adopted, context);
            events.extend(adopted);
            adopters.push(process);
        }
    }

    let app = state.envs[&env].app;
    let Some(first) = adopters.first() else {
        let owner = only.map_or_else(|| state.env_label(env), Name::to_string);
        return Ok(done(Vec::new(), format!("{owner} has no data outside a volume")).with_env(app, env));
    };
    let summary = describe_adoptions(&events).join("; ");
    Ok(with_restart(&after, env, first, done(events, summary), ports, context)?.with_env(app, env))
}

/// Adds a restart of a process to a decision, so that the user has a deploy to follow. Instances with the wrong volumes are
/// replaced in any case, so a process that is stopped or in a deploy needs none. `state` includes the decision.
fn with_restart(
    state: &State,
    env: EnvId,
    process: &Name,
    mut decision: Decision,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let record = &state.envs[&env];
    let is_declared = target(state, env)?.manifest.processes.contains_key(process);
    if record.rolling.is_some() || record.stopped.contains(process) || !is_declared {
        return Ok(decision);
    }

    let restart = DeployCommand::RestartProcess { env, process: process.clone(), ports: ports.clone() };
    let restarted = dispatch(state, &Command::Deploy(restart), context)?;
    decision.events.extend(restarted.events);
    decision.done = crate::requests::Done { summary: decision.done.summary, ..restarted.done };
    Ok(decision)
}

/// Takes an adopted volume away from its process.
fn undo(
    state: &State,
    env: EnvId,
    name: &Name,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let record = find_env(state, env)?;
    let adopted = record.data.of_volume(name).ok_or_else(|| missing(format!("an adopted volume {name}")))?;

    // Its instances cannot go on without the volume, so they stop before others replace them.
    let mut events = vec![event(env, DataChange::Undone(name.clone()))];
    for (id, instance) in state.instances_of(env) {
        let has_volume = state.volumes.of_instance(id).any(|(_, volume)| volume.name == *name);
        if has_volume && instance.is_live() {
            events.push(Event::InstanceDraining { instance: id });
            events.push(Event::InstanceReleased { instance: id, forced: true });
        }
    }

    let data = &adopted.data;
    let process = adopted.process_in(&target(state, env)?.manifest).unwrap_or(&adopted.process);
    let summary = format!(
        "{process} goes on without volume {name}, which keeps its data; {data} is disposable from now on. The way back \
         is: holdfast volumes attach {name} --process {process} --path {}",
        quoted(&data.paths()[0])
    );
    let after = applied(state, &events, context);
    Ok(with_restart(&after, env, process, done(events, summary), ports, context)?.with_env(record.app, env))
}

/// Gives a process the volume of an undone adoption again. What it has written since stays in its kept layer.
fn redo(
    state: &State,
    env: EnvId,
    name: &Name,
    ports: &Ports,
    context: &Context,
) -> Result<Decision, Rejection> {
    let record = find_env(state, env)?;
    let undone = record.data.undone.iter().find(|undone| undone.volume.name == *name);
    let undone = undone.ok_or_else(|| missing(format!("an adopted volume {name}")))?;
    let process = undone.process_in(&target(state, env)?.manifest).unwrap_or(&undone.process);
    if !undone.volume.is_shared() && state.scale_of(record).get(process).is_some_and(|count| *count > 1) {
        return Err(
            DataRefusal::WouldSplit { process: process.clone(), data: undone.data.to_string() }.into()
        );
    }

    let adopted =
        AdoptedVolume { sources: Vec::new(), unfilled: None, is_left_behind: false, ..undone.clone() };
    let events = vec![event(env, DataChange::Adopted(Box::new(adopted)))];
    let after = applied(state, &events, context);
    if target(&after, env)?.declared_volume(name).is_none() {
        return Err(conflict(
            undone.data.to_string(),
            "otherwise declared in the manifest",
            "get this volume",
        ));
    }

    let summary = describe_adoptions(&events).join("; ");
    Ok(with_restart(&after, env, process, done(events, summary), ports, context)?.with_env(record.app, env))
}

/// Gives up the instances of a process on an offline node, and frees it of the uploads there.
fn leave_behind(state: &State, env: EnvId, process: &Name) -> Result<Decision, Rejection> {
    let manifest = &target(state, env)?.manifest;
    let Some(names) = state.only_uploads_of(env, manifest, process) else { return Ok(Decision::default()) };

    let mut events = Vec::new();
    for name in &names {
        let Some((_, volume)) = state.volumes.named(env, name, 0) else { continue };
        if state.is_reachable(volume.node) {
            return Err(conflict(format!("volume {name}"), "on a node that has returned", "be left behind"));
        }
        events.push(event(env, DataChange::LeftBehind(name.clone())));
    }
    for (id, instance) in state.replicas_of(env) {
        if instance.process == *process && instance.is_live() && !state.is_reachable(instance.node) {
            events.push(Event::InstanceLost { instance: id });
        }
    }
    Ok(done(events, "left behind"))
}

/// Rejects events that would split data outside of volumes, or move its instance away from it.
pub(crate) fn check(state: &State, events: &[Event], context: &Context) -> Result<(), Rejection> {
    for event in events {
        match event {
            Event::ScaleSet { env, process, replicas: 2.. } => check_scaling(state, *env, process, context)?,
            Event::Volume(VolumeEvent::MoveTargetCreated { restore, .. }) => {
                check_move(state, restore.env, &restore.name, context)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_scaling(state: &State, env: EnvId, process: &Name, context: &Context) -> Result<(), Rejection> {
    let release = target(state, env)?;
    let has_several = state.scale_of(&state.envs[&env]).get(process).is_some_and(|count| *count > 1);
    if has_several {
        return Ok(());
    }

    for holder in (Adopter { state, release, process }).holders(context.now) {
        let databases: Vec<_> = holder.data.iter().filter(|data| data.kind == DataKind::Database).collect();
        if holder.is_present && !databases.is_empty() {
            return Err(DataRefusal::WouldSplit { process: process.clone(), data: listed(databases) }.into());
        }
    }
    Ok(())
}

fn check_move(state: &State, env: EnvId, volume: &Name, context: &Context) -> Result<(), Rejection> {
    let Ok(release) = target(state, env) else { return Ok(()) };
    for process in release.manifest.processes.keys() {
        // An environment that may sleep moves as a whole.
        let is_moved = release.manifest.sleeps()
            || release.manifest.mounts_of(process).any(|(declared, _)| declared.name == *volume);
        let holders = Adopter { state, release, process }.holders(context.now);
        if is_moved && let Some(holder) = holders.iter().find(|holder| holder.is_present) {
            return Err(DataRefusal::WouldStayBehind {
                process: process.clone(),
                data: listed(&holder.data),
            }
            .into());
        }
    }
    Ok(())
}
