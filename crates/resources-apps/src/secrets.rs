//! Secrets of environments. Values are encrypted when they arrive. They are decrypted for nodes that run an instance with
//! them, and for service principals with the scope to reveal one.

use crate::{instance_state, variables, volumes};
use axum::{
    extract::State,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use holdfast_api::{
    Code, Difference, NodeSecrets, NodeSecretsQuery, Page, Problem, RevealRequest, SecretRow, SecretText,
    SecretsInstance, SecretsRequest, SecretsRollbackRequest, SecretsStatus, SecretsVersionRow, VariableRow,
    git::VALUES_OF_PREVIEWS,
};
use holdfast_domain::{
    Command, DeployCommand, Feature, State as Decided,
    secrets::{Origin, Preparation, Sealed, SecretsCommand, VersionDetails, Workloads, Wrapped},
    state::SecretValue,
};
use holdfast_server_core::encryption::{AssociatedData, DataKey};
use holdfast_server_http::{
    Caller, FromPath as _, Http, Order, Prepared, Query, RawRequest, Read, Result, Versioned, Write,
    layers::forwarding, lookup::EnvironmentRef, missing, page, refused,
};
use holdfast_server_services::actor_names::name_of;
use holdfast_types::{
    EnvId, Name, OrgId, SecretKey, hex,
    image::Pins,
    limits,
    manifest::{Manifest, SecretFormat},
};
use std::collections::{BTreeMap, BTreeSet};

/// What a plan shows in place of a value that an apply sets.
pub(crate) const NEW_VALUE: &str = "(new value)";

/// Values of secrets by their names.
type Values = BTreeMap<SecretKey, SecretText>;

/// `GET …/secrets`, with the values of plain variables only.
pub(crate) async fn list(read: Read, env: EnvironmentRef) -> Result<SecretsStatus> {
    let state = &read.state;
    let variables = variable_rows(&read.http, state, env.org, env.id).await;
    let env = env.id;
    let bundle = state.secrets.bundles.get(&env);
    let found = state.envs.get(&env);
    let rolling = found.and_then(|found| state.deploys.get(&found.rolling?));
    let target = found.and_then(|found| state.deploys.get(&found.target()?));
    let release = target.and_then(|target| state.releases.get(&target.release));
    let mut required = release.map(|release| release.manifest.needed_secrets()).unwrap_or_default();
    required.extend(release.into_iter().flat_map(|release| release.manifest.route_passwords()));
    let version = bundle.map_or(0, |bundle| bundle.newest());
    let row = |(name, value): (&SecretKey, &SecretValue)| SecretRow {
        name: name.clone(),
        version: value.since,
        by: name_of(state, value.by),
        at: value.at,
        required: required.contains(name),
    };
    let current = bundle.and_then(|bundle| bundle.current());
    let instances = state.replicas_of(env).filter(|(_, instance)| instance.holds_memory());
    let missing = rolling.map(|deploy| state.missing_secrets(deploy)).unwrap_or_default();
    let carries = rolling.is_some_and(|deploy| deploy.secrets == Some(version));
    Ok(SecretsStatus {
        version,
        secrets: current
            .iter()
            .flat_map(|it| &it.values)
            .filter(|(_, value)| !value.is_plain())
            .map(row)
            .collect(),
        variables,
        process_choices: variables::process_choices(state, env),
        missing: missing.into_iter().collect(),
        deploy: found.and_then(|found| found.rolling).filter(|_| carries),
        instances: instances
            .filter_map(|(id, instance)| {
                Some(SecretsInstance {
                    id,
                    process: instance.process.clone(),
                    node: state.nodes.get(&instance.node)?.name.clone(),
                    state: instance_state::state_to_api(instance.state),
                    version: state.secrets_version(instance),
                })
            })
            .collect(),
    })
}

/// The variables of an environment. A server without the master key lists them without values.
async fn variable_rows(http: &Http, state: &Decided, org: OrgId, env: EnvId) -> Vec<VariableRow> {
    let Some(bundle) = state.secrets.bundles.get(&env) else { return Vec::new() };
    let Some(current) = bundle.current() else { return Vec::new() };
    let has_plain = current.values.values().any(SecretValue::is_plain);
    let key = if has_plain { opened(http, env, &bundle.key).await.ok() } else { None };
    let workloads = variables::target(state, env).map(|release| release.workloads());
    let mut rows = Vec::new();
    for (name, value) in &current.values {
        let Some(variable) = &value.variable else { continue };
        let readable = key.as_ref().filter(|_| variable.is_plain);
        let text = readable.and_then(|key| decrypt(key, (org, env), name, value).ok());
        rows.push(VariableRow {
            name: name.clone(),
            value: text.map(|text| text.reveal().to_owned()),
            processes: workloads.map(|it| it.recipients(name, variable)).unwrap_or_default(),
            referenced: workloads.is_some_and(|it| it.places(name)),
            build_only: value.is_for_builds(),
        });
    }
    rows
}

/// The names of an environment's secrets and variables, with the values of the plain ones.
pub(crate) async fn plain_values(
    http: &Http,
    state: &Decided,
    env: &EnvironmentRef,
) -> BTreeMap<SecretKey, Option<String>> {
    let current = state.secrets.bundles.get(&env.id).and_then(|bundle| bundle.current());
    let mut all: BTreeMap<_, _> =
        current.iter().flat_map(|it| it.values.keys()).map(|name| (name.clone(), None)).collect();
    all.extend(
        variable_rows(http, state, env.org, env.id).await.into_iter().map(|row| (row.name, row.value)),
    );
    all
}

/// Copies the values of [`VALUES_OF_PREVIEWS`] to a preview, except those that the preview has got later.
pub(crate) async fn give_to_preview(http: &Http, caller: &Caller, env: &EnvironmentRef) -> Result<()> {
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let source = state.source_of_preview_values(env.id);
    let Some((source, bundle)) = source.and_then(|id| Some((id, state.secrets.bundles.get(&id)?))) else {
        return Ok(());
    };
    let key = opened(http, source, &bundle.key).await?;
    let own = state.secrets.bundles.get(&env.id).and_then(|it| it.current());
    let mut values = Values::new();
    let mut variables = BTreeMap::new();
    let mut authors = BTreeMap::new();
    for (name, value) in bundle.current().iter().flat_map(|it| &it.values) {
        if own.and_then(|it| it.values.get(name)).is_none_or(|known| known.at < value.at) {
            // A deploy checks the authors only for the namespaces that it newly binds.
            if let Some(path) = state.closed_namespaces(value.by, env.id).first() {
                let detail = format!(
                    "this preview reads the namespace {path}, and {name} of the environment {VALUES_OF_PREVIEWS} was set by \
                     someone who may not; set it again yourself, or remove it"
                );
                return Err(refused(Code::Forbidden, detail));
            }
            values.insert(name.clone(), decrypt(&key, (env.org, source), name, value)?);
            variables.extend(value.variable.clone().map(|variable| (name.clone(), variable)));
            authors.insert(name.clone(), value.by);
        }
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
    Prepared::from((Command::Secrets(change), lock)).decide(http, caller).await
}

/// The secrets that a build names.
pub(crate) async fn of_build(
    http: &Http,
    state: &Decided,
    env: &EnvironmentRef,
    names: BTreeSet<SecretKey>,
) -> Result<Values> {
    let mut values = Values::new();
    for name in names {
        let found = state
            .secrets
            .bundles
            .get(&env.id)
            .and_then(|it| Some((&it.key, it.current()?.values.get(&name)?)));
        let Some((key, value)) = found else {
            let flags = format!("--app {} --env {}", env.app, env.record.name);
            let detail =
                format!("it needs the secret {name}; set it with: holdfast secrets set {name} {flags}");
            return Err(refused(Code::NotFound, detail));
        };
        values.insert(
            name.clone(),
            decrypt(&opened(http, env.id, key).await?, (env.org, env.id), &name, value)?,
        );
    }
    Ok(values)
}

/// `GET …/secrets/versions`, newest first.
pub(crate) async fn versions(read: Read, env: EnvironmentRef) -> Result<Page<SecretsVersionRow>> {
    let state = &read.state;
    let bundle = state.secrets.bundles.get(&env.id);
    let versions = bundle.into_iter().flat_map(|bundle| &bundle.versions);
    let rows = versions.map(|(number, version)| {
        let set = version.values.iter().filter(|(_, value)| value.since == *number);
        let previous = bundle.and_then(|bundle| bundle.versions.get(&(number - 1)));
        let restored = version.values.iter().filter(|(name, value)| {
            let had = previous.map(|previous| previous.values.get(*name).map(|it| it.since));
            value.since < *number && had.is_some_and(|since| since != Some(value.since))
        });
        let running = state.replicas_of(env.id).filter(|(_, instance)| instance.holds_memory());
        let row = SecretsVersionRow {
            version: *number,
            by: name_of(state, version.by),
            at: version.at,
            names: version.values.keys().cloned().collect(),
            set: set.map(|(name, _)| name.clone()).collect(),
            restored: restored.map(|(name, _)| name.clone()).collect(),
            back_to: version.back_to,
            instances: running
                .filter(|(_, instance)| state.secrets_version(instance) == Some(*number))
                .count() as u32,
        };
        (format!("{number:010}"), row)
    });
    Ok(page(rows, &read.query, Order::Descending))
}

/// `POST …/secrets`: the values are encrypted for the next version. Values that do not change are left out, so that
/// setting all secrets again starts no rollout. App and environment are created if they are new.
pub(crate) async fn set(write: Write<SecretsRequest>, org: OrgId) -> Result<Prepared> {
    let http = write.http;
    let SecretsRequest { mut secrets, unset, variables: options } = write.body;
    secrets.iter().try_for_each(|(name, value)| check(name, value))?;
    // One at a time: of two writes that encrypt for the same version, one would be refused.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let has_values = !secrets.is_empty();
    let found = EnvironmentRef::find(&state, &write.caller, &write.path);
    let names = write.path["app"].parse().ok().zip(write.path["env"].parse().ok());
    if let (Err(_), Some((app, name))) = (&found, names.filter(|_| has_values && unset.is_empty())) {
        // A role on previews creates no other environment.
        write.caller.must_reach(&state, state.named_env_scope(org, &app, &name))?;
        write.precondition.check(None)?;
        let next = NextVersion::open(&http, &state, org, None).await?;
        let variables = variables::choose(&state, None, &secrets, options.as_ref())?;
        let details = VersionDetails::User { variables };
        let preparation = next.preparation(&http, (app, name), secrets, details, None);
        return Ok((preparation, lock).into());
    }
    let EnvironmentRef { id: env, record, .. } = found?;
    write.precondition.check(Some(record.changed))?;
    // A rotation sets the login only after the database has it, and not as a variable.
    if let Some(name) = secrets.keys().find(|name| options.is_some() && state.is_database_login(env, name)) {
        let detail = format!("{name} is the login of a database, which would not know the new value");
        return Err(refused(Code::Conflict, detail).with_hint("holdfast db rotate-password"));
    }
    for (name, value) in secrets.clone() {
        for other in state.logins_under_other_names(env, &name) {
            secrets.entry(other).or_insert_with(|| value.clone());
        }
    }
    let next = NextVersion::open(&http, &state, org, Some(env)).await?;
    let mut variables = variables::choose(&state, Some(env), &secrets, options.as_ref())?;
    if let Some(current) = state.secrets.bundles.get(&env).and_then(|bundle| bundle.current()) {
        secrets.retain(|name, value| {
            let Some(known) = current.values.get(name) else { return true };
            let goes_elsewhere = variables.get(name).is_some_and(|it| Some(it) != known.variable.as_ref());
            // A name that is both set and unset is set.
            unset.contains(name) || goes_elsewhere || next.decrypt(name, known).ok().as_ref() != Some(value)
        });
    }
    variables.retain(|name, _| secrets.contains_key(name));
    let warnings = variables::needs_build(&state, env, &variables);
    let set = next.encrypt(&http, secrets);
    let base = next.base;
    let command = if has_values && set.is_empty() && unset.is_empty() {
        SecretsCommand::Carry { env, base }
    } else {
        SecretsCommand::Change {
            env,
            base,
            key: next.new_key,
            set,
            unset,
            details: VersionDetails::User { variables },
        }
    };
    Ok(Prepared::from((Command::Secrets(command), lock)).with_warnings(warnings))
}

/// Adds values to an apply: those of its request that differ, and random ones for the secrets that its manifest generates
/// and its environment lacks.
pub(crate) async fn with_generated(http: &Http, command: Command, given: Values) -> Result<Prepared> {
    let Command::Deploy(apply @ DeployCommand::Apply { org, env: name, manifest, .. }) = &command else {
        return Ok(command.into());
    };
    let lacking = |state: &Decided| {
        let app = state.app_names.get(&(*org, manifest.app.clone()));
        let env = app.and_then(|app| state.env_names.get(&(*app, name.clone()))).copied();
        (env, manifest.secrets.generate.iter().filter(|it| !state.has_secret(env, it)).collect::<Vec<_>>())
    };
    if given.is_empty() && lacking(&http.core.state()).1.is_empty() {
        return Ok(command.into());
    }
    // Another apply may have set them while this one waited.
    let lock = http.core.keyring().map_err(Problem::from)?.lock().await;
    let state = http.core.state();
    let (env, names) = lacking(&state);
    let Comparison { changed: mut values, confirmed, .. } = compare(http, &state, *org, env, &given).await?;
    if names.is_empty() && values.is_empty() && confirmed.is_empty() {
        return Ok(command.into());
    }
    let next = NextVersion::open(http, &state, *org, env).await?;
    let mut reused = BTreeSet::new();
    for name in names.into_iter().filter(|name| !given.contains_key(*name)) {
        // A database may have been initialized with the earlier value.
        let earlier = state.secrets.bundles.get(&next.env).and_then(|bundle| bundle.rolled_back(name));
        reused.extend(earlier.map(|_| name.clone()));
        let value = earlier.map(|known| next.decrypt(name, known)).transpose()?;
        let value = next.login_before_rename(&state, manifest, name)?.or(value);
        let format = manifest.secrets.formats.get(name).copied();
        values.insert(name.clone(), value.unwrap_or_else(|| generate(http, format)));
    }
    let names = (manifest.app.clone(), name.clone());
    let details = VersionDetails::Apply { confirmed, reused };
    Ok((next.preparation(http, names, values, details, Some(apply.clone())), lock).into())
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

/// Checks the values of an apply, and compares them with those of the environment.
async fn compare(
    http: &Http,
    state: &Decided,
    org: OrgId,
    env: Option<EnvId>,
    given: &Values,
) -> Result<Comparison> {
    given.iter().try_for_each(|(name, value)| check(name, value))?;
    let bundle =
        env.filter(|_| !given.is_empty()).and_then(|env| Some((env, state.secrets.bundles.get(&env)?)));
    let Some((env, bundle)) = bundle else {
        return Ok(Comparison { changed: given.clone(), ..Comparison::default() });
    };
    let key = opened(http, env, &bundle.key).await?;
    let mut comparison = Comparison::default();
    for (name, value) in given {
        let is_given =
            |known: &SecretValue| decrypt(&key, (org, env), name, known).is_ok_and(|it| it == *value);
        let known = bundle.current().and_then(|current| current.values.get(name));
        let is_current = known.is_some_and(is_given);
        let was_applied = known.and_then(SecretValue::last_applied).is_some_and(is_given);
        match (is_current, was_applied) {
            (true, true) => {}
            (true, false) => comparison.confirmed.extend([name.clone()]),
            (false, true) => comparison.outdated.extend([name.clone()]),
            (false, false) => {
                comparison.changed.insert(name.clone(), value.clone());
                comparison
                    .replacing
                    .extend(known.filter(|it| it.origin != Origin::Apply).map(|_| name.clone()));
            }
        }
    }
    Ok(comparison)
}

/// What the values of an apply would change, and the warnings about values that users have set. New ones become required
/// in `manifest`, so that it can be decided without them.
pub(crate) async fn plan_given(
    http: &Http,
    org: OrgId,
    env: Option<EnvId>,
    given: &Values,
    manifest: &mut Manifest,
) -> Result<(Vec<Difference>, Vec<String>)> {
    let state = http.core.state();
    let mut changes = Vec::new();
    let Comparison { changed, replacing, outdated, confirmed } =
        compare(http, &state, org, env, given).await?;
    let restarts = volumes::warnings::of_changed_secrets(&state, env, &changed.keys().collect::<Vec<_>>());
    for name in changed.into_keys() {
        let before = state.has_secret(env, &name).then(|| "(hidden)".to_owned());
        let path = format!("secrets.{name}");
        manifest.secrets.required.extend(before.is_none().then_some(name));
        changes.push(Difference { path, before, after: Some(NEW_VALUE.to_owned()) });
    }
    changes.extend(confirmed.iter().map(|name| Difference {
        path: format!("secrets.{name}"),
        before: Some("(set by a user)".to_owned()),
        after: Some("(unchanged: your file now has that value too)".to_owned()),
    }));
    let kept = outdated.iter().map(|name| {
        format!(
            "{name} was changed by hand after an earlier apply, so the unchanged value in your file is not used. To use \
             that value: holdfast secrets set {name}"
        )
    });
    let replaced = replacing.iter().map(|name| {
        format!("this apply has a new value for {name}, which replaces the one that a user has set")
    });
    Ok((changes, kept.chain(replaced).chain(restarts).collect()))
}

/// What the plan of an apply says about secrets: those that it generates, and those that no instance would get.
pub(crate) fn plan(
    state: &Decided,
    env: Option<EnvId>,
    manifest: &Manifest,
) -> (Vec<Difference>, Option<String>) {
    let mut generated = Vec::new();
    for name in manifest.secrets.generate.iter().filter(|name| !state.has_secret(env, name)) {
        let after = match env.and_then(|env| state.login_before_rename(env, manifest, name)) {
            Some(old_name) => format!("(the value of {old_name})"),
            None => "(generated)".to_owned(),
        };
        generated.push(Difference { path: format!("secrets.{name}"), before: None, after: Some(after) });
    }

    let named: BTreeSet<SecretKey> = manifest.secret_names().into_values().flatten().collect();
    let mut expected = manifest.needed_secrets();
    // Until now its instances get all secrets.
    let release = env.and_then(|env| state.release_of(state.envs.get(&env)?.serving));
    if release.is_some_and(|release| release.secret_names.is_empty()) {
        let current = env.and_then(|env| state.secrets.bundles.get(&env)?.current());
        expected.extend(current.iter().flat_map(|current| current.values.keys().cloned()));
    }
    // Variables need no reference.
    let current = env.and_then(|env| state.secrets.bundles.get(&env)?.current());
    expected.retain(|name| current.and_then(|it| it.values.get(name)?.variable.as_ref()).is_none());
    // The password of a route is meant for edges.
    let expected = &expected - &manifest.route_passwords();
    let unused: Vec<&str> = expected.difference(&named).map(SecretKey::as_str).collect();
    let warning = (!named.is_empty() && !unused.is_empty()).then(|| {
        format!(
            "no instance gets {}: in a manifest with references, each process gets only the secrets that it names",
            unused.join(", ")
        )
    });
    (generated, warning)
}

/// The secrets that some process or task would get with a release.
pub(crate) fn reaching_app(
    state: &Decided,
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
    /// Without `env` it is for a new environment, and chooses its id.
    async fn open(http: &Http, state: &Decided, org: OrgId, env: Option<EnvId>) -> Result<Self> {
        let env = env.unwrap_or_else(|| EnvId::from_parts(http.core.now(), http.core.random().u128()));
        if let Some(bundle) = state.secrets.bundles.get(&env) {
            let key = opened(http, env, &bundle.key).await?;
            return Ok(Self { org, env, base: bundle.newest(), key, new_key: None });
        }
        let made =
            http.core.keyring().map_err(Problem::from)?.new_data_key(http.core.random(), Some(env)).await;
        let (key, wrapped) = made.map_err(Problem::from)?;
        Ok(Self { org, env, base: 0, key, new_key: Some(wrapped) })
    }

    fn decrypt(&self, name: &SecretKey, value: &SecretValue) -> Result<SecretText> {
        decrypt(&self.key, (self.org, self.env), name, value)
    }

    /// The value that a login secret of the manifest has under the old name of its database, if that is renamed.
    fn login_before_rename(
        &self,
        state: &Decided,
        manifest: &Manifest,
        name: &SecretKey,
    ) -> Result<Option<SecretText>> {
        let Some(old_name) = state.login_before_rename(self.env, manifest, name) else { return Ok(None) };
        let current = state.secrets.bundles.get(&self.env).and_then(|bundle| bundle.current());
        let value = current.and_then(|current| current.values.get(&old_name));
        value.map(|value| self.decrypt(&old_name, value)).transpose()
    }

    fn encrypt(&self, http: &Http, values: BTreeMap<SecretKey, SecretText>) -> BTreeMap<SecretKey, Sealed> {
        let seal = |(name, value): (SecretKey, SecretText)| {
            let aad =
                AssociatedData::Secret { org: self.org, env: self.env, version: self.base + 1, name: &name };
            let sealed = self.key.seal(http.core.random(), &aad, value.reveal());
            (name, sealed)
        };
        values.into_iter().map(seal).collect()
    }

    /// The command that sets these values in the environment of this app and name, before an apply if there is one.
    fn preparation(
        self,
        http: &Http,
        (app, name): (Name, Name),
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
    let http = &write.http;
    let state = &write.state;
    let RevealRequest { name } = write.body;
    // The password of a preview's route is generated for the people who deploy and review it. The login of a database
    // is open to those who can run commands in it.
    let is_route_password = state.is_preview(env.id) && state.is_route_password(env.id, &name);
    if !is_route_password && !state.is_database_login(env.id, &name) {
        write.caller.must_reveal(state)?;
    }
    let org = env.org;
    let env = env.id;
    let not_found = || missing(format_args!("secret {name} of {}", state.env_label(env)));
    let bundle = state.secrets.bundles.get(&env).ok_or_else(not_found)?;
    let value = bundle.current().and_then(|current| current.values.get(&name)).ok_or_else(not_found)?;
    let key = opened(http, env, &bundle.key).await?;
    let aad = AssociatedData::Secret { org, env, version: value.since, name: &name };
    let text = key.open(&aad, &value.sealed).map_err(Problem::from)?;
    let by = write.caller.actor();
    tracing::warn!(%by, secret = %name, env = %state.env_label(env), "a request asks to reveal a secret");
    let command = SecretsCommand::Reveal { env, version: bundle.newest(), name };
    Ok((Command::Secrets(command), text).into())
}

/// `GET /v1/node/secrets`: the secrets that instances on the calling node get. If this server lacks the master
/// key, the leader is asked.
pub(crate) async fn of_node(
    State(http): State<Http>,
    caller: Caller,
    Query(NodeSecretsQuery { env, version }): Query<NodeSecretsQuery>,
    request: RawRequest,
) -> Result<Response> {
    let node = caller.node()?;
    let state = http.core.state();
    let not_found = || missing(format_args!("version {version} of the secrets of {env}, on this node,"));
    let here = state.instances_on(node).map(|(_, instance)| instance);
    let here = here.filter(|it| it.env == env && it.secrets == Some(version) && it.holds_memory());
    let named: Vec<_> = here
        .filter_map(|it| {
            Some(state.delivery(state.releases.get(&it.release)?, &it.process, it.secrets).names)
        })
        .collect();
    let bundle = state.secrets.bundles.get(&env).filter(|_| !named.is_empty()).ok_or_else(not_found)?;
    let org = state.org_of(env).ok_or_else(not_found)?;
    let key = match opened(&http, env, &bundle.key).await {
        Ok(key) => key,
        Err(closed) => return forwarding::instead(&http, &request).await.ok_or(closed),
    };
    let mut secrets = BTreeMap::new();
    for (name, value) in &bundle.versions.get(&version).ok_or_else(not_found)?.values {
        if named.iter().any(|names| names.as_ref().is_none_or(|names| names.contains(name))) {
            secrets.insert(name.clone(), decrypt(&key, (org, env), name, value)?);
        }
    }
    Ok(Versioned::new(state.head, NodeSecrets { secrets }).into_response())
}
