//! Allowances: how fast a tenant may add things that stay, such as releases and versions of secrets.
//!
//! Events are charged, not commands, so it does not matter which command makes them. An allowance may be used all at
//! once, and it refills evenly within [`REFILL`] of the log's time. The reasons are in docs/internals/resources.md.
//!
//! Invariants:
//! - Allowances belong to names. An environment or an app that is deleted and created again has what it had before.
//! - Everything is also charged to the org, so more apps or environments do not give more than the org has.
//! - The platform itself is never charged or refused, so it always ends a failed deploy and restores its routes.

pub use crate::event_class::Kind;

use crate::{
    decide::{Context, Rejection, applied},
    event::{Actor, Envelope, Event},
    event_class::{Charge, Payer},
    images::PRODUCTION,
    state::State,
};
use holdfast_types::{
    DurationMs, Name, NamespacePath, OrgId, RoleScope, Timestamp, limits, manifest::ValidationError,
};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// The time in which an allowance that was used up is full again.
pub const REFILL: DurationMs = DurationMs::from_secs(6 * 3600);
/// The largest release as it is stored: its manifest with all files and defaults, and what its images supply.
pub const RELEASE_BYTES_MAX: u64 = 3 * limits::MANIFEST_BYTES as u64;

/// An event of no kind of its own is free up to this size. Every request leaves a verdict of about that size anyway, and
/// what stops, deletes or revokes something is never larger.
const SMALL_EVENT_BYTES: u64 = 512;

/// A number of things, and the bytes that they take in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amount {
    pub count: u64,
    pub bytes: u64,
}

impl Kind {
    /// What one environment, namespace or user may make at once. Apps and orgs have multiples of it.
    pub const fn allowance(self) -> Amount {
        let (count, mebibytes) = match self {
            Self::Releases => (1000, 48),
            Self::Rollbacks | Self::Secrets | Self::Volumes => (1000, 16),
            Self::Restarts => (2000, 16),
            Self::Runs | Self::Pushes => (5000, 16),
            Self::Tokens | Self::Other => (100_000, 32),
            Self::Config => (100_000, 256),
        };
        Amount { count, bytes: mebibytes << 20 }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Releases => "releases",
            Self::Rollbacks => "rollbacks",
            Self::Restarts => "restarts and changes of scale",
            Self::Secrets => "versions of secrets",
            Self::Runs => "runs of tasks",
            Self::Volumes => "volumes, snapshots and backups",
            Self::Config => "changes of configuration",
            Self::Pushes => "pushes of images",
            Self::Tokens => "new tokens",
            Self::Other => "large changes, such as those of roles, routes and certificates",
        })
    }
}

/// Whose allowance it is, within an org.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// An environment that is not a preview.
    Env { app: Name, env: Name },
    /// All previews of this app together, so that pull requests cannot use up what production needs.
    Previews(Name),
    /// All environments of an app except `prod`, so that they cannot use up what production needs.
    App(Name),
    /// A namespace of configuration.
    Namespace(NamespacePath),
    /// A user with their tokens, or the token of a program.
    User(Actor),
    /// All users and tokens of this app or top-level namespace, so that its admin gains little by creating more of them.
    UsersOf(RoleScope),
    /// The whole org.
    Org,
}

impl Holder {
    /// What this holder may make at once. No holder can use up the allowance of the one that contains it.
    pub const fn allowance(&self, kind: Kind) -> Amount {
        let Amount { count, bytes } = kind.allowance();
        match self {
            Self::Env { .. } | Self::Previews(_) | Self::Namespace(_) | Self::User(_) => {
                Amount { count, bytes }
            }
            Self::App(_) | Self::UsersOf(_) => Amount { count: 2 * count, bytes: 2 * bytes },
            // A large org deploys many small apps at once.
            Self::Org => Amount { count: 16 * count, bytes: 4 * bytes },
        }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Env { app, env } => write!(f, "{app}/{env}"),
            Self::Previews(app) => write!(f, "the previews of {app}"),
            Self::App(app) => write!(f, "the environments of {app} beside {PRODUCTION}"),
            Self::Namespace(path) => write!(f, "the namespace {path}"),
            Self::User(_) => f.write_str("this user or token"),
            Self::UsersOf(scope) => write!(f, "the users and tokens of {scope}"),
            Self::Org => f.write_str("this org"),
        }
    }
}

/// An allowance is used up for now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exhausted {
    pub holder: Holder,
    pub kind: Kind,
    /// After this time the same command fits, unless others use the allowance meanwhile.
    pub wait: DurationMs,
}

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { holder, kind, wait } = self;
        let Amount { count, bytes } = holder.allowance(*kind);
        let mebibytes = bytes >> 20;
        let wait = rounded_up(*wait);
        write!(
            f,
            "{holder} made too many {kind} (the allowance is {count} of them and {mebibytes} MiB, and it refills within \
             {REFILL}); try again in {wait}"
        )
    }
}

impl std::error::Error for Exhausted {}

/// A wait in whole seconds or, if it is long, in whole minutes. It is never shorter than the real one.
const fn rounded_up(wait: DurationMs) -> DurationMs {
    let unit_ms = if wait.as_ms() > 120_000 { 60_000 } else { 1000 };
    DurationMs::from_ms(wait.as_ms().div_ceil(unit_ms) * unit_ms)
}

/// The times at which the two parts of an allowance are full again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct FullAt {
    count: Timestamp,
    bytes: Timestamp,
}

/// Names an allowance.
type Key = (OrgId, Holder, Kind);

impl FullAt {
    /// The times after an amount was taken from the allowance.
    fn charged(self, (_, holder, kind): &Key, amount: Amount, now: Timestamp) -> Self {
        let allowance = holder.allowance(*kind);
        Self {
            count: self.count.max(now).plus(refill_time(amount.count, allowance.count)),
            bytes: self.bytes.max(now).plus(refill_time(amount.bytes, allowance.bytes)),
        }
    }

    fn latest(self) -> Timestamp {
        self.count.max(self.bytes)
    }

    fn minus(self, duration: DurationMs) -> Self {
        Self { count: self.count.minus(duration), bytes: self.bytes.minus(duration) }
    }
}

/// The allowances that are not full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowances {
    used: OrdMap<Key, FullAt>,
    /// When those that are full again were last forgotten.
    swept: Timestamp,
}

impl Allowances {
    fn full_at(&self, key: &Key) -> FullAt {
        self.used.get(key).copied().unwrap_or_default()
    }

    /// Forgets the allowances that are full again, so that names which are no longer used take no memory.
    fn sweep(&mut self, now: Timestamp) {
        if now.since(self.swept) >= REFILL {
            let in_use = self.used.iter().filter(|(_, full)| full.latest() > now);
            self.used = in_use.map(|(key, full)| (key.clone(), *full)).collect();
            self.swept = now;
        }
    }

    /// Moves all times back with the log's time, so that a correction neither refills nor blocks an allowance.
    fn set_back(&mut self, by: DurationMs) {
        self.used = self.used.iter().map(|(key, full)| (key.clone(), full.minus(by))).collect();
        self.swept = self.swept.minus(by);
    }
}

/// The time in which an allowance of `total` gets back what was `used`.
fn refill_time(used: u64, total: u64) -> DurationMs {
    DurationMs::from_ms((used * REFILL.as_ms()).div_ceil(total))
}

/// Rejects events that are too large, or that exceed an allowance.
///
/// # Errors
/// A release is too large; or [`Exhausted`], for the allowance with the longest wait.
pub(crate) fn check(state: &State, events: &[Event], context: &Context) -> Result<(), Rejection> {
    events.iter().try_for_each(check_size)?;
    if !is_tenant(context.actor) {
        return Ok(());
    }

    // The holders of a new app or environment are found only in a state that has it.
    let creations: Vec<Event> = events.iter().filter(|event| creates_holder(event)).cloned().collect();
    let state = if creations.is_empty() { state } else { &applied(state, &creations, context) };

    // Only the allowances that this command uses are reckoned with. The state is charged when the events are applied.
    let mut reckoned = BTreeMap::<Key, FullAt>::new();
    let mut exceeded = Vec::new();
    for (key, amount) in events.iter().flat_map(|event| charges(state, event, context.actor)) {
        let before = reckoned.get(&key).copied().unwrap_or_else(|| state.allowances.full_at(&key));
        let after = before.charged(&key, amount, context.now);

        let wait = after.latest().since(context.now.plus(REFILL));
        if wait.as_ms() > 0 {
            let (_, holder, kind) = key.clone();
            exceeded.push(Exhausted { holder, kind, wait });
        }
        reckoned.insert(key, after);
    }

    match exceeded.into_iter().max_by_key(|exhausted| exhausted.wait) {
        Some(exhausted) => Err(exhausted.into()),
        None => Ok(()),
    }
}

/// Whether an event makes an app, an environment or a preview, which later events may be charged to.
const fn creates_holder(event: &Event) -> bool {
    matches!(event, Event::AppCreated { .. } | Event::EnvironmentCreated { .. } | Event::ExpirySet { .. })
}

/// Rejects a release that is too large. The size of a version of secrets is bounded where it is decided.
fn check_size(event: &Event) -> Result<(), Rejection> {
    let Event::ReleaseCreated { .. } = event else { return Ok(()) };
    let bytes = stored_bytes(event);
    if bytes <= RELEASE_BYTES_MAX {
        return Ok(());
    }
    let problem = format!(
        "the release is too large: {bytes} bytes (maximum {RELEASE_BYTES_MAX}); put large files and values in the image"
    );
    Err(ValidationError { path: "processes".to_owned(), problem }.into())
}

/// Whether an actor is a user or a token. Nodes have shares of the log of their own.
const fn is_tenant(actor: Actor) -> bool {
    matches!(actor, Actor::Token(_) | Actor::Person(_))
}

/// The bytes that an event takes in the log, without its envelope.
pub fn stored_bytes(event: &Event) -> u64 {
    let bytes = postcard::serialized_size(event).expect("an event has no type that postcard refuses");
    bytes as u64
}

/// The bytes of an event, and of the free events that it makes possible.
///
/// Taking a role away is free, but stores the remaining list again. So each new role pays for that in advance, with half of
/// the list: its average size while the roles are taken away one by one.
fn charged_bytes(state: &State, event: &Event) -> u64 {
    let bytes = stored_bytes(event);
    let Event::RolesSet { holder, roles } = event else { return bytes };
    let held = state.granted(*holder).map_or(0, |granted| granted.roles.len());
    bytes + bytes * roles.len().saturating_sub(held) as u64 / 2
}

/// The allowances that an event is charged to, each with the amount.
fn charges(state: &State, event: &Event, actor: Actor) -> Vec<(Key, Amount)> {
    let Some((kind, payer)) = classify(state, event, actor) else { return Vec::new() };
    let Some((org, holders)) = holders(state, payer, actor) else { return Vec::new() };

    // A release, and the manifest of a push, are counted with the deploy that follows them.
    let count = u64::from(kind != Kind::Releases || matches!(event, Event::DeployStarted { .. }));
    let amount = Amount { count, bytes: charged_bytes(state, event) };
    holders.into_iter().map(|holder| ((org, holder, kind), amount)).collect()
}

/// The allowance that an event is charged to. Events that stop or delete something are free.
fn classify<'a>(state: &State, event: &'a Event, actor: Actor) -> Option<(Kind, Payer<'a>)> {
    match event.class().charge {
        Charge::To(kind, payer) => Some((kind, payer)),
        Charge::Free => None,
        Charge::BySize if is_free(state, event, actor) => None,
        Charge::BySize => Some((Kind::Other, Payer::Sender(home_org(state, actor)?))),
    }
}

/// Whether an event of no kind of its own costs nothing. Operators of the cluster answer for its disks themselves.
fn is_free(state: &State, event: &Event, actor: Actor) -> bool {
    let removes_role = matches!(event, Event::RolesSet { holder, roles }
        if state.granted(*holder).is_some_and(|it| roles.len() < it.roles.len()));
    removes_role || stored_bytes(event) <= SMALL_EVENT_BYTES || state.operates_cluster(actor)
}

/// The org in which a user or a token was created.
fn home_org(state: &State, actor: Actor) -> Option<OrgId> {
    match state.holder_of(actor) {
        Actor::Person(id) => Some(state.people.get(&id)?.org),
        Actor::Token(id) => state.tokens.get(&id)?.org,
        Actor::System | Actor::Node(_) => None,
    }
}

/// The org of a payer, and the holders in it that are charged.
fn holders(state: &State, payer: Payer<'_>, actor: Actor) -> Option<(OrgId, Vec<Holder>)> {
    Some(match payer {
        Payer::Env(env) => {
            let id = env.env(state)?;
            let env = state.envs.get(&id)?;
            let app = state.apps.get(&env.app)?;
            let own = if state.is_preview(id) {
                Holder::Previews(app.name.clone())
            } else {
                Holder::Env { app: app.name.clone(), env: env.name.clone() }
            };
            let mut holders = vec![own, Holder::Org];
            if env.name.as_str() != PRODUCTION {
                holders.push(Holder::App(app.name.clone()));
            }
            (app.org, holders)
        }
        Payer::Namespace(id) => {
            let (org, path) = state.config.org_and_path(id)?;
            (org, [vec![Holder::Namespace(path)], sender_holders(state, org, actor)].concat())
        }
        Payer::NewNamespace(org, path) => {
            (org, [vec![Holder::Namespace(path.clone())], sender_holders(state, org, actor)].concat())
        }
        Payer::Sender(org) => (org, sender_holders(state, org, actor)),
    })
}

/// The holders that are charged for what a user or a token sends.
fn sender_holders(state: &State, org: OrgId, actor: Actor) -> Vec<Holder> {
    let mut holders = vec![Holder::User(state.holder_of(actor))];
    holders.extend(part_of_org(state, org, actor).map(Holder::UsersOf));
    holders.push(Holder::Org);
    holders
}

/// The app or top-level namespace of an actor's first role in an org; none if it has a role on the whole org, which sorts
/// before the others.
fn part_of_org(state: &State, org: OrgId, actor: Actor) -> Option<RoleScope> {
    let whole = state.org_scope(org)?;
    match state.granted(actor)?.roles.keys().find(|scope| whole.contains(scope))?.clone() {
        RoleScope::Cluster | RoleScope::Org(_) => None,
        RoleScope::App(org, app)
        | RoleScope::Env(org, app, _)
        | RoleScope::Previews(org, app)
        | RoleScope::Preview(org, app, _) => Some(RoleScope::App(org, app)),
        RoleScope::Namespace(org, path) => {
            let top = std::iter::successors(Some(path), NamespacePath::front).last()?;
            Some(RoleScope::Namespace(org, top))
        }
    }
}

impl State {
    /// Charges an event to its allowances. Called before the event is applied.
    pub(crate) fn charge_allowances(&mut self, envelope: &Envelope) {
        if let Event::ClockCorrected { from, to, .. } = &envelope.event {
            self.allowances.set_back(from.since(*to));
        }
        if !is_tenant(envelope.actor) {
            return;
        }

        for (key, amount) in charges(self, &envelope.event, envelope.actor) {
            self.allowances.sweep(envelope.at);
            let after = self.allowances.full_at(&key).charged(&key, amount, envelope.at);
            self.allowances.used.insert(key, after);
        }
    }
}
