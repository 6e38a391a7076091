//! The secrets of environments as decisions see them: names, versions and sealed bytes.

pub(crate) mod failed_applies;
pub(crate) mod variables;

use self::variables::{Recipients, Variable, Workloads};
use crate::{
    event::{Actor, DeployKind, Envelope, Event, Subject},
    sealed::{Sealed, Wrapped},
    state::{Deploy, DeployState, Environment, Instance, Release, State},
};
use holdfast_types::{
    DeployId, EnvId, EventId, Name, ReleaseId, SecretKey, Timestamp, database::login_secrets,
    manifest::Manifest,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecretEvent {
    /// An environment, or the cluster if none is named, got its data key.
    KeyMade { env: Option<EnvId>, key: Wrapped },
    /// The same key, wrapped by another master key.
    KeyWrapped { env: Option<EnvId>, key: Wrapped },
    /// The next version of a bundle: what the one before had, with these set and those unset; or just what
    /// the version named by `back_to` had: none, if that is zero.
    VersionMade {
        env: EnvId,
        version: u32,
        set: BTreeMap<SecretKey, Sealed>,
        unset: BTreeSet<SecretKey>,
        back_to: Option<u32>,
        details: VersionDetails,
    },
    /// A deploy carries this version to the instances it places.
    RolloutScheduled { env: EnvId, version: u32, deploy: DeployId },
    /// A value was shown to a user.
    Revealed { env: EnvId, version: u32, name: SecretKey },
}

/// Where the values of a new version come from, and what belongs to that source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionDetails {
    /// A user set the values. Those in `variables` become variables; the others stay variables if they were.
    User { variables: BTreeMap<SecretKey, Variable> },
    /// An apply brought the values. It also had the `confirmed` ones, with the values that a user had set. The `reused`
    /// ones were to be generated, but have the value that a rollback had removed, and keep the author of that value.
    Apply { confirmed: BTreeSet<SecretKey>, reused: BTreeSet<SecretKey> },
    /// The rollback of a release takes each of these values from the version with that number.
    Rollback { restored: BTreeMap<SecretKey, u32> },
    /// The build of a pull request has copied the values into its preview. Each keeps its author.
    Copied { variables: BTreeMap<SecretKey, Variable>, authors: BTreeMap<SecretKey, Actor> },
}

impl Default for VersionDetails {
    fn default() -> Self {
        Self::User { variables: BTreeMap::new() }
    }
}

impl VersionDetails {
    /// The origin of a new value that replaces `earlier`.
    fn origin_after(&self, earlier: Option<&SecretValue>) -> Origin {
        match self {
            Self::User { .. } | Self::Copied { .. } => {
                let last_applied = earlier.and_then(SecretValue::last_applied);
                Origin::User { replaced: last_applied.cloned().map(Box::new) }
            }
            Self::Apply { .. } | Self::Rollback { .. } => Origin::Apply,
        }
    }

    /// How a new value that replaces `earlier` becomes a variable, if it does.
    fn variable_after(&self, name: &SecretKey, earlier: Option<&SecretValue>) -> Option<Variable> {
        if let Self::User { variables } | Self::Copied { variables, .. } = self
            && let Some(variable) = variables.get(name)
        {
            return Some(variable.clone());
        }

        // A new value is secret unless its user says otherwise.
        let variable = earlier?.variable.clone()?;
        Some(Variable { is_plain: false, ..variable })
    }

    /// Adjusts the `values` of a new version of secrets, depending on how that version was created.
    fn adjust_values(&self, values: &mut BTreeMap<SecretKey, SecretValue>, bundle: &Bundle, actor: Actor) {
        match self {
            Self::User { .. } => {}
            // Values copied from another environment keep their original authors.
            Self::Copied { authors, .. } => {
                for (name, value) in values {
                    if let Some(author) = authors.get(name) {
                        value.by = *author;
                    }
                }
            }
            Self::Apply { confirmed, reused } => {
                for (name, value) in values {
                    // A value that is reused after a rollback keeps its original author.
                    if reused.contains(name) {
                        value.by = bundle.rolled_back(name).map_or(actor, |earlier| earlier.by);
                    }
                    // `confirmed` lists the values that a user had already set, and that this apply brings unchanged.
                    // Their origin stays `User`, and the apply's value is stored in `replaced`.
                    if confirmed.contains(name) {
                        let applied = SecretValue { origin: Origin::Apply, ..value.clone() };
                        value.origin = Origin::User { replaced: Some(Box::new(applied)) };
                    }
                }
            }
            // A rollback takes values from earlier versions.
            Self::Rollback { restored } => {
                for (name, number) in restored {
                    if let Some(version) = bundle.versions.get(number)
                        && let Some(value) = version.values.get(name)
                    {
                        values.insert(name.clone(), value.clone());
                    }
                }
            }
        }
    }
}

impl SecretEvent {
    /// The stable name that users and scripts see.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::KeyMade { .. } => "secrets.key_made",
            Self::KeyWrapped { .. } => "secrets.key_wrapped",
            Self::VersionMade { .. } => "secrets.version_made",
            Self::RolloutScheduled { .. } => "secrets.rollout_scheduled",
            Self::Revealed { .. } => "secrets.revealed",
        }
    }

    /// The environment whose secrets it is about; none for the cluster's own key.
    pub const fn env(&self) -> Option<EnvId> {
        match self {
            Self::KeyMade { env, .. } | Self::KeyWrapped { env, .. } => *env,
            Self::VersionMade { env, .. }
            | Self::RolloutScheduled { env, .. }
            | Self::Revealed { env, .. } => Some(*env),
        }
    }

    /// Whether it copies values together with their authors.
    pub(crate) const fn keeps_authors(&self) -> bool {
        matches!(self, Self::VersionMade { details: VersionDetails::Copied { .. }, .. })
    }

    /// Whether it makes a secret one for builds only.
    pub(crate) fn marks_for_builds(&self) -> bool {
        let Self::VersionMade { details, .. } = self else { return false };
        let (VersionDetails::User { variables } | VersionDetails::Copied { variables, .. }) = details else {
            return false;
        };
        variables.values().any(|variable| variable.recipients == Recipients::Builds)
    }

    /// The aggregate it belongs to.
    pub const fn subject(&self) -> Subject {
        match self.env() {
            Some(env) => Subject::Secrets(env),
            None => Subject::Cluster,
        }
    }
}

/// Versions of an environment's secrets that can be restored, besides those that instances and kept releases have.
pub const SECRET_VERSIONS: u32 = 50;

/// One value of a bundle. It stays sealed for the version that set it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretValue {
    /// The version that it came with.
    pub since: u32,
    /// The data key of the environment decrypts the value.
    pub sealed: Sealed,
    pub by: Actor,
    pub at: Timestamp,
    /// Whether a user or an apply set the value.
    pub origin: Origin,
    /// How the value becomes a variable, if it does so without a reference.
    pub variable: Option<Variable>,
}

/// What set a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// An apply brought or generated the value.
    Apply,
    /// A user set or restored the value. `replaced` is the last value that an apply brought: an apply that brings that
    /// value again comes from an unchanged file.
    User { replaced: Option<Box<SecretValue>> },
}

impl SecretValue {
    /// Whether the value is that of a variable which is no secret.
    pub fn is_plain(&self) -> bool {
        self.variable.as_ref().is_some_and(|variable| variable.is_plain)
    }

    /// Whether only builds get the value.
    pub fn is_for_builds(&self) -> bool {
        self.variable.as_ref().is_some_and(|variable| variable.recipients == Recipients::Builds)
    }

    /// The last value that an apply brought under this name.
    pub fn last_applied(&self) -> Option<&Self> {
        match &self.origin {
            Origin::Apply => Some(self),
            Origin::User { replaced } => replaced.as_deref(),
        }
    }
}

/// One version of a bundle. Never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BundleVersion {
    pub values: BTreeMap<SecretKey, SecretValue>,
    pub by: Actor,
    pub at: Timestamp,
    /// The event that made it.
    pub event: EventId,
    /// The version whose values it took over, if it was made to go back.
    pub back_to: Option<u32>,
}

/// The secrets of one environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The data key of the environment.
    pub key: Wrapped,
    /// The bundle's versions: the newest ones, and those that instances and kept releases have.
    pub versions: BTreeMap<u32, Arc<BundleVersion>>,
    /// The version that each kept release had when it last served. A release that is missing had none.
    pub served: BTreeMap<ReleaseId, u32>,
    /// The number of events about this bundle so far.
    pub sequence: u64,
}

impl Bundle {
    /// The number of the newest version; zero before the first.
    pub fn newest(&self) -> u32 {
        self.versions.last_key_value().map_or(0, |(number, _)| *number)
    }

    pub fn current(&self) -> Option<&Arc<BundleVersion>> {
        self.versions.last_key_value().map(|(_, version)| version)
    }

    /// The last value of a secret that a rollback removed, as opposed to one that was unset.
    pub fn rolled_back(&self, name: &SecretKey) -> Option<&SecretValue> {
        let (number, value) = self
            .versions
            .iter()
            .rev()
            .find_map(|(number, version)| Some((number, version.values.get(name)?)))?;
        let next_version = self.versions.get(&(number + 1))?;
        if next_version.back_to.is_some() { Some(value) } else { None }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    /// The cluster's own data key.
    pub own: Option<Wrapped>,
    /// The bundle of each environment that has secrets.
    pub bundles: OrdMap<EnvId, Arc<Bundle>>,
}

impl Secrets {
    /// Every data key there is, with the environment it belongs to; none for the cluster's own.
    pub fn keys(&self) -> impl Iterator<Item = (Option<EnvId>, &Wrapped)> {
        let own = self.own.iter().map(|key| (None, key));
        own.chain(self.bundles.iter().map(|(env, bundle)| (Some(*env), &bundle.key)))
    }
}

/// What the instances of a process get of one version.
pub struct Delivery {
    /// The secrets that their node may fetch; `None` means all.
    pub names: Option<BTreeSet<SecretKey>>,
    /// Those of them that become variables without a reference in the manifest.
    pub variables: BTreeSet<SecretKey>,
}

impl Release {
    /// The parts of the release that decide who gets a variable.
    pub fn workloads(&self) -> Workloads<'_> {
        Workloads { manifest: &self.manifest, images: &self.images, secret_names: &self.secret_names }
    }

    /// Whether a secret is the user or the password of one of its databases.
    fn is_database_login(&self, name: &SecretKey) -> bool {
        self.manifest.databases().any(|(database, _)| login_secrets(database).contains(name))
    }

    /// Whether a value is in the file with all secrets. A variable for other processes stays out of that file, unless
    /// the manifest asks for it.
    fn lists_among_all_secrets(&self, name: &SecretKey, value: &SecretValue) -> bool {
        let Some(variable) = &value.variable else { return true };
        let Recipients::App(own_image) = &variable.recipients else { return false };

        let was_set_before_first_deploy = own_image.workloads.is_empty();
        self.workloads().places(name)
            || (was_set_before_first_deploy && self.manifest.secrets.required.contains(name))
    }

    /// The secrets that a process or task gets; `None` means all, in a release without references.
    pub fn secrets_of(&self, process: &Name) -> Option<&BTreeSet<SecretKey>> {
        static NONE: BTreeSet<SecretKey> = BTreeSet::new();
        if self.secret_names.is_empty() {
            return None;
        }
        Some(self.secret_names.get(process).unwrap_or(&NONE))
    }
}

/// What an instance gets of the secrets of its environment.
#[derive(PartialEq, Eq)]
enum InstanceSecrets {
    Nothing,
    /// All of this version.
    All(u32),
    /// These, each as the version with this number set it, and the names of those that are variables.
    Named(Vec<(SecretKey, Option<u32>)>, BTreeSet<SecretKey>),
}

/// A version to add: changes to the current one, or to version `back_to`.
struct NewVersion<'a> {
    number: u32,
    set: &'a BTreeMap<SecretKey, Sealed>,
    unset: &'a BTreeSet<SecretKey>,
    back_to: Option<u32>,
    details: &'a VersionDetails,
}

impl State {
    /// Determines which secrets the instances of `process` receive, and which of those become environment variables.
    pub fn delivery(&self, release: &Release, process: &Name, version: Option<u32>) -> Delivery {
        // These are the secrets that the manifest refers to. `None` means that the process gets all secrets.
        let referenced = release.secrets_of(process).cloned();
        let Some(version) = self.bundle_version(release.env, version) else {
            return Delivery { names: referenced, variables: BTreeSet::new() };
        };

        // If the version has neither variables nor route passwords, only the references in the manifest matter.
        let passwords = release.manifest.route_passwords();
        let has_variables = version.values.values().any(|value| value.variable.is_some());
        let has_passwords = version.values.keys().any(|name| passwords.contains(name));
        if !has_variables && !has_passwords {
            return Delivery { names: referenced, variables: BTreeSet::new() };
        }

        let workloads = release.workloads();
        let gets_all_secrets = referenced.is_none();
        let mut names = referenced.unwrap_or_default();
        let mut variables = BTreeSet::new();
        for (name, value) in &version.values {
            // Route passwords are never added here. An instance gets one only if its manifest refers to it.
            if passwords.contains(name) {
                continue;
            }
            if value.is_for_builds() {
                names.remove(name);
                continue;
            }

            if value
                .variable
                .as_ref()
                .is_some_and(|variable| workloads.receives_variable(name, variable, process))
            {
                variables.insert(name.clone());
                names.insert(name.clone());
            } else if gets_all_secrets && release.lists_among_all_secrets(name, value) {
                names.insert(name.clone());
            }
        }
        Delivery { names: Some(names), variables }
    }

    fn bundle_version(&self, env: EnvId, number: Option<u32>) -> Option<&Arc<BundleVersion>> {
        self.secrets.bundles.get(&env)?.versions.get(&number?)
    }

    /// The names that a deploy still waits for: what its release requires and its environment has not.
    /// Empty for one that waits for none.
    pub fn missing_secrets(&self, deploy: &Deploy) -> BTreeSet<SecretKey> {
        if !self.awaits_secrets(deploy) {
            return BTreeSet::new();
        }
        let Some(release) = self.releases.get(&deploy.release) else { return BTreeSet::new() };
        let needed = release.manifest.needed_secrets().into_iter();
        needed.filter(|name| !self.has_secret(Some(deploy.env), name)).collect()
    }

    /// Whether nothing is placed for a deploy yet because secrets are missing that it requires.
    pub fn awaits_secrets(&self, deploy: &Deploy) -> bool {
        if deploy.state != DeployState::Started || deploy.secrets.is_some() {
            return false;
        }
        let release = self.releases.get(&deploy.release);
        release.is_some_and(|release| !release.manifest.needed_secrets().is_empty())
    }

    /// The deploy that instances are placed for: the one under way, unless it still waits for secrets; then
    /// what serves is kept running.
    pub fn placed_for(&self, env: &Environment) -> Option<DeployId> {
        if self.deploy_awaiting_secrets(env).is_some() { env.serving } else { env.target() }
    }

    /// The deploy under way in an environment, if it still waits for secrets.
    pub(crate) fn deploy_awaiting_secrets(&self, env: &Environment) -> Option<DeployId> {
        env.rolling.filter(|id| self.deploys.get(id).is_some_and(|deploy| self.awaits_secrets(deploy)))
    }

    /// Whether an instance has the secrets that its process gets in this release, with this version.
    pub(crate) fn has_secrets_of(
        &self,
        instance: &Instance,
        release: ReleaseId,
        version: Option<u32>,
    ) -> bool {
        if instance.release == release && instance.secrets == version {
            return true;
        }
        self.instance_secrets(instance, instance.release, instance.secrets)
            == self.instance_secrets(instance, release, version)
    }

    /// The secrets that an instance would have in this release, with this version.
    fn instance_secrets(
        &self,
        instance: &Instance,
        release: ReleaseId,
        version: Option<u32>,
    ) -> InstanceSecrets {
        let Some(number) = version else { return InstanceSecrets::Nothing };
        let Some(release) = self.releases.get(&release) else { return InstanceSecrets::All(number) };

        let Delivery { names, variables } = self.delivery(release, &instance.process, version);
        let Some(mut names) = names else { return InstanceSecrets::All(number) };
        if names.is_empty() {
            return InstanceSecrets::Nothing;
        }

        // A running database is told of a new login, and needs no restart for it.
        if release.database_server(&instance.process).is_some() {
            names.retain(|name| !release.is_database_login(name));
        }

        let stored = self.bundle_version(instance.env, version);
        let mut values = Vec::new();
        for name in names {
            let since = stored.and_then(|stored| stored.values.get(&name)).map(|value| value.since);
            values.push((name, since));
        }
        InstanceSecrets::Named(values, variables)
    }

    /// The version of an instance for users: the newest, unless that would give it other secrets.
    pub fn secrets_version(&self, instance: &Instance) -> Option<u32> {
        let newest = self.secrets.bundles.get(&instance.env).map(|bundle| bundle.newest());
        // An instance outlives its release, and only a later one may say that a secret is the password of a route.
        let target = self.envs.get(&instance.env).and_then(|env| self.deploys.get(&env.target()?));
        let has_newest = self.has_secrets_of(instance, instance.release, newest)
            || target.is_some_and(|deploy| self.has_secrets_of(instance, deploy.release, newest));
        if has_newest { newest } else { instance.secrets }
    }

    /// The version that served before, if the last deploy of an environment has succeeded and changed nothing but secrets
    /// or variables. None if that change was itself a rollback of them.
    pub fn secrets_before_last_change(&self, env: EnvId) -> Option<u32> {
        let record = self.envs.get(&env)?;
        let deploy = self.deploys.get(&record.serving?)?;
        if record.is_unsettled() || deploy.kind != DeployKind::Secrets {
            return None;
        }

        let bundle = self.secrets.bundles.get(&env)?;
        let previous = *bundle.served.get(&deploy.release)?;
        let was_rollback = bundle.current()?.back_to.is_some();
        if was_rollback || deploy.secrets == Some(previous) { None } else { Some(previous) }
    }

    /// Whether a route of an environment takes its password from this secret.
    pub fn is_route_password(&self, env: EnvId, name: &SecretKey) -> bool {
        self.routes_of(env)
            .any(|(_, route)| route.rules.basic_auth.as_ref().is_some_and(|auth| auth.secret == *name))
    }

    /// Whether a database of an environment has this secret as its user or its password. No rollback changes such a
    /// secret, because the database no longer takes the earlier login.
    pub fn is_database_login(&self, env: EnvId, name: &SecretKey) -> bool {
        let deploys = self.envs.get(&env).into_iter().flat_map(|env| [env.serving, env.rolling]);
        deploys.filter_map(|deploy| self.release_of(deploy)).any(|release| release.is_database_login(name))
    }

    /// Who has chosen a value that can change what a program does. None for what a push has brought or generated: that
    /// reaches only the places that a manifest refers to, and the approval of a grant is about just such content.
    pub fn author_of(&self, value: &SecretValue) -> Option<Actor> {
        let is_of_push =
            self.was_push_token(value.by) && value.origin == Origin::Apply && value.variable.is_none();
        if is_of_push { None } else { Some(value.by) }
    }

    /// The authors of the present variables and secrets of an environment.
    pub fn value_authors(&self, env: EnvId) -> BTreeSet<Actor> {
        let current = self.secrets.bundles.get(&env).and_then(|bundle| bundle.current());
        current
            .iter()
            .flat_map(|current| current.values.values())
            .filter_map(|value| self.author_of(value))
            .collect()
    }

    /// Whether an environment, if it exists, has a secret now.
    pub fn has_secret(&self, env: Option<EnvId>, name: &SecretKey) -> bool {
        let current = env.and_then(|env| self.secrets.bundles.get(&env)?.current());
        current.is_some_and(|current| current.values.contains_key(name))
    }

    /// Applies an event about encryption keys or about the secrets of an environment.
    pub(crate) fn apply_secrets(&mut self, envelope: &Envelope, event: &SecretEvent) {
        match event {
            // A key without an environment belongs to the cluster itself.
            SecretEvent::KeyMade { env: None, key } | SecretEvent::KeyWrapped { env: None, key } => {
                self.cluster_sequence = envelope.sequence;
                self.secrets.own = Some(key.clone());
            }
            SecretEvent::KeyMade { env: Some(env), key } => {
                let bundle = Bundle {
                    key: key.clone(),
                    versions: BTreeMap::new(),
                    served: BTreeMap::new(),
                    sequence: 0,
                };
                self.secrets.bundles.insert(*env, Arc::new(bundle));
            }
            SecretEvent::KeyWrapped { env: Some(env), key } => {
                if let Some(bundle) = self.secrets.bundles.get_mut(env) {
                    Arc::make_mut(bundle).key = key.clone();
                }
            }
            SecretEvent::VersionMade { env, version, set, unset, back_to, details } => {
                let new = NewVersion { number: *version, set, unset, back_to: *back_to, details };
                self.make_version(envelope, *env, new);

                // A route's password may have changed, so update the edge proxies without waiting for the rollout.
                if self.routes_of(*env).any(|(_, route)| route.rules.basic_auth.is_some()) {
                    self.edge_generation = self.generation_of(envelope.id);
                }
            }
            SecretEvent::RolloutScheduled { env, version, deploy } => {
                self.record_served(*env);
                if let Some(deploy) = self.deploys.get_mut(deploy) {
                    Arc::make_mut(deploy).secrets = Some(*version);
                }
                self.touch_env(*env, envelope);
            }
            SecretEvent::Revealed { .. } => {}
        }

        if let Some(bundle) = event.env().and_then(|env| self.secrets.bundles.get_mut(&env)) {
            Arc::make_mut(bundle).sequence = envelope.sequence;
        }
    }

    /// Remembers the version of the release that serves, before another deploy can take its place.
    fn record_served(&mut self, env: EnvId) {
        let Some(record) = self.envs.get(&env) else { return };
        let Some(serving) = record.serving.and_then(|id| self.deploys.get(&id)) else { return };
        let Some(bundle) = self.secrets.bundles.get_mut(&env) else { return };
        let served = &mut Arc::make_mut(bundle).served;
        served.retain(|release, _| record.promoted.contains(release));
        served.insert(serving.release, serving.secrets.unwrap_or(0));
    }

    /// Adds a new version of an environment's secrets, and drops old versions that are no longer in use.
    fn make_version(&mut self, envelope: &Envelope, env: EnvId, new: NewVersion<'_>) {
        let NewVersion { number, set, unset, back_to, details } = new;
        let Some(bundle) = self.secrets.bundles.get(&env) else { return };

        // Start from the version that is being restored, or else from the current one.
        let mut values = match back_to {
            Some(earlier) => self.restored_values(env, bundle, earlier),
            None => bundle.current().map(|current| current.values.clone()).unwrap_or_default(),
        };
        // If a name is both unset and set, keep its old value for now. The loop below reads it.
        values.retain(|name, _| !unset.contains(name) || set.contains_key(name));

        for (name, sealed) in set {
            let earlier = values.get(name);
            let value = SecretValue {
                since: number,
                sealed: sealed.clone(),
                by: envelope.actor,
                at: envelope.at,
                origin: details.origin_after(earlier),
                variable: details.variable_after(name, earlier),
            };
            values.insert(name.clone(), value);
        }
        details.adjust_values(&mut values, bundle, envelope.actor);

        let in_use = self.secrets_in_use(env);
        let newest_expired = number.saturating_sub(SECRET_VERSIONS);
        let version =
            BundleVersion { values, by: envelope.actor, at: envelope.at, event: envelope.id, back_to };

        let bundle = Arc::make_mut(&mut self.secrets.bundles[&env]);
        bundle.versions.insert(number, Arc::new(version));
        bundle.versions.retain(|number, _| *number > newest_expired || in_use.contains(number));
        self.touch_env(env, envelope);
    }

    /// The values of an earlier version, as a rollback restores them. The logins of databases keep their current
    /// values.
    fn restored_values(&self, env: EnvId, bundle: &Bundle, earlier: u32) -> BTreeMap<SecretKey, SecretValue> {
        let mut values =
            bundle.versions.get(&earlier).map(|version| version.values.clone()).unwrap_or_default();
        let Some(current) = bundle.current() else { return values };

        mark_as_set_by_user(&mut values, current);
        for (name, value) in &current.values {
            if self.is_database_login(env, name) {
                values.insert(name.clone(), value.clone());
            }
        }
        values
    }

    /// The versions that deploys and instances of an environment have, and those with which its kept releases served.
    fn secrets_in_use(&self, env: EnvId) -> BTreeSet<u32> {
        let instances = self.instances_of(env).filter_map(|(_, instance)| instance.secrets);
        let deploys = self.envs.get(&env).map_or([None, None], |env| [env.serving, env.rolling]);
        let deploys = deploys.into_iter().flatten().filter_map(|id| self.deploys.get(&id)?.secrets);
        let bundle = self.secrets.bundles.get(&env);
        let served = bundle.into_iter().flat_map(|bundle| bundle.served.values().copied());
        instances.chain(deploys).chain(served).collect()
    }
}

/// Makes the values that a user restores remember what the last apply brought, as if the user had set them. Otherwise an
/// apply of the unchanged file would undo the rollback.
fn mark_as_set_by_user(restored: &mut BTreeMap<SecretKey, SecretValue>, current: &BundleVersion) {
    for (name, value) in restored {
        let Some(applied) = current.values.get(name).and_then(SecretValue::last_applied) else { continue };
        if value.last_applied().map(|own| own.since) != Some(applied.since) {
            value.origin = Origin::User { replaced: Some(Box::new(applied.clone())) };
        }
    }
}

/// The newest version goes with a deploy, once it has all that the deploy's release requires. Until then
/// nothing is placed for it.
pub(crate) fn schedule_secrets_rollout(
    state: &State,
    env: EnvId,
    manifest: &Manifest,
    deploy: DeployId,
) -> Option<Event> {
    let bundle = state.secrets.bundles.get(&env)?;
    let current = bundle.current()?;
    let complete = manifest.needed_secrets().iter().all(|name| current.values.contains_key(name));
    let version = bundle.newest();
    complete.then_some(Event::Secrets(SecretEvent::RolloutScheduled { env, version, deploy }))
}
