//! The secrets of environments as decisions see them: names, versions and sealed bytes.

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
        let (last, value) =
            self.versions.iter().rev().find_map(|(number, it)| Some((number, it.values.get(name)?)))?;
        self.versions.get(&(last + 1))?.back_to.map(|_| value)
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

    /// The secrets that a process or task gets; `None` means all, in a release without references.
    pub fn secrets_of(&self, process: &Name) -> Option<&BTreeSet<SecretKey>> {
        static NONE: BTreeSet<SecretKey> = BTreeSet::new();
        (!self.secret_names.is_empty()).then(|| self.secret_names.get(process).unwrap_or(&NONE))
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
    /// What a process or task of a release gets of a version of its environment's secrets.
    pub fn delivery(&self, release: &Release, process: &Name, version: Option<u32>) -> Delivery {
        let named = release.secrets_of(process).cloned();
        let found = version.and_then(|number| self.secrets.bundles.get(&release.env)?.versions.get(&number));
        let passwords = release.manifest.route_passwords();
        let is_special =
            |(name, value): (&SecretKey, &SecretValue)| value.variable.is_some() || passwords.contains(name);
        let Some(found) = found.filter(|it| it.values.iter().any(is_special)) else {
            return Delivery { names: named, variables: BTreeSet::new() };
        };
        let workloads = release.workloads();
        let gets_all = named.is_none();
        let mut names = named.unwrap_or_default();
        let mut variables = BTreeSet::new();
        // An instance gets the password of a route only by a reference.
        for (name, value) in found.values.iter().filter(|(name, _)| !passwords.contains(*name)) {
            let is_given = value.variable.as_ref().is_some_and(|it| workloads.gives(name, it, process));
            // A variable for other processes stays out of the file with all secrets, unless the manifest asks for it.
            let is_for_all = match value.variable.as_ref().map(|variable| &variable.recipients) {
                None => true,
                // A value that was set before the first deploy had no processes to be kept for.
                Some(Recipients::App(own)) => {
                    workloads.places(name)
                        || (own.workloads.is_empty() && release.manifest.secrets.required.contains(name))
                }
                Some(Recipients::Only(_)) => false,
                Some(Recipients::Builds) => {
                    names.remove(name);
                    continue;
                }
            };
            if is_given {
                variables.insert(name.clone());
            }
            if is_given || (gets_all && is_for_all) {
                names.insert(name.clone());
            }
        }
        Delivery { names: Some(names), variables }
    }

    /// The names that a deploy still waits for: what its release requires and its environment has not.
    /// Empty for one that waits for none.
    pub fn missing_secrets(&self, deploy: &Deploy) -> BTreeSet<SecretKey> {
        let release = self.releases.get(&deploy.release).filter(|_| self.awaits_secrets(deploy));
        let Some(release) = release else { return BTreeSet::new() };
        let needed = release.manifest.needed_secrets().into_iter();
        needed.filter(|name| !self.has_secret(Some(deploy.env), name)).collect()
    }

    /// Whether nothing is placed for a deploy yet because secrets are missing that it requires.
    pub fn awaits_secrets(&self, deploy: &Deploy) -> bool {
        let requires = || {
            let release = self.releases.get(&deploy.release);
            release.is_some_and(|release| !release.manifest.needed_secrets().is_empty())
        };
        deploy.state == DeployState::Started && deploy.secrets.is_none() && requires()
    }

    /// The deploy that instances are placed for: the one under way, unless it still waits for secrets; then
    /// what serves is kept running.
    pub fn placed_for(&self, env: &Environment) -> Option<DeployId> {
        let waits = |id: &DeployId| self.deploys.get(id).is_some_and(|deploy| self.awaits_secrets(deploy));
        env.rolling.filter(|id| !waits(id)).or(env.serving)
    }

    /// Whether an instance has the secrets that its process gets in this release, with this version.
    pub(crate) fn has_secrets_of(
        &self,
        instance: &Instance,
        release: ReleaseId,
        version: Option<u32>,
    ) -> bool {
        let given = |release: ReleaseId, version: Option<u32>| {
            let delivery =
                self.releases.get(&release).map(|it| self.delivery(it, &instance.process, version));
            let (names, variables) = delivery.map(|it| (it.names, it.variables)).unwrap_or_default();
            match (version, names) {
                (Some(version), None) => InstanceSecrets::All(version),
                (Some(version), Some(names)) if !names.is_empty() => {
                    let found =
                        self.secrets.bundles.get(&instance.env).and_then(|it| it.versions.get(&version));
                    let since = |name: &SecretKey| found.and_then(|it| Some(it.values.get(name)?.since));
                    // A running database is told of a new login, and needs no restart for it.
                    let database = self
                        .releases
                        .get(&release)
                        .filter(|it| it.database_server(&instance.process).is_some());
                    let counted =
                        names.iter().filter(|name| !database.is_some_and(|it| it.is_database_login(name)));
                    let values = counted.map(|name| (name.clone(), since(name))).collect();
                    InstanceSecrets::Named(values, variables)
                }
                _ => InstanceSecrets::Nothing,
            }
        };
        (instance.release, instance.secrets) == (release, version)
            || given(instance.release, instance.secrets) == given(release, version)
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
        let found = self.envs.get(&env).filter(|found| !found.is_unsettled())?;
        let deploy = self.deploys.get(&found.serving?).filter(|it| it.kind == DeployKind::Secrets)?;
        let bundle = self.secrets.bundles.get(&env)?;
        let before = *bundle.served.get(&deploy.release)?;
        (bundle.current()?.back_to.is_none() && Some(before) != deploy.secrets).then_some(before)
    }

    /// Whether a route of an environment takes its password from this secret.
    pub fn is_route_password(&self, env: EnvId, name: &SecretKey) -> bool {
        self.routes_of(env)
            .any(|(_, route)| route.rules.basic_auth.as_ref().is_some_and(|it| it.secret == *name))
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

    pub(crate) fn apply_secrets(&mut self, envelope: &Envelope, event: &SecretEvent) {
        match event {
            SecretEvent::KeyMade { env: None, key } | SecretEvent::KeyWrapped { env: None, key } => {
                self.cluster_sequence = envelope.sequence;
                self.secrets.own = Some(key.clone());
            }
            SecretEvent::KeyMade { env: Some(env), key } => {
                let made = Bundle {
                    key: key.clone(),
                    versions: BTreeMap::new(),
                    served: BTreeMap::new(),
                    sequence: 0,
                };
                self.secrets.bundles.insert(*env, Arc::new(made));
            }
            SecretEvent::KeyWrapped { env: Some(env), key } => {
                if let Some(bundle) = self.secrets.bundles.get_mut(env) {
                    Arc::make_mut(bundle).key = key.clone();
                }
            }
            SecretEvent::VersionMade { env, version, set, unset, back_to, details } => {
                let new = NewVersion { number: *version, set, unset, back_to: *back_to, details };
                self.make_version(envelope, *env, new);
                // Edges follow the password of a route at once, whatever becomes of the rollout.
                if self.routes_of(*env).any(|(_, route)| route.rules.basic_auth.is_some()) {
                    self.edge_generation = self.generation_of(envelope.id);
                }
            }
            SecretEvent::RolloutScheduled { env, version, deploy } => {
                self.record_served(*env);
                if let Some(deploy) = self.deploys.get_mut(deploy) {
                    Arc::make_mut(deploy).secrets = Some(*version);
                }
                self.with_env(*env, envelope, |_| {});
            }
            SecretEvent::Revealed { .. } => {}
        }
        if let Some(bundle) = event.env().and_then(|env| self.secrets.bundles.get_mut(&env)) {
            Arc::make_mut(bundle).sequence = envelope.sequence;
        }
    }

    /// Remembers the version of the release that serves, before another deploy can take its place.
    fn record_served(&mut self, env: EnvId) {
        let Some(found) = self.envs.get(&env) else { return };
        let Some(serving) = found.serving.and_then(|id| self.deploys.get(&id)) else { return };
        let Some(bundle) = self.secrets.bundles.get_mut(&env) else { return };
        let served = &mut Arc::make_mut(bundle).served;
        served.retain(|release, _| found.promoted.contains(release));
        served.insert(serving.release, serving.secrets.unwrap_or(0));
    }

    fn make_version(&mut self, envelope: &Envelope, env: EnvId, new: NewVersion<'_>) {
        let NewVersion { number, set, unset, back_to, details } = new;
        let used: BTreeSet<u32> = self.secrets_in_use(env);
        let current = back_to.and_then(|_| self.secrets.bundles.get(&env)?.current());
        let mut logins = current.map(|current| current.values.clone()).unwrap_or_default();
        logins.retain(|name, _| self.is_database_login(env, name));
        let Some(bundle) = self.secrets.bundles.get_mut(&env) else { return };
        let bundle = Arc::make_mut(bundle);
        let before = match back_to {
            Some(earlier) => bundle.versions.get(&earlier),
            None => bundle.current(),
        };
        let mut values = before.map(|version| version.values.clone()).unwrap_or_default();
        if let Some(current) = bundle.current().filter(|_| back_to.is_some()) {
            mark_as_set_by_user(&mut values, current);
        }
        values.extend(logins);
        values.retain(|name, _| !unset.contains(name) || set.contains_key(name));
        let by = envelope.actor;
        let at = envelope.at;
        for (name, sealed) in set {
            let earlier = values.get(name);
            // A new value is secret unless its user says otherwise.
            let kept =
                earlier.and_then(|it| it.variable.clone()).map(|it| Variable { is_plain: false, ..it });
            let (origin, variable) = match details {
                VersionDetails::User { variables } | VersionDetails::Copied { variables, .. } => {
                    let replaced = earlier.and_then(SecretValue::last_applied).cloned().map(Box::new);
                    (Origin::User { replaced }, variables.get(name).cloned().or(kept))
                }
                VersionDetails::Apply { .. } | VersionDetails::Rollback { .. } => (Origin::Apply, kept),
            };
            let value = SecretValue { since: number, sealed: sealed.clone(), by, at, origin, variable };
            values.insert(name.clone(), value);
        }
        match details {
            VersionDetails::User { .. } => {}
            VersionDetails::Copied { authors, .. } => {
                for (name, value) in &mut values {
                    value.by = authors.get(name).copied().unwrap_or(value.by);
                }
            }
            VersionDetails::Apply { confirmed, reused } => {
                for (name, value) in values.iter_mut().filter(|(name, _)| reused.contains(*name)) {
                    value.by = bundle.rolled_back(name).map_or(by, |earlier| earlier.by);
                }
                for (_, value) in values.iter_mut().filter(|(name, _)| confirmed.contains(*name)) {
                    let applied = SecretValue { origin: Origin::Apply, ..value.clone() };
                    value.origin = Origin::User { replaced: Some(Box::new(applied)) };
                }
            }
            VersionDetails::Rollback { restored } => {
                for (name, from) in restored {
                    let value = bundle.versions.get(from).and_then(|version| version.values.get(name));
                    values.extend(value.map(|value| (name.clone(), value.clone())));
                }
            }
        }
        let version = BundleVersion { values, by, at, event: envelope.id, back_to };
        bundle.versions.insert(number, Arc::new(version));
        let oldest = number.saturating_sub(SECRET_VERSIONS);
        bundle.versions.retain(|number, _| *number > oldest || used.contains(number));
        self.with_env(env, envelope, |_| {});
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
        if value.last_applied().map(|it| it.since) != Some(applied.since) {
            value.origin = Origin::User { replaced: Some(Box::new(applied.clone())) };
        }
    }
}

/// The newest version goes with a deploy, once it has all that the deploy's release requires. Until then
/// nothing is placed for it.
pub(crate) fn schedule(state: &State, env: EnvId, manifest: &Manifest, deploy: DeployId) -> Option<Event> {
    let bundle = state.secrets.bundles.get(&env)?;
    let current = bundle.current()?;
    let complete = manifest.needed_secrets().iter().all(|name| current.values.contains_key(name));
    let version = bundle.newest();
    complete.then_some(Event::Secrets(SecretEvent::RolloutScheduled { env, version, deploy }))
}
