//! The operator's requirement of microVMs, and the volumes that guests have written.
//!
//! An instance gets its runtime when it is allocated, and keeps it: a requirement changes no instance that exists.
//!
//! Invariant `hosts_mount_no_guest_data` is the agent's, by a mark on the volume. The log knows only what was reported,
//! and uses that to refuse early, before a microVM is stopped for a container that would not start.

use crate::{
    decide::{Context, Decision, Rejection, conflict, done},
    event::{Actor, Envelope, Event},
    short_list::listed,
    state::{Environment, State, Volume},
};
use holdfast_types::{
    EnvId, EventId, Name, OrgId,
    manifest::{EnvLabel, Manifest, ValidationError},
    microvm::MicroVm,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Requires microVMs of an org or an environment, or clears that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MicrovmCommand {
    pub org: OrgId,
    /// The environment, which need not exist; none for the whole org.
    pub env: Option<EnvLabel>,
    /// The requirement that holds from now on.
    pub required: Option<MicroVm>,
}

/// A requirement of microVMs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirement {
    /// Every new instance runs in such a microVM.
    pub microvm: MicroVm,
    /// The event that set it.
    pub since: EventId,
}

/// The rule that forbids a requirement.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MicrovmRefusal {
    #[error("only an operator of the cluster may {0}")]
    NotOperator(&'static str),
    #[error(
        "{env} has the shared volume {volume}, which a microVM cannot mount; detach it first: holdfast volumes detach {volume}"
    )]
    SharedVolume { env: String, volume: Name },
}

/// Rejects an actor who does not operate the cluster: a guest threatens the host, which other orgs use too.
pub(crate) fn check_operator(state: &State, actor: Actor, action: &'static str) -> Result<(), Rejection> {
    if actor == Actor::System || state.operates_cluster(actor) {
        Ok(())
    } else {
        Err(MicrovmRefusal::NotOperator(action).into())
    }
}

/// Decides a change of a requirement. No environment under one deploys a shared volume.
pub(crate) fn decide(
    state: &State,
    command: &MicrovmCommand,
    context: &Context,
) -> Result<Decision, Rejection> {
    let MicrovmCommand { org, env, required } = command.clone();
    state.check_org_exists(org)?;
    check_operator(state, context.actor, "change where microVMs are required")?;

    let summary = summary(state, command);
    let current = state.microvms.get(&(org, env.clone())).map(|requirement| requirement.microvm);
    if current == required {
        return Ok(done(Vec::new(), summary));
    }

    if required.is_some() {
        check_no_shared_volumes(state, org, env.as_ref())?;
    }
    Ok(done(vec![Event::MicrovmsSet { org, env, required }], summary))
}

fn check_no_shared_volumes(
    state: &State,
    org: OrgId,
    scope: Option<&EnvLabel>,
) -> Result<(), MicrovmRefusal> {
    for (id, env) in envs_in(state, org, scope) {
        // Where nothing serves, a run gets the release that was tried last.
        for deploy in [env.serving.or(env.latest), env.rolling] {
            let Some(release) = state.release_of(deploy) else { continue };
            if let Some(shared) = release.manifest.volumes.iter().find(|volume| volume.is_shared()) {
                return Err(MicrovmRefusal::SharedVolume {
                    env: state.env_label(id),
                    volume: shared.name.clone(),
                });
            }
        }
    }
    Ok(())
}

/// What holds for the scope after a command. It shows a misspelled name, for which the requirement would protect nothing.
fn summary(state: &State, MicrovmCommand { org, env, required }: &MicrovmCommand) -> String {
    let scope = match env {
        None => format!("org {}", state.orgs[org].name),
        Some(label) if envs_in(state, *org, Some(label)).is_empty() => {
            format!("{label}, which does not exist yet,")
        }
        Some(label) => label.to_string(),
    };

    // An environment is also under the requirement of its org, and the stricter one holds.
    let mut microvms = Vec::from_iter(*required);
    if env.is_some()
        && let Some(of_org) = state.microvms.get(&(*org, None))
    {
        microvms.push(of_org.microvm);
    }
    match microvms.iter().map(|microvm| microvm.allow_emulation).min() {
        Some(true) => format!("{scope} must use microVMs, which may be emulated"),
        Some(false) => format!("{scope} must use microVMs with KVM"),
        None => format!("{scope} has no requirement of microVMs"),
    }
}

/// Rejects a manifest that cannot be deployed to an environment because of the runtimes of its instances.
pub(crate) fn check_deploy(
    state: &State,
    org: OrgId,
    env: &Name,
    manifest: &Manifest,
) -> Result<(), ValidationError> {
    let required = state.required_microvm_in(org, EnvLabel { app: manifest.app.clone(), env: env.clone() });
    let app = state.app_names.get(&(org, manifest.app.clone()));
    let id = app.and_then(|app| state.env_names.get(&(*app, env.clone()))).copied();
    let counts = state.replicas(id.and_then(|id| state.envs.get(&id)).map(Arc::as_ref), manifest);

    for (index, declared) in manifest.volumes.iter().enumerate() {
        if required.is_some() && declared.is_shared() {
            let problem = "an operator requires microVMs here, and a microVM cannot share a volume; give each process a \
                           volume of its own with process and path";
            return Err(ValidationError {
                path: format!("volumes[{index}].mounts"),
                problem: problem.to_owned(),
            });
        }

        let Some(id) = id else { continue };
        for replica in 0..declared.count(&counts) {
            let Some((_, volume)) = state.volumes.named(id, &declared.name, replica) else { continue };
            for (user, _) in declared.users() {
                check_mount(state, manifest, user, volume)?;
            }
        }
    }
    Ok(())
}

/// Rejects a container of a process or a task for a volume that a guest has written.
pub(crate) fn check_mount(
    state: &State,
    manifest: &Manifest,
    user: &Name,
    volume: &Volume,
) -> Result<(), ValidationError> {
    if !volume.needs_trust() {
        return Ok(());
    }
    let required = state.required_microvm(volume.env);
    if manifest.workload(user).is_some_and(|workload| workload.microvm(required).is_some()) {
        return Ok(());
    }

    let name = volume.short_name();
    let problem = format!(
        "volume {name} has been written by a microVM, so the host does not mount it for a container; use runtime = \
         \"microvm\", or have an operator restore a snapshot from before, or run holdfast volumes trust {name}"
    );
    Err(ValidationError { path: format!("{}.runtime", manifest.workload_path(user)), problem })
}

/// Rejects an allocation that was planned before a requirement. Only planners know which nodes run microVMs.
pub(crate) fn check_planned(state: &State, events: &[Event], context: &Context) -> Result<(), Rejection> {
    let Some(planned) = context.cause else { return Ok(()) };
    for event in events {
        if let Event::InstanceAllocated { env, .. } = event
            && state.requirements_of(*env).any(|requirement| requirement.since > planned)
        {
            return Err(conflict("the placement", "older than a requirement of microVMs", "be used"));
        }
    }
    Ok(())
}

/// One environment of an org with the previews of its pull requests, or all, also deleted ones whose instances still stop.
fn envs_in<'a>(state: &'a State, org: OrgId, scope: Option<&EnvLabel>) -> Vec<(EnvId, &'a Environment)> {
    let mut envs = Vec::new();
    for (id, env) in &state.envs {
        let Some(app) = state.apps.get(&env.app).filter(|app| app.org == org) else { continue };
        if scope.is_none_or(|label| label.app == app.name && names_of(env).any(|name| *name == label.env)) {
            envs.push((*id, env.as_ref()));
        }
    }
    envs
}

/// The names whose requirements hold for an environment.
fn names_of(env: &Environment) -> impl Iterator<Item = &Name> {
    std::iter::once(&env.name).chain(&env.parent)
}

/// The instances of one environment of an org, or of all, that were placed before its requirement and do not meet it.
pub fn placed_before(state: &State, org: OrgId, scope: Option<&EnvLabel>) -> Option<String> {
    if state.microvms.is_empty() {
        return None;
    }

    let kinds = [(None, "in containers"), (Some(MicroVm { allow_emulation: true }), "that may be emulated")];
    let mut texts = Vec::new();
    for (id, _) in envs_in(state, org, scope) {
        let Some(required) = state.required_microvm(id) else { continue };
        for (microvm, kind) in kinds {
            if microvm == Some(required) {
                continue;
            }
            let count = state
                .instances_of(id)
                .filter(|(_, instance)| instance.holds_memory() && instance.microvm == microvm)
                .count();
            if count > 0 {
                texts.push(format!("{} has {count} {kind}", state.env_label(id)));
            }
        }
    }
    listed(texts.into_iter())
}

/// [`placed_before`] as a warning, with the way on.
pub fn placed_before_warning(state: &State, org: OrgId, scope: Option<&EnvLabel>) -> Option<String> {
    let placed = placed_before(state, org, scope)?;
    Some(format!(
        "instances from before the requirement of microVMs still run: {placed}; replace them with holdfast restart"
    ))
}

/// What an operator has to know after a change of a requirement.
pub fn warnings(state: &State, org: OrgId, scope: Option<&EnvLabel>) -> Vec<String> {
    let stuck = envs_in(state, org, scope).into_iter().filter_map(|(id, env)| {
        let release = state.release_of(env.target())?;
        check_deploy(state, org, &env.name, &release.manifest).is_err().then(|| state.env_label(id))
    });
    let stuck = listed(stuck).map(|envs| {
        format!(
            "volumes that a microVM has written get no new instance in {envs}; declare runtime = \"microvm\" there, \
             or run holdfast volumes trust NAME"
        )
    });
    placed_before_warning(state, org, scope).into_iter().chain(stuck).collect()
}

/// The stricter one of an org's and an environment's.
fn strictest(requirements: impl Iterator<Item = Requirement>) -> Option<MicroVm> {
    requirements.map(|requirement| requirement.microvm).min_by_key(|microvm| microvm.allow_emulation)
}

impl State {
    /// What operators require of the new instances of an environment.
    pub fn required_microvm(&self, env: EnvId) -> Option<MicroVm> {
        strictest(self.requirements_of(env))
    }

    /// The same for an environment that may not exist yet.
    pub fn required_microvm_in(&self, org: OrgId, env: EnvLabel) -> Option<MicroVm> {
        match self.env_of(org, &env) {
            Some(id) => self.required_microvm(id),
            None => strictest(self.requirements_in(org, env)),
        }
    }

    fn requirements_in(&self, org: OrgId, env: EnvLabel) -> impl Iterator<Item = Requirement> {
        [None, Some(env)].into_iter().filter_map(move |env| self.microvms.get(&(org, env)).copied())
    }

    fn requirements_of(&self, env: EnvId) -> impl Iterator<Item = Requirement> {
        // Planners ask often, and most clusters have none.
        let env = if self.microvms.is_empty() { None } else { self.envs.get(&env) };
        let owned = env.and_then(|env| Some((self.apps.get(&env.app)?, env)));
        owned.into_iter().flat_map(move |(app, env)| {
            let labels = names_of(env).map(|name| EnvLabel { app: app.name.clone(), env: name.clone() });
            labels.flat_map(move |label| self.requirements_in(app.org, label))
        })
    }

    /// Notes that a preview is for a pull request to the branch that `parent` follows.
    pub(crate) fn set_parent(&mut self, envelope: &Envelope, preview: EnvId, parent: EnvId) {
        let name = self.envs.get(&parent).map(|parent| parent.name.clone());
        if self.envs.get(&preview).is_some_and(|env| env.parent != name) {
            self.with_env(preview, envelope, |env| env.parent = name);
            self.touch_volumes_of(envelope, preview);
        }
    }

    pub(crate) fn apply_microvms(
        &mut self,
        envelope: &Envelope,
        (org, scope): (OrgId, Option<EnvLabel>),
        required: Option<MicroVm>,
    ) {
        let Some(record) = self.orgs.get_mut(&org) else { return };
        record.sequence = envelope.sequence;

        let envs: Vec<EnvId> = envs_in(self, org, scope.as_ref()).into_iter().map(|(id, _)| id).collect();
        match required {
            Some(microvm) => self.microvms.insert((org, scope), Requirement { microvm, since: envelope.id }),
            None => self.microvms.remove(&(org, scope)),
        };
        for env in envs {
            self.touch_env(env, envelope);
            // The plan of a volume has the requirement.
            self.touch_volumes_of(envelope, env);
        }
    }
}
