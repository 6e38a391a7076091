//! Logins at registries. A registry is asked whether it accepts a login before the login is encrypted and stored. The
//! password is given only to nodes that run an instance or a build of the org with an image from there.

use axum::{
    extract,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{Code, NodeRegistry, NodeRegistryQuery, Page, Problem, RegistryLoginRequest, RegistryRow};
use holdfast_domain::{Command, State, registries::RegistryCommand};
use holdfast_server_http::{
    Caller, Http, Query, RawRequest, Read, Result, Versioned, Write, image_pinning, image_resolver,
    layers::forwarding, missing, refused,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, NodeId, OrgId, limits,
    registry::{Credential, login_name, registry_name},
};

/// `GET …/registries`, without passwords.
pub(crate) async fn list(read: Read, org: OrgId) -> Result<Page<RegistryRow>> {
    Ok(read.page(read.state.logins.of(org).map(|(registry, login)| {
        let row = RegistryRow {
            registry: registry.to_string(),
            username: login.username.to_string(),
            by: name_of(&read.state, login.by),
            at: login.at,
        };
        (registry.to_string(), row)
    })))
}

/// `POST …/registries`
pub(crate) async fn log_in(write: Write<RegistryLoginRequest>, org: OrgId) -> Result<Command> {
    let http = &write.http;
    let RegistryLoginRequest { registry, username, password } = write.body;
    let registry = registry_name(&registry);
    let secret = password.reveal().to_owned();

    let max = limits::REGISTRY_SECRET_BYTES;
    let is_valid_name = !username.is_empty() && !username.contains(['\0', '\r', '\n', ':']);
    if !is_valid_name || secret.is_empty() || secret.len() > max {
        let why =
            format!("a login requires a user name without a colon and a password of at most {max} bytes");
        return Err(refused(Code::InvalidValue, why));
    }

    let credential = Credential { username: username.clone(), secret };
    let trust = image_pinning::trust(http, &write.caller, org, &registry);
    http.registries
        .check(&registry, credential, trust)
        .await
        .map_err(|error| image_resolver::problem(&error))?;

    let sealed =
        http.core.encrypt_password(org, &registry, password.reveal()).await.map_err(Problem::from)?;
    let login = RegistryCommand::LogIn { org, registry: registry.into(), username: username.into(), sealed };
    Ok(Command::Registry(login))
}

/// `DELETE …/registries/{registry}`
pub(crate) async fn log_out(write: Write, org: OrgId) -> Result<Command> {
    let registry = registry_name(&write.path["registry"]).into();
    Ok(Command::Registry(RegistryCommand::LogOut { org, registry }))
}

/// `GET /v1/node/registry`: the login for the image of an instance that runs on the calling node.
pub(crate) async fn of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Query(NodeRegistryQuery { env, registry }): Query<NodeRegistryQuery>,
    request: RawRequest,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    let org = match state.org_of(env) {
        Some(org) if needs_login(&state, node, env, &registry) => org,
        _ => {
            return Err(missing(format_args!(
                "instance of {env} with an image of {registry}, on this node,"
            )));
        }
    };

    let Some(stored) = state.logins.get(org, &registry) else {
        return Ok(Versioned::new(state.head, NodeRegistry { login: None }).into_response());
    };
    match http.core.decrypt_login(org, &registry, stored).await {
        Ok(login) => Ok(Versioned::new(state.head, NodeRegistry { login: Some(login) }).into_response()),
        // This server may lack the master key. The leader then answers instead.
        Err(error) => forwarding::instead(&http, &request).await.ok_or_else(|| Problem::from(error).into()),
    }
}

/// Whether a node has to pull an image from a registry for an environment.
fn needs_login(state: &State, node: NodeId, env: EnvId, registry: &str) -> bool {
    // A database is restored, copied and upgraded without an instance.
    let has_database = state.volumes.on_node(node).any(|(_, volume)| {
        let name = volume.database.as_ref().and_then(|database| login_name(&database.image.reference));
        volume.env == env && name.as_deref() == Some(registry)
    });
    let has_instance = state.instances_on(node).any(|(_, instance)| {
        let release = state.releases.get(&instance.release);
        let name = release.and_then(|release| login_name(&release.image_of(&instance.process).reference));
        instance.env == env && instance.holds_memory() && name.as_deref() == Some(registry)
    });
    has_database || has_instance
}
