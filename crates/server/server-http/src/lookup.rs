//! Finds the resources that a path names, within the caller's org.

use crate::{
    caller::Caller,
    extract::PathParams,
    response::{ApiError, Result, missing, refused},
};
use holdfast_api::Code;
use holdfast_domain::{State, state::Environment};
use holdfast_types::{
    AppId, EnvId, EventId, InstanceId, Name, NodeId, OrgId, TokenId, WebhookId, registry::Repository,
};
use std::sync::Arc;

/// A resource that the path of an operation names.
pub trait FromPath: Sized {
    /// Finds it for this caller. A resource of another org and one that does not exist give the same error.
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self>;

    /// The event that changed it last: the `ETag` of reads, and what `If-Match` of writes is compared with.
    fn version(&self) -> Option<EventId> {
        None
    }
}

/// For operations that name no resource, or look it up by themselves.
impl FromPath for () {
    fn find(_: &State, _: &Caller, _: &PathParams) -> Result<Self> {
        Ok(())
    }
}

/// `{org}`, or the caller's own org where the path has none.
impl FromPath for OrgId {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        match path.get("org") {
            Some(name) => caller.org(state, name),
            None => caller.own_org(),
        }
    }
}

/// An app that a path names.
pub struct AppRef {
    pub org: OrgId,
    pub id: AppId,
    pub name: Name,
}

impl FromPath for AppRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let org = OrgId::find(state, caller, path)?;
        let text = &path["app"];
        if let Ok(name) = text.parse::<Name>()
            && let Some(&id) = state.app_names.get(&(org, name.clone()))
        {
            return Ok(Self { org, id, name });
        }
        Err(missing(format_args!("app {text}")))
    }
}

/// An environment that a path names.
pub struct EnvironmentRef {
    pub org: OrgId,
    pub app: Name,
    pub id: EnvId,
    pub record: Arc<Environment>,
}

impl FromPath for EnvironmentRef {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let app = AppRef::find(state, caller, path)?;
        let text = &path["env"];
        let id = text.parse::<Name>().ok().and_then(|name| state.env_names.get(&(app.id, name)).copied());
        let record = id.and_then(|id| Some((id, state.envs.get(&id)?.clone())));
        let (id, record) = record.ok_or_else(|| missing(format_args!("environment {}/{text}", app.name)))?;

        // The name may have been free, or a preview's, when the request was authorized.
        if caller.reaches(state, state.previews_scope(app.org, &app.name)) {
            caller.must_reach(state, state.env_scope(id))?;
        }
        Ok(Self { org: app.org, app: app.name, id, record })
    }

    fn version(&self) -> Option<EventId> {
        Some(self.record.changed)
    }
}

/// `{run}`: a build that runs on the calling node, for a user who may still deploy its environment.
pub struct NodeBuild {
    pub run: InstanceId,
    pub env: EnvironmentRef,
    /// Where its images go.
    pub repository: Repository,
    /// That user.
    pub owner: Caller,
    /// See [`holdfast_domain::runs::Build::push`].
    pub push: Option<(EnvId, u64)>,
}

impl FromPath for NodeBuild {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let node = caller.node()?;
        let build = path["run"].parse().ok().and_then(|run| Self::running_on(state, node, run));
        build.ok_or_else(|| missing("such a build on this node"))
    }
}

impl NodeBuild {
    /// Finds the build with this run id, if it is running on `node` and is still allowed to deploy.
    pub fn running_on(state: &State, node: NodeId, run: InstanceId) -> Option<Self> {
        let build = state.build(run)?;
        let instance = state.instances.get(&run)?;
        if instance.node != node || !instance.is_live() {
            return None;
        }

        let env_id = instance.env;
        let record = state.envs.get(&env_id)?.clone();

        // The user who started the build may have lost the right to deploy since then.
        if !state.may_deploy(build.by, env_id) {
            return None;
        }

        // If a Git push started the build, the Git connection that received the push must not have lost its rights.
        if let Some((connected_env, _)) = build.push
            && state.lost_push_rights(connected_env, state.at).is_some()
        {
            return None;
        }

        let app = state.apps.get(&record.app)?;
        let org = state.orgs.get(&app.org)?;
        let owner = Caller::on_behalf_of(state, build.by, env_id).ok()?;
        Some(Self {
            run,
            repository: Repository { org: org.name.clone(), app: app.name.clone() },
            env: EnvironmentRef { org: app.org, app: app.name.clone(), id: env_id, record },
            owner,
            push: build.push,
        })
    }
}

/// `{node}`: by name or id.
impl FromPath for NodeId {
    fn find(state: &State, _: &Caller, path: &PathParams) -> Result<Self> {
        node_named(state, &path["node"])
    }
}

/// A node by its name or id.
pub fn node_named(state: &State, text: &str) -> Result<NodeId> {
    if let Ok(name) = text.parse::<Name>()
        && let Some(id) = state.node_names.get(&name)
    {
        return Ok(*id);
    }
    if let Ok(id) = text.parse::<NodeId>()
        && state.nodes.contains_key(&id)
    {
        return Ok(id);
    }
    Err(missing(format_args!("node {text}")))
}

/// `{webhook}` of `{org}`.
impl FromPath for WebhookId {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let org = caller.org(state, &path["org"])?;
        let name = &path["webhook"];
        let id = name.parse::<Name>().ok().and_then(|name| state.webhooks.names.get(&(org, name)).copied());
        let id = id.filter(|id| state.webhooks.all.contains_key(id));
        id.ok_or_else(|| missing(format_args!("webhook {name}")))
    }
}

/// `{id}` of a token of any user.
impl FromPath for TokenId {
    fn find(state: &State, _: &Caller, path: &PathParams) -> Result<Self> {
        let id = path["id"].parse().ok().filter(|id| state.tokens.contains_key(id));
        id.ok_or_else(|| no_such_token(path))
    }
}

pub fn no_such_token(path: &PathParams) -> ApiError {
    missing(format_args!("token {}", &path["id"]))
}

impl FromPath for Repository {
    fn find(state: &State, caller: &Caller, path: &PathParams) -> Result<Self> {
        let repository = Self { org: parsed(&path["org"])?, app: parsed(&path["app"])? };
        caller.org(state, &path["org"])?;

        // The path may have been encoded, and the authorization layer takes it as it is.
        if !caller.reaches_into(state, &repository.scope()) {
            return Err(refused(Code::Forbidden, "you have no role on this app"));
        }
        Ok(repository)
    }
}

pub fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T> {
    text.parse().map_err(|error: T::Err| refused(Code::InvalidRequest, error.to_string()))
}
