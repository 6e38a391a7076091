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
        let name = text.parse::<Name>().ok();
        let found = name.and_then(|name| Some((*state.app_names.get(&(org, name.clone()))?, name)));
        let (id, name) = found.ok_or_else(|| missing(format_args!("app {text}")))?;
        Ok(Self { org, id, name })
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
        let found = || {
            let run: InstanceId = path["run"].parse().ok()?;
            let build = state.build(run)?;
            let id = state.instances.get(&run).filter(|it| it.node == node && it.is_live())?.env;
            let record = state.envs.get(&id).filter(|_| state.may_deploy(build.by, id))?.clone();
            if build.push.is_some_and(|(env, _)| state.lost_push_rights(env, state.at).is_some()) {
                return None;
            }
            let app = state.apps.get(&record.app)?;
            Some(Self {
                run,
                repository: Repository { org: state.orgs.get(&app.org)?.name.clone(), app: app.name.clone() },
                env: EnvironmentRef { org: app.org, app: app.name.clone(), id, record },
                owner: Caller::on_behalf_of(state, build.by, id).ok()?,
                push: build.push,
            })
        };
        found().ok_or_else(|| missing("such a build on this node"))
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
    let by_name = text.parse::<Name>().ok().and_then(|name| state.node_names.get(&name).copied());
    let by_id = || text.parse::<NodeId>().ok().filter(|id| state.nodes.contains_key(id));
    by_name.or_else(by_id).ok_or_else(|| missing(format_args!("node {text}")))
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
        let found = path["id"].parse().ok().filter(|id| state.tokens.contains_key(id));
        found.ok_or_else(|| no_such_token(path))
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
        let is_own = caller.reaches_into(state, &repository.scope());
        is_own.then_some(repository).ok_or_else(|| refused(Code::Forbidden, "you have no role on this app"))
    }
}

pub fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T> {
    text.parse().map_err(|error: T::Err| refused(Code::InvalidRequest, error.to_string()))
}
