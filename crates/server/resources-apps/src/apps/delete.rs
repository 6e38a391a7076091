//! Deletes apps and environments with everything in them. Guarded, unless it is a preview, or nothing runs, is routed, is
//! stored, or is being deployed. Volumes are deleted too, and their backups stay. All but previews are kept for an undelete.
//!
//! The command has the content that was confirmed, and the sequencer compares it with the current one, so that a deploy
//! between confirmation and decision is not lost.

use super::deleted_volumes;
use crate::keeping::{Choice, Keeping, after_retention};
use holdfast_api::{ActRequest, Code};
use holdfast_domain::{AppCommand, Command, Content, State, state::Environment, undelete::KeptId};
use holdfast_server_http::{
    ActionPreview, Caller, Confirm, GuardedAction, Permission, Result, Write, bound,
    lookup::{AppRef, EnvironmentRef},
    proof, refused,
};
use holdfast_types::{EnvId, Name, limits, wait::counted};
use std::sync::Arc;

type Environments = Vec<(EnvId, Arc<Environment>)>;

/// `POST …/apps/{app}/delete`
pub(crate) async fn app(write: Write<ActRequest>, app: AppRef) -> Result<GuardedAction> {
    let state = &write.state;
    let AppRef { id, name, .. } = app;
    let envs: Environments = state
        .env_names
        .iter()
        .filter(|((app_id, _), _)| *app_id == id)
        .filter_map(|(_, env)| Some((*env, state.envs.get(env)?.clone())))
        .collect();
    let shown = Content::of_app(state, id);
    let keeping = choose_keeping(&write, &envs);

    let allowed = check_volumes(state, &write.caller, &envs)
        .and_then(|()| check_size(state, &name, &envs))
        .and_then(|()| keeping.check(&write.http, state, &write.caller));
    let mut preview = preview_deletion(&write, &envs, &shown, &keeping);
    preview.will.push(format!("The name {name} can be used again."));
    keeping.explain(state, name.as_str(), &mut preview);
    let explained = allowed.map(|()| preview);

    let confirm = if envs.is_empty() { Confirm::Never } else { Confirm::Always };
    Ok(GuardedAction::with(confirm, format!("apps delete {name}"), explained, move |confirmed| {
        keeping.command(Command::App(AppCommand::Delete { app: id, shown, confirmed }))
    }))
}

fn choose_keeping(write: &Write<ActRequest>, envs: &Environments) -> Keeping {
    let ids = envs.iter().map(|(id, _)| KeptId::Env(*id)).collect();
    let choice = if write.body.purge { Choice::Purge } else { Choice::Keep };
    Keeping::new(&write.http, &write.state, ids, choice)
}

/// A service principal deletes volumes only with the scope for that, also if they go with their environment.
fn check_volumes(state: &State, caller: &Caller, envs: &Environments) -> Result<()> {
    if envs.iter().all(|(env, _)| state.guarded_volumes(*env).is_empty()) {
        return Ok(());
    }
    caller.must_have_scope_of(state, "volumes delete")
}

/// Fails if one command cannot delete so much.
fn check_size(state: &State, app: &Name, envs: &Environments) -> Result<()> {
    // One more for the app itself.
    let events = holdfast_domain::deletion_events(state, envs.iter().map(|(env, _)| *env)) + 1;
    let max = limits::COMMAND_EVENTS;
    if events <= max {
        return Ok(());
    }

    let Some(first) = envs.iter().map(|(_, env)| &env.name).min() else { return Ok(()) };
    let detail = format!(
        "deleting {app} with its {} environments requires {events} events (maximum {max} per action)",
        envs.len()
    );
    let hint = format!("delete some of its environments first: holdfast envs delete {first} --app {app}");
    Err(refused(Code::TooMany, detail).with_hint(hint))
}

/// `POST …/envs/{env}/delete`: describes the deletion of an environment, and runs it once the user has confirmed.
pub(crate) async fn environment(write: Write<ActRequest>, env: EnvironmentRef) -> Result<GuardedAction> {
    let state = &write.state;
    let EnvironmentRef { id, app, record, .. } = env;
    if !state.is_preview(id) {
        // Only previews may be deleted without the permission for guarded actions.
        let guarded_caller = Caller { permission: Permission::Guarded, ..write.caller };
        guarded_caller.must_reach(state, state.env_scope(id))?;
    }

    let shown = Content::of_env(state, id);
    let label = state.env_label(id);
    let what_stays = format!("The app {app} stays, and the name {} can be used again.", record.name);
    let envs = vec![(id, record)];
    // `keeping` decides whether the environment is kept for a later undelete, or purged at once.
    let keeping = choose_keeping(&write, &envs);

    let checks = check_volumes(state, &write.caller, &envs)
        .and_then(|()| keeping.check(&write.http, state, &write.caller));
    let mut preview = preview_deletion(&write, &envs, &shown, &keeping);
    preview.will.push(what_stays);
    keeping.explain(state, &label, &mut preview);
    let preview_or_refusal = checks.map(|()| preview);

    // `preview_or_refusal` is used only if the action asks for a confirmation. A purge of an idle environment therefore
    // asks for one too, so that its checks take effect.
    let is_harmless = state.is_preview(id) || (state.is_idle(id) && !keeping.purges());
    let confirm = if is_harmless { Confirm::Never } else { Confirm::Always };
    Ok(GuardedAction::with(confirm, format!("envs delete {label}"), preview_or_refusal, move |confirmed| {
        keeping.command(Command::App(AppCommand::DeleteEnvironment { env: id, shown, confirmed }))
    }))
}

/// Describes the deletion of these environments for the user who has to confirm it.
fn preview_deletion(
    write: &Write<ActRequest>,
    envs: &Environments,
    content: &Content,
    keeping: &Keeping,
) -> ActionPreview {
    let state = &write.state;
    let mut will = Vec::new();
    let mut irreversible = Vec::new();
    for (id, env) in envs {
        describe_effects(state, *id, env, &mut will);

        let label = state.env_label(*id);
        let secrets = state.secrets.bundles.get(id).and_then(|bundle| bundle.current());
        let releases = counted(env.releases.len(), "release");
        let contents = match secrets.map_or(0, |current| current.values.len()) {
            0 => releases,
            count => format!("{releases}, and its variables and secrets ({count})"),
        };
        let loss = format!("{label} loses {contents}. To get it back, you have to deploy it again.");
        let can_be_undeleted = keeping.keeps(KeptId::Env(*id));
        irreversible.push(if can_be_undeleted { after_retention(&loss) } else { loss });

        if state.is_preview(*id) && state.volumes.of_env(*id).next().is_some() {
            irreversible.push(format!(
                "{label} is a preview, so its volumes are lost with their snapshots and backups."
            ));
        }
    }

    let labels: Vec<String> = envs.iter().map(|(id, _)| state.env_label(*id)).collect();
    let scope = if labels.is_empty() {
        "The app has no environment.".to_owned()
    } else {
        format!("Nothing outside {} is affected.", labels.join(", "))
    };
    let mut preview = ActionPreview {
        will,
        touches: vec![scope],
        irreversible,
        invariants: vec![
            proof("append_only", "the history stays in the log: holdfast events"),
            proof(
                "route_is_never_crossed",
                "edges route a name only to the environment that owns it, or close the connection",
            ),
        ],
        state: bound(content),
        ..ActionPreview::default()
    };

    let volumes: Vec<_> = envs.iter().flat_map(|(id, _)| state.guarded_volumes(*id)).collect();
    let last_copies = deleted_volumes::standbys_of_failed_primaries(&write.http, state, &volumes);
    deleted_volumes::explain(&volumes, &last_copies, keeping, &mut preview);

    // A purge also removes the volumes that were deleted earlier and are kept for an undelete.
    if keeping.purges() {
        let deleted_earlier: Vec<_> = envs
            .iter()
            .flat_map(|(id, _)| state.volumes.of_env(*id))
            .filter(|(_, volume)| volume.is_kept())
            .map(|(id, volume)| (id, volume.as_ref()))
            .collect();
        deleted_volumes::explain_purge(&deleted_earlier, &mut preview);
    }
    preview
}

/// Adds a sentence for each thing that ends with an environment: instances, volumes, a deploy, routes and backups.
fn describe_effects(state: &State, id: EnvId, env: &Environment, will: &mut Vec<String>) {
    let label = state.env_label(id);
    let instances = counted(state.wanted(env).values().sum::<u32>(), "instance");
    let volume_count = state.volumes.of_env(id).filter(|(_, volume)| volume.is_current()).count();
    will.push(match volume_count {
        0 => format!("This deletes {label} with {instances}."),
        volumes => format!("This deletes {label} with {instances} and {}.", counted(volumes, "volume")),
    });

    // A restore or a move leaves volumes beside the current ones: the one that it is filling, or the one that it has replaced.
    let mut extra_count = 0;
    for (_, volume) in state.guarded_volumes(id) {
        if volume.is_standby() {
            will.push(format!("It also deletes the standby of {}.", volume.short_name()));
        } else if volume.is_former_primary() {
            will.push(format!("It also deletes a former primary of {}.", volume.short_name()));
        } else if !volume.is_current() {
            extra_count += 1;
        }
    }
    if extra_count > 0 {
        will.push(format!(
            "It also deletes {} from a restore or a move.",
            counted(extra_count, "extra volume")
        ));
    }
    if env.rolling.is_some() {
        will.push(format!("The deploy of {label} that is in progress will fail."));
    }

    let routes: Vec<String> = state.routes_of(id).map(|(_, route)| route.matches.to_string()).collect();
    if !routes.is_empty() {
        let routes = routes.join(" and ");
        will.push(format!("{routes} will stop answering, and open connections will be closed."));
    }

    let has_backups = state.volumes.of_env(id).any(|(_, volume)| !volume.report.backups.is_empty());
    if has_backups && state.is_preview(id) {
        will.push(format!(
            "The backups of {label} are removed from the store. If another environment has restored a volume from \
             them, they stay until that volume has a proven backup of its own."
        ));
    } else if has_backups {
        will.push(format!(
            "The backups of {label} stay, and an operator can restore them. Find them with: holdfast volumes list --all"
        ));
    }
}
