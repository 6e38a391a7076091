//! Secrets of environments. Values are encrypted when they arrive. They are decrypted for nodes that run an instance with
//! them, and for service principals with the scope to reveal one.

use crate::{instance_state, variables, volumes};
use axum::{
    extract,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{
    Code, Difference, NodeSecrets, NodeSecretsQuery, Page, Problem, RevealRequest, SecretRow, SecretText,
    SecretsInstance, SecretsRequest, SecretsRollbackRequest, SecretsStatus, SecretsVersionRow, VariableRow,
    git::VALUES_OF_PREVIEWS,
};
use holdfast_domain::{
    Command, DeployCommand, Feature, State,
    secrets::{Origin, Preparation, Sealed, SecretsCommand, VersionDetails, Workloads, Wrapped},
    state::SecretValue,
};
use holdfast_server_core::encryption::{AssociatedData, DataKey};
use holdfast_server_http::{
    ApiError, Caller, FromPath as _, Http, Order, Prepared, Query, RawRequest, Read, Result, Versioned,
    Write, layers::forwarding, lookup::EnvironmentRef, missing, page, refused,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, OrgId, SecretKey, hex,
    image::Pins,
    limits,
    manifest::{EnvLabel, Manifest, SecretFormat},
};
use std::collections::{BTreeMap, BTreeSet};

/// What a plan shows in place of a value that an apply sets.
pub(crate) const NEW_VALUE: &str = "(new value)";

/// Values of secrets by their names.
type Values = BTreeMap<SecretKey, SecretText>;

/// `GET …/secrets`: lists the secrets and variables of an environment. Only plain variables show their values.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<SecretsStatus> {
    let state = &read.state;
    let variables = variable_rows(&read.http, state, env.org, env.id).await;

    let record = state.envs.get(&env.id);
    let target = record.and_then(|record| state.deploys.get(&record.target()?));
    let mut required = BTreeSet::new();
    if let Some(release) = target.and_then(|deploy| state.releases.get(&deploy.release)) {
        required = release.manifest.needed_secrets();
        required.extend(release.manifest.route_passwords());
    }

    let bundle = state.secrets.bundles.get(&env.id);
    let version = bundle.map_or(0, |bundle| bundle.newest());
    let mut secrets = Vec::new();
    if let Some(current) = bundle.and_then(|bundle| bundle.current()) {
        for (name, value) in current.values.iter().filter(|(_, value)| !value.is_plain()) {
            secrets.push(SecretRow {
                name: name.clone(),
                version: value.since,
                by: name_of(state, value.by),
                at: value.at,
                required: required.contains(name),
            });
        }
    }

    // The deploy under way is named only if it brings the newest version.
    let rolling_id = record.and_then(|record| record.rolling);
    let rolling = rolling_id.and_then(|id| state.deploys.get(&id));
    let missing = rolling.map(|deploy| state.missing_secrets(deploy)).unwrap_or_default();
    let brings_newest = rolling.is_some_and(|deploy| deploy.secrets == Some(version));

    Ok(SecretsStatus {
        version,
        secrets,
        variables,
        process_choices: variables::process_choices(state, env.id),
        missing: missing.into_iter().collect(),
        deploy: if brings_newest { rolling_id } else { None },
        instances: instance_rows(state, env.id),
    })
}

/// The instances of an environment, each with the version of the secrets that it has.
fn instance_rows(state: &State, env: EnvId) -> Vec<SecretsInstance> {
    let mut rows = Vec::new();
    for (id, instance) in state.replicas_of(env).filter(|(_, instance)| instance.holds_memory()) {
        let Some(node) = state.nodes.get(&instance.node) else { continue };
        rows.push(SecretsInstance {
            id,
            process: instance.process.clone(),
            node: node.name.clone(),
            state: instance_state::state_to_api(instance.state),
            version: state.secrets_version(instance),
        });
    }
    rows
}

/// The variables of an environment. A server without the master key lists them without values.
async fn variable_rows(http: &Http, state: &State, org: OrgId, env: EnvId) -> Vec<VariableRow> {
    let Some(bundle) = state.secrets.bundles.get(&env) else { return Vec::new() };
    let Some(current) = bundle.current() else { return Vec::new() };
    let has_plain = current.values.values().any(SecretValue::is_plain);
    let key = if has_plain { unwrap_data_key(http, env, &bundle.key).await.ok() } else { None };
    let workloads = variables::target(state, env).map(|release| release.workloads());

    let mut rows = Vec::new();
    for (name, value) in &current.values {
        let Some(variable) = &value.variable else { continue };
        let text = match &key {
            Some(key) if variable.is_plain => decrypt(key, (org, env), name, value).ok(),
            _ => None,
        };
        rows.push(VariableRow {
            name: name.clone(),
            value: text.map(|text| text.reveal().to_owned()),
            processes: workloads.map(|workloads| workloads.recipients(name, variable)).unwrap_or_default(),
            referenced: workloads.is_some_and(|workloads| workloads.places(name)),
            build_only: value.is_for_builds(),
        });
    }
    rows
}

/// The name and the value of each secret in the stored versions of an environment.
pub(crate) async fn stored_values(
    http: &Http,
    state: &State,
    org: OrgId,
    env: EnvId,
) -> Result<Vec<(String, String)>> {
    let Some(bundle) = state.secrets.bundles.get(&env) else { return Ok(Vec::new()) };
    let all =
        bundle.versions.values().flat_map(|version| &version.values).filter(|(_, value)| !value.is_plain());
    let distinct: BTreeMap<_, _> = all.map(|(name, value)| ((name, value.since), value)).collect();

    let key = unwrap_data_key(http, env, &bundle.key).await?;
    let mut values = Vec::new();
    for ((name, _), value) in distinct {
        values.push((name.to_string(), decrypt(&key, (org, env), name, value)?.reveal().to_owned()));
    }
    Ok(values)
}

/// The names of an environment's secrets and variables, with the values of the plain ones.
pub(crate) async fn plain_values(
    http: &Http,
    state: &State,
    env: &EnvironmentRef,
) -> BTreeMap<SecretKey, Option<String>> {
    let mut values = BTreeMap::new();
    if let Some(current) = state.secrets.bundles.get(&env.id).and_then(|bundle| bundle.current()) {
        values.extend(current.values.keys().map(|name| (name.clone(), None)));
    }
    for row in variable_rows(http, state, env.org, env.id).await {
        values.insert(row.name, row.value);
    }
    values
}

/// Copies the secrets and variables of the environment [`VALUES_OF_PREVIEWS`] to a preview. Where the preview has a
/// newer value of its own, that value stays.
pub(crate) async fn give_to_preview(http: &Http, caller: &Caller, env: &EnvironmentRef) -> Result<()> {
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let Some(source_env) = state.source_of_preview_values(env.id) else { return Ok(()) };
    let Some(source_bundle) = state.secrets.bundles.get(&source_env) else { return Ok(()) };
    let source_key = unwrap_data_key(http, source_env, &source_bundle.key).await?;
    let Some(source_version) = source_bundle.current() else { return Ok(()) };
    let own_version = state.secrets.bundles.get(&env.id).and_then(|bundle| bundle.current());

    let mut values = Values::new();
    let mut variables = BTreeMap::new();
    let mut authors = BTreeMap::new();
    for (name, value) in &source_version.values {
        let own_value = own_version.and_then(|version| version.values.get(name));
        if own_value.is_some_and(|own| own.at >= value.at) {
            continue;
        }

        // The author of a value must be allowed to read every namespace that the preview reads. `closed_namespaces`
        // lists those that the author may not read. A deploy checks authors only for the namespaces that it adds.
        if let Some(path) = state.closed_namespaces(value.by, env.id).first() {
            let detail = format!(
                "this preview reads the namespace {path}, and {name} of the environment {VALUES_OF_PREVIEWS} was set by \
                 someone who may not; set it again yourself, or remove it"
            );
            return Err(refused(Code::Forbidden, detail));
        }

        values.insert(name.clone(), decrypt(&source_key, (env.org, source_env), name, value)?);
        if let Some(variable) = &value.variable {
            variables.insert(name.clone(), variable.clone());
        }
        authors.insert(name.clone(), value.by);
    }
    if values.is_empty() {
        return Ok(());
    }

    let next = NextVersion::open(http, &state, env.org, Some(env.id)).await?;
    let set = next.encrypt(http, values);
    let details = if state.supports(Feature::V1_1) {
        VersionDetails::Copied { variables, authors }
    } else {
        VersionDetails::User { variables }
    };
    let change = SecretsCommand::Change {
        env: env.id,
        base: next.base,
        key: next.new_key,
        set,
        unset: BTreeSet::new(),
        details,
    };
    Prepared::new(Command::Secrets(change)).with_lock(lock).decide(http, caller).await
}

/// The secrets that a build names.
pub(crate) async fn of_build(
    http: &Http,
    state: &State,
    env: &EnvironmentRef,
    names: BTreeSet<SecretKey>,
) -> Result<Values> {
    let bundle = state.secrets.bundles.get(&env.id);
    let mut values = Values::new();
    for name in names {
        let stored = bundle.and_then(|bundle| bundle.current()?.values.get(&name));
        let (Some(bundle), Some(stored)) = (bundle, stored) else {
            let flags = format!("--app {} --env {}", env.app, env.record.name);
            let detail =
                format!("it needs the secret {name}; set it with: holdfast secrets set {name} {flags}");
            return Err(refused(Code::NotFound, detail));
        };

        let key = unwrap_data_key(http, env.id, &bundle.key).await?;
        let value = decrypt(&key, (env.org, env.id), &name, stored)?;
        values.insert(name, value);
    }
    Ok(values)
}

/// `GET …/secrets/versions`: lists the versions of an environment's secrets, newest first.
pub(crate) async fn versions(read: Read, env: EnvironmentRef) -> Result<Page<SecretsVersionRow>> {
    let state = &read.state;
    let bundle = state.secrets.bundles.get(&env.id);

    let mut rows = Vec::new();
    for (&number, version) in bundle.into_iter().flat_map(|bundle| &bundle.versions) {
        let previous = bundle.and_then(|bundle| bundle.versions.get(&(number - 1)));
        let mut set = Vec::new();
        let mut restored = Vec::new();
        for (name, value) in &version.values {
            let set_in_version = value.since;
            if set_in_version == number {
                set.push(name.clone());
                continue;
            }

            // An older value that the previous version lacked has been restored by a rollback.
            let Some(previous) = previous else { continue };
            let was_in_previous = previous.values.get(name).is_some_and(|old| old.since == set_in_version);
            if set_in_version < number && !was_in_previous {
                restored.push(name.clone());
            }
        }

        let instances = state.replicas_of(env.id).filter(|(_, instance)| {
            instance.holds_memory() && state.secrets_version(instance) == Some(number)
        });
        let row = SecretsVersionRow {
            version: number,
            by: name_of(state, version.by),
            at: version.at,
            names: version.values.keys().cloned().collect(),
            set,
            restored,
            back_to: version.back_to,
            instances: instances.count() as u32,
        };
        // The cursor is padded with zeros, so that it sorts like the number.
        rows.push((format!("{number:010}"), row));
    }
    Ok(page(rows, &read.query, Order::Descending))
}

/// `POST …/secrets`: encrypts values for the next version. The app and the environment are created if they are new.
pub(crate) async fn set(write: Write<SecretsRequest>, org: OrgId) -> Result<Prepared> {
    let http = write.http;
    let SecretsRequest { mut secrets, unset, variables: options } = write.body;
    check_values(&secrets)?;
    let has_values = !secrets.is_empty();

    // The lock serializes writes. Without it, two writes could encrypt for the same version, and one would be refused.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let existing = EnvironmentRef::find(&state, &write.caller, &write.path);

    // A request that only sets values may create the environment.
    let only_sets = has_values && unset.is_empty();
    if existing.is_err()
        && only_sets
        && let Ok(app) = write.path["app"].parse()
        && let Ok(env_name) = write.path["env"].parse()
    {
        // Check the scope by name, so that a role that is limited to previews cannot create any other environment.
        write.caller.must_reach(&state, state.named_env_scope(org, &app, &env_name))?;
        write.precondition.check(None)?;

        let no_env_yet = None;
        let next = NextVersion::open(&http, &state, org, no_env_yet).await?;
        let variables = variables::choose(&state, no_env_yet, &secrets, options.as_ref())?;
        let details = VersionDetails::User { variables };
        let no_apply = None;
        let preparation =
            next.preparation(&http, EnvLabel { app, env: env_name }, secrets, details, no_apply);
        return Ok(Prepared::new(preparation).with_lock(lock));
    }

    let EnvironmentRef { id: env, record, .. } = existing?;
    write.precondition.check(Some(record.changed))?;

    // Only a password rotation may change the login of a database, because it tells the database first. A rotation
    // sends no `options`, so a request with options must not set a login.
    let may_be_rotation = options.is_none();
    if !may_be_rotation && let Some(name) = secrets.keys().find(|name| state.is_database_login(env, name)) {
        let detail = format!("{name} is the login of a database, which would not know the new value");
        return Err(refused(Code::Conflict, detail).with_hint("holdfast db rotate-password"));
    }

    // Older releases may know a database login under another name. That alias gets the new value too, so that a
    // rollback still works.
    for (name, value) in secrets.clone() {
        for alias in state.logins_under_other_names(env, &name) {
            secrets.entry(alias).or_insert_with(|| value.clone());
        }
    }

    // Values that do not change are left out, so that setting all secrets again starts no rollout.
    let next = NextVersion::open(&http, &state, org, Some(env)).await?;
    let mut variables = variables::choose(&state, Some(env), &secrets, options.as_ref())?;
    if let Some(current) = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current()) {
        let of_failed_apply = state.secrets_of_failed_apply(env);
        secrets.retain(|name, value| {
            let Some(stored) = current.values.get(name) else { return true };
            let has_new_recipients =
                variables.get(name).is_some_and(|new| Some(new) != stored.variable.as_ref());
            // A name that is both set and unset must stay in the request, or its value would be removed.
            // So must the value of a failed apply, or it would be left out of the rollout.
            if unset.contains(name) || has_new_recipients || of_failed_apply.contains_key(name) {
                return true;
            }

            let has_same_text = next.decrypt(name, stored).is_ok_and(|text| text == *value);
            !has_same_text
        });
    }
    variables.retain(|name, _| secrets.contains_key(name));

    let mut warnings = variables::needs_build(&state, env, &variables);
    let mut left_out = state.secrets_of_failed_apply(env);
    left_out.retain(|name, _| !secrets.contains_key(name) && !unset.contains(name));
    if !left_out.is_empty() {
        warnings.push(format!(
            "the values that a failed apply brought for {} are left out; apply them again, or set them",
            SecretKey::list(left_out.keys())
        ));
    }

    let set = next.encrypt(&http, secrets);
    let base = next.base;
    let is_unchanged = only_sets && set.is_empty();
    let command = if is_unchanged {
        // This creates no version. It only continues a stopped rollout of the current one.
        SecretsCommand::Carry { env, base }
    } else {
        let details = VersionDetails::User { variables };
        SecretsCommand::Change { env, base, key: next.new_key, set, unset, details }
    };
    Ok(Prepared::new(Command::Secrets(command)).with_lock(lock).with_warnings(warnings))
}

/// Extends an apply command so that it also sets secrets.
///
/// It sets the `given` values that differ from the stored ones. It also sets each secret that the manifest wants
/// generated and that the environment does not have yet.
pub(crate) async fn with_generated(http: &Http, command: Command, given: Values) -> Result<Prepared> {
    let Command::Deploy(apply @ DeployCommand::Apply { org, env: env_name, manifest, .. }) = &command else {
        return Ok(command.into());
    };
    let label = EnvLabel { app: manifest.app.clone(), env: env_name.clone() };

    // Most applies bring no values, and need not wait for the lock.
    if given.is_empty() {
        let state = http.core.state();
        if lacking_generated(&state, state.env_of(*org, &label), manifest).is_empty() {
            return Ok(command.into());
        }
    }

    // The state is read again under the lock, because another apply may have set the values meanwhile.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let env = state.env_of(*org, &label);
    let lacking = lacking_generated(&state, env, manifest);
    let Comparison { changed: mut values, confirmed, .. } = compare(http, &state, *org, env, &given).await?;
    if lacking.is_empty() && values.is_empty() && confirmed.is_empty() {
        return Ok(command.into());
    }

    let next = NextVersion::open(http, &state, *org, env).await?;
    let mut reused = BTreeSet::new();
    for name in lacking.into_iter().filter(|name| !given.contains_key(*name)) {
        // A value that was rolled back is used again, because a database may have been initialized with it.
        let mut earlier_value = None;
        if let Some(stored) = state.secrets.bundles.get(&next.env).and_then(|bundle| bundle.rolled_back(name))
        {
            reused.insert(name.clone());
            earlier_value = Some(next.decrypt(name, stored)?);
        }

        // A renamed database keeps its login.
        let renamed_login = next.login_before_rename(&state, manifest, name)?;
        let value = match renamed_login.or(earlier_value) {
            Some(value) => value,
            None => generate(http, manifest.secrets.formats.get(name).copied()),
        };
        values.insert(name.clone(), value);
    }

    let details = VersionDetails::Apply { confirmed, reused };
    let preparation = next.preparation(http, label, values, details, Some(apply.clone()));
    Ok(Prepared::new(preparation).with_lock(lock))
}

/// The secrets that a manifest generates, and that its environment does not have yet.
fn lacking_generated<'m>(state: &State, env: Option<EnvId>, manifest: &'m Manifest) -> Vec<&'m SecretKey> {
    manifest.secrets.generate.iter().filter(|name| !state.has_secret(env, name)).collect()
}

fn generate(http: &Http, format: Option<SecretFormat>) -> SecretText {
    let bytes: Vec<u8> = (0..4).flat_map(|_| http.core.random().u128().to_be_bytes()).collect();
    SecretText::new(match format {
        None => hex::encode(&bytes[..32]),
        Some(SecretFormat::Hex32) => hex::encode(&bytes[..16]),
        Some(SecretFormat::Hex128) => hex::encode(&bytes[..]),
        Some(SecretFormat::Base64_32) => STANDARD.encode(&bytes[..32]),
        Some(SecretFormat::Base64_64) => STANDARD.encode(&bytes[..]),
        Some(SecretFormat::DatabaseUser) => holdfast_types::database::LOGIN_ROLES[0].to_owned(),
    })
}

/// How the values of an apply relate to those that the environment has.
#[derive(Default)]
struct Comparison {
    /// The values to set.
    changed: Values,
    /// The changed values that replace one which a user has set.
    replacing: BTreeSet<SecretKey>,
    /// The values that a user has replaced since an earlier apply brought them. They are not set again.
    outdated: BTreeSet<SecretKey>,
    /// The values that a user has set already. They are recorded, so that a later apply does not take them for new.
    confirmed: BTreeSet<SecretKey>,
}

/// Validates the secrets that an apply brings, and sorts them by how they compare with the stored ones.
async fn compare(
    http: &Http,
    state: &State,
    org: OrgId,
    env: Option<EnvId>,
    given: &Values,
) -> Result<Comparison> {
    check_values(given)?;
    let bundle = env.and_then(|env| state.secrets.bundles.get(&env));
    let (Some(env), Some(bundle)) = (env, bundle) else {
        return Ok(Comparison { changed: given.clone(), ..Comparison::default() });
    };
    if given.is_empty() {
        return Ok(Comparison::default());
    }

    let key = unwrap_data_key(http, env, &bundle.key).await?;
    let of_failed_apply = state.secrets_of_failed_apply(env);
    let mut comparison = Comparison::default();
    for (name, value) in given {
        let Some(stored) = bundle.current().and_then(|current| current.values.get(name)) else {
            comparison.changed.insert(name.clone(), value.clone());
            continue;
        };

        // Compare with the current value, and with the value that the last apply brought. Those two differ if a user
        // has set the secret by hand since.
        let current_text = decrypt(&key, (org, env), name, stored).ok();
        let applied_text =
            stored.last_applied().and_then(|applied| decrypt(&key, (org, env), name, applied).ok());
        let is_current = current_text.as_ref() == Some(value);
        let was_applied = applied_text.as_ref() == Some(value);

        if is_current && was_applied {
            // The value is stored, but it is still a change for the instances.
            if of_failed_apply.contains_key(name) {
                comparison.changed.insert(name.clone(), value.clone());
            }
            continue;
        }

        if is_current {
            // A user has already set the value that this apply brings.
            comparison.confirmed.insert(name.clone());
        } else if was_applied {
            // The apply brings its old value again, but a user has replaced it since. The user's value stays.
            comparison.outdated.insert(name.clone());
        } else {
            comparison.changed.insert(name.clone(), value.clone());
            if stored.origin != Origin::Apply {
                comparison.replacing.insert(name.clone());
            }
        }
    }
    Ok(comparison)
}

/// Returns the changes that the `given` secrets of an apply would make, and warnings about values that users have set.
///
/// Also adds each new secret to the required secrets of `manifest`. That lets the caller check the apply without
/// storing the values first.
pub(crate) async fn plan_given(
    http: &Http,
    org: OrgId,
    env: Option<EnvId>,
    given: &Values,
    manifest: &mut Manifest,
) -> Result<(Vec<Difference>, Vec<String>)> {
    let state = http.core.state();
    let Comparison { changed, replacing, outdated, confirmed } =
        compare(http, &state, org, env, given).await?;

    let mut changes = Vec::new();
    for name in changed.keys() {
        let exists = state.has_secret(env, name);
        if !exists {
            manifest.secrets.required.insert(name.clone());
        }
        let before = if exists { Some("(hidden)".to_owned()) } else { None };
        changes.push(Difference {
            path: format!("secrets.{name}"),
            before,
            after: Some(NEW_VALUE.to_owned()),
        });
    }
    for name in confirmed {
        changes.push(Difference {
            path: format!("secrets.{name}"),
            before: Some("(set by a user)".to_owned()),
            after: Some("(unchanged: your file now has that value too)".to_owned()),
        });
    }

    let mut warnings = Vec::new();
    for name in outdated {
        warnings.push(format!(
            "{name} was changed by hand after an earlier apply, so the unchanged value in your file is not used. To use \
             that value: holdfast secrets set {name}"
        ));
    }
    for name in replacing {
        warnings.push(format!(
            "this apply has a new value for {name}, which replaces the one that a user has set"
        ));
    }
    let changed_names: Vec<&SecretKey> = changed.keys().collect();
    warnings.extend(volumes::warnings::of_changed_secrets(&state, env, &changed_names));
    Ok((changes, warnings))
}

/// Returns a change for each secret that an apply would generate, and a warning if some secrets would reach no
/// instance.
pub(crate) fn plan(
    state: &State,
    env: Option<EnvId>,
    manifest: &Manifest,
) -> (Vec<Difference>, Option<String>) {
    let mut generated = Vec::new();
    for name in lacking_generated(state, env, manifest) {
        let after = match env.and_then(|env| state.login_before_rename(env, manifest, name)) {
            Some(old_name) => format!("(the value of {old_name})"),
            None => "(generated)".to_owned(),
        };
        generated.push(Difference { path: format!("secrets.{name}"), before: None, after: Some(after) });
    }
    (generated, unused_warning(state, env, manifest))
}

/// Returns a warning about the secrets that no instance would get under this manifest.
///
/// Once a manifest refers to any secret by name, each process gets only the secrets that it names.
fn unused_warning(state: &State, env: Option<EnvId>, manifest: &Manifest) -> Option<String> {
    let named: BTreeSet<SecretKey> = manifest.secret_names().into_values().flatten().collect();
    if named.is_empty() {
        return None;
    }

    let mut expected = manifest.needed_secrets();
    if let Some(current) = env.and_then(|env| state.secrets.bundles.get(&env)?.current()) {
        // If the serving release names no secrets, its instances get all of them, and may rely on any.
        let serving = env.and_then(|env| state.release_of(state.envs.get(&env)?.serving));
        if serving.is_some_and(|release| release.secret_names.is_empty()) {
            expected.extend(current.values.keys().cloned());
        }
        // Variables reach their processes without being named.
        expected.retain(|name| current.values.get(name).is_none_or(|value| value.variable.is_none()));
    }

    // The password of a route is meant for edges, and not for instances.
    let route_passwords = manifest.route_passwords();
    expected.retain(|name| !route_passwords.contains(name));

    let unused: Vec<&str> = expected.difference(&named).map(SecretKey::as_str).collect();
    if unused.is_empty() {
        return None;
    }
    Some(format!(
        "no instance gets {}: in a manifest with references, each process gets only the secrets that it names",
        unused.join(", ")
    ))
}

/// The secrets that some process or task would get with a release.
pub(crate) fn reaching_app(
    state: &State,
    env: Option<EnvId>,
    manifest: &Manifest,
    images: &Pins,
) -> BTreeSet<SecretKey> {
    let secret_names = manifest.secret_names();
    let workloads = Workloads { manifest, images, secret_names: &secret_names };
    let current = env.and_then(|env| state.secrets.bundles.get(&env)?.current());

    let mut names: BTreeSet<SecretKey> = secret_names.values().flatten().cloned().collect();
    for (name, value) in current.iter().flat_map(|current| &current.values) {
        let is_given = match &value.variable {
            Some(variable) => !workloads.recipients(name, variable).is_empty(),
            // A manifest without references gets all secrets in one file.
            None => secret_names.is_empty(),
        };
        if is_given && !value.is_plain() {
            names.insert(name.clone());
        }
    }
    names
}

/// What encrypts the next version of an environment's secrets. The keyring must be locked.
struct NextVersion {
    org: OrgId,
    env: EnvId,
    /// The newest version so far.
    base: u32,
    key: DataKey,
    /// The wrapped key, if the log does not have it yet.
    new_key: Option<Wrapped>,
}

impl NextVersion {
    /// Opens the key of an environment, or makes one. Without `env` it also chooses the id of a new environment.
    async fn open(http: &Http, state: &State, org: OrgId, env: Option<EnvId>) -> Result<Self> {
        let env = env.unwrap_or_else(|| EnvId::from_parts(http.core.now(), http.core.random().u128()));
        if let Some(bundle) = state.secrets.bundles.get(&env) {
            let key = unwrap_data_key(http, env, &bundle.key).await?;
            return Ok(Self { org, env, base: bundle.newest(), key, new_key: None });
        }

        let keyring = http.core.keyring().map_err(Problem::from)?;
        let (key, wrapped) =
            keyring.new_data_key(http.core.random(), Some(env)).await.map_err(Problem::from)?;
        Ok(Self { org, env, base: 0, key, new_key: Some(wrapped) })
    }

    fn decrypt(&self, name: &SecretKey, value: &SecretValue) -> Result<SecretText> {
        decrypt(&self.key, (self.org, self.env), name, value)
    }

    /// The value that a login secret of the manifest has under the old name of its database, if that is renamed.
    fn login_before_rename(
        &self,
        state: &State,
        manifest: &Manifest,
        name: &SecretKey,
    ) -> Result<Option<SecretText>> {
        let Some(old_name) = state.login_before_rename(self.env, manifest, name) else { return Ok(None) };
        let current = state.secrets.bundles.get(&self.env).and_then(|bundle| bundle.current());
        let value = current.and_then(|current| current.values.get(&old_name));
        value.map(|value| self.decrypt(&old_name, value)).transpose()
    }

    fn encrypt(&self, http: &Http, values: BTreeMap<SecretKey, SecretText>) -> BTreeMap<SecretKey, Sealed> {
        let mut sealed_values = BTreeMap::new();
        for (name, value) in values {
            let aad =
                AssociatedData::Secret { org: self.org, env: self.env, version: self.base + 1, name: &name };
            let sealed = self.key.seal(http.core.random(), &aad, value.reveal());
            sealed_values.insert(name, sealed);
        }
        sealed_values
    }

    /// Makes the command that sets these values in an environment, and then runs the apply if there is one.
    fn preparation(
        self,
        http: &Http,
        EnvLabel { app, env: name }: EnvLabel,
        values: BTreeMap<SecretKey, SecretText>,
        details: VersionDetails,
        apply: Option<DeployCommand>,
    ) -> Command {
        let set = self.encrypt(http, values);
        let Self { org, env, base, new_key: key, .. } = self;
        Command::Secrets(SecretsCommand::Prepare(Box::new(Preparation {
            org,
            app,
            name,
            env,
            base,
            key,
            set,
            details,
            apply,
        })))
    }
}

fn decrypt(
    key: &DataKey,
    (org, env): (OrgId, EnvId),
    name: &SecretKey,
    value: &SecretValue,
) -> Result<SecretText> {
    let aad = AssociatedData::Secret { org, env, version: value.since, name };
    Ok(SecretText::new(key.open(&aad, &value.sealed).map_err(Problem::from)?))
}

fn check_values(values: &Values) -> Result<()> {
    for (name, value) in values {
        check(name, value)?;
    }
    Ok(())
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

async fn unwrap_data_key(http: &Http, env: EnvId, key: &Wrapped) -> Result<DataKey> {
    let keyring = http.core.keyring().map_err(Problem::from)?;
    Ok(keyring.open(Some(env), key).await.map_err(Problem::from)?)
}

/// `POST …/secrets/rollback`
pub(crate) async fn rollback(write: Write<SecretsRollbackRequest>, env: EnvironmentRef) -> Result<Prepared> {
    // A rollback makes a new version. Without the lock, values that another request encrypts for that version at the
    // same time would be refused.
    let lock = write.http.core.keyring().map_err(Problem::from)?.lock().await;
    let command = SecretsCommand::RollBack { env: env.id, to: write.body.version };
    Ok(Prepared::new(Command::Secrets(command)).with_lock(lock))
}

/// `POST …/secrets/reveal`: returns the value of a secret, after an event has recorded who asked for it.
pub(crate) async fn reveal(write: Write<RevealRequest>, env: EnvironmentRef) -> Result<Prepared> {
    let http = &write.http;
    let state = &write.state;
    let RevealRequest { name } = write.body;

    // Two kinds of secrets need no special permission. The password of a preview's route is meant for the people who
    // deploy and review it. The login of a database is visible anyway to those who can run commands in it.
    let is_preview_password = state.is_preview(env.id) && state.is_route_password(env.id, &name);
    let is_exempt = is_preview_password || state.is_database_login(env.id, &name);
    if !is_exempt {
        write.caller.must_reveal(state)?;
    }

    let label = state.env_label(env.id);
    let bundle = state.secrets.bundles.get(&env.id);
    let value = bundle.and_then(|bundle| bundle.current()?.values.get(&name));
    let (Some(bundle), Some(value)) = (bundle, value) else {
        let hint = format!("holdfast secrets set {name}");
        return Err(missing(format_args!("secret {name} of {label}")).with_hint(hint));
    };

    let key = unwrap_data_key(http, env.id, &bundle.key).await?;
    let aad = AssociatedData::Secret { org: env.org, env: env.id, version: value.since, name: &name };
    let text = key.open(&aad, &value.sealed).map_err(Problem::from)?;

    let by = write.caller.actor();
    tracing::warn!(%by, secret = %name, env = %label, "a request asks to reveal a secret");
    let command = SecretsCommand::Reveal { env: env.id, version: bundle.newest(), name };
    Ok(Prepared::new(Command::Secrets(command)).with_secret(text))
}

/// `GET /v1/node/secrets`: the secrets that instances on the calling node get. If this server lacks the master
/// key, the leader is asked.
pub(crate) async fn of_node(
    extract::State(http): extract::State<Http>,
    caller: Caller,
    Query(NodeSecretsQuery { env, version }): Query<NodeSecretsQuery>,
    request: RawRequest,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();

    // A node gets only what is delivered to its own instances with this version.
    let mut deliveries = Vec::new();
    for (_, instance) in state.instances_on(node) {
        let has_version = instance.env == env && instance.secrets == Some(version);
        if has_version
            && instance.holds_memory()
            && let Some(release) = state.releases.get(&instance.release)
        {
            deliveries.push(state.delivery(release, &instance.process, instance.secrets).names);
        }
    }
    if deliveries.is_empty() {
        return Err(not_on_node(env, version));
    }

    let bundle = state.secrets.bundles.get(&env).ok_or_else(|| not_on_node(env, version))?;
    let org = state.org_of(env).ok_or_else(|| not_on_node(env, version))?;
    let key = match unwrap_data_key(&http, env, &bundle.key).await {
        Ok(key) => key,
        Err(error) => return forwarding::instead(&http, &request).await.ok_or(error),
    };
    let stored = bundle.versions.get(&version).ok_or_else(|| not_on_node(env, version))?;

    let mut secrets = BTreeMap::new();
    for (name, value) in &stored.values {
        // A delivery without names has all secrets.
        let is_delivered =
            deliveries.iter().any(|names| names.as_ref().is_none_or(|names| names.contains(name)));
        if is_delivered {
            secrets.insert(name.clone(), decrypt(&key, (org, env), name, value)?);
        }
    }
    Ok(Versioned::new(state.head, NodeSecrets { secrets }).into_response())
}

fn not_on_node(env: EnvId, version: u32) -> ApiError {
    missing(format_args!("version {version} of the secrets of {env}, on this node,"))
}
