//! The one rule for who sees what an environment sees.
//!
//! An instance reads its secrets, its image and the namespaces of configuration that its release binds. A command in the
//! instance reads them too, and so may a connection to a port that it opens only on its own `localhost`. Its volumes are no
//! different: it may run a file that was copied or restored into one, and may have written there what it has read.
//!
//! Invariant `no_indirect_access`: a caller who may not read one of those runs no code and reads no data there. Each operation
//! declares its [`Exposure`], and that decides which function of this file checks it. Handlers do not.

use crate::{
    caller::Caller,
    extract::PathParams,
    image_access,
    lookup::{EnvironmentRef, FromPath as _},
    permissions::Permission,
    response::{Result, missing, refused},
    state::Http,
};
use futures_util::future::BoxFuture;
use holdfast_api::{Code, operation::Exposure};
use holdfast_domain::{
    Command, DeployCommand, State,
    adopted_data::DataCommand,
    git::{GitCommand, GitStep},
    previews::PreviewCommand,
    runs::{Cause, RunCommand},
    secrets::SecretsCommand,
    state::Release,
    undelete::{KeptId, UndeleteCommand},
    volumes::{VolumeCommand, VolumeNames},
};
use holdfast_types::{
    EnvId, Name, NamespacePath, OrgId, ReleaseId, VolumeId,
    image::Pins,
    manifest::{EnvLabel, Manifest},
    plan::PinnedImage,
    run::RunVolumes,
};
use std::{collections::BTreeSet, sync::Arc};

/// The way in which a caller gets at an environment.
enum Through<'a> {
    /// Variables, secrets or the steps of a build. A variable such as `NODE_OPTIONS` can make a program run other code, and a
    /// build gets the secrets.
    Inputs,
    /// A command or a connection in an instance of this release.
    Instance(&'a Release),
    /// The files of the volume with this name.
    Volume(&'a Name),
    /// A release, whose programs run beside the present one, and get the volumes that it declares.
    Deploy(NextRelease<'a>),
}

/// A release that a command deploys.
struct NextRelease<'a> {
    manifest: &'a Manifest,
    images: &'a Pins,
    volume_names: VolumeNames,
    /// The images that no operator has chosen.
    developer_images: Vec<PinnedImage>,
    /// The present release, if the new one may have taken over its images without the caller having pulled them.
    keeps_images_of: Option<&'a Release>,
}

/// An environment that a request gets at, and how.
struct Target<'a> {
    env: EnvId,
    through: Through<'a>,
}

/// Checks an operation with [`Exposure::Volume`]. What the path does not name is left to the handler's error.
///
/// # Errors
/// `forbidden` if the caller lacks the permission for `exec`, a role on a namespace, or access to an image.
/// `image_unavailable` if the registry of an image that an operator chose does not answer.
pub(crate) async fn check_volume(http: &Http, caller: &Caller, path: &PathParams) -> Result<()> {
    let state = http.core.state();
    let Ok(env) = EnvironmentRef::find(&state, caller, path) else { return Ok(()) };
    let text = &path["volume"];

    if let Some(volume) = text.parse::<VolumeId>().ok().and_then(|id| state.volumes.get(id)) {
        // The volume of a deleted environment is reached through another one, and may be restored into that.
        if volume.env != env.id && caller.reaches(&state, state.env_scope(volume.env)) {
            check(http, caller, Target { env: volume.env, through: Through::Volume(&volume.name) }).await?;
        }
        return check(http, caller, Target { env: env.id, through: Through::Volume(&volume.name) }).await;
    }

    let without_replica = text.split_once('.').map_or(text, |(name, _)| name);
    let Ok(name) = without_replica.parse() else { return Ok(()) };
    check(http, caller, Target { env: env.id, through: Through::Volume(&name) }).await
}

/// Checks an operation with [`Exposure::Session`], once the instance and so its release are known.
///
/// # Errors
/// As for a volume.
pub async fn check_session(http: &Http, caller: &Caller, release: &Release) -> Result<()> {
    check(http, caller, Target { env: release.env, through: Through::Instance(release) }).await
}

/// Checks a command of a user, a token or a push before it is decided or planned.
///
/// # Errors
/// As for a volume; `internal` if the command needs a check although its operation declares [`Exposure::Nothing`].
pub fn check_command<'a>(
    http: &'a Http,
    caller: &'a Caller,
    command: &'a Command,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let state = http.core.state();
        let mut targets = Targets { state: &state, caller, found: Vec::new() };
        targets.add_command(command);

        if caller.exposure == Exposure::Nothing && !targets.found.is_empty() {
            tracing::error!(
                "an operation runs code or reads data in an environment, and does not declare that"
            );
            return Err(refused(Code::Internal, "this operation is declared wrongly; please report that"));
        }
        for target in targets.found {
            check(http, caller, target).await?;
        }
        Ok(())
    })
}

/// Checks a plan that compares values with the secrets of an environment, as its apply would be checked.
///
/// # Errors
/// `forbidden`, with the role that is missing.
pub fn check_inputs(state: &State, caller: &Caller, env: EnvId) -> Result<()> {
    let Some(org) = state.org_of(env) else { return Ok(()) };
    for path in state.closed_namespaces(caller.actor(), env) {
        check_namespace(state, caller, org, &path)?;
    }
    Ok(())
}

/// Whether an operation with [`Exposure::Files`] may show the files that a release mounts. Access to its images does not
/// count, because a caller who may deploy could give the same files to another image.
pub fn may_read_files(state: &State, caller: &Caller, release: &Release) -> bool {
    let may_exec =
        state.env_scope(release.env).is_some_and(|scope| caller.may(state, Permission::Exec, &scope));
    may_exec && check_namespaces(state, caller, release).is_ok()
}

/// Whether a caller gets the logs of an environment as they are, because a command there would show its secrets anyway.
pub fn may_read_secrets_in_logs(state: &State, caller: &Caller, env: EnvId) -> bool {
    let may_exec = state.env_scope(env).is_some_and(|scope| caller.may(state, Permission::Exec, &scope));
    may_exec && check_inputs(state, caller, env).is_ok()
}

async fn check(http: &Http, caller: &Caller, Target { env, through }: Target<'_>) -> Result<()> {
    let state = http.core.state();
    // The volumes of a purged environment have no instances, and their handlers have checked the caller's role.
    let Some((org, scope)) = state.org_of(env).zip(state.env_scope(env)) else { return Ok(()) };

    match through {
        Through::Inputs => check_inputs(&state, caller, env),
        Through::Instance(release) => {
            caller.must(&state, Permission::Exec, &scope)?;
            check_namespaces(&state, caller, release)?;
            image_access::check_release(http, caller, org, release).await
        }
        Through::Volume(name) => {
            caller.must(&state, Permission::Exec, &scope)?;
            for release in releases_with_volume(&state, env, name) {
                check_namespaces(&state, caller, &release)?;
                let images = image_access::release_images_mounting(&release, name);
                image_access::check_images(http, caller, org, &release, images).await?;
            }
            Ok(())
        }
        Through::Deploy(next) => check_deploy(http, caller, org, env, &next).await,
    }
}

/// Fails if a release would give the caller's programs an environment, a volume or an image that is closed to the caller. They
/// would read the volume's files, and the release that serves would get the files that they write if the deploy fails.
async fn check_deploy(
    http: &Http,
    caller: &Caller,
    org: OrgId,
    env: EnvId,
    next: &NextRelease<'_>,
) -> Result<()> {
    let state = http.core.state();
    let NextRelease { manifest, images, volume_names, developer_images, keeps_images_of } = next;

    // Its programs get the secrets, and reach the instances and databases of the release that still serves.
    check_inputs(&state, caller, env)?;

    if let Some(present) = keeps_images_of {
        let mut retained_images: BTreeSet<_> = present.images.all().map(|image| &image.pinned).collect();
        retained_images.retain(|old| images.all().any(|new| new.pinned == **old));
        image_access::check_images(http, caller, org, present, retained_images).await?;
    }

    for volume in &manifest.volumes {
        for release in releases_with_volume(&state, env, volume_names.current_name(&volume.name)) {
            check_namespaces(&state, caller, &release)?;
        }
    }
    image_access::check_manifest(http, caller, env, manifest, images, volume_names).await?;
    image_access::check_fallback(http, env, manifest, images, volume_names, developer_images).await
}

fn check_namespaces(state: &State, caller: &Caller, release: &Release) -> Result<()> {
    let org = state.org_of(release.env).ok_or_else(|| missing("the org"))?;
    for path in &release.manifest.config.namespaces {
        check_namespace(state, caller, org, path)?;
    }
    Ok(())
}

fn check_namespace(state: &State, caller: &Caller, org: OrgId, path: &NamespacePath) -> Result<()> {
    if state.may_read_namespace(caller.actor(), org, path) {
        return Ok(());
    }
    let scope = state.named_namespace_scope(org, path).ok_or_else(|| missing("the org"))?;
    caller.must(state, Permission::Read, &scope).map_err(|mut error| {
        error.problem.detail =
            format!("the environment reads the configuration {path}, so {}", error.problem.detail);
        error
    })
}

/// The release that had a volume last, and those that have it or get it back: the one that serves and the one under way.
fn releases_with_volume(state: &State, env: EnvId, name: &Name) -> Vec<Arc<Release>> {
    let Some(env) = state.envs.get(&env) else { return Vec::new() };
    let last = env.volume_releases.get(name).and_then(|id| state.releases.get(id));

    let mut releases: Vec<Arc<Release>> = Vec::new();
    for candidate in [last, state.release_of(env.serving), state.release_of(env.rolling)] {
        let Some(release) = candidate else { continue };
        let has_volume = release.declared_volume(name).is_some();
        if has_volume && releases.iter().all(|other| other.number != release.number) {
            releases.push(Arc::clone(release));
        }
    }
    releases
}

/// Collects what a command gets at. A new kind of command does not compile until it is listed here.
struct Targets<'a> {
    state: &'a State,
    caller: &'a Caller,
    found: Vec<Target<'a>>,
}

impl<'a> Targets<'a> {
    fn add(&mut self, env: EnvId, through: Through<'a>) {
        self.found.push(Target { env, through });
    }

    /// An environment that does not exist yet has nothing to see.
    fn add_inputs_by_name(&mut self, org: OrgId, label: &EnvLabel) {
        if let Some(env) = self.state.env_of(org, label) {
            self.add(env, Through::Inputs);
        }
    }

    /// Collects the environments in which a command would run the caller's code or let the caller read data. The
    /// caller's access to each of them is checked afterwards.
    fn add_command(&mut self, command: &'a Command) {
        match command {
            Command::Deploy(command) => self.add_deploy(command),
            Command::Git(command) => self.add_git(command),
            Command::Run(command) => self.add_run(command),
            Command::Secrets(command) => self.add_secrets(command),
            Command::Undelete(command) => self.add_undelete(command),
            Command::Volume(command) => self.add_volume(command),

            Command::FromProject { apply, .. }
            | Command::Preview(PreviewCommand::Apply { apply, .. })
            | Command::Data(DataCommand::Apply { apply, .. }) => self.add_command(apply),

            // These run no code of the caller in an environment, and read no data there.
            Command::Preview(PreviewCommand::Age { .. })
            | Command::Access(_)
            | Command::App(_)
            | Command::Backup(_)
            | Command::Cap(_)
            | Command::Certificate(_)
            | Command::Cluster(_)
            | Command::Config(_)
            | Command::Data(_)
            | Command::Domain(_)
            | Command::Grant(_)
            | Command::Image(_)
            | Command::Incident(_)
            | Command::Instance(_)
            | Command::Maintenance(_)
            | Command::Microvm(_)
            | Command::Node(_)
            | Command::Overlay(_)
            | Command::Quota(_)
            | Command::Registry(_)
            | Command::Request(_)
            | Command::Scheduler(_)
            | Command::SecondFactor(_)
            | Command::Token(_)
            | Command::Upgrade(_)
            | Command::User(_)
            | Command::Webhook(_) => {}
        }
    }

    /// Collects the environment that a deploy or a rollback targets, together with the release that would run there.
    fn add_deploy(&mut self, command: &'a DeployCommand) {
        let state = self.state;
        match command {
            DeployCommand::Apply { org, env: env_name, manifest, images, .. } => {
                let label = EnvLabel { app: manifest.app.clone(), env: env_name.clone() };
                let Some(env_id) = state.env_of(*org, &label) else { return };

                // The new release may reuse images of the current one, which the caller has never had to pull.
                let current_release = state.release_of(state.envs[&env_id].target());
                let next_release = NextRelease {
                    manifest,
                    images,
                    volume_names: state.volume_names_for(env_id, manifest),
                    developer_images: state.restricted_images(self.caller.actor(), env_id, images),
                    keeps_images_of: current_release.map(Arc::as_ref),
                };
                self.add(env_id, Through::Deploy(next_release));
            }

            DeployCommand::Rollback { env: env_id, release, .. } => {
                let default_release = state.envs.get(env_id).and_then(|env| state.rollback_target(env));
                if let Some(release) = release.or(default_release) {
                    self.add_rollback(*env_id, release);
                }
            }

            // These commands start no new code. They only run releases that are deployed already.
            DeployCommand::Scale { .. }
            | DeployCommand::ScaleTogether { .. }
            | DeployCommand::Stop { .. }
            | DeployCommand::Start { .. }
            | DeployCommand::PauseSchedule { .. }
            | DeployCommand::ResumeSchedule { .. }
            | DeployCommand::Restart { .. }
            | DeployCommand::RestartProcess { .. }
            | DeployCommand::StartRolling { .. }
            | DeployCommand::CutOver { .. }
            | DeployCommand::Succeed { .. }
            | DeployCommand::Fail { .. }
            | DeployCommand::ActivateRoute { .. } => {}
        }
    }

    fn add_rollback(&mut self, env: EnvId, release: ReleaseId) {
        let Some(release) = self.state.releases.get(&release) else { return };
        let next = NextRelease {
            manifest: &release.manifest,
            images: &release.images,
            volume_names: release.volume_names.clone(),
            developer_images: release.restricted.clone(),
            keeps_images_of: None,
        };
        self.add(env, Through::Deploy(next));
    }

    /// Collects the environment that a Git connection, or one of its pushes, deploys to.
    fn add_git(&mut self, command: &'a GitCommand) {
        let (env, step) = match command {
            GitCommand::Connect { org, label, .. } => return self.add_inputs_by_name(*org, label),
            GitCommand::Step(env, step) => (*env, step),
        };

        match step {
            GitStep::Apply { apply, .. } => self.add_command(apply),
            GitStep::Build { push: number } | GitStep::Approve { push: number } => {
                let Some(connection) = self.state.git.get(&env) else { return };
                let Some(push) = connection.pushes.get(number) else { return };
                let Some(org) = self.state.org_of(env) else { return };
                let Some(label) = self.state.push_target(env, push.pull) else { return };
                self.add_inputs_by_name(org, &label);
            }

            // These steps need no check here. Any deploy that follows them is checked against the connection's token.
            GitStep::Disconnect
            | GitStep::Pause
            | GitStep::Resume { .. }
            | GitStep::Retry { .. }
            | GitStep::RevokeGrant { .. }
            | GitStep::Identify
            | GitStep::See { .. }
            | GitStep::Close { .. }
            | GitStep::Hold { .. }
            | GitStep::Requeue { .. }
            | GitStep::End { .. }
            | GitStep::Fetched { .. }
            | GitStep::Built { .. } => {}
        }
    }

    fn add_run(&mut self, command: &'a RunCommand) {
        match command {
            RunCommand::Build { org, label, .. } => self.add_inputs_by_name(*org, label),
            RunCommand::Start { env, name, command, attached, volumes, .. } => {
                // A task that runs as it is declared is a part of its release.
                if attached.is_some() || !command.is_empty() {
                    self.add_command_run(*env, name, *volumes);
                }
            }
            RunCommand::Stop { .. }
            | RunCommand::Confirm { .. }
            | RunCommand::Migrate { .. }
            | RunCommand::Schedule { .. }
            | RunCommand::Place { .. }
            | RunCommand::PlaceBuild { .. }
            | RunCommand::Withdraw { .. }
            | RunCommand::Lose { .. }
            | RunCommand::Alert { .. } => {}
        }
    }

    /// A run of the caller's own command, as the process or task with this name.
    fn add_command_run(&mut self, env: EnvId, name: &'a Name, volumes: Option<RunVolumes>) {
        let state = self.state;
        let rolling = state.envs.get(&env).and_then(|env| env.rolling);

        // The release that rolls out may serve by the time this is decided.
        for deploy in [state.deploy_for(env, Cause::Request), rolling] {
            let Some(release) = state.release_of(deploy) else { continue };
            self.add(env, Through::Instance(release));

            if volumes == Some(RunVolumes::With)
                && let Some(holder) = release.manifest.volume_holder(name)
            {
                for volume in release.manifest.volumes_of(holder) {
                    self.add(env, Through::Volume(release.volume_names.current_name(&volume.name)));
                }
            }
        }
    }

    /// Collects the environment whose secrets a command changes or reveals.
    fn add_secrets(&mut self, command: &'a SecretsCommand) {
        match command {
            SecretsCommand::Change { env, .. }
            | SecretsCommand::Carry { env, .. }
            | SecretsCommand::RollBack { env, .. } => {
                self.add(*env, Through::Inputs);
            }
            SecretsCommand::RollBackRelease { env, release, .. } => {
                self.add_rollback(*env, *release);
                self.add(*env, Through::Inputs);
            }

            SecretsCommand::ApplyDerived { apply, .. } => self.add_deploy(apply),
            SecretsCommand::Prepare(preparation) => {
                if let Some(apply) = &preparation.apply {
                    self.add_deploy(apply);
                }

                // The old release can get the new secrets even if the command has a deploy: if that deploy fails,
                // the secrets are kept, and a later deploy may load them.
                self.add(preparation.env, Through::Inputs);
            }

            SecretsCommand::Reveal { env, name, .. } => {
                // Revealing the login of a database needs the same access as running a command in that database.
                // Access to all other secrets is checked elsewhere.
                let Some(record) = self.state.envs.get(env) else { return };
                let current_deploy = record.target().or(record.latest);
                let release = self.state.release_of(current_deploy);
                if let Some(release) = release
                    && self.state.is_database_login(*env, name)
                {
                    self.add(*env, Through::Instance(release));
                }
            }

            SecretsCommand::MakeKey { .. } | SecretsCommand::Wrap { .. } => {}
        }
    }

    fn add_undelete(&mut self, command: &'a UndeleteCommand) {
        match command {
            // Under another name, other users and other processes get at the data.
            UndeleteCommand::BringBack { ids, name: Some(_), .. } => {
                for id in ids {
                    self.add_kept(*id);
                }
            }
            UndeleteCommand::Keep { delete, .. } => self.add_command(delete),
            UndeleteCommand::BringBack { name: None, .. }
            | UndeleteCommand::Purge { .. }
            | UndeleteCommand::Age { .. } => {}
        }
    }

    fn add_kept(&mut self, id: KeptId) {
        for (_, volume) in self.state.volumes_of_kept(id) {
            self.add(volume.env, Through::Volume(&volume.name));
        }
    }

    fn add_volume(&mut self, command: &'a VolumeCommand) {
        match command {
            VolumeCommand::Restore { restore, .. } | VolumeCommand::RestoreBeside { restore, .. } => {
                self.add(restore.env, Through::Volume(&restore.name));
            }
            // A backup or a proof runs only the commands of the release. A move or a promotion starts only
            // instances that ran already.
            VolumeCommand::Create { .. }
            | VolumeCommand::CreateWithEnv { .. }
            | VolumeCommand::Grow { .. }
            | VolumeCommand::Request { .. }
            | VolumeCommand::Report { .. }
            | VolumeCommand::Move(_)
            | VolumeCommand::Pair(_)
            | VolumeCommand::Point(_)
            | VolumeCommand::Delete { .. }
            | VolumeCommand::Trust { .. }
            | VolumeCommand::SetStore { .. }
            | VolumeCommand::SetClusterStore { .. }
            | VolumeCommand::Rehearse { .. }
            | VolumeCommand::AbandonNode { .. }
            | VolumeCommand::Recover { .. }
            | VolumeCommand::ExpireBackups { .. }
            | VolumeCommand::RecordRemoval { .. }
            | VolumeCommand::Alert { .. } => {}
        }
    }
}
