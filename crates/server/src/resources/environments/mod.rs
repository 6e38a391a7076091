//! Environments: their status, and what changes them: scale, restart, rollback, another image.

mod status;

use super::{
    apply::{self, diff},
    apps::AppRef,
    deploys::{self, Snapshot},
    routes::ports,
};
use crate::http::{
    Caller, FromPath, PathParams, Read, Result, Write, image_access, image_resolver, missing, refused,
};
use holdfast_api::{
    ApplyRequest, Code, DeployRequest, EnvRow, EnvStatus, Explanation, Page, Problem, RestartRequest,
    RollbackRequest, ScaleRequest,
};
use holdfast_domain::{
    Command, DeployCommand, State,
    state::{Environment, InstanceState},
};
use holdfast_types::{EnvId, EventId, Name, OrgId, ReleaseId};
use std::sync::Arc;

/// An environment that a path names.
pub(crate) struct EnvironmentRef {
    pub(crate) org: OrgId,
    pub(crate) app: Name,
    pub(crate) id: EnvId,
    pub(crate) record: Arc<Environment>,
}

impl FromPath for EnvironmentRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let (app, text) = (AppRef::find(state, caller, path)?, &path["env"]);
        let id = text.parse::<Name>().ok().and_then(|name| state.env_names.get(&(app.id, name)).copied());
        let record = id.and_then(|id| Some((id, state.envs.get(&id)?.clone())));
        let (id, record) = record.ok_or_else(|| missing(format_args!("environment {}/{text}", app.name)))?;
        Ok(Self { org: app.org, app: app.name, id, record })
    }

    fn version(&self) -> Option<EventId> {
        Some(self.record.changed)
    }
}

/// `GET …/envs`
pub(crate) async fn list(read: Read, app: AppRef) -> Result<Page<EnvRow>> {
    let of_app =
        read.state.env_names.iter().filter(|((of, _), id)| *of == app.id && read.shows(app.org, **id));
    Ok(read.page(of_app.filter_map(|((_, name), id)| Some((name.to_string(), row(&read.state, *id, &app)?)))))
}

fn row(state: &State, id: EnvId, app: &AppRef) -> Option<EnvRow> {
    let env = state.envs.get(&id)?;
    let latest = env.latest.and_then(|deploy| state.deploys.get(&deploy));
    let ready = state.instances_of(id).filter(|(_, instance)| instance.state == InstanceState::Ready).count();
    Some(EnvRow {
        id,
        app: app.name.clone(),
        name: env.name.clone(),
        release: diff::target(state, env).map(|release| u64::from(release.number)),
        deploy: latest.map(|deploy| deploys::state_to_api(deploy.state)),
        desired: state.wanted(env).values().sum(),
        ready: ready as u32,
    })
}

/// `GET …/envs/{env}`
pub(crate) async fn show(read: Read, env: EnvironmentRef) -> Result<EnvStatus> {
    Ok(status::of(&Snapshot::of(&read), &env))
}

/// `GET …/explain`
pub(crate) async fn explain(read: Read, env: EnvironmentRef) -> Result<Explanation> {
    Ok(status::explanation(&Snapshot::of(&read), &env))
}

/// `POST …/scale`
pub(crate) async fn scale(write: Write<ScaleRequest>, env: EnvironmentRef) -> Result<Command> {
    let ScaleRequest { process, replicas } = write.body;
    Ok(Command::Deploy(DeployCommand::Scale { env: env.id, process, replicas }))
}

/// `POST …/restart`
pub(crate) async fn restart(write: Write<RestartRequest>, env: EnvironmentRef) -> Result<Command> {
    if let Some(process) = write.body.process {
        check_only_process(&write.state, &env, &process)?;
    }
    Ok(Command::Deploy(DeployCommand::Restart { env: env.id, ports: ports::now(&write.http) }))
}

/// All processes of an environment restart together, so one can be named only if there is no other.
fn check_only_process(state: &State, env: &EnvironmentRef, process: &Name) -> Result<()> {
    let release = diff::target(state, &env.record);
    let known: Vec<&Name> = release.iter().flat_map(|release| release.manifest.processes.keys()).collect();
    match known.as_slice() {
        [only] if *only == process => Ok(()),
        known if known.contains(&process) => {
            let detail = format!(
                "{process} cannot be restarted alone: the processes of an environment restart together"
            );
            let problem = Problem::new(Code::InvalidRequest, detail).with_path("process");
            Err(problem.with_hint("leave the process out").into())
        }
        _ => Err(refused(Code::NoSuchProcess, format!("no process {process} in this environment"))),
    }
}

/// `POST …/rollback`
pub(crate) async fn rollback(write: Write<RollbackRequest>, env: EnvironmentRef) -> Result<Command> {
    let release = write.body.release.map(|text| release(&write.state, &env, &text)).transpose()?;
    let (http, state, ports) = (&write.http, &write.state, ports::now(&write.http));
    // The release is fixed here, so that the one that is checked is deployed.
    let to = release.or_else(|| state.rollback_target(&env.record));
    let Some((id, to)) = to.and_then(|id| Some((id, state.releases.get(&id)?))) else {
        let detail = format!(
            "environment {} is at its first release, so it cannot roll back",
            state.env_label(env.id)
        );
        return Err(refused(Code::Conflict, detail));
    };
    image_access::check_manifest(http, &write.caller, env.id, &to.manifest).await?;
    if !to.is_restricted {
        image_access::check_fallback(http, env.id, &to.manifest, Some(to.image.digest.clone())).await?;
    }
    Ok(Command::Deploy(DeployCommand::Rollback { env: env.id, release: Some(id), ports }))
}

/// A release of the environment by its id or number.
fn release(state: &State, env: &EnvironmentRef, text: &str) -> Result<ReleaseId> {
    let (by_id, by_number) = (text.parse::<ReleaseId>().ok(), text.parse::<u32>().ok());
    let is_named = |id: &&ReleaseId| {
        Some(**id) == by_id
            || state.releases.get(*id).is_some_and(|release| Some(release.number) == by_number)
    };
    env.record.releases.iter().find(is_named).copied().ok_or_else(|| {
        missing(format_args!("release {text} of {}/{}", env.app, env.record.name))
            .with_hint("holdfast releases")
    })
}

/// `POST …/deploy`
pub(crate) async fn deploy(write: Write<DeployRequest>, env: EnvironmentRef) -> Result<Command> {
    let DeployRequest { image } = write.body;
    let pinned = image_resolver::resolve(&write.http, &write.caller, env.org, &image, None).await?;
    // The environment may have changed while the registry was asked.
    let state = write.http.core.state();
    let env = EnvironmentRef::find(&state, &write.caller, &write.path)?;
    let request = with_image(&state, &env, image)?;
    apply::check_volume_images(&write.http, &write.caller, env.org, &request).await?;
    Ok(apply::command(&write.http, env.org, request, pinned).await)
}

/// The current manifest with another image. The current scale is kept.
fn with_image(state: &State, env: &EnvironmentRef, image: String) -> Result<ApplyRequest> {
    let Some(release) = diff::target(state, &env.record) else {
        let detail = format!("{}/{} has no release yet", env.app, env.record.name);
        return Err(refused(Code::Conflict, detail).with_hint("holdfast apply"));
    };
    let mut manifest = (*release.manifest).clone();
    manifest.image.reference = image;
    apply::check(&manifest)?;
    Ok(ApplyRequest { env: env.record.name.clone(), manifest, take_ports: Default::default(), digest: None })
}
