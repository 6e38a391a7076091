//! Secrets of environments. Values are encrypted when they arrive. They are decrypted for nodes that run an instance with
//! them, and for service principals with the scope to reveal one.

use super::{cluster, config::NamespaceRef, environments::EnvironmentRef, instances};
use crate::encryption::{AssociatedData, DataKey};
use crate::http::{
    Caller, FromPath as _, Http, Order, Prepared, Query, RawRequest, Read, Result, Versioned, Write,
    layers::forwarding, missing, page, refused,
};
use axum::{
    Json,
    extract::State,
    response::{IntoResponse as _, Response},
};
use holdfast_api::{
    Code, KeyRotated, NodeSecrets, NodeSecretsQuery, Page, Problem, RevealRequest, SecretRow, SecretText,
    SecretsInstance, SecretsRequest, SecretsRollbackRequest, SecretsStatus, SecretsVersionRow,
};
use holdfast_domain::{
    Actor, Command, State as Decided,
    config::ConfigCommand,
    secrets::{SecretsCommand, Wrapped},
    state::{Bundle, Holder, SecretValue},
};
use holdfast_types::{ConfigKey, EnvId, OrgId, SecretKey, ValueKind, limits};
use std::collections::BTreeMap;

/// `GET …/secrets`, without values.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<SecretsStatus> {
    let (state, env) = (&read.state, env.id);
    let bundle = state.secrets.bundles.get(&env);
    let found = state.envs.get(&env);
    let rolling = found.and_then(|found| state.deploys.get(&found.rolling?));
    let target = found.and_then(|found| state.deploys.get(&found.target()?));
    let release = target.and_then(|target| state.releases.get(&target.release));
    let required =
        |name: &SecretKey| release.is_some_and(|release| release.manifest.secrets.required.contains(name));
    let version = bundle.map_or(0, |bundle| bundle.newest());
    let row = |(name, value): (&SecretKey, &SecretValue)| SecretRow {
        name: name.clone(),
        version: value.since,
        by: name_of(state, value.by),
        at: value.at,
        required: required(name),
    };
    let current = bundle.and_then(|bundle| bundle.current());
    let instances = state.replicas_of(env).filter(|(_, instance)| instance.holds_memory());
    let missing = rolling.map(|deploy| state.missing_secrets(deploy)).unwrap_or_default();
    let carries = rolling.is_some_and(|deploy| deploy.secrets == Some(version));
    Ok(SecretsStatus {
        version,
        secrets: current.iter().flat_map(|current| &current.values).map(row).collect(),
        missing: missing.into_iter().collect(),
        deploy: found.and_then(|found| found.rolling).filter(|_| carries),
        instances: instances
            .filter_map(|(id, instance)| {
                Some(SecretsInstance {
                    id,
                    process: instance.process.clone(),
                    node: state.nodes.get(&instance.node)?.name.clone(),
                    state: instances::state_name(instance.state).to_owned(),
                    version: instance.secrets,
                })
            })
            .collect(),
    })
}

/// The name of a user or token; its id if it was removed.
pub(crate) fn name_of(state: &Decided, actor: Actor) -> String {
    let person = |id| state.people.get(&id).map(|person| person.name.to_string());
    let name = match actor {
        Actor::Person(id) => person(id),
        Actor::Token(id) => state.tokens.get(&id).and_then(|token| match token.holder {
            Some(Holder::Person(id)) => person(id),
            _ => Some(token.name.to_string()),
        }),
        Actor::System | Actor::Node(_) => None,
    };
    name.unwrap_or_else(|| actor.to_string())
}

/// `GET …/secrets/versions`, newest first.
pub(crate) async fn versions(read: Read, env: EnvironmentRef) -> Result<Page<SecretsVersionRow>> {
    let state = &read.state;
    let versions = state.secrets.bundles.get(&env.id).into_iter().flat_map(|bundle| &bundle.versions);
    let rows = versions.map(|(number, version)| {
        let set = version.values.iter().filter(|(_, value)| value.since == *number);
        let running = state.replicas_of(env.id).filter(|(_, instance)| instance.holds_memory());
        let row = SecretsVersionRow {
            version: *number,
            by: name_of(state, version.by),
            at: version.at,
            names: version.values.keys().cloned().collect(),
            set: set.map(|(name, _)| name.clone()).collect(),
            back_to: version.back_to,
            instances: running.filter(|(_, instance)| instance.secrets == Some(*number)).count() as u32,
        };
        (format!("{number:010}"), row)
    });
    Ok(page(rows, &read.query, Order::Descending))
}

/// `POST …/secrets`: the values are encrypted for the next version. Values that do not change are left out, so that
/// setting all secrets again starts no rollout.
pub(crate) async fn set(write: Write<SecretsRequest>, _: EnvironmentRef) -> Result<Prepared> {
    let (http, SecretsRequest { mut secrets, unset }) = (write.http, write.body);
    secrets.iter().try_for_each(|(name, value)| check(name, value))?;
    // One at a time: of two writes that encrypt for the same version, one would be refused.
    let keyring = http.core.keyring().map_err(Problem::from)?;
    let lock = keyring.lock().await;
    let state = http.core.state();
    let EnvironmentRef { id: env, org, .. } = EnvironmentRef::find(&state, &write.caller, &write.path)?;
    let (bundle, has_values) = (state.secrets.bundles.get(&env), !secrets.is_empty());
    let (base, key, new) = match bundle {
        Some(bundle) => (bundle.newest(), opened(&http, env, &bundle.key).await?, None),
        None => {
            let made = keyring.new_data_key(http.core.random(), Some(env)).await;
            let (key, wrapped) = made.map_err(Problem::from)?;
            (0, key, Some(wrapped))
        }
    };
    if let Some(current) = bundle.and_then(|bundle| bundle.current()) {
        secrets.retain(|name, value| {
            let text = current.values.get(name).and_then(|known| {
                key.open(&AssociatedData::Secret { org, env, version: known.since, name }, &known.sealed).ok()
            });
            // A name that is both set and unset is set.
            unset.contains(name) || text.as_deref() != Some(value.reveal())
        });
    }
    let seal = |(name, value): (SecretKey, SecretText)| {
        let aad = AssociatedData::Secret { org, env, version: base + 1, name: &name };
        let sealed = key.seal(http.core.random(), &aad, value.reveal());
        (name, sealed)
    };
    let set: BTreeMap<_, _> = secrets.into_iter().map(seal).collect();
    let command = if has_values && set.is_empty() && unset.is_empty() {
        SecretsCommand::Carry { env, base }
    } else {
        SecretsCommand::Change { env, base, key: new, set, unset }
    };
    Ok((Command::Secrets(command), lock).into())
}

/// Checks that a value can be in the file that instances read.
fn check(name: &SecretKey, value: &SecretText) -> Result<()> {
    let text = value.reveal();
    let why = if text.contains('\0') {
        "it has a zero byte; encode binary data, for example with base64".to_owned()
    } else if text.len() > limits::SECRET_VALUE_BYTES {
        format!("too large: {} bytes (maximum {})", text.len(), limits::SECRET_VALUE_BYTES)
    } else {
        return Ok(());
    };
    Err(refused(Code::InvalidValue, format!("invalid value for {name}: {why}"))
        .with_path(format!("secrets.{name}")))
}

async fn opened(http: &Http, env: EnvId, key: &Wrapped) -> Result<DataKey> {
    let keyring = http.core.keyring().map_err(Problem::from)?;
    Ok(keyring.open(Some(env), key).await.map_err(Problem::from)?)
}

/// `POST …/secrets/rollback`
pub(crate) async fn rollback(write: Write<SecretsRollbackRequest>, env: EnvironmentRef) -> Result<Prepared> {
    // Otherwise values that are encrypted for the next version at the same time would be refused.
    let lock = write.http.core.keyring().map_err(Problem::from)?.lock().await;
    let command = SecretsCommand::RollBack { env: env.id, to: write.body.version };
    Ok((Command::Secrets(command), lock).into())
}

/// `POST …/secrets/reveal`: the log has an event of it before the value is shown.
pub(crate) async fn reveal(write: Write<RevealRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let (http, state, RevealRequest { name }) = (&write.http, &write.state, write.body);
    write.caller.must_reveal(state)?;
    let (env, org) = (env.id, env.org);
    let not_found = || missing(format_args!("secret {name} of {}", state.env_label(env)));
    let bundle = state.secrets.bundles.get(&env).ok_or_else(not_found)?;
    let value = bundle.current().and_then(|current| current.values.get(&name)).ok_or_else(not_found)?;
    let key = opened(http, env, &bundle.key).await?;
    let aad = AssociatedData::Secret { org, env, version: value.since, name: &name };
    let text = key.open(&aad, &value.sealed).map_err(Problem::from)?;
    let by = write.caller.actor();
    tracing::warn!(%by,secret=%name,env=%state.env_label(env),"revealing a secret");
    let command = SecretsCommand::Reveal { env, version: bundle.newest(), name };
    Ok((Command::Secrets(command), text).into())
}

/// `POST …/config/{namespace}/values/{key}/reveal`: the same for a value of configuration.
pub(crate) async fn reveal_value(write: Write, namespace_ref: NamespaceRef) -> Result<Prepared> {
    let (caller, state, path) = (&write.caller, &write.state, &write.path);
    caller.must_reveal(state)?;
    let (namespace, text) = (&namespace_ref.record.path, &path["key"]);
    let not_found = || missing(format_args!("secret {text} of {namespace}"));
    let key: ConfigKey = text.parse().map_err(|_| not_found())?;
    let (from, entry) = state.config.effective(namespace_ref.id, &key).ok_or_else(not_found)?;
    caller.must_reach(state, state.namespace_scope(from))?;
    let value = entry.value().filter(|value| value.kind == ValueKind::Secret).ok_or_else(not_found)?;
    let opened = write.http.core.decrypt_value(namespace_ref.org, from, &key, value).await;
    tracing::warn!(by=%caller.actor(),%key,%namespace,"revealing a secret of configuration");
    let command = ConfigCommand::Reveal { namespace: namespace_ref.id, key, from, version: entry.version };
    Ok((Command::Config(command), opened.map_err(Problem::from)?).into())
}

/// `POST /v1/master-key/rotate`
pub(crate) async fn rotate_key(State(http): State<Http>) -> Result<Json<KeyRotated>> {
    let done = http.core.rewrap_keys().await.map_err(Problem::from)?;
    let (keys, anew) = (done.keys as u64, done.rewrapped as u64);
    let lacking = cluster::without_key(&http).await;
    Ok(Json(KeyRotated { master_key: done.by.to_string(), keys, anew, lacking }))
}

/// `GET /v1/node/secrets`: the secrets of an instance that runs on the calling node. If this server lacks the master
/// key, the leader is asked.
pub(crate) async fn of_node(
    State(http): State<Http>,
    caller: Caller,
    Query(NodeSecretsQuery { env, version }): Query<NodeSecretsQuery>,
    request: RawRequest,
) -> Result<Response> {
    let (node, state) = (caller.node()?, http.core.state());
    let not_found = || missing(format_args!("version {version} of the secrets of {env}, on this node,"));
    let here = state.instances_on(node).any(|(_, instance)| {
        instance.env == env && instance.secrets == Some(version) && instance.holds_memory()
    });
    let bundle = state.secrets.bundles.get(&env).filter(|_| here).ok_or_else(not_found)?;
    let org = state.org_of(env).ok_or_else(not_found)?;
    let key = match opened(&http, env, &bundle.key).await {
        Ok(key) => key,
        Err(closed) => return forwarding::instead(&http, &request).await.ok_or(closed),
    };
    let secrets = delivered(&key, bundle, org, env, version)?.ok_or_else(not_found)?;
    Ok(Versioned::new(state.head, NodeSecrets { secrets }).into_response())
}

/// All values of one version.
fn delivered(
    key: &DataKey,
    bundle: &Bundle,
    org: OrgId,
    env: EnvId,
    version: u32,
) -> Result<Option<BTreeMap<SecretKey, SecretText>>> {
    let Some(found) = bundle.versions.get(&version) else { return Ok(None) };
    let open = |(name, value): (&SecretKey, &SecretValue)| -> Result<(SecretKey, SecretText)> {
        let aad = AssociatedData::Secret { org, env, version: value.since, name };
        let text = key.open(&aad, &value.sealed).map_err(Problem::from)?;
        Ok((name.clone(), SecretText::new(text)))
    };
    found.values.iter().map(open).collect::<Result<_>>().map(Some)
}
